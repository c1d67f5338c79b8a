//! How a request without a session reaches the leader: it is tried on this node, then on the
//! leader, and after a pause again, for as long as its [`Retry`] allows.

use std::time::{Duration, Instant};

use ringlite_session::machine::{Attempted, Leadership, Retry, WriteId};
use ringlite_types::{Result, WriteTag};

use crate::shard_client::ShardClient;

/// What the owner of a [`Route`] does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Try the request on this node.
    Local,
    /// Try it on the leader, if that is another node.
    Leader,
    /// Wait for this long, with [`ShardClient::pause`] if there is a shard.
    Wait(Duration),
}

/// The progress of one request. Alternate [`Route::next`] and [`Route::settle`].
pub struct Route {
    pub(crate) retry: Retry,
    previous: Option<Step>,
}

impl Route {
    /// A request that waits for a leader for up to `timeout`.
    pub fn new(timeout: Duration, id: WriteId) -> Self {
        Self {
            retry: Retry::new(timeout, id),
            previous: None,
        }
    }

    /// See [`Retry::is_in_doubt`].
    pub fn is_in_doubt(&self) -> bool {
        self.retry.is_in_doubt()
    }

    /// The next step. `shard` is `None` until the node's cluster has formed.
    ///
    /// # Errors
    /// The timeout has passed, or the node has stopped.
    pub fn next(&mut self, shard: Option<&ShardClient>) -> Result<Step> {
        let step = match self.previous {
            None | Some(Step::Wait(_)) => Step::Local,
            Some(Step::Local) => Step::Leader,
            Some(Step::Leader) => Step::Wait(self.pause(shard)?),
        };
        self.previous = Some(step);
        Ok(step)
    }

    /// The time to wait before another attempt.
    pub(crate) fn pause(&mut self, shard: Option<&ShardClient>) -> Result<Duration> {
        let Some(shard) = shard else {
            return self.retry.pause(Instant::now(), Leadership::default());
        };
        let time = self.retry.pause(Instant::now(), shard.leadership_now());
        time.map_err(|error| shard.name_leader(error))
    }

    /// The tag to send with the next attempt, if the request has a write id.
    pub fn tag(&mut self, shard: &ShardClient) -> Option<WriteTag> {
        self.retry.tag(if self.retry.has_key() {
            Some(shard.readers.write_ids())
        } else {
            shard.write_ids()
        })
    }

    /// See [`Retry::settle`].
    pub fn settle<T>(&mut self, attempted: Attempted<T>) -> Option<Result<T>> {
        self.retry.settle(attempted)
    }
}
