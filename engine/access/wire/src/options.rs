//! Client timeouts.

use std::time::Duration;

/// Timeouts of a [`Client`](super::Client).
///
/// ```no_run
/// use std::time::Duration;
///
/// let options = ringlite::ClientOptions {
///     request_timeout: Duration::from_secs(120),
///     ..Default::default()
/// };
/// let client = ringlite::Client::connect(&["127.0.0.1:9001".into()], options)?;
/// # Ok::<(), ringlite::ClientError>(())
/// ```
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The total time to search for the leader. An election takes less than a second.
    pub find_leader_timeout: Duration,
    /// The time for one node to accept a connection and report the leader, so that an unreachable
    /// machine does not use up the whole search.
    pub connect_timeout: Duration,
    /// The time that the server may be silent during a request. After it the connection is closed,
    /// and a write has an unknown outcome. A timeout of 10 s or more is extended while the server
    /// reports a long-running transaction in the database, such as a VACUUM.
    pub request_timeout: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            find_leader_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(2),
            // Longer than a node's statement timeout, so that the node reports the cause.
            request_timeout: Duration::from_secs(40),
        }
    }
}
