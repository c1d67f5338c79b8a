//! The protocols by which nodes agree on a new cluster, before it has a log.

pub mod comparison;
pub mod discovery;
