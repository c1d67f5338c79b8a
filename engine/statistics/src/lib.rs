//! Statistics of SQL statements: the totals of a node, and what each connection is running.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

mod totals;
mod tracker;

pub use totals::{Meter, StatementTotal, Totals};
pub use tracker::{CallEnd, Postponed, RunningStatement, Tracker};
