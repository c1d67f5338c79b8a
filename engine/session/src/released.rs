//! Forwards sessions to a leader that runs a release without links, during a rolling upgrade.
//!
//! Requests use blocking connections of dqlite's protocol, one request at a time.

mod pool;
mod session;

pub(crate) use pool::ConnectionPool;
pub(crate) use session::PooledSession;

#[cfg(test)]
mod tests;
