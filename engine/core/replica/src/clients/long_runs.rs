//! Long-running statements, which continue on a worker thread while the other requests of their
//! session wait.
//!
//! Such a run may commit at any moment, and other sessions can see its commit before its end is
//! reported. Three rules keep the gate correct:
//!
//! 1. A run that has begun to write holds its databases' write locks until it returns, or until all
//!    its commits are captured and it only reads. No run begins to write while it is on a worker.
//!    So every commit that is captured meanwhile is the holder's, even if another run returned the
//!    capture.
//! 2. Every capture enters the batch before the reply that came with it reaches the gate.
//! 3. A commit is visible a moment before it can be captured. A reply whose snapshot is ahead of
//!    all captures waits for the next one.
//!
//! A session with attached databases returns to the event loop for each commit, which is captured
//! there atomically, so that no entry holds only a part of it.

use ringlite_types::{BusyReason, DatabaseId, Error, Reply, RequestId, SessionId, Work};
use ringlite_vfs::WalPosition;

use super::session::{LongRun, Session, Waiting};
use super::transaction_end::Cause;
use super::{Admission, Clients};
use crate::context::Context;
use crate::databases::{Catalogue, DatabaseState};
use crate::request::StopReason;
use crate::speculation::Speculation;
use crate::{DiskSpace, Effect};

/// How long a reader may block the checkpoint of even a full WAL, in ticks.
const FULL_GRACE_TICKS: u64 = 100;

/// How long an application's transaction may idle during a leadership transfer, in ticks.
const TRANSFER_IDLE_TICKS: u64 = 2;

impl Clients {
    /// Records that a run has moved to a worker, or that it no longer writes there.
    pub(crate) fn moved_to_worker(&mut self, context: &Context, request: RequestId, writes: bool) {
        let since_tick = context.now;
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return;
        };
        let writes = writes && !(mutation!(LentNotWriting) && session.is_borrowed());
        let is_interrupted = session.long_run().is_some_and(|run| run.is_interrupted);
        session.moved_to_worker(LongRun {
            request,
            since_tick,
            writes,
            is_interrupted,
        });
        let databases = session.databases.clone();
        if writes {
            self.queues.hold(request.session, &databases);
        } else if !session.holds_lock() {
            // It may have been given the write lock, and not have used it.
            self.queues.release(request.session, &databases);
        }
    }

    /// Whether a run may still commit something: a writer on a worker, or one that has just
    /// resumed.
    pub(crate) fn long_run_may_commit(&self) -> bool {
        let mut sessions = self.sessions.values();
        let writes = |run: &LongRun| run.writes;
        let is_any = sessions.any(|session| session.long_run().is_some_and(writes));
        let continues = |request: &RequestId| {
            let session = self.sessions.get(&request.session);
            session.is_some_and(Session::is_running)
        };
        is_any || self.gate.writers().any(continues)
    }

    /// Takes back borrowed connections that are idle, if other writers or a leadership transfer
    /// wait for them, or their transaction was cancelled.
    pub(super) fn reclaim_idle_connections(
        &self,
        context: &mut Context,
        admission: &Admission<'_>,
    ) {
        for (_, id) in self.queues.holders() {
            let session = self.sessions.get(&id);
            let Some(session) = session.filter(|session| session.is_borrowed()) else {
                continue;
            };
            let (ticks, why) = if session.phase.is_cancelled() {
                (0, Cause::Cancelled.error())
            } else if session.ending.is_begun() || session.has_interrupted_closure() {
                // The stop may have come between two statements.
                context.effects.push_back(Effect::StopRun {
                    session: id,
                    reason: StopReason::Interrupted,
                });
                (0, Error::interrupted())
            } else if admission.is_transferring() {
                (TRANSFER_IDLE_TICKS, context.not_leader())
            } else if self.is_waited_for(context, admission, &session.databases) {
                (context.config.write_idle_ticks, Cause::Idle.error())
            } else {
                continue;
            };
            context.effects.push_back(Effect::EndIdle {
                session: id,
                ticks,
                why,
            });
        }
    }

    /// Queues a request while its session is busy. Returns the work if it can run now.
    pub(super) fn wait_for_session(
        &mut self,
        context: &mut Context,
        id: RequestId,
        work: Work,
    ) -> Option<Work> {
        let waiting_max = context.config.write_queue_max;
        let Some(session) = self.sessions.get_mut(&id.session) else {
            return Some(work);
        };
        // Application code waits for its predecessor in the write queue, like any other writer.
        if session.is_free_for(id, &work) || work.is_application_code() && session.is_borrowed() {
            return Some(work);
        }
        // A request that ends a transaction is never rejected.
        let is_bounded = !session.options.is_embedded && !matches!(work, Work::Abandon(_));
        if is_bounded && session.waiting.len() >= waiting_max {
            self.reject(context, id, Error::busy(BusyReason::SessionQueueFull));
        } else {
            session.waiting.push_back(Waiting {
                request: id,
                work,
                blocked_since: session.parked.map(|_| context.now),
            });
        }
        None
    }

    /// Stops a session's run, and its requests that wait for the write lock.
    pub(crate) fn interrupt(&mut self, context: &mut Context, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        if let Some(run) = session.long_run_mut() {
            run.is_interrupted = true;
            context.effects.push_back(Effect::StopRun {
                session: id,
                reason: StopReason::Interrupted,
            });
        }
        let blocked = session.take_blocked();
        for parked in self.queues.withdraw(id) {
            self.reject_waiting(context, parked.request, Error::interrupted());
        }
        for request in blocked {
            self.reject(context, request, Error::interrupted());
        }
        // An earlier attempt may have committed, so the error must not deny that.
        self.respond_to_retries(context, id, &Ok(Reply::Expired));
    }

    /// Handles an [`Input::ReadCancelled`](crate::Input::ReadCancelled).
    pub(crate) fn cancel_read(&mut self, context: &mut Context, request: RequestId) {
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return;
        };
        if let Some(run) = session.long_run_mut().filter(|run| run.request == request) {
            run.is_interrupted = true;
            context.effects.push_back(Effect::StopRun {
                session: request.session,
                reason: StopReason::Interrupted,
            });
        } else if let Some(at) = session.waiting.iter().position(|at| at.request == request) {
            session.waiting.remove(at);
            self.reject(context, request, Error::interrupted());
        }
    }

    /// Cancels the writer of a database for an operator. Returns false if there is none.
    pub(crate) fn stop_writer(&mut self, context: &mut Context, database: DatabaseId) -> bool {
        let holder = self.queues.holder(database);
        holder.is_some_and(|id| self.stop_holder(context, id))
    }

    /// The sessions that hold write locks, once for each database.
    pub(crate) fn lock_holders(&self) -> impl Iterator<Item = SessionId> {
        self.queues.holders().map(|(_, id)| id)
    }

    /// Those of them for which other writers or a checkpoint wait.
    pub(crate) fn awaited_lock_holders(
        &self,
        context: &Context,
        admission: &Admission<'_>,
    ) -> impl Iterator<Item = SessionId> {
        let holders = self.queues.holders();
        let awaited = holders.filter(|(at, _)| self.is_waited_for(context, admission, &[*at]));
        awaited.map(|(_, id)| id)
    }

    /// Cancels a session's transaction for an operator. Returns false if it holds no write lock.
    pub(crate) fn stop_holder(&mut self, context: &mut Context, id: SessionId) -> bool {
        let is_holder = self.lock_holders().any(|holder| holder == id);
        if is_holder {
            self.end_transaction(context, id, Cause::Cancelled);
        }
        is_holder
    }

    /// Handles the return of a long run, whose session had these databases.
    pub(super) fn after_long_run(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        speculation: &Speculation,
        id: SessionId,
        databases: &[DatabaseId],
    ) {
        let session = self.sessions.get(&id);
        if session.is_some_and(|session| session.ending.is_begun()) {
            self.end_session_safely(context, id);
        }
        for database in databases {
            let holder = self.queues.holder(*database);
            let writer = holder.and_then(|holder| self.sessions.get(&holder)?.long_run());
            if writer.is_none() {
                self.recheck_ahead(context, catalogue, speculation, *database, None);
            }
        }
    }

    /// Aborts readers that have held their snapshot for too long while their database's WAL needs a
    /// checkpoint. Once the WAL or the log has reached its limit, all readers get only a short
    /// grace period.
    pub(crate) fn expire_snapshots(&mut self, context: &mut Context, catalogue: &Catalogue) {
        let is_exhausted = context.disk_space == DiskSpace::Exhausted;
        let config = &context.config;
        let timeout = (config.snapshot_ticks, StopReason::SnapshotTooOld);
        let grace = if FULL_GRACE_TICKS < config.snapshot_ticks {
            (FULL_GRACE_TICKS, StopReason::BlocksCheckpoint)
        } else {
            timeout
        };
        let limit_of = |state: &DatabaseState| match state.bytes_held_by_readers() {
            // Nothing is written until the checkpoint is done, so the WAL never reaches its limit.
            _ if is_exhausted && state.is_blocked() => Some(grace),
            bytes if bytes >= config.wal_bytes_hard => Some(grace),
            bytes if bytes.max(state.bytes_blocked_by_readers()) >= config.wal_bytes_max => {
                Some(timeout)
            }
            _ => None,
        };
        for (database, state) in catalogue.active() {
            if let Some((ticks, reason)) = limit_of(state) {
                context.effects.push_back(Effect::EndReads {
                    database,
                    ticks,
                    reason,
                });
            }
        }
        let mut idle = Vec::new();
        for (id, session) in &self.sessions {
            let states = session.databases.iter();
            let states = states.filter_map(|id| catalogue.get(*id));
            let Some((ticks, reason)) = states.filter_map(limit_of).min_by_key(|it| it.0) else {
                continue;
            };
            let oldest = context.now.saturating_sub(ticks);
            if let Some(long_run) = session.long_run() {
                let since = session.snapshot_since_tick.unwrap_or(long_run.since_tick);
                if !long_run.writes && since < oldest {
                    context.effects.push_back(Effect::StopRun {
                        session: *id,
                        reason,
                    });
                }
            } else if session.snapshot_since_tick.is_some_and(|since| since < oldest)
                && !session.connection_state.has_write_lock
                && session.held == 0
                // The end of a transaction that it waited for may have ended its own.
                && !session.is_running()
            {
                idle.push((*id, reason));
            }
        }
        for (id, reason) in idle {
            let cause = match reason {
                StopReason::BlocksCheckpoint => Cause::BlocksCheckpoint,
                _ => Cause::SnapshotTooOld,
            };
            self.end_transaction(context, id, cause);
        }
    }

    /// After a loss of leadership: removes and returns the requests of long runs, whose results
    /// will not be reported, and the requests that wait for them.
    pub(super) fn forget_long_runs(&mut self) -> Vec<RequestId> {
        let mut requests = Vec::new();
        for session in self.sessions.values_mut() {
            requests.extend(session.waiting.drain(..).map(|at| at.request));
            requests.extend(session.forget_long_run());
        }
        requests
    }

    /// Handles a commit that was just added to the batch: replies that have seen it advance, and
    /// the gate attributes it to the long run that holds the write lock, or else to `finder`.
    pub(crate) fn commit_captured(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        speculation: &Speculation,
        database: DatabaseId,
        position: WalPosition,
        finder: Option<RequestId>,
    ) {
        self.recheck_ahead(context, catalogue, speculation, database, Some(position));
        let long_writer = || {
            let holder = self.queues.holder(database)?;
            let long_run = self.sessions.get(&holder)?.long_run()?;
            Some(long_run.request)
        };
        if let Some(request) = long_writer().or(finder) {
            self.gate.captured(request, database, position);
        }
    }
}
