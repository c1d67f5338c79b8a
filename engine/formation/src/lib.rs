//! The protocols by which nodes agree on a new cluster, before it has a log. They make decisions
//! and do no IO, so that the simulator runs them.

#![forbid(unsafe_code)]

#[macro_use(mutation)]
extern crate ringlite_raft;

pub mod comparison;
pub mod discovery;
