//! A node's settings, sockets and leadership, and the blocking client.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use futures_lite::future::block_on;
use ringlite::{Client, ClientOptions, Node, NodeBuilder, NodeError, ReadLevel, Value};

use crate::{LONG, directory, start};

#[test]
fn settings_have_methods_names_and_a_file() {
    let (data, other) = (directory(), directory());
    let file = other.path().join("ringlite.toml");
    std::fs::write(&file, "weight = 3").unwrap();
    let builder = Node::builder(data.path())
        .listen("127.0.0.1:0")
        .http_allow_host("db.example")
        .http_allow_origin("https://app.example")
        .read_replica(false)
        .foreign_keys(false)
        .tls_require_client_cert(false)
        .statement_timeout(LONG)
        .busy_timeout(LONG)
        .idle_transaction_timeout(LONG)
        .read_timeout(LONG)
        .backup_to(other.path().join("backup").to_str().unwrap());
    let _: NodeBuilder = builder.clone().advertise_address("db.example:9001");
    let _: NodeError = builder.clone().set("no-such-setting", "1").unwrap_err();
    let builder: NodeBuilder = builder.set("page-cache", "1MiB").unwrap();
    let node = builder.config_file(&file).unwrap().start().unwrap();
    let database = node.database("app").unwrap();
    assert_eq!(
        database.query_as("PRAGMA foreign_keys", ()),
        Ok(vec![0_i64])
    );

    assert_eq!(node.wait_for_leadership(true, LONG), Ok(true));
    assert_eq!(block_on(node.wait_for_leadership_async(true)), Ok(()));
    assert!(node.is_leader());
}

#[test]
fn a_node_has_async_calls_and_a_status() {
    let (data, copies) = (directory(), directory());
    let builder = Node::builder(data.path()).listen("127.0.0.1:0");
    let _: NodeBuilder = builder.clone().id(1).cluster([(1, "a:1".to_owned())]);
    let _: NodeBuilder = builder.clone().join(["a:1".to_owned()]);
    let _: NodeBuilder = builder.clone().discover(3, "dns:db.example:9001");
    let node = block_on(builder.start_async()).unwrap();
    let leader = node.wait_for_leader(LONG).unwrap();
    assert_eq!(node.status().unwrap().leader, Some(leader));
    let database = block_on(node.database_async("app")).unwrap();
    let copy = copies.path().join("copy");
    block_on(database.backup_async(&copy)).unwrap();
    assert!(copy.exists());
    assert_eq!(
        ringlite::shard_of("shop.a", 4),
        ringlite::shard_of("shop.b", 4)
    );
    block_on(node.stop_async()).unwrap();
}

#[test]
fn an_embedded_node_serves_http_and_the_blocking_client() {
    let data = directory();
    let (node, address) = start(data.path());
    ringlite::http::serve(&node).unwrap();
    let addresses = [address.clone()];
    let mut client = Client::connect(&addresses, ClientOptions::default()).unwrap();
    client.open("main.db").unwrap();
    client.execute("CREATE TABLE t AS SELECT 42", &[]).unwrap();
    let level = ReadLevel::After(client.position().unwrap());
    let read = client.query_at(level, "main.db", "SELECT * FROM t");
    assert_eq!(read.unwrap().rows, [[Value::Integer(42)]]);

    let mut stream = TcpStream::connect(address).unwrap();
    let request = b"GET /db/query?q=SELECT+*+FROM+t HTTP/1.0\r\nHost: localhost\r\n\r\n";
    stream.write_all(request).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.contains(r#""values":[[42]]"#), "{response}");
}

#[test]
fn a_node_takes_its_sockets_from_the_application() {
    let data = directory();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let node = Node::builder(data.path())
        .listener(listener)
        .dialer(|address| TcpStream::connect(address))
        .advertise_address(&address)
        .start()
        .unwrap();
    let mut client = Client::connect_to(&address).unwrap();
    assert_eq!(client.leader().unwrap().unwrap().address, address);
    node.stop().unwrap();
}
