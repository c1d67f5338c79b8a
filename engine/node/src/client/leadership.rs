//! Who leads, as the node of this process knows it, and how the leader is asked from there.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ringlite_replica::{Error, NodeAddress, Result, request::Admin};
use rusqlite::ffi;

use super::leader_session::Unanswered;
use super::{Client, ClientError, ClientOptions};
use crate::tls::Tls;

/// How long a request is held for a leader that is to be elected, or to be found.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two looks for a leader.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(5);
/// How long a leader may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an answer is waited for after the node here has heard that the leader leads no longer:
/// the answer may say the same.
const DEPOSED_GRACE: Duration = Duration::from_secs(2);
/// The time between two looks whether a silent leader still leads.
const LOOK_AT_LEADER_EVERY: Duration = Duration::from_millis(250);
/// How long a leader may be silent beyond the time that it lets a statement run.
const ANSWER_GRACE: Duration = Duration::from_secs(10);
/// How long a leader may be silent if statements may run for ever.
const ANSWER_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How a node begins what it refuses by itself, where SQLite has no code but that of any error.
const OWN_WORDS: [&str; 8] = [
    "cannot ATTACH ",
    "cannot DETACH a database",
    "empty statement",
    "nonempty statement tail",
    "PRAGMA delete_database ",
    "rows yielded when none expected",
    "there are ",
    "what is called \"optimize\"",
];

/// What a caller of the Rust API is told when the leader refuses a request: the error that a caller
/// there is told, as far as its code and its text let know which one it is.
pub(super) fn told_by(error: ClientError) -> Error {
    let ClientError::Failure { code, message } = error else {
        return Error::misuse(ffi::SQLITE_ERROR, error.to_string());
    };
    let code = i32::try_from(code).unwrap_or(ffi::SQLITE_ERROR);
    let same = |known: &Error| known.code() == code && known.to_string() == message;
    if let Some(known) = busy(&message).or_else(|| gone(&message)).filter(same) {
        return known;
    }
    let is_sqlites = match code {
        ffi::SQLITE_ERROR => !OWN_WORDS.iter().any(|own| message.starts_with(own)),
        ffi::SQLITE_MISUSE | ffi::SQLITE_NOTFOUND | ffi::SQLITE_RANGE => false,
        ffi::SQLITE_ABORT_ROLLBACK => message == "abort due to ROLLBACK",
        ffi::SQLITE_CANTOPEN => message.starts_with("unable to open"),
        _ => true,
    };
    match is_sqlites {
        true => Error::Sqlite { code, message },
        false => Error::misuse(code, message),
    }
}

fn busy(message: &str) -> Option<Error> {
    let what = message.strip_prefix("busy: ")?;
    let what = lasting(what.strip_suffix("; retry later")?)?;
    Some(Error::Busy { what })
}

fn gone(message: &str) -> Option<Error> {
    let (name, how) = message
        .strip_prefix("the database \"")?
        .split_once("\" was ")?;
    let how = lasting(how.strip_suffix("; open it again to go on")?)?;
    let name = name.to_owned();
    Some(Error::DatabaseGone { name, how })
}

/// Words of a leader that programs may keep for ever. It has a few that it says again and again.
fn lasting(words: &str) -> Option<&'static str> {
    const KEPT_MAX: usize = 64;
    const BYTES_MAX: usize = 256;
    static KEPT: Mutex<Vec<&str>> = Mutex::new(Vec::new());
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = kept.iter().find(|known| **known == words) {
        return Some(known);
    }
    let has_room = kept.len() < KEPT_MAX && words.len() <= BYTES_MAX;
    has_room.then(|| {
        let words: &str = Box::leak(words.into());
        kept.push(words);
        words
    })
}

/// What is known here of the leader of a shard. The shard publishes it for all other threads.
pub struct Leadership {
    leader: Mutex<Option<NodeAddress>>,
    is_serving: AtomicBool,
    is_stopped: AtomicBool,
    /// How long a leader lets a statement run; zero for no limit.
    statement_time: Duration,
    tls: Option<Arc<Tls>>,
    /// That of the node.
    pub(super) span: tracing::Span,
}

impl Leadership {
    pub fn new(statement_time: Duration, tls: Option<Arc<Tls>>) -> Self {
        Self {
            leader: Mutex::default(),
            is_serving: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            statement_time,
            tls,
            span: tracing::Span::current(),
        }
    }

    /// Who leads, as far as the shard knows.
    pub fn leader(&self) -> Option<NodeAddress> {
        let leader = self.leader.lock();
        leader.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_leader(&self, leader: Option<NodeAddress>) {
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) = leader;
    }

    /// Whether the shard leads and serves.
    pub fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Acquire)
    }

    pub(crate) fn set_serving(&self, is_serving: bool) {
        self.is_serving.store(is_serving, Ordering::Release);
    }

    /// Whether the shard has stopped.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    pub(crate) fn set_stopped(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }

    /// What is said to whoever has to ask another node.
    pub fn not_leader(&self) -> Error {
        Error::NotLeader {
            leader: self.leader(),
        }
    }

    /// Connects to the node that leads as far as this one knows.
    pub(super) fn connect(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> std::result::Result<Client, Unanswered> {
        let Some(NodeAddress { address, .. }) = self.leader() else {
            let tried = Vec::new();
            return Err(Unanswered::Elsewhere(ClientError::NoLeader { tried }));
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let options = ClientOptions {
            connect_timeout: left.min(CONNECT_TIMEOUT),
            request_timeout: match self.statement_time {
                Duration::ZERO => ANSWER_TIMEOUT_MAX,
                time => time.min(ANSWER_TIMEOUT_MAX) + ANSWER_GRACE,
            },
            ..ClientOptions::default()
        };
        let connected =
            Client::dial_to(&address, options, self.tls.clone()).and_then(|mut client| {
                let is_lost = self.watch(address);
                client.set_patience(LOOK_AT_LEADER_EVERY, is_lost)?;
                Ok(client)
            });
        connected.map_err(|error| {
            debug!("the leader cannot be asked: {error}");
            Unanswered::Elsewhere(error)
        })
    }

    /// Tells whether the node at `address` has not been the leader for some time.
    fn watch(self: &Arc<Self>, address: String) -> impl FnMut() -> bool + Send + 'static {
        let leadership = Arc::clone(self);
        let mut deposed_at = None;
        move || {
            let leads = leadership
                .leader()
                .is_some_and(|leader| leader.address == address);
            if leads {
                deposed_at = None;
                return false;
            }
            let deposed_at = deposed_at.get_or_insert_with(Instant::now);
            deposed_at.elapsed() >= DEPOSED_GRACE
        }
    }

    /// Waits a little, unless there is no time left or the node has stopped.
    pub(super) fn look_again(&self, deadline: Instant) -> Result<()> {
        if self.is_stopped() {
            return Err(Error::Stopped);
        }
        if Instant::now() >= deadline {
            return Err(self.not_leader());
        }
        // Nobody leads: there is no commit that this could hold up.
        std::thread::sleep(LOOK_AGAIN_AFTER);
        Ok(())
    }

    /// Has the leader do something that needs no session.
    pub fn ask_leader<T>(
        self: &Arc<Self>,
        may_commit: bool,
        mut ask: impl FnMut(&mut Client) -> std::result::Result<T, ClientError>,
    ) -> Result<T> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let answer = self.connect(deadline).and_then(|mut client| {
                ask(&mut client).map_err(|error| Unanswered::alone(error, may_commit))
            });
            match answer {
                Ok(done) => return Ok(done),
                Err(Unanswered::Elsewhere(_)) => self.look_again(deadline)?,
                Err(Unanswered::Unknown(_)) => return Err(Error::OutcomeUnknown),
                Err(Unanswered::Failed(error) | Unanswered::RolledBack(error)) => {
                    return Err(told_by(error));
                }
            }
        }
    }

    /// Has the leader create or drop a database.
    pub(crate) fn administer(self: &Arc<Self>, admin: &Admin) -> Result<()> {
        self.ask_leader(true, |client| match admin {
            Admin::Create { name, page_size } => client.create_database(name, page_size.bytes()),
            Admin::Drop { name } => client.drop_database(name),
            other => unreachable!("a caller of the Rust API asks for no {other:?}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_the_same_behind_the_wire() {
        let sqlite = |code, message: &str| Error::Sqlite {
            code,
            message: message.into(),
        };
        let gone = |how| Error::DatabaseGone {
            name: "app".into(),
            how,
        };
        for error in [
            sqlite(
                ffi::SQLITE_CONSTRAINT_UNIQUE,
                "UNIQUE constraint failed: t.x",
            ),
            sqlite(ffi::SQLITE_BUSY, "database is locked"),
            sqlite(ffi::SQLITE_CANTOPEN, "unable to open database file"),
            sqlite(ffi::SQLITE_ABORT_ROLLBACK, "abort due to ROLLBACK"),
            Error::Busy { what: "too many" },
            gone("dropped"),
            gone("replaced by a restored file"),
            Error::misuse(ffi::SQLITE_ABORT_ROLLBACK, "it was rolled back"),
            Error::misuse(ffi::SQLITE_MISUSE, "it has ended"),
            Error::misuse(ffi::SQLITE_CANTOPEN, "there is one already"),
        ] {
            let told = told_by(ClientError::Failure {
                code: u64::try_from(error.code()).unwrap(),
                message: error.to_string(),
            });
            assert_eq!(told, error);
        }
        // A leader that says ever other words takes no more memory.
        let busy = |number: usize| {
            let message = format!("busy: {number}; retry later");
            told_by(ClientError::Failure { code: 5, message })
        };
        (0..1_000).for_each(|number| drop(busy(number)));
        let other = busy(1_000);
        assert!(matches!(other, Error::Sqlite { code: 5, .. }), "{other:?}");
        assert!(other.is_retryable());
    }
}
