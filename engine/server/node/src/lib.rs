//! A Ringlite node: its startup, its port and its shards. It performs the effects of
//! `ringlite-replica` with the log, SQL, peers and runtime crates.
//!
//! Start reading at [`startup`] for a node's life cycle, and at [`shard`] for its event loop.
//! Applications use the `ringlite` crate, which re-exports the stable parts of this one.

#[macro_use]
extern crate ringlite_os;

mod certificate_expiry;
pub mod local_cluster;
pub mod replica_status;
pub mod server;
pub mod shard;
pub mod startup;
pub mod version;

#[cfg(feature = "fuzzing")]
pub use ringlite_peers::{inbox::assert_independent_of_reads, seeds::assert_source_round_trips};
