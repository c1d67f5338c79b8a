//! Statistics of SQL statements: the totals of a node, and what each connection is running.

mod totals;
mod tracker;

pub use totals::{Meter, StatementTotal, Totals};
pub use tracker::{CallEnd, RunningStatement, Tracker};
