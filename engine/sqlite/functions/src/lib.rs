//! The SQL functions that Django's SQLite backend and MLflow expect on every connection.
//!
//! Results equal Django's for the arguments that Django generates. Any client can call the
//! functions, so the time and memory of each call are bounded.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

mod aggregates;
mod arithmetic;
mod calendar;
mod datetime;
mod regexp;
mod scalars;
mod strings;
#[cfg(test)]
mod tests;
mod time_zone;
mod value;

pub use aggregates::{AGGREGATES, Accumulator, Aggregate};
pub use regexp::{limit_patterns, pattern_bytes};
pub use scalars::{SCALARS, Scalar};
pub use value::{Argument, Error, Limits, Output, Result};

/// The memory of running calls that grows with their input, apart from their results.
pub fn working_bytes() -> usize {
    aggregates::percentile::value_bytes() + regexp::backtracking::deep_bytes()
}
