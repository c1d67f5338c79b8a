//! Statistics of SQL statements: the totals of a node, and what each connection is running.

mod totals;
mod tracker;

pub(crate) use totals::Meter;
pub use totals::Totals;
pub(crate) use tracker::{CallEnd, Postponed, Tracker};
