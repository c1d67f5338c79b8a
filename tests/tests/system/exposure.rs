//! A node that other machines can reach admits no strangers, and starts no cluster unasked.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ringlite_tests::certificates;
use ringlite_tests::netns::Network;
use ringlite_tests::nodes::wait_until;
use ringlite_tests::process::{self, Finished};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const TIMEOUT: Duration = Duration::from_secs(60);
const SERVE: &str = "ringlite serve data --stop-with-parent --listen $A";

/// A directory with certificates, on a host whose address is `$A`.
struct Host {
    directory: TempDir,
    network: Network,
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

impl Host {
    fn new() -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let network = Network::new(1);
        let who = ["--host", &network.ip_address(0), "--client", "root"];
        certificates::make(PROGRAM, directory.path(), &who);
        std::os::unix::fs::symlink(PROGRAM, directory.path().join("ringlite")).unwrap();
        Self { directory, network }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("PATH=$PWD:$PATH; exec {line}")]);
        command.env("A", self.network.address(0));
        command.env("OWN", self.network.ip_address(0) + ".pem");
        command.current_dir(&self.directory);
        command
    }

    fn run(&self, line: &str) -> Finished {
        (self.network).on(0, || process::run(&mut self.command(line), b"", TIMEOUT))
    }

    /// Starts a node, and waits until the shell with these options can write.
    fn serve(&self, options: &str, client: &str) -> Running {
        let line = format!("ringlite serve data --listen $A {options}");
        let spawn = || self.command(&line).stderr(Stdio::null()).spawn().unwrap();
        let running = Running(self.network.on(0, spawn));
        let write = format!("ringlite shell $A {client} 'CREATE TABLE IF NOT EXISTS t (a)'");
        wait_until("a write", || {
            let written = self.run(&write);
            (written.code == Some(0))
                .then_some(())
                .ok_or(written.stderr)
        });
        running
    }

    fn status_of(&self, path: &str, options: &str) -> String {
        let curl = "curl -s --noproxy '*' --cacert ca.pem -o /dev/null -w '%{http_code}'";
        self.run(&format!("{curl} {options} \"https://$A{path}\""))
            .stdout
    }
}

#[test]
fn a_port_that_would_admit_strangers_needs_the_option_insecure() {
    let host = Host::new();
    host.run("ringlite init data").succeeded();
    let local = "ringlite serve data --stop-with-parent --listen 127.0.0.1:9001";
    for line in [
        SERVE,
        &format!("{SERVE} --credentials $OWN --tls-allow-plain"),
        &format!("{local} --http $A"),
        &format!("{local} --advertise-address $A"),
    ] {
        assert!(host.run(line).refusal().contains("--insecure"), "{line}");
    }
    host.serve("--insecure", "");
}

#[test]
fn without_users_a_client_needs_a_certificate() {
    let host = Host::new();
    host.run("ringlite init data").succeeded();
    let root = "--credentials client-root.pem";
    let _node = host.serve("--credentials $OWN", root);
    let (query, stranger) = (
        "/db/query?q=SELECT+1",
        "ringlite shell $A --tls-ca ca.pem 'SELECT 1'",
    );
    assert!(
        host.run(stranger)
            .refusal()
            .contains("requires a client certificate")
    );
    assert_eq!(host.status_of(query, ""), "403");
    assert_eq!(host.status_of(query, "--user any:thing"), "403");
    assert_eq!(
        host.status_of("/v2/pipeline", "--data '{\"requests\": []}'"),
        "403"
    );
    assert_eq!(host.status_of("/readyz", ""), "200");
    let certified = "--cert client-root.pem --key client-root.key";
    assert_eq!(host.status_of(query, certified), "200");

    host.run(&format!("ringlite user add $A {root} root"))
        .succeeded();
    assert_eq!(host.status_of(query, ""), "401");
    host.run(&format!("ringlite user add $A {root} anybody --grant read"))
        .succeeded();
    assert_eq!(host.status_of(query, ""), "200");
}

#[test]
fn an_empty_directory_becomes_a_cluster_once_for_each_init() {
    let host = Host::new();
    let serve = format!("{SERVE} --insecure");
    assert!(host.run(&serve).refusal().contains("ringlite init"));
    host.run("ringlite init data").succeeded();
    let joining = host.run(&format!("{serve} --join 127.0.0.1:1"));
    assert!(joining.refusal().contains("once without --join"));
    drop(host.serve("--insecure", ""));
    drop(host.serve("--insecure", ""));
    assert!(
        host.run("ringlite init data")
            .refusal()
            .contains("already belongs to a node")
    );
    host.run("rm -r data/identity data/shard-0").succeeded();
    assert!(host.run(&serve).refusal().contains("ringlite init"));
}
