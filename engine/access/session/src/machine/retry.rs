//! Whether a request is sent again, and when.
//!
//! It is sent again only if it was not executed, or if it carries a write id, by which the next
//! leader finds out what became of the earlier attempt.

use std::time::{Duration, Instant};

use ringlite_types::{Attempt, Error, PendingWrite, Result, WriteIds, WriteTag};

use super::failure::{Attempted, Failure};

/// How long a call waits for a leader.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between attempts grows to a fraction of the time without progress. A change of
/// leadership ends it, and starts the backoff again.
const PAUSE_MIN: Duration = Duration::from_millis(5);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(250);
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

/// What a process knows about the leader. One without a node knows nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Leadership {
    /// Whether the process's own node has stopped.
    pub is_stopped: bool,
    /// The time since leadership last changed.
    pub stable_for: Duration,
}

/// The attempts of one request.
#[derive(Debug)]
pub struct Retry {
    timeout: Duration,
    /// Starts at the first pause, because an attempt may wait long for the write lock.
    deadline: Option<Instant>,
    id: WriteId,
    write: Option<PendingWrite>,
    attempt: Attempt,
}

impl Retry {
    /// A request that waits for a leader for up to `timeout`.
    pub fn new(timeout: Duration, id: WriteId) -> Self {
        Self {
            timeout,
            deadline: None,
            id,
            write: None,
            attempt: Attempt::First,
        }
    }

    /// Whether an earlier attempt may have committed.
    pub fn is_in_doubt(&self) -> bool {
        self.attempt != Attempt::First
    }

    /// Whether the client has chosen the write's id.
    pub fn has_key(&self) -> bool {
        matches!(self.id, WriteId::Key(_))
    }

    /// An error that means "no effect", unless an earlier attempt may have had one.
    pub(super) fn unless_in_doubt(&self, error: Error) -> Error {
        if self.is_in_doubt() {
            Error::OutcomeUnknown
        } else {
            error
        }
    }

    /// Keeps further attempts from running a write that has not committed.
    pub(super) fn only_look_up(&mut self) {
        self.attempt = Attempt::ResumeOnly;
    }

    /// Continues as a new write, after a lookup has shown that nothing has committed.
    pub(super) fn start_over(&mut self) {
        if let Some(write) = self.write.take() {
            write.finish();
        }
        (self.attempt, self.deadline) = (Attempt::First, None);
    }

    /// The time to wait before another attempt.
    ///
    /// # Errors
    /// The timeout has passed, or the node has stopped.
    pub fn pause(&mut self, now: Instant, leadership: Leadership) -> Result<Duration> {
        let left = (self.deadline.get_or_insert(now + self.timeout)).saturating_duration_since(now);
        if leadership.is_stopped {
            return Err(self.unless_in_doubt(Error::Stopped));
        }
        if left.is_zero() {
            return Err(self.unless_in_doubt(Error::NotLeader { leader: None }));
        }
        let waited = self.timeout.saturating_sub(left).min(leadership.stable_for);
        let time = (waited / PAUSE_DIVISOR).min(left);
        Ok(time.clamp(PAUSE_MIN, PAUSE_MAX))
    }

    /// The tag to send with the next attempt, if the request has a write id or gets one from `ids`.
    pub fn tag(&mut self, ids: Option<&WriteIds>) -> Option<WriteTag> {
        if self.write.is_none() {
            self.write = match self.id {
                WriteId::Key(key) => Some(ids?.begin_with_key(key)),
                WriteId::Automatic => Some(ids?.begin()),
                WriteId::None => None,
            };
        }
        Some(self.write.as_mut()?.tag(self.attempt))
    }

    /// Takes the outcome of an attempt. Returns the result of the request, or `None` if it
    /// continues.
    pub fn settle<T>(&mut self, attempted: Attempted<T>) -> Option<Result<T>> {
        let attempted = if self.is_in_doubt() {
            attempted.map_err(Failure::of_retry)
        } else {
            attempted
        };
        let result = match attempted {
            Ok(value) => Ok(value),
            Err(Failure::NotExecuted) => return None,
            Err(Failure::Unknown { .. }) if self.write.is_none() => Err(Error::OutcomeUnknown),
            Err(Failure::Unknown { in_transaction }) => {
                if !self.is_in_doubt() {
                    self.deadline = None;
                    self.attempt = if in_transaction {
                        Attempt::ResumeOnly
                    } else {
                        Attempt::Retry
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

    fn in_doubt() -> Retry {
        let mut retry = Retry::new(Duration::ZERO, WriteId::Automatic);
        retry.attempt = Attempt::Retry;
        retry
    }

    #[test]
    fn a_request_is_tried_until_its_timeout() {
        let (now, leadership) = (Instant::now(), Leadership::default());
        let mut retry = Retry::new(LEADER_TIMEOUT, WriteId::None);
        assert_eq!(retry.pause(now, leadership), Ok(PAUSE_MIN));
        let late = retry.pause(now + LEADER_TIMEOUT, leadership);
        assert_eq!(late, Err(Error::NotLeader { leader: None }));
        let late = in_doubt().pause(now, leadership);
        assert_eq!(late, Err(Error::OutcomeUnknown));
    }

    #[test]
    fn a_write_without_an_id_is_not_retried() {
        let mut retry = Retry::new(LEADER_TIMEOUT, WriteId::None);
        let settled = retry.settle::<()>(Err(Error::OutcomeUnknown.into()));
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
        let too_many_clients = Error::of_untyped(ffi::SQLITE_BUSY, "full".into());
        assert_eq!(settle(too_many_clients), None);
        let setup = Failure::of_open(Error::misuse(ffi::SQLITE_CANTOPEN, "cannot ATTACH"));
        let settled = in_doubt().settle::<()>(Err(setup));
        assert_eq!(settled, Some(Err(Error::OutcomeUnknown)));
        let constraint = Error::misuse(ffi::SQLITE_CONSTRAINT, "constraint failed");
        assert_eq!(settle(constraint.clone()), Some(Err(constraint)));
    }
}
