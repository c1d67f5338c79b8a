//! The contents of log entries, and the deltas in which they can be sent. Applications use the
//! `ringlite` crate instead.

#![forbid(unsafe_code)]

#[macro_use(mutation)]
extern crate ringlite_raft;

mod database_id;
pub mod delta;
pub mod payload;
pub mod varint;

pub use database_id::{DatabaseId, USERS_DATABASE};
