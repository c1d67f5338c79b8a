//! Further sessions of a handle, so that a slow read of one caller does not delay the others.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use futures_lite::future::zip;
use ringlite_os::lock;
use ringlite_session::is_read;
use ringlite_session::machine::{Call, Carryover, ClientMachine, TransactionStatus};
use ringlite_types::{Error, ErrorKind, Reply, Result, Work};
use rusqlite::ffi;

use super::NodeSession;
use crate::mode::Mode;

/// On another node, each counts as a client. Further reads share the handle's own session.
const SESSIONS_MAX: usize = 64;
/// How many stay open after a burst.
const IDLE_MAX: usize = 4;

#[derive(Default)]
pub(super) struct ReadSessions {
    sessions: Mutex<Sessions>,
    /// The calls in the handle's own session that may write.
    writes: AtomicUsize,
    /// Whether one has been dropped since a call there last returned. It may still be running.
    has_dropped_write: AtomicBool,
}

#[derive(Default)]
struct Sessions {
    idle: Vec<Arc<NodeSession>>,
    all: Vec<Weak<NodeSession>>,
}

/// Counts a write until it returns or is dropped.
struct Unanswered<'a>(&'a ReadSessions, bool);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        (self.0.has_dropped_write).fetch_or(!self.1, Ordering::Release);
        self.0.writes.fetch_sub(1, Ordering::Release);
    }
}

impl ReadSessions {
    /// Awaits a call of `work` in the handle's own session.
    pub(super) async fn in_own_session<T>(&self, work: &Work, call: impl Future<Output = T>) -> T {
        let mut write = (!is_read(work)).then(|| {
            self.writes.fetch_add(1, Ordering::Release);
            Unanswered(self, false)
        });
        let follows_dropped = self.has_dropped_write.load(Ordering::Acquire);
        let result = call.await;
        if follows_dropped {
            self.has_dropped_write.store(false, Ordering::Release);
        }
        write.iter_mut().for_each(|write| write.1 = true);
        result
    }

    fn has_unanswered_writes(&self) -> bool {
        self.writes.load(Ordering::Acquire) > 0 || self.has_dropped_write.load(Ordering::Acquire)
    }

    fn take(&self, owner: &NodeSession, state: &Carryover) -> Option<Arc<NodeSession>> {
        let sessions = &mut *lock(&self.sessions);
        while let Some(idle) = sessions.idle.pop() {
            if idle.calls.settings() == state.settings {
                return Some(idle);
            }
        }
        sessions.all.retain(|session| session.strong_count() > 0);
        (sessions.all.len() < SESSIONS_MAX).then(|| {
            let new = Arc::new(owner.derive(owner.scope.options, state.settings, &[]));
            sessions.all.push(Arc::downgrade(&new));
            new
        })
    }

    fn put_back(&self, session: Arc<NodeSession>) {
        let idle = &mut lock(&self.sessions).idle;
        if idle.len() < IDLE_MAX {
            idle.push(session);
        }
    }

    pub(super) fn interrupt(&self) {
        let all = Vec::from_iter(lock(&self.sessions).all.iter().filter_map(Weak::upgrade));
        all.iter().for_each(|it| it.interrupt_handle().interrupt());
    }
}

impl NodeSession {
    /// Runs a query on the leader. A read gets a session to itself, unless it may depend on this
    /// one.
    pub(crate) async fn query_apart(&self, sql: &str, work: Work) -> Result<Reply> {
        let is_independent = is_read(&work)
            && self.calls.transaction() == TransactionStatus::None
            && !self.has_private_state()
            && !self.readers.has_unanswered_writes();
        let state = |machine: &mut ClientMachine| {
            (is_independent && !machine.doubts_counts(sql)).then(|| machine.carryover())
        };
        if let Some(state) = self.calls.with(state)
            && let Some(session) = self.readers.take(self, &state)
        {
            let reply = session.read_with(&state, &work).await;
            if !reply.as_ref().is_err_and(is_of_session) {
                self.readers.put_back(session);
                return reply;
            }
        }
        self.run(work, Mode::Async).await
    }

    /// Runs a read that sees the counts in `state`.
    async fn read_with(&self, state: &Carryover, work: &Work) -> Result<Reply> {
        let read = self.run_call(work, Call::new(work, true), Mode::Async);
        if self.calls.with(|machine| machine.carryover()).counts == state.counts {
            return read.await;
        }
        let resume = Work::query(&state.counts.resume_statement(), Vec::new());
        let resumed = self.run_call(&resume, Call::new(&resume, true), Mode::Async);
        let (resumed, read) = Box::pin(zip(resumed, read)).await;
        resumed.and(read)
    }
}

/// Whether the handle's own session might not get this error: the leader has too many clients, or
/// the database has been dropped or replaced since the session was opened.
fn is_of_session(error: &Error) -> bool {
    matches!(error, Error::DatabaseGone { .. })
        || error.code() == ffi::SQLITE_NOTFOUND
        || error.code() == ffi::SQLITE_BUSY && error.kind() == ErrorKind::Sqlite
}
