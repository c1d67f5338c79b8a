//! Health checks as real checkers make them: with OPTIONS, without a client certificate, and on a
//! node that has all the clients that it allows.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use ringlite::{Client, ClientOptions};
use ringlite_node::local_cluster::free_addresses;
use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::nodes::wait_until;
use ringlite_tests::{certificates, machine, process};

use super::{PATHS, PROGRAM, TIMEOUT, ask, ask_with, exchange, status_of, three_nodes};

#[test]
fn options_gets_the_result_of_a_health_check_unless_it_is_a_preflight() {
    let (_directory, mut nodes) = three_nodes();
    let address = nodes.addresses()[0].clone();
    let check = || exchange(&address, b"OPTIONS /readyz HTTP/1.0\r\n\r\n")[0].status;
    assert_eq!(check(), 200);
    nodes.kill(1);
    nodes.kill(2);
    wait_until("a failed check", || match check() {
        503 => Ok(()),
        status => Err(status.to_string()),
    });
    let preflight = "Access-Control-Request-Method: GET\r\n";
    assert_eq!(
        ask_with(&address, "OPTIONS", "/readyz", preflight, "").status,
        200
    );
    assert_eq!(ask(&address, "OPTIONS", "/livez", "").status, 200);
}

/// A node with few descriptors.
fn small_node(directory: &Path, arguments: &[&str]) -> LoneNode {
    let command = ["prlimit", "--nofile=120:120", PROGRAM, "serve"];
    LoneNode::spawn(&[&command, arguments].concat(), &directory.join("data"), 0)
}

/// Opens connections until the node rejects one.
fn leak(connect: impl Fn() -> Client) -> Vec<Client> {
    let mut leaked = Vec::new();
    loop {
        let mut client = connect();
        match client.open("app") {
            Ok(()) => leaked.push(client),
            Err(error) if error.to_string().contains("file descriptors") => return leaked,
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn a_node_at_its_limit_of_clients_serves_only_monitoring() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut node = small_node(directory.path(), &[]);
    drop(node.wait_until_it_serves().unwrap());
    let address = node.address();
    let mut leaked = leak(|| node.client().unwrap());
    // The first client may not have ended before.
    leaked.extend(leak(|| node.client().unwrap()));
    // Connections that send nothing take all remaining places.
    let _silent = Vec::from_iter((0..100).map(|_| TcpStream::connect(address).unwrap()));
    let started = std::time::Instant::now();
    for path in ["/livez", "/readyz", "/status", "/nodes", "/metrics"] {
        assert_eq!(status_of(address, path), 200, "{path}");
    }
    assert!(
        started.elapsed().as_secs() < 10,
        "the silent ones have timed out"
    );
    let warnings = node.client().unwrap().node_status().unwrap().warnings;
    assert!(warnings.concat().contains("ulimit -n"), "{warnings:?}");
    // That is how a client checks whether the node of a slow request is alive.
    assert!(node.client().unwrap().leader().is_ok());
    let query = ask(address, "GET", "/db/query?q=SELECT+1", "");
    assert!(
        query.status == 503 && query.text().contains("ulimit -n"),
        "{query:?}"
    );
    let pipelined = b"GET /livez HTTP/1.1\r\n\r\nGET /db/query?q=SELECT+1 HTTP/1.1\r\n\r\n";
    assert_eq!(exchange(address, pipelined).len(), 1);
}

#[test]
fn a_node_at_its_limit_of_clients_creates_databases_and_accepts_a_member() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let command = ["prlimit", "--nofile=256:256", PROGRAM, "serve"];
    let mut node = LoneNode::spawn(&command, &directory.path().join("data"), 0);
    let mut client = node.wait_until_it_serves().unwrap();
    let _leaked = [(); 2].map(|()| leak(|| node.client().unwrap()));
    for number in 0..70 {
        let _silent = [(); 16].map(|()| TcpStream::connect(node.address()).unwrap());
        client.create_database(&format!("d{number}"), 4096).unwrap();
    }
    let command = [PROGRAM, "serve", "--join", node.address()];
    let _other = LoneNode::spawn(&command, &directory.path().join("other"), 0);
    wait_until("a second member", || {
        match client.node_status().unwrap().first.members.len() {
            2 => Ok(()),
            count => Err(count.to_string()),
        }
    });
}

/// Creates certificates, and returns the options of a node that uses them.
fn tls_options(directory: &Path) -> Vec<String> {
    let who = ["--host", "127.0.0.1", "--client", "root"];
    certificates::make(PROGRAM, directory, &who);
    certificates::options(directory, "127.0.0.1")
}

/// All that a node responds to a client that has no certificate and verifies none.
fn exchange_anonymously(address: &str, request: &[u8]) -> String {
    machine::require_programs(&["openssl"]);
    let mut command = Command::new("openssl");
    command.args(["s_client", "-quiet", "-connect", address]);
    process::run(&mut command, request, TIMEOUT).stdout
}

#[test]
fn unfinished_handshakes_do_not_keep_a_health_check_waiting() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = tls_options(&directory.path().join("certificates"));
    let node = small_node(
        directory.path(),
        &Vec::from_iter(options.iter().map(|it| &**it)),
    );
    let check = || exchange_anonymously(node.address(), b"GET /livez HTTP/1.0\r\n\r\n");
    wait_until("a response", || {
        check()
            .contains(" 200")
            .then_some(())
            .ok_or_else(String::new)
    });
    let started = std::time::Instant::now();
    let _stalled = [(); 160].map(|()| {
        let mut stream = TcpStream::connect(node.address()).unwrap();
        // The start of a TLS record.
        stream.write_all(&[22, 3, 1, 2, 0, 1, 0, 1]).unwrap();
        stream
    });
    assert!(check().contains(" 200"));
    // The node accepts at most 40 at a time, and a handshake times out after 10 s.
    assert!(started.elapsed().as_secs() < 40);
}

#[test]
fn at_the_limit_only_a_user_gets_the_status() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let files = directory.path().join("certificates");
    let options = tls_options(&files);
    let node = small_node(
        directory.path(),
        &Vec::from_iter(options.iter().map(|it| &**it)),
    );
    let connect =
        |files| Client::connect_to_with_tls(node.address(), ClientOptions::default(), files);
    let (root, anonymous) = (
        certificates::client(&files, "root"),
        ringlite::TlsFiles::trusting(files.join("ca.pem")),
    );
    wait_until("a user", || {
        let mut add = Command::new(PROGRAM);
        add.args(["user", "add", node.address(), "root"]);
        add.args(certificates::options(&files, "client-root"));
        let added = process::run(&mut add, b"", TIMEOUT);
        (added.code == Some(0)).then_some(()).ok_or(added.stderr)
    });
    let _leaked = [(); 2].map(|()| leak(|| connect(&root).unwrap()));
    assert!(connect(&root).unwrap().node_status().is_ok());
    assert!(connect(&anonymous).unwrap().node_status().is_err());
    for (path, status) in [("/livez", 200), ("/status", 401)] {
        let request = format!("GET {path} HTTP/1.1\r\n\r\n");
        let response = exchange_anonymously(node.address(), request.as_bytes());
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{response}"
        );
    }
}

#[test]
fn a_client_without_the_required_certificate_gets_only_one_bare_health_check() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = tls_options(&directory.path().join("certificates"));
    let http = free_addresses(1).unwrap().remove(0);
    let mut arguments = Vec::from_iter(options.iter().map(|it| &**it));
    arguments.extend(["--tls-require-client-cert", "--http", &http]);
    let node = small_node(directory.path(), &arguments);
    let send = |request: &str| exchange_anonymously(&http, request.as_bytes());
    let probe = "GET /readyz?sync&allow_spare HTTP/1.1\r\n\r\n";
    let ready = wait_until("readiness", || match send(probe) {
        response if response.starts_with("HTTP/1.1 200") => Ok(response),
        response => Err(response),
    });
    let names = ready
        .lines()
        .skip(1)
        .map(|line| line.split(':').next().unwrap());
    assert_eq!(
        Vec::from_iter(names),
        ["connection", "content-length", "date", ""]
    );
    assert_eq!(exchange_anonymously(node.address(), probe.as_bytes()), "");

    let others = [
        "/",
        "/v2/pipeline",
        "/db/changes",
        "/openapi.json",
        "/livez/../status",
    ];
    let paths = PATHS.map(|(path, _)| path).into_iter().chain(others);
    let posts = ["/livez", "/db/execute"].map(|path| (path, "POST"));
    for (path, method) in paths.map(|path| (path, "GET")).chain(posts) {
        let response = send(&format!("{method} {path}?q=SELECT+1 HTTP/1.1\r\n\r\n"));
        let is_check = method == "GET" && ["/livez", "/readyz"].contains(&path);
        let status = if is_check { "200" } else { "403" };
        assert_eq!(&response[9..12], status, "{method} {path}: {response}");
    }
    let status = "GET /status HTTP/1.1\r\n\r\n";
    for headers in [
        "Connection: keep-alive\r\n",
        "Connection: Upgrade\r\nUpgrade: websocket\r\n",
        "Connection: Upgrade\r\nUpgrade: h2c\r\n",
    ] {
        let response = send(&format!("GET /livez HTTP/1.1\r\n{headers}\r\n{status}"));
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("GMT\r\n\r\n"));
        assert_eq!(response.matches("HTTP/1.1").count(), 1, "{response}");
    }
    // The start of dqlite's protocol, and a request for the leader.
    assert_eq!(
        send("\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"),
        ""
    );
}
