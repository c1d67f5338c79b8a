//! Describes running statements and long write transactions, for operators and waiting writers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ringlite_types::statistics::RunningStatement;
use ringlite_types::{DatabaseId, Error, SessionId};

use super::Sql;
use super::schemas::SessionDatabase;
use super::session::IdleSession;
use super::verb::Verb;
use super::watch::{Stopper, Watch};
use crate::statistics::Postponed;

/// The duration from which a transaction or a statement is reported.
const LONG_TIME: Duration = Duration::from_secs(1);

/// A transaction that has held a database's write lock for a long time.
pub struct LongWrite {
    /// The locked database.
    pub database: DatabaseId,
    /// The kind of its current statement.
    pub verb: Verb,
    /// The age of the transaction.
    pub time: Duration,
    /// The bytes that it has read from all its databases, excluding cache hits.
    pub read_bytes: u64,
    /// The bytes that it has written to this database.
    pub written_bytes: u64,
}

/// The result of [`Sql::cancel_statement`].
pub enum Cancelled {
    /// It only reads, and has been stopped.
    Read,
    /// This session holds a write lock, so the replica has to end its transaction.
    Holder(SessionId),
}

impl Sql {
    /// The connection that each session is using. A borrowed one counts only in a transaction.
    fn connections(&self) -> impl Iterator<Item = (SessionId, &Stopper)> {
        let is_locked = |at: &SessionDatabase| at.database.uncommitted_bytes().is_some();
        let off_loop = (self.off_loop.iter())
            .filter(move |(_, run)| run.borrowed.is_none() || run.databases.iter().any(is_locked))
            .map(|(id, run)| (*id, &*run.stopper));
        let idle = (self.connected_sessions()).map(|(id, session)| (id, &**session.stopper()));
        off_loop.chain(idle)
    }

    /// The sessions' running statements, and the transactions of these lock holders.
    pub fn running_statements(&self, holders: &BTreeSet<SessionId>) -> Vec<RunningStatement> {
        let described = self.connections().filter_map(|(id, stopper)| {
            let lock_time = (holders.contains(&id)).then(|| stopper.watch.transaction_time());
            stopper.tracker.describe(lock_time)
        });
        described.collect()
    }

    /// Cancels one of [`Sql::running_statements`]. `None` if none has this id.
    pub fn cancel_statement(&self, id: u64, holders: &BTreeSet<SessionId>) -> Option<Cancelled> {
        (self.connections()).find_map(|(session, stopper)| {
            if holders.contains(&session) {
                (stopper.tracker.has_id(id)).then_some(Cancelled::Holder(session))
            } else {
                stopper.cancel_read(id).then_some(Cancelled::Read)
            }
        })
    }

    /// Records that the next run is that of a request which has waited for the write lock.
    pub fn end_lock_wait(&mut self, session: SessionId, received_at: Instant) {
        if let Some(session) = self.idle_value(session) {
            self.lock_wait = Postponed::wait(session.postponed.take(), received_at);
        }
    }

    /// Records that a request has timed out waiting for the write lock.
    pub fn fail_lock_wait(&mut self, session: SessionId, received_at: Instant) {
        if let Some(session) = self.idle_value(session)
            && let Some(postponed) = session.postponed.take()
            && let Some(totals) = &session.pool.environment().statement_totals
        {
            postponed.fail(received_at, totals, session.pool.database().database.name());
        }
    }

    /// The long-running write transactions of this shard.
    pub fn long_writes(&self) -> Vec<LongWrite> {
        let off_loop = self.off_loop.values().filter(|run| run.writes);
        let off_loop = off_loop.map(|run| (&run.stopper.watch, run.databases.clone(), true));
        let idle = self.connected_sessions().map(|(_, session)| session);
        let idle = idle.filter(|session| session.has_write_lock());
        let idle = idle.map(|session| (&session.stopper().watch, session.databases(), false));
        let mut all = Vec::new();
        for (watch, databases, runs) in off_loop.chain(idle) {
            let time = watch.transaction_time();
            for at in databases.iter().filter(|_| time >= LONG_TIME) {
                let page_bytes = u64::from(at.database.page_size().bytes());
                all.extend(
                    at.database
                        .uncommitted_bytes()
                        .map(|written_bytes| LongWrite {
                            database: at.id,
                            verb: if runs { verb_of(watch) } else { Verb::Other },
                            time,
                            read_bytes: watch.transaction.pages_read() * page_bytes,
                            written_bytes,
                        }),
                );
            }
        }
        all
    }

    /// The error for a session that has timed out waiting for a write lock, if a long-running
    /// statement or a large transaction holds the lock.
    pub fn lock_holder_error(&self, session: SessionId) -> Option<Error> {
        let databases = match self.idle_session(session)? {
            IdleSession::Bare(session) => [session.pool.database().clone()].into(),
            IdleSession::Connected(session) => session.databases(),
        };
        let is_wanted = |id| databases.iter().any(|wanted| wanted.id == id);
        let mut writers = self.off_loop.values().filter(|run| run.writes);
        let running = writers.find(|run| run.databases.iter().any(|at| is_wanted(at.id)));
        let verb = running.map_or(Verb::Other, |run| verb_of(&run.stopper.watch));
        let mut written = databases
            .iter()
            .filter_map(|at| at.database.uncommitted_bytes());
        // A transaction that fits into its page cache is not large.
        let is_work = verb != Verb::Other || written.any(|bytes| bytes > 0);
        is_work.then(|| verb.lock_timeout_error())
    }
}

/// The kind of a run's statement, if the run itself is long.
fn verb_of(watch: &Watch) -> Verb {
    if watch.clock.run_time() >= LONG_TIME {
        watch.write_state.verb()
    } else {
        Verb::Other
    }
}
