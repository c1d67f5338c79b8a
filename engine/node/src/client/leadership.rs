//! Who leads, as the node of this process knows it, and how the leader is asked from there.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ringlite_replica::{Error, NodeAddress, Result, request::Admin};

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
            if let Ok(mut client) = self.connect(deadline) {
                match ask(&mut client).map_err(|error| Unanswered::alone(error, may_commit)) {
                    Ok(done) => return Ok(done),
                    Err(Unanswered::Elsewhere(_)) => {}
                    Err(Unanswered::Unknown(_)) => return Err(Error::OutcomeUnknown),
                    Err(Unanswered::Failed(error) | Unanswered::RolledBack(error)) => {
                        return Err(client.typed_error(error));
                    }
                }
            }
            self.look_again(deadline)?;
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
