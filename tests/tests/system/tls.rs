//! Nodes and clients that encrypt their connections, with certificates of `ringlite certificates`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite::{Client, ClientOptions, TlsFiles};
use ringlite_node::local_cluster::{Launch, LocalCluster, free_addresses};
use ringlite_tests::certificates::{self, options as files};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::oracle::{self, Oracle};
use ringlite_tests::process::{self, Finished};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const HOST: &str = "127.0.0.1";
const BRIEFLY: ClientOptions = ClientOptions {
    find_leader_timeout: Duration::from_secs(1),
    connect_timeout: Duration::from_secs(10),
    request_timeout: Duration::from_secs(10),
};

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn run(arguments: &[&str], input: &str) -> Finished {
    let mut command = Command::new(PROGRAM);
    process::run(
        command.args(arguments),
        input.as_bytes(),
        Duration::from_secs(60),
    )
}

fn certify(directory: &Path, who: &[&str]) {
    certificates::make(PROGRAM, directory, who);
}

fn words(options: &[String]) -> Vec<&str> {
    options.iter().map(String::as_str).collect()
}

/// A cluster of three.
fn grown(directory: &Path, arguments: &[&str]) -> Nodes {
    let mut nodes = Nodes::start(PROGRAM, directory, arguments);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    nodes
}

#[test]
fn a_cluster_with_tls_serves_whom_it_trusts_and_tells_the_others_why_not() {
    let directory = directory();
    let (own, other) = (directory.path().join("own"), directory.path().join("other"));
    certify(&own, &["--host", HOST, "--client", "app"]);
    certify(&own, &["--host", "elsewhere.example"]);
    certify(&other, &["--host", HOST]);
    let node = files(&own, HOST);
    let mut nodes = grown(directory.path(), &words(&node));

    // The shell, with a client's certificate and with none.
    let addresses = nodes.addresses().join(",");
    let client = files(&own, "client-app");
    let sql = "CREATE TABLE t (a); INSERT INTO t VALUES ('kept')";
    let shell = ["shell", &addresses];
    run(&[&shell[..], &words(&client)].concat(), sql).succeeded();
    let leader = nodes.at(nodes.leader().address());
    nodes.kill(leader);
    let told = run(
        &[&shell[..], &words(&client[..2])].concat(),
        "SELECT a FROM t",
    );
    assert!(told.succeeded().contains("kept"));
    nodes.restart(leader);

    // Who is not trusted, or does not trust, hears one sentence.
    let address = nodes.leader().address().to_owned();
    let refused = |tls: &[String], reason: &str| refused(&address, tls, reason);
    refused(&[], "this port speaks TLS only");
    refused(&files(&other, HOST)[..2], "was not signed by a trusted CA");
    let mut stranger = files(&other, HOST);
    stranger[1].clone_from(&node[1]);
    refused(&stranger, "does not trust the CA");
}

/// Asks the node at `address` with these certificates, and is told the reason.
fn refused(address: &str, tls: &[String], reason: &str) {
    let status = run(
        &[&["cluster", "status", address], &words(tls)[..]].concat(),
        "",
    );
    let refusal = status.refusal();
    assert!(refusal.contains(reason), "{reason:?} in {refusal}");
}

#[test]
fn a_node_whose_certificate_is_not_its_own_is_no_member() {
    let directory = directory();
    let own = directory.path().join("own");
    certify(&own, &["--host", HOST, "--client", "app"]);
    certify(&own, &["--host", "elsewhere.example"]);
    let mut nodes = grown(directory.path(), &words(&files(&own, HOST)));

    // The cluster checks a joining node too. One whose directory exists does not refuse to start.
    for (name, reason) in [
        ("client-app", "its certificate is not that of a node"),
        (
            "elsewhere.example",
            "the certificate of the node is for other names",
        ),
    ] {
        let number = nodes.add(str::to_owned);
        let node = &nodes.nodes[number];
        let builder = ringlite::Node::builder(&node.data).listen(&node.listen);
        let unreachable = builder.join(free_addresses(1).unwrap()).start().unwrap();
        unreachable.stop().unwrap();
        nodes.set_arguments(&words(&files(&own, name)));
        nodes.join_as(number);
        wait_until("a node that is refused", || {
            let words = nodes.words(number);
            words.contains(reason).then_some(()).ok_or(words)
        });
        nodes.kill(number);
    }

    // So does a member. The others tell why they hear nothing of it, and serve on.
    certificates::make_for_days(&own, "expired", &[HOST], (-9, -1));
    certificates::make_for_days(&own, "early", &[HOST], (1, 9));
    let follower = (0..3).find(|number| *number != nodes.at(nodes.leader().address()));
    let follower = follower.unwrap();
    for (name, reason) in [
        ("client-app", "its certificate is for another purpose"),
        (
            "elsewhere.example",
            "its certificate is not valid for the name",
        ),
        ("expired", "its certificate has expired"),
        ("early", "its certificate is not valid yet"),
    ] {
        nodes.stop(follower);
        nodes.set_arguments(&words(&files(&own, name)));
        nodes.restart(follower);
        wait_until("a refused link", || {
            let others = (0..3).filter(|number| *number != follower);
            let words = others.map(|number| nodes.words(number)).collect::<String>();
            let refusal = format!("is refused: TLS fails: {reason}");
            words.contains(&refusal).then_some(()).ok_or(words)
        });
    }
    nodes.set_arguments(&words(&files(&own, HOST)));
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
}

#[test]
fn a_client_and_a_node_look_at_the_time_of_the_others_certificate() {
    let directory = directory();
    let own = directory.path().join("own");
    certify(&own, &["--host", HOST, "--client", "app"]);
    certificates::make_for_days(&own, "expired", &[HOST], (-9, -1));
    certificates::make_for_days(&own, "early", &[HOST], (1, 9));
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &words(&files(&own, HOST)));
    let address = nodes.nodes[0].address.clone();
    for (name, reason) in [
        ("expired", "the local certificate, which has expired"),
        ("early", "it rejected the local certificate"),
    ] {
        refused(&address, &files(&own, name), reason);
    }
    nodes.stop(0);
    nodes.set_arguments(&words(&files(&own, "early")));
    nodes.restart(0);
    let trusting = certificates::client(&own, "app");
    wait_until("a refusal by the client", || {
        let early = Client::connect_to_with_tls(&address, BRIEFLY, &trusting);
        let early = early.unwrap_err().to_string();
        let is_told = early.contains("its certificate is not valid yet");
        is_told.then_some(()).ok_or(early)
    });
    let beside = directory.path().join("plain");
    std::fs::create_dir(&beside).unwrap();
    let plain = Nodes::start(PROGRAM, &beside, &[]);
    let plain = Client::connect_to_with_tls(&plain.addresses()[0], BRIEFLY, &trusting);
    let plain = plain.unwrap_err().to_string();
    assert!(plain.contains("it has no TLS"), "{plain}");
}

/// Changes the certificates in `directory`, and waits until all nodes have reloaded them.
fn reload_after(nodes: &Nodes, directory: &Path, change: impl FnOnce()) {
    let reloads = |number| nodes.words(number).matches("were reloaded").count();
    let before: Vec<_> = (0..nodes.nodes.len()).map(reloads).collect();
    change();
    let files = certificates::client(directory, "root");
    for (number, node) in nodes.nodes.iter().enumerate() {
        wait_until("a reload", || {
            // A handshake makes the node check its files.
            Client::connect_to_with_tls(&node.address, BRIEFLY, &files).unwrap();
            let has_reloaded = reloads(number) > before[number];
            has_reloaded
                .then_some(())
                .ok_or_else(|| nodes.words(number))
        });
    }
}

/// As an operator does who changes the authority, too.
#[test]
fn certificates_are_replaced_on_all_nodes_and_no_request_fails() {
    let directory = directory();
    let (used, next) = (directory.path().join("used"), directory.path().join("next"));
    for directory in [&used, &next] {
        certify(directory, &["--host", HOST, "--client", "root"]);
    }
    let nodes = grown(directory.path(), &words(&files(&used, HOST)));
    let mut oracle = Oracle::new_with(&nodes.addresses(), certificates::client(&used, "root"));
    let pause = Duration::from_millis(2);
    oracle.write_while(&nodes.all_addresses(), 2, pause, || {
        let read = |directory: &Path, name: &str| std::fs::read(directory.join(name)).unwrap();
        let (old, new) = (read(&used, "ca.pem"), read(&next, "ca.pem"));
        let both = [&old[..], &new].concat();
        reload_after(&nodes, &used, || {
            std::fs::write(used.join("ca.pem"), both).unwrap();
        });
        reload_after(&nodes, &used, || {
            for name in ["127.0.0.1", "client-root"] {
                for ending in ["key", "pem"] {
                    let file = format!("{name}.{ending}");
                    std::fs::write(used.join(&file), read(&next, &file)).unwrap();
                }
            }
        });
        reload_after(&nodes, &used, || {
            std::fs::write(used.join("ca.pem"), new).unwrap();
        });
    });
    assert_eq!(oracle.failures(), 0);
    // New connections are made with the new ones, by nodes and by clients.
    let mut client = nodes.leader();
    client.open(oracle::DATABASE).unwrap();
    oracle.check(&oracle::rows_of(&mut client).unwrap());
    let before = Client::connect_to_with_tls(
        &nodes.addresses()[0],
        BRIEFLY,
        &TlsFiles::trusting(next.join("ca.pem")),
    );
    before.unwrap();
}

#[test]
fn nodes_that_are_listed_form_a_cluster_with_tls() {
    let directory = directory();
    let certificates = directory.path().join("certificates");
    certify(&certificates, &["--host", HOST, "--client", "root"]);
    let tls = files(&certificates, HOST);
    let launch = Launch::program(PROGRAM).with_arguments(words(&tls));
    let cluster = LocalCluster::start(directory.path(), 3, launch).unwrap();
    let client = certificates::client(&certificates, "root");
    let options = ClientOptions::default();
    Client::connect_with_tls(&cluster.addresses(), options, &client).unwrap();
}

#[test]
fn the_end_of_a_certificate_is_told_in_time() {
    let directory = directory();
    certify(directory.path(), &["--host", HOST]);
    certificates::make_for_days(directory.path(), "soon", &[HOST], (-1, 9));
    let arguments = files(directory.path(), "soon");
    let nodes = Nodes::start(PROGRAM, directory.path(), &words(&arguments));
    let days_left = || nodes.leader().status().unwrap()["certificate_days_left"].clone();
    assert_eq!(days_left(), 8);
    let told = nodes.words(0);
    assert!(
        told.contains("expires in 8 days: replace the file"),
        "{told}"
    );
    for ending in ["key", "pem"] {
        let file = |name: &str| directory.path().join(format!("{name}.{ending}"));
        std::fs::copy(file(HOST), file("soon")).unwrap();
    }
    wait_until("the new certificate", || {
        let days = days_left();
        days.as_u64()
            .filter(|days| *days > 800)
            .map(drop)
            .ok_or_else(|| days.to_string())
    });
}
