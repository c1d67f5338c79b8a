//! Long-running statements, which continue on a worker thread while the other requests of their
//! session wait.
//!
//! Such a run may commit at any moment, and what it commits is seen by others before the run's end
//! is known. Three rules keep the gate right:
//!
//! 1. A run that has begun to write counts as the holder of its databases' write locks until it has
//!    come back, and no run begins to write while it is away. So whatever is captured meanwhile is
//!    its own, whoever's run the capture came with.
//! 2. Every capture goes into the batch before the reply that came with it goes to the gate.
//! 3. A commit is visible a moment before it can be captured. A reply whose snapshot is ahead of
//!    all captures waits for the next one.
//!
//! A session that has attached databases comes back to the core for the moment of each commit,
//! which is captured there as a whole: no entry can hold a part of it.

use ringlite_raft::FormatLevel;
use ringlite_vfs::Capture;

use super::session::{LongRun, Session};
use crate::databases::DatabaseState;
use crate::error::BusyReason;
use crate::request::{Reply, RequestId, SessionId, StopReason, Work};
use crate::{DatabaseId, DiskSpace, Effect, Error, Replica};

/// How long a reader may keep even a full WAL from being restarted, in ticks.
const FULL_GRACE_TICKS: u64 = 100;

/// How long a transaction of the program may do nothing while leadership waits to leave, in ticks.
const HANDOVER_IDLE_TICKS: u64 = 2;

fn stood_still() -> Error {
    Error::misuse(
        rusqlite::ffi::SQLITE_ABORT_ROLLBACK,
        "the transaction idled too long while it held the write lock, and was rolled back to \
         unblock other writers; run it again",
    )
}

impl Replica {
    /// A run has left the core.
    pub(crate) fn left(&mut self, request: RequestId, writes: bool) {
        let since_tick = self.now;
        let Some(session) = self.clients.sessions.get_mut(&request.session) else {
            return;
        };
        let writes = writes && !(mutation!(LentNotWriting) && session.is_lent());
        session.left(LongRun {
            request,
            since_tick,
            writes,
        });
        let databases = session.databases.clone();
        if writes {
            self.clients.queues.hold(request.session, &databases);
        } else if !session.has_turn() {
            // It may have been let go to write, and does not.
            self.clients.queues.release(request.session, &databases);
        }
    }

    /// Takes the captures that the run of `finder` returned, or that were taken between runs.
    pub(crate) fn all_captured(
        &mut self,
        captures: Vec<(DatabaseId, Capture)>,
        finder: Option<RequestId>,
    ) {
        if captures.len() > 1 {
            self.speculation.note_joint();
        }
        for (database, capture) in captures {
            self.captured(database, capture, finder);
        }
    }

    /// Takes what committed in a database, found by the run of `finder` or by nobody's.
    pub(crate) fn captured(
        &mut self,
        database: DatabaseId,
        mut capture: Capture,
        finder: Option<RequestId>,
    ) {
        if self.format_level() < FormatLevel::WRITE_IDS {
            capture.notes.clear();
        }
        let position = capture.commit_point.position;
        // The sessions of a database have ended with it, and what they have sent is void.
        let follows_sent = capture.follows_sent && self.databases.catalogue().is_lasting(database);
        self.databases
            .large
            .captured(database, follows_sent, self.now);
        self.speculation.add(database, capture);
        self.look_ahead_again(database, Some(position));
        let writer_away = || {
            let holder = self.clients.queues.holder(database)?;
            let long_run = self.clients.sessions.get(&holder)?.long_run()?;
            Some(long_run.request)
        };
        if let Some(request) = writer_away().or(finder) {
            self.clients.gate.captured(request, database, position);
        }
    }

    /// Whether a run that is away may commit something, or one that has just been let go on.
    pub(crate) fn may_commit_away(&self) -> bool {
        let mut sessions = self.clients.sessions.values();
        let writes = |run: &LongRun| run.writes;
        let is_any = sessions.any(|session| session.long_run().is_some_and(writes));
        let goes_on = |request: &RequestId| {
            let session = self.clients.sessions.get(&request.session);
            session.is_some_and(Session::is_running)
        };
        is_any || self.clients.gate.writers().any(goes_on)
    }

    /// Takes connections back that threads of the program have and do not use, if others wait to
    /// write, leadership waits to leave, or an operator says so.
    pub(super) fn end_idle_lending(&mut self) {
        for (_, id) in self.clients.queues.holders() {
            let session = self.clients.sessions.get(&id);
            let Some(session) = session.filter(|session| session.is_lent()) else {
                continue;
            };
            let (ticks, why) = if session.is_to_stop {
                (0, Error::stopped_by_operator())
            } else if self.is_handing_over() {
                (HANDOVER_IDLE_TICKS, self.not_leader())
            } else if session.transaction.is_none() || self.is_waited_for(&session.databases) {
                // Where it has begun no transaction before, threads of the program wait among
                // themselves.
                (self.config.write_idle_ticks, stood_still())
            } else {
                continue;
            };
            self.effects.push_back(Effect::EndIdle {
                session: id,
                ticks,
                why,
            });
        }
    }

    /// Keeps a request until its session is free for it; gives it back if it is.
    pub(super) fn wait_for_session(&mut self, id: RequestId, work: Work) -> Option<Work> {
        let waiting_max = self.config.write_queue_max;
        let Some(session) = self.clients.sessions.get_mut(&id.session) else {
            return Some(work);
        };
        if session.is_free_for(id, &work) {
            return Some(work);
        }
        // What ends a transaction is not refused.
        if session.waiting.len() >= waiting_max && !matches!(work, Work::Abandon(_)) {
            self.refuse(id, Error::busy(BusyReason::SessionQueueFull));
        } else {
            session.waiting.push_back((id, work));
        }
        None
    }

    /// Stops what a session runs, and what it waits for the write lock with.
    pub(crate) fn interrupt(&mut self, id: SessionId) {
        let Some(session) = self.clients.sessions.get(&id) else {
            return;
        };
        if session.long_run().is_some() {
            self.effects.push_back(Effect::StopRun {
                session: id,
                reason: StopReason::Interrupted,
            });
        }
        for parked in self.clients.queues.withdraw(id) {
            self.refuse_waiting(parked.request, Error::interrupted());
        }
        // An earlier attempt may have committed, so the error must not deny that.
        self.answer_retries(id, &Ok(Reply::Expired));
    }

    /// An operator wants an end of what writes in a database; false if nothing does.
    pub(crate) fn stop_writer(&mut self, database: DatabaseId) -> bool {
        let holder = self.clients.queues.holder(database);
        let Some(session) = holder.and_then(|id| self.clients.sessions.get_mut(&id)) else {
            return false;
        };
        session.is_to_stop = true;
        self.stop_writers();
        true
    }

    /// Stops what those sessions run, and rolls their transactions back when they can be.
    pub(super) fn stop_writers(&mut self) {
        let holders: Vec<_> = self.clients.queues.holders().collect();
        for (_, id) in holders {
            let session = self.clients.sessions.get_mut(&id);
            let Some(session) = session.filter(|session| session.is_to_stop) else {
                continue;
            };
            if session.long_run().is_some() {
                self.effects.push_back(Effect::StopRun {
                    session: id,
                    reason: StopReason::Operator,
                });
            } else if session.held == 0 && !session.is_running() {
                session.ending.end_transaction(Error::stopped_by_operator());
                self.run_internally(id, Work::Abort);
            }
        }
    }

    /// A long run has come back, of a session that had these databases.
    pub(super) fn after_long_run(&mut self, id: SessionId, databases: &[DatabaseId]) {
        let session = self.clients.sessions.get(&id);
        if session.is_some_and(|session| session.ending.is_begun()) {
            self.wind_up_session(id);
        }
        for database in databases {
            let holder = self.clients.queues.holder(*database);
            let writer = holder.and_then(|holder| self.clients.sessions.get(&holder)?.long_run());
            if writer.is_none() {
                self.look_ahead_again(*database, None);
            }
        }
    }

    /// Ends readers that have held their snapshot for too long while the WAL of their database has
    /// to restart. It ends all readers once the WAL or the log has reached its limit.
    pub(crate) fn expire_snapshots(&mut self) {
        let is_exhausted = self.own_space() == DiskSpace::Exhausted;
        let config = &self.config;
        let ticks_left = |state: &DatabaseState| match state {
            // They are in nobody's way.
            _ if !state.is_blocked() => None,
            // Nothing is written until the checkpoint is done, so the WAL never reaches its limit.
            _ if is_exhausted => Some(FULL_GRACE_TICKS),
            _ if state.excess_bytes() >= config.wal_bytes_hard => Some(FULL_GRACE_TICKS),
            _ if state.wal_bytes() >= config.wal_bytes_max => Some(config.snapshot_ticks),
            _ => None,
        };
        for (database, state) in self.databases.catalogue().iter() {
            if let Some(ticks) = ticks_left(state) {
                self.effects.push_back(Effect::EndReads { database, ticks });
            }
        }
        let mut idle = Vec::new();
        for (id, session) in &self.clients.sessions {
            let states = session.databases.iter();
            let states = states.filter_map(|id| self.databases.catalogue().get(*id));
            let Some(ticks) = states.filter_map(ticks_left).min() else {
                continue;
            };
            let oldest = self.now.saturating_sub(ticks);
            if let Some(long_run) = session.long_run() {
                let since = session.snapshot_since_tick.unwrap_or(long_run.since_tick);
                if !long_run.writes && since < oldest {
                    self.effects.push_back(Effect::StopRun {
                        session: *id,
                        reason: StopReason::SnapshotTooOld,
                    });
                }
            } else if session
                .snapshot_since_tick
                .is_some_and(|since| since < oldest)
                && !session.standing.has_write_lock
                && session.held == 0
                // The end of what it waited for may have ended its transaction.
                && !session.is_running()
            {
                idle.push(*id);
            }
        }
        for id in idle {
            // A write that waits is a part of the transaction, and its answer tells of the end.
            let waiting = self.clients.queues.withdraw(id);
            if waiting.is_empty()
                && let Some(session) = self.clients.sessions.get_mut(&id)
            {
                session.ending.end_transaction(Error::snapshot_too_old());
            }
            self.run_internally(id, Work::Abort);
            for parked in waiting {
                self.refuse(parked.request, Error::snapshot_too_old());
            }
        }
    }

    /// Leadership is lost: the requests of long runs, whose results will not be told, and of what
    /// waits for them.
    pub(super) fn forget_long_runs(&mut self) -> Vec<RequestId> {
        let mut requests = Vec::new();
        for session in self.clients.sessions.values_mut() {
            requests.extend(session.waiting.drain(..).map(|(request, _)| request));
            requests.extend(session.forget_long_run());
        }
        requests
    }
}
