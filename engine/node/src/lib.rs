//! The runtime of a Ringlite node: shards, storage, SQL execution, peer links and the dqlite
//! protocol. It performs the effects of `ringlite-replica` on real disks and networks.
//!
//! Applications use the `ringlite` crate, which re-exports the stable parts of this one.

#![allow(
    missing_docs,
    reason = "most items are public only for Ringlite's other crates"
)]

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

// First, so that all other modules see its macros.
#[macro_use]
pub mod log;

pub mod boot_clock;
pub mod changes;
pub mod client;
pub mod deadline;
pub mod executor;
pub mod local_cluster;
pub mod machine;
pub mod peers;
pub mod printable;
pub mod server;
pub mod shard;
pub mod sql;
pub mod stages;
pub mod startup;
pub mod status;
pub mod storage;
pub mod tls;
pub mod typed_input;
pub mod users;
pub mod whole_file;
pub mod wire;
