//! dqlite clients at the leader of the first shard, whose database is in a shard that another node
//! leads.

use std::io::Write as _;
use std::net::TcpStream;

use ringlite::{Client, shard_of};
use ringlite_protocol::{Request, Response};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::raw::{Answer, RawConnection};
use ringlite_tests::scene::persist;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "a.db";

/// Three nodes, and the addresses of the different leaders of their two shards.
fn start() -> (TempDir, Nodes, [String; 2]) {
    assert_eq!(shard_of(DATABASE, 2), 1);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &["--shards", "2", "--spread"]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let leaders = wait_until("different leaders", || {
        let status = nodes.leader().status().map_err(|error| error.to_string())?;
        match [0, 1].map(|shard| status["shards"][shard]["leader"]["address"].as_str()) {
            [Some(first), Some(second)] if first != second => Ok([first, second].map(String::from)),
            leaders => Err(format!("{leaders:?}")),
        }
    });
    persist(&nodes.addresses(), DATABASE, |client| {
        client.execute(
            "CREATE TABLE IF NOT EXISTS t AS SELECT zeroblob(99999)",
            &[],
        )
    });
    (directory, nodes, leaders)
}

#[test]
fn a_dump_comes_from_the_leader_of_its_shard() {
    let (_directory, mut nodes, [first, second]) = start();
    let mut client = RawConnection::client(&first);
    let dump = |name: &str| Request::Dump { name: name.into() };
    let Answer::Response(Response::Files(files)) = client.ask(&dump(DATABASE)) else {
        panic!("no dump");
    };
    assert!(files[0].bytes.len() > 99_999);
    assert_eq!(client.ask(&dump("a.missing")).failure().0, 1002);
    // The contacted node has a copy, and cannot know that it is current.
    nodes.kill(nodes.at(&second));
    match client.ask(&dump(DATABASE)) {
        Answer::Response(Response::Failure { message, .. }) => {
            assert!(message.contains("not leader"), "{message}");
        }
        _ => {
            let status = Client::connect_to(&first).unwrap().status().unwrap();
            let leader = status["shards"][1]["leader"]["address"].as_str();
            assert!(leader.is_some_and(|leader| leader != second), "{status}");
        }
    }
}

#[test]
fn a_proxied_client_counts_as_one_connection() {
    let (_directory, _nodes, [first, _]) = start();
    // The request for the metrics is a client too.
    let wait_for = |clients: u64| {
        wait_until("the number of connections", || {
            let mut stream = TcpStream::connect(&first).unwrap();
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
            let metrics = std::io::read_to_string(stream).unwrap();
            let mut lines = metrics.lines();
            let found = lines.find_map(|line| line.strip_prefix("ringlite_clients "));
            let is_reached = found == Some(&clients.to_string());
            is_reached.then_some(()).ok_or(format!("{found:?}"))
        });
    };
    let mut client = RawConnection::client(&first);
    let opened = client.ask(&Request::Open {
        name: DATABASE.into(),
        flags: 0,
        vfs: String::new(),
    });
    assert_eq!(opened, Answer::Response(Response::Database { id: 0 }));
    wait_for(2);
    drop(client);
    wait_for(1);
}
