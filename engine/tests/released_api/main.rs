//! A program written against the released APIs. It must compile and pass, unchanged, in every later
//! version: if it does not, fix the library and not this program.
//!
//! It uses everything that a release lets a program get from a node, a client or an error, and
//! names each type by its released path. A program may destructure a struct with public fields,
//! and match an enum exhaustively unless it is `non_exhaustive`. This one does both, so neither
//! can grow. Each module `since_VERSION` covers the additions of that release; the other modules
//! cover the first one, ee7340a.

mod client;
mod client_errors;
mod database;
mod errors;
mod machine;
mod members;
mod node;
mod since_19d996e;
mod since_1d1f9ef;
mod since_41da8851;
mod storage_errors;
mod traits;
mod values;

use std::path::Path;

use ringlite::Node;
use tempfile::TempDir;

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// A node of its own that clients reach, and where they do.
fn start(data: &Path) -> (Node, String) {
    let node = Node::builder(data).listen("127.0.0.1:0").start().unwrap();
    let address = node.listens_at().unwrap().to_string();
    (node, address)
}
