//! A Hrana stream whose client does not receive the next baton loses the write lock.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use ringlite::{Function, Node};
use serde_json::{Value, json};

use crate::embedded_cluster::{Cluster, HEARTBEAT, STABLE_ELECTION_TIMEOUT};

const TIMEOUT: Duration = Duration::from_secs(20);
const INSERT: &str = "INSERT INTO t VALUES (1)";
/// Far more than the link's window and the sockets hold.
const LARGE: &str = "SELECT printf('%.*c', 20000000, '~') AS a";

/// A cluster in which no timeout ends a transaction.
fn start() -> Cluster {
    let pause = Function::scalar("pause", 0, |_| {
        std::thread::sleep(Duration::from_millis(50));
        Ok(0.into())
    });
    let cluster = Cluster::start_each(|_, builder| {
        let builder = builder.function(pause.clone()).busy_timeout(TIMEOUT);
        let builder = builder.timeouts(HEARTBEAT, STABLE_ELECTION_TIMEOUT);
        builder.idle_transaction_timeout(10 * TIMEOUT)
    });
    for node in cluster.nodes.iter().flatten() {
        ringlite::http::serve(node).unwrap();
    }
    cluster
}

fn send(node: &Node, baton: &Value, sql: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.listens_at().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let execute = json!({"type": "execute", "stmt": {"sql": sql}});
    let body = json!({"baton": baton, "requests": [execute]}).to_string();
    let length = body.len();
    let head = format!("POST /hrana/app/v3/pipeline HTTP/1.0\r\nContent-Length: {length}");
    let request = format!("{head}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn next_baton(mut stream: TcpStream) -> Value {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.0 200"), "{response:.300}");
    assert!(!head.contains("baton"), "{head}");
    let mut body: Value = serde_json::from_str(body).unwrap();
    assert_eq!(body["results"][0]["type"], "ok", "{response:.600}");
    body["baton"].take()
}

fn begin_and_insert(node: &Node) -> Value {
    let baton = next_baton(send(node, &Value::Null, "BEGIN IMMEDIATE"));
    next_baton(send(node, &baton, INSERT))
}

/// Waits for the write lock, and deletes all rows. Returns their number.
fn delete_rows(cluster: &Cluster) -> u64 {
    let database = cluster.leader().database("app").unwrap();
    database.execute("DELETE FROM t", ()).unwrap().changes
}

#[test]
fn a_client_that_leaves_before_the_end_of_a_response_loses_its_transaction() {
    let cluster = start();
    for node in [cluster.leader(), cluster.followers()[0]] {
        drop(send(node, &begin_and_insert(node), "SELECT pause()"));
        assert_eq!(delete_rows(&cluster), 0);
        let stalled = send(node, &begin_and_insert(node), LARGE);
        stalled.peek(&mut [0]).unwrap();
        drop(stalled);
        assert_eq!(delete_rows(&cluster), 0);
    }
}

#[test]
fn a_client_that_half_closes_or_reads_a_large_response_keeps_its_transaction() {
    let cluster = start();
    for node in [cluster.leader(), cluster.followers()[0]] {
        let half_closed = send(node, &begin_and_insert(node), "SELECT pause()");
        half_closed.shutdown(Shutdown::Write).unwrap();
        let baton = next_baton(send(node, &next_baton(half_closed), LARGE));
        next_baton(send(node, &baton, "COMMIT"));
        assert_eq!(delete_rows(&cluster), 1);
    }
}
