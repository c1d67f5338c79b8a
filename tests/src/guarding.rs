//! A running cluster is given TLS and users, node by node and under load.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite::Client;

use crate::certificates;
use crate::nodes::Nodes;
use crate::oracle::Oracle;
use crate::process;

const HOST: &str = "127.0.0.1";
const WRITERS: i64 = 2;
const PAUSE: Duration = Duration::from_millis(2);

/// Has three nodes that run without TLS serve only users, among them the writers of the oracle.
/// `directory` gets the certificates.
///
/// # Panics
/// If a node does not come back, or a writer notices that there are users.
pub fn guard(program: &str, directory: &Path, nodes: &mut Nodes, oracle: &mut Oracle) {
    let who = ["--host", HOST, "--client", "root", "--client", "app"];
    certificates::make(program, directory, &who);
    let tls = certificates::options(directory, HOST);
    let tls: Vec<_> = tls.iter().map(String::as_str).collect();
    let both = [&tls[..], &["--tls-allow-plain"]].concat();
    restart_all(nodes, oracle, &both);
    oracle.protect(certificates::client(directory, "app"));
    restart_all(nodes, oracle, &tls);

    let addresses = nodes.addresses().join(",");
    let user = |command: &str, arguments: &[&str]| {
        let mut asks = Command::new(program);
        asks.args(["user", command, &addresses]).args(arguments);
        asks.args(certificates::options(directory, "client-root"));
        process::run(&mut asks, b"", Duration::from_secs(60)).succeeded();
    };
    let (failures, load) = (oracle.failures(), oracle.progress());
    oracle.write_while(&nodes.all_addresses(), WRITERS, PAUSE, || {
        load.wait();
        // Everybody may do everything until all have their rights.
        user("add", &["anybody"]);
        user("add", &["root", "--grant", "all"]);
        user("add", &["app", "--grant", "read,write"]);
        user("remove", &["anybody"]);
        load.wait();
    });
    assert_eq!(oracle.failures(), failures, "a writer has noticed it");
    let plain = Client::connect_to(&nodes.addresses()[0]).and_then(|mut client| client.status());
    let refused = plain.expect_err("it is encrypted").to_string();
    assert!(refused.contains("speaks TLS only"), "{refused}");
}

fn restart_all(nodes: &mut Nodes, oracle: &mut Oracle, arguments: &[&str]) {
    oracle.write_while(&nodes.all_addresses(), WRITERS, PAUSE, || {
        for number in 0..3 {
            nodes.stop(number);
            nodes.set_arguments(arguments);
            nodes.restart(number);
            nodes.wait_for_roles([3, 0, 0]);
        }
    });
}
