//! HTTP requests that a follower relays to the leader.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use ringlite::{Function, Node, NodeBuilder};

use crate::embedded_cluster::Cluster;
use crate::forwarding::connections_to;

const TIMEOUT: Duration = Duration::from_secs(60);
const INSERT: &str = "INSERT INTO t VALUES (1)";

fn start(configure: impl Fn(NodeBuilder) -> NodeBuilder) -> Cluster {
    let cluster = Cluster::start_each(|_, builder| configure(builder));
    for node in cluster.nodes.iter().flatten() {
        ringlite::http::serve(node).unwrap();
    }
    cluster
}

/// Sends a statement that only the leader runs.
fn send(node: &Node, sql: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.listens_at().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let body = serde_json::json!([sql]).to_string();
    let length = body.len();
    let request = format!(
        "POST /db/request?database=app&level=strong HTTP/1.1\r\nHost: localhost\r\n\
         Connection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn response(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response:.300}");
    response
}

fn has_inserted(stream: TcpStream) -> bool {
    response(stream).contains(r#""rows_affected":1"#)
}

#[test]
fn requests_share_one_connection_which_a_stalled_client_does_not_block() {
    let cluster = start(|builder| builder);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let connections = || connections_to(leader.listens_at().unwrap());
    assert!(has_inserted(send(follower, INSERT)));
    let before = connections();
    // Far more than the link's window and the sockets hold.
    let large = "INSERT INTO t VALUES (2) RETURNING printf('%.*c', 30000000, '~') AS a";
    let stalled = send(follower, large);
    stalled.peek(&mut [0]).unwrap();
    let others = Vec::from_iter((0..20).map(|_| send(follower, INSERT)));
    assert!(others.into_iter().all(has_inserted));
    follower
        .database("app")
        .unwrap()
        .execute(INSERT, ())
        .unwrap();
    assert!(connections() <= before);
    let received = response(stalled);
    assert_eq!(
        received.bytes().filter(|at| *at == b'~').count(),
        30_000_000
    );
}

#[test]
fn a_client_that_disconnects_cancels_its_statement_on_the_leader() {
    let (starts, started) = flume::unbounded();
    let function = Function::scalar("started", 0, move |_| Ok(starts.send(()).is_ok().into()));
    let cluster = start(|builder| {
        let builder = builder.function(function.clone()).busy_timeout(TIMEOUT);
        builder.statement_timeout(Duration::ZERO)
    });
    let endless = "WITH RECURSIVE n(i) AS (SELECT started() UNION ALL SELECT i + 1 FROM n) \
                   INSERT INTO t SELECT max(i) FROM n";
    let client = send(cluster.followers()[0], endless);
    started.recv_timeout(TIMEOUT).unwrap();
    drop(client);
    assert!(has_inserted(send(cluster.followers()[0], INSERT)));
}
