//! Nodes that listen on the application's sockets, and connect through its dialer.

use std::io::{ErrorKind, Read as _, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringlite::{Node, NodeBuilder};
use ringlite_protocol::{PROTOCOL_VERSION, Request};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Set for a child process of a test, which then connects to this abstract socket.
const SOCKET_VARIABLE: &str = "TEST_ABSTRACT_SOCKET";

/// A node whose address is the name of its socket in `directory`.
fn builder(directory: &Path, name: &str) -> NodeBuilder {
    let sockets = directory.to_owned();
    Node::builder(directory.join(format!("{name}.data")))
        .listener(UnixListener::bind(directory.join(name)).unwrap())
        .dialer(move |name| UnixStream::connect(sockets.join(name)))
        .advertise_address(name)
}

#[test]
fn a_cluster_with_opaque_addresses_runs_over_unix_sockets() {
    let directory = tempfile::tempdir().unwrap();
    let start = |builder: NodeBuilder| builder.start().unwrap();
    let first = start(builder(directory.path(), "a"));
    let second = start(builder(directory.path(), "b").join(["a".to_owned()]));
    assert_eq!(second.wait_for_leader(TIMEOUT).unwrap().address, "a");
    // These take the link to the leader, and a blocking connection.
    second.create_database("app", 4096).unwrap();
    let forwarded = second.database("app").unwrap();
    forwarded.execute("CREATE TABLE t AS SELECT 7", ()).unwrap();
    let local = first.database("app").unwrap();
    let rows: Vec<(i64,)> = local.query_as("SELECT * FROM t", ()).unwrap();
    assert_eq!(rows, [(7,)]);
}

#[test]
fn a_stop_waits_for_the_dialer() {
    let directory = tempfile::tempdir().unwrap();
    let (called, is_called) = flume::unbounded();
    let has_returned = Arc::new(AtomicBool::new(false));
    let returns = Arc::clone(&has_returned);
    let dial = move |_: &str| {
        returns.store(false, Ordering::SeqCst);
        called.send(()).unwrap();
        std::thread::sleep(Duration::from_millis(300));
        returns.store(true, Ordering::SeqCst);
        Err::<UnixStream, _>(ErrorKind::TimedOut.into())
    };
    let node = builder(directory.path(), "b").dialer(dial);
    let node = node.join(["a".to_owned()]).start().unwrap();
    is_called.recv_timeout(TIMEOUT).unwrap();
    node.stop().unwrap();
    assert!(has_returned.load(Ordering::SeqCst));
    assert!(is_called.is_disconnected(), "the dialer was not dropped");
}

#[test]
fn a_listener_needs_an_address_and_excludes_listen() {
    let directory = tempfile::tempdir().unwrap();
    let error_of = |builder: NodeBuilder| builder.start().unwrap_err().to_string();
    let both = builder(directory.path(), "a").listen("127.0.0.1:0");
    assert!(error_of(both).contains("either"));
    let socket = UnixListener::bind(directory.path().join("b")).unwrap();
    let nameless = Node::builder(directory.path()).listener(socket);
    assert!(error_of(nameless).contains("advertised address"));
    let (connected, _) = UnixStream::pair().unwrap();
    let connected = builder(directory.path(), "c").listener(connected);
    assert!(error_of(connected).contains("does not listen"));
}

/// Whether the node at an abstract socket responds to a request.
fn responds(name: &str) -> bool {
    let address = SocketAddr::from_abstract_name(name).unwrap();
    let mut stream = UnixStream::connect_addr(&address).unwrap();
    let mut request = PROTOCOL_VERSION.to_le_bytes().to_vec();
    Request::Leader.encode(&mut request).unwrap();
    stream.write_all(&request).is_ok() && stream.read_exact(&mut [0; 8]).is_ok()
}

#[test]
fn an_abstract_socket_accepts_only_its_own_process() {
    if let Ok(name) = std::env::var(SOCKET_VARIABLE) {
        return println!("responds: {}", responds(&name));
    }
    let directory = tempfile::tempdir().unwrap();
    let name = directory.path().to_str().unwrap();
    let address = SocketAddr::from_abstract_name(name).unwrap();
    let socket = UnixListener::bind_addr(&address).unwrap();
    let node = builder(directory.path(), "a").listener(socket);
    let _node = node.start().unwrap();
    assert!(responds(name));
    let this_test = "transport::an_abstract_socket_accepts_only_its_own_process";
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", this_test, "--nocapture"])
        .env(SOCKET_VARIABLE, name)
        .output();
    let output = String::from_utf8(child.unwrap().stdout).unwrap();
    assert!(output.contains("responds: false"), "{output}");
}
