//! Routing and retries: the one rule for how a request reaches the leader.
//!
//! A request is tried on this node, then on the leader, and after a pause again, until its timeout.
//! It is sent again only if it was not executed, or if it carries a write id, by which the next
//! leader finds out what became of the earlier attempt. [`Route`] does no IO, so blocking and
//! asynchronous callers share it, whatever their transport.

use std::time::{Duration, Instant};

use ringlite_replica::request::{Attempt, WriteTag};
use ringlite_replica::writes::{PendingWrite, WriteIds};
use ringlite_replica::{Error, Result};

use crate::failure::{Attempted, Failure};
use crate::shard_client::ShardClient;

/// How long a call of the embedding API waits for a leader.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between attempts grows to a fraction of the time without progress. A change of
/// leadership ends it, and starts the backoff again.
const PAUSE_MIN: Duration = Duration::from_millis(5);
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(250);
const PAUSE_DIVISOR: u32 = 8;

/// How the attempts of a request are recognised as one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteId {
    /// Not at all: an attempt with an unknown outcome is the last.
    None,
    /// By an id that this node allocates.
    Automatic,
    /// By an id that the client can send again, through any node.
    Key([u8; 16]),
}

impl WriteId {
    /// The id of a client's idempotency key. `parts` are the key and all that it is scoped to.
    pub fn of_key(parts: &[&[u8]]) -> Self {
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        for part in parts {
            hash.update(&(part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        let mut key = [0; 16];
        key.copy_from_slice(&hash.finish().as_ref()[..16]);
        Self::Key(key)
    }
}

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
    timeout: Duration,
    /// Starts at the first failure, because an attempt may wait long for the write lock.
    deadline: Option<Instant>,
    previous: Option<Step>,
    id: WriteId,
    write: Option<PendingWrite>,
    attempt: Attempt,
}

impl Route {
    /// A request that waits for a leader for up to `timeout`.
    pub fn new(timeout: Duration, id: WriteId) -> Self {
        Self {
            timeout,
            deadline: None,
            previous: None,
            id,
            write: None,
            attempt: Attempt::First,
        }
    }

    /// Whether an earlier attempt may have committed. The request must then go only to a node that
    /// understands write ids.
    pub fn is_in_doubt(&self) -> bool {
        self.attempt != Attempt::First
    }

    /// Whether the next attempt may run the request, and not only look up its write id.
    pub(crate) fn may_run(&self) -> bool {
        self.attempt != Attempt::ResumeOnly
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

    /// Makes [`Step::Local`] the next step.
    pub(crate) fn restart(&mut self) {
        self.previous = None;
    }

    /// The time to wait before another attempt.
    pub(crate) fn pause(&mut self, shard: Option<&ShardClient>) -> Result<Duration> {
        let leadership = shard.map(ShardClient::leadership);
        let now = Instant::now();
        let left = (self.deadline.get_or_insert(now + self.timeout)).saturating_duration_since(now);
        let error = if leadership.is_some_and(|leadership| leadership.is_stopped()) {
            Error::Stopped
        } else if left.is_zero() {
            let leader = leadership.and_then(|leadership| leadership.leader());
            Error::NotLeader { leader }
        } else {
            let stable_for = leadership.map_or(Duration::ZERO, |at| at.stable_for());
            let waited = self.timeout.saturating_sub(left).min(stable_for);
            return Ok((waited / PAUSE_DIVISOR)
                .min(left)
                .clamp(PAUSE_MIN, PAUSE_MAX));
        };
        Err(match self.is_in_doubt() {
            true => Error::OutcomeUnknown,
            false => error,
        })
    }

    /// The tag to send with the next attempt, if the request has a write id.
    pub fn tag(&mut self, shard: &ShardClient) -> Option<WriteTag> {
        // A sole voter has no successor that could be asked.
        if self.write.is_none() && self.id == WriteId::Automatic && shard.readers.is_sole_voter() {
            return None;
        }
        self.tag_from(shard.readers.write_ids())
    }

    /// The same, with an id from `ids`.
    pub(crate) fn tag_from(&mut self, ids: &WriteIds) -> Option<WriteTag> {
        if self.write.is_none() {
            self.write = match self.id {
                WriteId::Key(key) => Some(ids.begin_with_key(key)),
                WriteId::Automatic => Some(ids.begin()),
                WriteId::None => None,
            };
        }
        Some(self.write.as_mut()?.tag(self.attempt))
    }

    /// Takes the outcome of an attempt. Returns the result of the request, or `None` if it
    /// continues.
    pub fn settle<T>(&mut self, attempted: Attempted<T>) -> Option<Result<T>> {
        let attempted = match self.is_in_doubt() {
            true => attempted.map_err(Failure::of_retry),
            false => attempted,
        };
        let result = match attempted {
            Ok(value) => Ok(value),
            Err(Failure::NotExecuted) => return None,
            Err(Failure::Unknown { .. }) if self.write.is_none() => Err(Error::OutcomeUnknown),
            Err(Failure::Unknown { in_transaction }) => {
                if !self.is_in_doubt() {
                    self.deadline = Some(Instant::now() + self.timeout);
                    self.attempt = match in_transaction {
                        true => Attempt::ResumeOnly,
                        false => Attempt::Retry,
                    };
                }
                return None;
            }
            Err(Failure::OpenFailed(error) | Failure::Final(error)) => Err(error),
        };
        if !matches!(result, Err(Error::OutcomeUnknown))
            && let Some(write) = self.write.take()
        {
            write.finish();
        }
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::ffi;

    use super::*;

    fn in_doubt() -> Route {
        let mut route = Route::new(Duration::ZERO, WriteId::Automatic);
        route.attempt = Attempt::Retry;
        route
    }

    #[test]
    fn a_request_is_tried_locally_and_on_the_leader_until_its_timeout() {
        let mut route = Route::new(Duration::from_secs(3_600), WriteId::None);
        let steps = [(); 4].map(|()| route.next(None).unwrap());
        let wait = Step::Wait(PAUSE_MIN);
        assert_eq!(steps, [Step::Local, Step::Leader, wait, Step::Local]);
        let mut route = Route::new(Duration::ZERO, WriteId::None);
        assert_eq!(route.pause(None), Err(Error::NotLeader { leader: None }));
        assert_eq!(in_doubt().pause(None), Err(Error::OutcomeUnknown));
    }

    #[test]
    fn a_write_without_an_id_is_not_retried() {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        let settled = route.settle::<()>(Err(Error::OutcomeUnknown.into()));
        assert_eq!(settled, Some(Err(Error::OutcomeUnknown)));
    }

    /// The caller would take these errors to mean that nothing was committed.
    #[test]
    fn a_rejected_retry_does_not_deny_the_earlier_attempt() {
        let settle = |error| in_doubt().settle::<()>(Err(Failure::Final(error)));
        for error in [
            Error::NotLeader { leader: None },
            Error::Stopped,
            Error::misuse(ffi::SQLITE_AUTH, "denied"),
            Error::misuse(ffi::SQLITE_NOTFOUND, "no such database"),
        ] {
            assert_eq!(settle(error), Some(Err(Error::OutcomeUnknown)));
        }
        assert_eq!(settle(Error::write_lock_held()), None);
        let too_many_clients = Error::from_released_text(Some(ffi::SQLITE_BUSY), "full".into());
        assert_eq!(settle(too_many_clients), None);
        let setup = Failure::of_open(Error::misuse(ffi::SQLITE_CANTOPEN, "cannot ATTACH"));
        let settled = in_doubt().settle::<()>(Err(setup));
        assert_eq!(settled, Some(Err(Error::OutcomeUnknown)));
        let constraint = Error::misuse(ffi::SQLITE_CONSTRAINT, "constraint failed");
        assert_eq!(settle(constraint.clone()), Some(Err(constraint)));
    }
}
