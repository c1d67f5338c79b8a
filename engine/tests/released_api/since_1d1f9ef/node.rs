//! Settings, asynchronous calls and HTTP of a node.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use futures_lite::future::block_on;
use ringlite::local_cluster::free_addresses;
use ringlite::replica::{NodeAddress, Status};
use ringlite::wire::DatabaseEntry;
use ringlite::{BackupHead, Client, ClientError, Node, NodeError, StageTimes};

use crate::{directory, start};

const LONG: Duration = Duration::from_secs(30);

#[test]
fn calls_of_a_node_have_async_variants() {
    let (data, copies) = (directory(), directory());
    let builder = Node::builder(data.path())
        .format_level_max(3_u16)
        .page_cache_bytes(1_u64 << 20)
        .slow_statement_time(LONG)
        .write_wait(LONG)
        .idle_time(LONG);
    block_on(async {
        let node: Node = builder.clone().start_async().await.unwrap();
        let _: NodeAddress = node.wait_for_leader_async(LONG).await.unwrap();
        node.create_database_async("old", 1024_u32).await.unwrap();
        node.drop_database_async("old").await.unwrap();
        let database = node.database_async("app").await.unwrap();
        let copy = copies.path().join("copy");
        let _: BackupHead = database.backup_async(&copy).await.unwrap();
        assert!(copy.exists());
        let databases: Vec<DatabaseEntry> = node.databases_async().await.unwrap();
        assert_eq!(databases.len(), 1);
        let _: Status = node.status_async().await.unwrap();
        let _: Vec<Status> = node.shard_statuses_async().await.unwrap();
        let _: Vec<StageTimes> = node.stages_async().await.unwrap();
        assert!(!node.has_stopped());
        node.stop_async().await.unwrap();

        let node = builder.start_async().await.unwrap();
        node.stopper()();
        node.wait_async().await.unwrap();
    });
}

#[test]
fn an_embedded_node_serves_http() {
    let data = directory();
    let [listen, http] = <[String; 2]>::try_from(free_addresses(2).unwrap()).unwrap();
    let builder = Node::builder(data.path()).listen(listen).http(&http);
    let node = builder.start().unwrap();
    let served: std::io::Result<()> = ringlite::http::serve(&node);
    served.unwrap();
    let mut stream = TcpStream::connect(http).unwrap();
    let request = b"GET /db/query?q=SELECT+6*7 HTTP/1.0\r\nHost: localhost\r\n\r\n";
    stream.write_all(request).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.contains(r#""values":[[42]]"#), "{response}");
    node.stop().unwrap();
}

#[test]
fn discovery_needs_a_valid_source() {
    let data = directory();
    let builder = Node::builder(data.path()).listen("127.0.0.1:0");
    let error = builder.discover(3_usize, "nonsense").start().unwrap_err();
    assert!(matches!(error, NodeError::Settings { .. }), "{error}");
}

#[test]
fn a_client_can_ask_to_stop_a_writer() {
    let data = directory();
    let (node, address) = start(data.path());
    node.database("app").unwrap();
    let mut client = Client::connect_to(&address).unwrap();
    let none_writes = client.stop_writer("app").unwrap_err();
    assert!(matches!(none_writes, ClientError::Failure { .. }));
}
