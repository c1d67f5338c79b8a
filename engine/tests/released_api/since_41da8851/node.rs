//! Settings of a node, and new fields and variants of released types.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;

use ringlite::wire::Request;
use ringlite::{
    ChangeBatch, ChangeCursor, Client, Node, NodeBuilder, NodeError, SlowCommits, StorageError,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::directory;

const fn is_data<T: Clone + Debug + Default + Eq + Serialize + DeserializeOwned + Send + Sync>() {}

const _: () = is_data::<SlowCommits>();
const _: fn(SlowCommits) -> (u64, BTreeMap<String, u64>) = |slow| (slow.count, slow.causes_us);
const _: fn(ChangeBatch) -> Option<ChangeCursor> = |batch| batch.original_cursor;
const _: fn(String) -> NodeError = |reason| NodeError::Backup { reason };
const _: fn(PathBuf, String) -> StorageError =
    |path, what| StorageError::PendingRecovery { path, what };
const _: fn(&StorageError) -> bool = StorageError::is_disk_full;
const _: fn(NodeBuilder, u16) -> NodeBuilder = NodeBuilder::leader_priority;
// It limits the whole process, so no node of this program uses it.
const _: fn(NodeBuilder, u64) -> NodeBuilder = NodeBuilder::memory_bytes;
const _: fn(NodeBuilder, UnixListener) -> NodeBuilder = |builder, socket| {
    let builder = builder.listener(socket);
    builder.dialer(|name: &str| UnixStream::connect(name))
};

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

#[test]
fn new_requests_keep_their_types() {
    for (request, kind) in [
        (Request::StopStatement { id: 7_u64 }, 0x9d),
        (Request::StatusWithTotals, 0x81),
    ] {
        let mut message = Vec::new();
        request.encode(&mut message).unwrap();
        assert_eq!(
            Request::decode(kind, message[5], &message[8..]),
            Ok(request)
        );
    }
}
