//! The formats of replicated state, without IO: the [`payload`] of a log entry and its [`delta`],
//! a [`Member`] and the [`ClusterSettings`] in a configuration, and the [`DatabaseFile`] and the
//! table of [`writes`] in a manifest or a snapshot.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

#[macro_use(mutation)]
extern crate ringlite_raft;

mod cluster_settings;
pub mod delta;
mod files;
mod member;
pub mod payload;
pub mod writes;

pub use cluster_settings::{ClusterSettings, RoleTargets};
pub use files::{DatabaseFile, SnapshotHead, SnapshotId, SnapshotOutcome};
pub use member::{Member, mark_of};
