//! The replica: a node's decisions, without IO. Applications use the `ringlite` crate instead.
//!
//! It is a state machine: it takes an [`Input`], changes state, and returns [`Effect`]s, which must
//! be performed in order before the next input. SQL is an effect too ([`Effect::Run`], completed by
//! [`Input::Ran`]), so the same replica runs in a node and in the simulator. Both use a [`Driver`].
//! Start reading there: it documents the contract.
//!
//! | module | responsibility |
//! |---|---|
//! | [`driver`] | the order and time budget of inputs; effects that wait for the disk |
//! | `replica/` | [`Replica`]: routes inputs to the parts below, and coordinates them |
//! | `clients/` | sessions, write locks, and the gate that releases responses |
//! | [`deltas`] | entries on the wire as differences to earlier page images |
//! | `members/` | membership, roles, leadership transfer, full disks |
//! | `databases/` | the catalogue, restores, checkpoints, snapshots, digests |
//! | `speculation.rs` | transactions that SQLite has committed on the leader, and Raft has not |
//! | `context/` | the state that all parts share: configuration, Raft, time, the effect queue |
//! | [`request`] | requests, and the results of their SQL |
//!
//! Each part owns its state, and uses only the parts below it in this table. It gets them as
//! parameters, so a function's signature shows what it can read and change.
//!
//! Invariants: nothing here does IO, reads a clock or uses an executor, and only `clients/gate.rs`
//! releases responses to clients.

#![forbid(unsafe_code)]

#[macro_use(mutation)]
extern crate ringlite_raft;

mod bases;
mod batch;
mod clients;
mod config;
mod context;
mod databases;
pub mod deltas;
mod disk_space;
pub mod driver;
pub mod file_header;
mod group_commit;
mod interface;
mod log_window;
mod members;
mod positions;
mod replica;
pub mod request;
mod speculation;

pub use config::{Config, LOG_WINDOW_BYTES_DEFAULT, WAL_BYTES_DEFAULT};
pub use databases::{
    CheckpointPace, DIGESTS_WAITING_MAX, DatabaseStatus, DigestReport, RESTORE_CHUNK_BYTES_MAX,
    WrongFile,
};
pub use disk_space::DiskSpace;
pub use driver::{Driver, Step};
pub use interface::{
    ClusterEvent, DatabaseEffect, Effect, Guidance, Input, MemberStatus, Obstacle, Offer, Status,
};
pub use members::{
    Caller, FormatLevels, GuidanceStamp, Hold, Impairment, MemberReport, OwnCluster, follows,
    is_duplicate, succession,
};
pub use positions::Positions;
pub use replica::{RepairSource, Replica};
