//! Settings and leadership of a node.

use futures_lite::future::block_on;
use ringlite::{Node, NodeBuilder, NodeError};

use super::LONG;
use crate::directory;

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
