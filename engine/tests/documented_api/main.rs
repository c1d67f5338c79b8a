//! A program that uses everything that the user docs of the last release show. If it fails to
//! compile or to pass, fix the library, or put an upgrade step into the changelog.

mod async_client;
mod changes;
mod errors;
mod functions;
mod node;
mod statements;
mod tls;
mod transactions;

use std::path::Path;
use std::time::Duration;

use ringlite::Node;
use tempfile::TempDir;

const LONG: Duration = Duration::from_secs(30);

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// A node of its own that clients reach, and where they do.
fn start(data: &Path) -> (Node, String) {
    let node = Node::builder(data).listen("127.0.0.1:0").start().unwrap();
    let address = node.listens_at().unwrap().to_string();
    (node, address)
}
