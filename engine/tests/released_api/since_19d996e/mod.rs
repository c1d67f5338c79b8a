//! The additions of release 19d996e.

mod changes;
mod errors;
mod functions;
mod node;
mod transactions;

use std::time::Duration;

const LONG: Duration = Duration::from_secs(60);
