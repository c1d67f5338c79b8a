//! Waiting for leadership, so that a job runs on one node at a time.

use std::time::Duration;

use event_listener::{EventListener, Listener as _};
use ringlite_os::deadline;
use ringlite_types::{Error, Result};

use super::Node;
use crate::on_thread::on_thread;

/// How often a node whose cluster has not formed yet is checked.
const FORMATION_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Node {
    /// Whether this node is the leader, or that of the first shard if there are several.
    ///
    /// A leader that is cut off finds out within an election timeout, so two nodes can briefly both
    /// return true. Only one of them can commit.
    pub fn is_leader(&self) -> bool {
        let first = self.router.shards().first().map(|shard| shard.leadership());
        first.is_some_and(|leadership| leadership.is_serving() && !leadership.is_stopped())
    }

    /// Waits until [`Node::is_leader`] equals `leading`. Returns false on timeout.
    ///
    /// Leadership can move at any time, so it does not keep two nodes from running a job
    /// concurrently. The manual's guide "Leases for jobs" shows how to ensure that.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn wait_for_leadership(&self, leading: bool, timeout: Duration) -> Result<bool> {
        let deadline = deadline::after(timeout);
        while let Some(wait) = self.wait_unless(leading)? {
            if std::time::Instant::now() >= deadline {
                return Ok(false);
            }
            match wait {
                Wait::Change(change) => drop(change.wait_deadline(deadline)),
                Wait::Formation => std::thread::sleep(FORMATION_POLL_INTERVAL),
            }
        }
        Ok(true)
    }

    /// Async version of [`Node::wait_for_leadership`]. Use the runtime's timer for a timeout.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn wait_for_leadership_async(&self, leading: bool) -> Result<()> {
        while let Some(wait) = self.wait_unless(leading)? {
            match wait {
                Wait::Change(change) => change.await,
                Wait::Formation => {
                    on_thread(|| std::thread::sleep(FORMATION_POLL_INTERVAL)).await?;
                }
            }
        }
        Ok(())
    }

    /// What to wait for, unless the node is in the wanted state.
    fn wait_unless(&self, leading: bool) -> Result<Option<Wait>> {
        let first = self.router.shards().first().map(|shard| shard.leadership());
        // Before the checks, so that no change is missed.
        let wait = first.map_or(Wait::Formation, |first| Wait::Change(first.next_change()));
        if self.has_stopped() || first.is_some_and(|first| first.is_stopped()) {
            return Err(Error::Stopped);
        }
        Ok((self.is_leader() != leading).then_some(wait))
    }
}

enum Wait {
    Change(EventListener),
    Formation,
}
