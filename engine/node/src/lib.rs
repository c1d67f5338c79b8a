//! A Ringlite node: its startup, its port, its shards and their links to other nodes. It performs
//! the effects of `ringlite-replica` with the log, SQL and runtime crates.
//!
//! Start reading at [`startup`] for a node's life cycle, and at [`shard`] for its event loop.
//! Applications use the `ringlite` crate, which re-exports the stable parts of this one.

#[macro_use]
extern crate ringlite_runtime;

/// Whether a bug is switched on: never, except in builds that test the tests.
#[cfg(not(feature = "mutations"))]
macro_rules! mutation {
    ($name:ident) => {
        false
    };
}
#[cfg(feature = "mutations")]
macro_rules! mutation {
    ($name:ident) => {
        ringlite_raft::mutation::is_on(stringify!($name))
    };
}

pub mod local_cluster;
mod peers;
pub mod server;
pub mod shard;
pub mod startup;

#[cfg(any(test, feature = "fuzzing"))]
pub use peers::{inbox::assert_independent_of_reads, seeds::assert_source_round_trips};
