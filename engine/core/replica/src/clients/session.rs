//! The replica's state of a client session.

use std::collections::{BTreeMap, VecDeque};

use ringlite_syntax::statement_text::is_single_read;
use ringlite_types::{
    DatabaseId, RequestId, SessionOptions, SessionReport, Source, StatementId, TransactionState,
    Work,
};

use super::early_begin::is_lone_begin;
use super::select_text::SelectText;
use super::termination::Termination;
use super::transaction_end::Phase;
use crate::request::ConnectionState;

/// The work that a session runs, or is about to run.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// Whether it opens the connection to the database.
    pub(super) connects: bool,
    /// Whether it ends the session's setup.
    resumes: bool,
    /// Whether it may be more than one statement.
    is_script: bool,
    /// Whether it is nothing but `BEGIN IMMEDIATE`.
    only_begins: bool,
    /// The SELECT that it prepares.
    prepares: Option<SelectText>,
    /// Whether an application thread has borrowed the connection.
    is_borrowed: bool,
    /// Set once it has moved to another thread.
    pub(super) on_worker: Option<LongRun>,
}

impl Run {
    fn of(work: &Work) -> Self {
        Self {
            connects: matches!(work, Work::Connect { .. }),
            resumes: matches!(work, Work::Resume(_)),
            is_script: may_be_script(work.unrecorded()),
            only_begins: is_lone_begin(work.unrecorded()),
            is_borrowed: *work == Work::Borrow || work.is_application_code(),
            prepares: match work {
                Work::Prepare { sql, .. } => SelectText::of(sql),
                _ => None,
            },
            on_worker: None,
        }
    }
}

/// A session's open transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transaction {
    /// The request that began it.
    begun_by: RequestId,
    /// Whether that request is still in progress. While it waits for the write lock, no other
    /// request may run in the transaction.
    is_beginning: bool,
    /// Whether that request has ended another transaction first, in which later requests may have
    /// been issued.
    pub(super) follows_another: bool,
    /// Whether leadership was confirmed since it took its snapshot.
    pub(super) is_confirmed: bool,
    /// Its first statement, if that is a SELECT, which leaves open whether it writes.
    pub(super) opens_with: Option<SelectText>,
    /// Whether it has reserved the write lock, although it may only have read.
    pub(super) reserves_lock: bool,
    /// Whether it has held the write lock.
    has_written: bool,
}

impl Transaction {
    /// Whether the session's waiting requests may have been issued in it.
    pub(super) fn is_established(self) -> bool {
        !self.is_beginning || self.follows_another
    }
}

/// The consequences of a finished run.
pub(super) struct Ended {
    pub(super) run: Run,
    /// The transaction that was open before it, if that has ended.
    pub(super) transaction: Option<Transaction>,
    /// The transaction's first SELECT, if it has just written for the first time (true), or has
    /// ended without a write (false).
    pub(super) observation: Option<(SelectText, bool)>,
    /// Whether the run's snapshot needs a confirmation of leadership.
    pub(super) needs_confirmation: bool,
}

/// A run that has moved to another thread.
#[derive(Debug)]
pub(super) struct LongRun {
    pub(super) request: RequestId,
    pub(super) since_tick: u64,
    /// Whether it has begun to write.
    pub(super) writes: bool,
    /// Whether its client has interrupted it. It may end without noticing that.
    pub(super) is_interrupted: bool,
}

/// A request that waits for its session.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) request: RequestId,
    pub(super) work: Work,
    /// The tick of its arrival, if an earlier request was then waiting for the write lock.
    pub(super) blocked_since: Option<u64>,
}

/// A session with an open database.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) options: SessionOptions,
    /// Its own database, and those that it has attached.
    pub(super) databases: Vec<DatabaseId>,
    /// Those that its setup has attached. Its client attaches them to the next session too.
    attached_by_setup: Vec<DatabaseId>,
    pub(super) connection_state: ConnectionState,
    pub(super) report: SessionReport,
    pub(super) transaction: Option<Transaction>,
    /// The number of its replies that wait at the gate.
    pub(super) held: u32,
    /// Whether its last run was a lone `BEGIN IMMEDIATE`.
    pub(super) has_only_begun: bool,
    /// Whether a run has changed its counts, and no run's reply has reached the gate since.
    pub(super) has_ungated_counts: bool,
    pub(super) last_active_tick: u64,
    /// The tick at which its connection took its snapshot.
    pub(super) snapshot_since_tick: Option<u64>,
    /// A session has one run at a time.
    run: Option<Run>,
    /// Those of its prepared statements that are SELECTs.
    pub(super) selects: BTreeMap<StatementId, SelectText>,
    /// The requests that wait for its run, or behind `parked`.
    pub(super) waiting: VecDeque<Waiting>,
    /// Its request that waits for the write lock. Later ones must not overtake it: a `COMMIT` or
    /// `ROLLBACK` would end the transaction that it belongs to.
    pub(super) parked: Option<RequestId>,
    /// The last request that has left the write queue to run.
    pub(super) dequeued: Option<RequestId>,
    /// A request that has waited behind `parked`, and since when. That counts for its lock timeout.
    pub(super) resumed: Option<(RequestId, u64)>,
    pub(super) ending: Termination,
    pub(super) phase: Phase,
}

impl Session {
    /// A session that is about to connect to its database.
    pub(super) fn new(options: SessionOptions, database: DatabaseId, now: u64) -> Self {
        Self {
            options,
            databases: vec![database],
            attached_by_setup: Vec::new(),
            connection_state: ConnectionState::default(),
            report: SessionReport::default(),
            transaction: None,
            held: 0,
            has_only_begun: false,
            has_ungated_counts: false,
            last_active_tick: now,
            snapshot_since_tick: None,
            run: Some(Run::of(&Work::Connect { database, options })),
            selects: BTreeMap::new(),
            waiting: VecDeque::new(),
            parked: None,
            dequeued: None,
            resumed: None,
            ending: Termination::default(),
            phase: Phase::default(),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Its run, if that is on another thread.
    pub(super) fn long_run(&self) -> Option<&LongRun> {
        self.run.as_ref()?.on_worker.as_ref()
    }

    pub(super) fn long_run_mut(&mut self) -> Option<&mut LongRun> {
        self.run.as_mut()?.on_worker.as_mut()
    }

    /// Whether an application thread has borrowed its connection.
    pub(super) fn is_borrowed(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.is_borrowed)
    }

    /// Whether it runs a closure or a procedure that its caller has interrupted.
    pub(super) fn has_interrupted_closure(&self) -> bool {
        self.transaction.is_none() && self.long_run().is_some_and(|run| run.is_interrupted)
    }

    /// Stops waiting for its long run, and returns that run's request.
    pub(super) fn forget_long_run(&mut self) -> Option<RequestId> {
        Some(self.run.as_mut()?.on_worker.take()?.request)
    }

    /// Whether this request may run now. [`Work::Abandon`] keeps its place behind the abandoned
    /// request, unless that has already begun its transaction.
    pub(super) fn is_free_for(&self, request: RequestId, work: &Work) -> bool {
        if matches!(work, Work::Abandon(abandoned) if self.was_begun_by(*abandoned)) {
            return !self.is_running();
        }
        if self.parked.is_some_and(|parked| parked != request) && !self.may_overtake(work) {
            return false;
        }
        let is_taken = |at: Transaction| at.is_beginning && at.begun_by != request;
        !self.is_running() && !self.transaction.is_some_and(is_taken)
    }

    /// Whether work need not wait behind a request that waits for the write lock.
    fn may_overtake(&self, work: &Work) -> bool {
        match work.unrecorded() {
            Work::Continue | Work::Interrupt | Work::Closure | Work::Call { .. } => true,
            Work::Query {
                source: Source::Text { sql, .. },
                ..
            } => self.transaction.is_none() && is_single_read(sql),
            _ => false,
        }
    }

    /// Removes the requests that wait for the write lock behind another one.
    pub(super) fn take_blocked(&mut self) -> Vec<RequestId> {
        let mut blocked = Vec::new();
        self.waiting.retain(|at| {
            let is_blocked = self.parked.is_some() && !matches!(at.work, Work::Abandon(_));
            blocked.extend(is_blocked.then_some(at.request));
            !is_blocked
        });
        blocked
    }

    /// Removes the waiting requests whose callers read the reply. Cleanup requests stay.
    pub(super) fn take_awaited(&mut self) -> Vec<RequestId> {
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let (awaited, cleanup): (VecDeque<_>, _) = waiting.partition(|at| at.work.is_awaited());
        self.waiting = cleanup;
        awaited.into_iter().map(|at| at.request).collect()
    }

    /// Whether its caller has yet to learn that a statement may have committed.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.phase.is_in_doubt() || self.ending.is_in_doubt()
    }

    /// Records that a request no longer waits for the write lock. Returns whether others can run.
    pub(super) fn unpark(&mut self, request: RequestId) -> bool {
        self.parked.take_if(|parked| *parked == request).is_some() && !self.waiting.is_empty()
    }

    /// The position of the first waiting request that may run now.
    pub(super) fn next_waiting(&self) -> Option<usize> {
        let mut waiting = self.waiting.iter();
        waiting.position(|at| self.is_free_for(at.request, &at.work))
    }

    /// Records the work that is about to run.
    pub(super) fn runs(&mut self, work: &Work) {
        self.run = Some(Run::of(work));
    }

    /// Records that its run has moved to another thread.
    pub(crate) fn moved_to_worker(&mut self, long_run: LongRun) {
        self.run.get_or_insert_default().on_worker = Some(long_run);
    }

    /// Whether it writes, or has reserved the write lock.
    pub(super) fn holds_lock(&self) -> bool {
        let writes = match self.long_run() {
            Some(long_run) => long_run.writes,
            None => self.connection_state.has_write_lock,
        };
        writes || self.transaction.is_some_and(|at| at.reserves_lock)
    }

    /// Records a statement that it has prepared.
    pub(super) fn prepared(&mut self, statement: StatementId) {
        match self.run.as_ref().and_then(|run| run.prepares) {
            Some(text) => self.selects.insert(statement, text),
            None => self.selects.remove(&statement),
        };
    }

    /// Records the connection's state after a run of `request`. `has_committed` says whether the
    /// run returned commits of its databases.
    pub(crate) fn ran(
        &mut self,
        request: RequestId,
        connection_state: ConnectionState,
        has_committed: bool,
        now: u64,
    ) -> Ended {
        let run = self.run.take().unwrap_or_default();
        let continues = connection_state.in_transaction && !connection_state.was_outside;
        let counts = self.report.counts;
        self.update_report(&connection_state, run.resumes, continues);
        self.has_only_begun = run.only_begins;
        self.has_ungated_counts |= !run.only_begins && self.report.counts != counts;
        let writes = connection_state.has_write_lock || has_committed;
        let mut before = self.transaction;
        let mut observation = None;
        if let Some(transaction) = &mut before {
            transaction.is_confirmed &= !connection_state.is_renewed;
            let is_observed = transaction.has_written || continues && !writes;
            transaction.has_written |= writes;
            observation = transaction.opens_with.filter(|_| !is_observed);
        }
        let is_confirmed = before.is_some_and(|at| at.is_confirmed);
        let ended = Ended {
            transaction: before.filter(|_| !continues),
            observation: observation.map(|text| (text, writes)),
            // A script that has ended the transaction may have read a newer snapshot afterwards.
            needs_confirmation: !is_confirmed || run.is_script && !continues,
            run,
        };
        let begun = connection_state.in_transaction.then_some(Transaction {
            begun_by: request,
            is_beginning: true,
            follows_another: before.is_some_and(Transaction::is_established),
            is_confirmed: false,
            opens_with: None,
            reserves_lock: false,
            has_written: connection_state.has_write_lock,
        });
        self.transaction = before.filter(|_| continues).or(begun);
        self.snapshot_since_tick = match self.snapshot_since_tick {
            Some(since)
                if connection_state.has_snapshot
                    && !ended.run.is_script
                    && !connection_state.is_renewed =>
            {
                Some(since)
            }
            _ => connection_state.has_snapshot.then_some(now),
        };
        self.connection_state = connection_state;
        ended
    }

    /// `continues`: the whole run was within a transaction that is still open.
    fn update_report(&mut self, state: &ConnectionState, resumes: bool, continues: bool) {
        let Some(counts) = state.counts else { return };
        if resumes {
            self.attached_by_setup.clone_from(&state.attached);
        } else {
            (self.attached_by_setup).retain(|id| state.attached.contains(id));
        }
        let has_now =
            state.has_temporary_objects || state.attached.len() > self.attached_by_setup.len();
        let had = self.report.has_private_state;
        self.report = SessionReport {
            serial: self.report.serial + 1,
            counts,
            has_private_state: match state.in_transaction {
                true if continues && self.transaction.is_some() => had,
                // A script may have created or dropped it before its BEGIN, or after that. It may
                // also have committed the state of an earlier transaction.
                true => had || has_now || self.report.commits_private_state,
                false => has_now,
            },
            commits_private_state: has_now,
        };
    }

    /// Whether this request has begun the open transaction, or may still begin one.
    pub(super) fn may_have_transaction(&self, request: RequestId) -> bool {
        self.was_begun_by(request)
            || self.is_running()
            || self.parked == Some(request)
            || self.waiting.iter().any(|at| at.request == request)
    }

    /// Whether the reply to the run that has just ended may be [early](super::early_begin).
    pub(super) fn may_reply_early(&self, request: RequestId) -> bool {
        self.has_only_begun
            && self.was_begun_by(request)
            && self.connection_state.has_write_lock
            // The reply has the session's counts, and must not overtake an earlier one.
            && self.held == 0
            && !self.has_ungated_counts
            // Its caller may borrow the connection next, whose results do not pass the gate.
            && !self.options.is_transaction
    }

    /// Whether this request began the open transaction.
    pub(super) fn was_begun_by(&self, request: RequestId) -> bool {
        self.transaction.is_some_and(|at| at.begun_by == request)
    }

    /// The transaction state that a reply to `request` reports if it is made now.
    pub(super) fn transaction_after(&self, request: RequestId) -> TransactionState {
        match self.transaction.filter(|_| !self.phase.is_lost()) {
            None => TransactionState::None,
            Some(transaction) if transaction.begun_by == request => TransactionState::Begun,
            Some(_) => TransactionState::Open,
        }
    }

    /// Records the end of a request. Returns true if it began the open transaction, in which other
    /// requests may then run.
    pub(super) fn request_ended(&mut self, request: RequestId) -> bool {
        match &mut self.transaction {
            Some(transaction) if transaction.begun_by == request => {
                transaction.is_beginning = false;
                true
            }
            _ => false,
        }
    }

    /// The request that began the transaction which holds the current snapshot.
    pub(super) fn snapshot_begun_by(&self) -> Option<RequestId> {
        let holder = self
            .transaction
            .filter(|_| self.connection_state.has_snapshot);
        holder.map(|at| at.begun_by)
    }

    /// Records that the gate has released a reply. That confirms leadership for the transaction
    /// that `confirms` began, if it is still open.
    pub(super) fn released(&mut self, confirms: Option<RequestId>, now: u64) {
        self.held = self.held.saturating_sub(1);
        self.last_active_tick = now;
        if let Some(transaction) = &mut self.transaction
            && confirms == Some(transaction.begun_by)
        {
            transaction.is_confirmed = true;
        }
    }
}

/// Whether `work` may be several statements. A semicolon in a literal or a comment counts as a
/// separator, which only costs an extra confirmation.
fn may_be_script(work: &Work) -> bool {
    match work {
        Work::Execute(Source::Text { sql, from, .. }) => sql.get(*from..).is_none_or(|text| {
            text.trim_end_matches(|c: char| c.is_ascii_whitespace() || c == ';')
                .contains(';')
        }),
        Work::Batch(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use ringlite_raft::LogIndex;
    use ringlite_types::{SessionCounts, SessionId};

    use super::*;

    #[test]
    fn a_script_that_commits_an_object_and_drops_it_in_a_transaction_has_private_state() {
        let mut session = Session::new(SessionOptions::HANDLE, DatabaseId(LogIndex(1)), 0);
        // `BEGIN`, `CREATE TEMP TABLE t (a)`, and `COMMIT; BEGIN; DROP TABLE t`.
        for (serial, was_outside, has_temporary_objects) in
            [(1, true, false), (2, false, true), (3, true, false)]
        {
            let state = ConnectionState {
                in_transaction: true,
                was_outside,
                has_temporary_objects,
                counts: Some(SessionCounts::default()),
                ..ConnectionState::default()
            };
            let request = RequestId {
                session: SessionId(1),
                serial,
            };
            session.ran(request, state, false, 0);
            assert_eq!(session.report.has_private_state, serial == 3);
        }
    }
}
