//! Statistics of SQL statements: the totals of a node, and what each connection is running.

mod totals;
mod tracker;

pub use totals::{Meter, Totals};
pub use tracker::{CallEnd, Postponed, Tracker};
