//! The replica's state of a client session.

use std::collections::{BTreeMap, VecDeque};

use super::select_text::SelectText;
use super::termination::Termination;
use crate::DatabaseId;
use crate::request::{
    RequestId, SessionOptions, Source, Standing, StatementId, TransactionState, Work,
};

/// What a session runs, or is about to run.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// Whether it makes the connection to the database.
    pub(super) connects: bool,
    /// Whether it may be more than one statement.
    is_script: bool,
    /// Whether it rolls the transaction back.
    rolls_back: bool,
    /// The SELECT that it prepares.
    prepares: Option<SelectText>,
    /// Whether a thread of the program has the connection.
    lends: bool,
    /// Set when it has left the core.
    pub(super) away: Option<LongRun>,
}

impl Run {
    fn of(work: &Work) -> Self {
        Self {
            connects: matches!(work, Work::Connect { .. }),
            is_script: may_be_script(work.unrecorded()),
            lends: matches!(work, Work::Lend),
            rolls_back: matches!(work, Work::Abort | Work::Abandon(_)),
            prepares: match work {
                Work::Prepare { sql, .. } => SelectText::of(sql),
                _ => None,
            },
            away: None,
        }
    }
}

/// The transaction that a session is in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transaction {
    /// The request that has begun it.
    begun_by: RequestId,
    /// Whether that request goes on. While it waits for the write lock nobody else gets in there.
    is_beginning: bool,
    /// Whether leadership was confirmed since it took its snapshot.
    pub(super) is_confirmed: bool,
    /// Its first statement, if that is a SELECT which did not tell whether it writes.
    pub(super) opens_with: Option<SelectText>,
    /// Whether it has its turn to write although it may have only read.
    pub(super) keeps_turn: bool,
    /// Whether it has held the write lock.
    has_written: bool,
}

/// What has ended with a run.
pub(super) struct Ended {
    pub(super) run: Run,
    /// Whether the transaction has ended that was open before.
    pub(super) transaction: bool,
    /// What the transaction began with, if it has written for the first time (true), or has ended
    /// without (false).
    pub(super) habit: Option<(SelectText, bool)>,
    /// Whether the run's snapshot needs a confirmation of leadership.
    pub(super) needs_confirmation: bool,
}

/// A run that left the core.
#[derive(Debug)]
pub(super) struct LongRun {
    pub(super) request: RequestId,
    pub(super) since_tick: u64,
    /// Whether it has begun to write.
    pub(super) writes: bool,
}

/// A session with an open database.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) options: SessionOptions,
    /// Its own database, and those that it has attached.
    pub(super) databases: Vec<DatabaseId>,
    pub(super) standing: Standing,
    pub(super) transaction: Option<Transaction>,
    /// Replies that wait at the gate.
    pub(super) held: u32,
    pub(super) last_active_tick: u64,
    /// Since when its connection has held a snapshot.
    pub(super) snapshot_since_tick: Option<u64>,
    /// It runs one thing at a time.
    run: Option<Run>,
    /// Those of its prepared statements that are SELECTs.
    pub(super) selects: BTreeMap<StatementId, SelectText>,
    /// The requests that wait for what it runs.
    pub(super) waiting: VecDeque<(RequestId, Work)>,
    pub(super) ending: Termination,
    /// An operator wants an end of what it writes now.
    pub(super) is_to_stop: bool,
}

impl Session {
    /// A session that is about to connect to its database.
    pub(super) fn new(options: SessionOptions, database: DatabaseId, now: u64) -> Self {
        Self {
            options,
            databases: vec![database],
            standing: Standing::default(),
            transaction: None,
            held: 0,
            last_active_tick: now,
            snapshot_since_tick: None,
            run: Some(Run::of(&Work::Connect { database, options })),
            selects: BTreeMap::new(),
            waiting: VecDeque::new(),
            ending: Termination::default(),
            is_to_stop: false,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// What it runs, if that has left the core.
    pub(super) fn long_run(&self) -> Option<&LongRun> {
        self.run.as_ref()?.away.as_ref()
    }

    /// Whether a thread of the program has its connection.
    pub(super) fn is_lent(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.lends)
    }

    /// Nobody waits any more for what has left the core: its request.
    pub(super) fn forget_long_run(&mut self) -> Option<RequestId> {
        Some(self.run.as_mut()?.away.take()?.request)
    }

    /// Whether this request may run now. What abandons another one may when that might.
    pub(super) fn is_free_for(&self, request: RequestId, work: &Work) -> bool {
        let request = match work {
            Work::Abandon(abandoned) => *abandoned,
            _ => request,
        };
        let is_taken = |at: Transaction| at.is_beginning && at.begun_by != request;
        !self.is_running() && !self.transaction.is_some_and(is_taken)
    }

    /// The place of the first request that waits for the session and may run now.
    pub(super) fn next_waiting(&self) -> Option<usize> {
        let mut waiting = self.waiting.iter();
        waiting.position(|(request, work)| self.is_free_for(*request, work))
    }

    /// Takes note of what is about to run.
    pub(super) fn runs(&mut self, work: &Work) {
        self.run = Some(Run::of(work));
    }

    /// What it runs has left the core.
    pub(crate) fn left(&mut self, long_run: LongRun) {
        self.run.get_or_insert_default().away = Some(long_run);
    }

    /// Whether it writes, or keeps its turn to.
    pub(super) fn has_turn(&self) -> bool {
        let writes = match self.long_run() {
            Some(long_run) => long_run.writes,
            None => self.standing.has_write_lock,
        };
        writes || self.transaction.is_some_and(|at| at.keeps_turn)
    }

    /// It has compiled a statement.
    pub(super) fn prepared(&mut self, statement: StatementId) {
        match self.run.as_ref().and_then(|run| run.prepares) {
            Some(text) => self.selects.insert(statement, text),
            None => self.selects.remove(&statement),
        };
    }

    /// Takes note of where its connection stands after a run of `request`, in which something of
    /// its databases was committed or not.
    pub(crate) fn ran(
        &mut self,
        request: RequestId,
        standing: Standing,
        has_committed: bool,
        now: u64,
    ) -> Ended {
        let run = self.run.take().unwrap_or_default();
        let goes_on = standing.in_transaction && !standing.was_outside;
        let writes = standing.has_write_lock || has_committed;
        let mut before = self.transaction;
        let mut habit = None;
        if let Some(transaction) = &mut before {
            transaction.is_confirmed &= !standing.is_renewed;
            let is_told = transaction.has_written || goes_on && !writes;
            transaction.has_written |= writes;
            habit = transaction.opens_with.filter(|_| !is_told);
        }
        let is_confirmed = before.is_some_and(|at| at.is_confirmed);
        let ended = Ended {
            transaction: before.is_some() && !goes_on,
            habit: habit.map(|text| (text, writes)),
            // A script can end the transaction and begin another one, which has a snapshot of its
            // own.
            needs_confirmation: !is_confirmed || run.is_script,
            run,
        };
        let begun = standing.in_transaction.then_some(Transaction {
            begun_by: request,
            is_beginning: true,
            is_confirmed: false,
            opens_with: None,
            keeps_turn: false,
            has_written: standing.has_write_lock,
        });
        self.transaction = before.filter(|_| goes_on).or(begun);
        self.snapshot_since_tick = match self.snapshot_since_tick {
            Some(since)
                if standing.has_snapshot && !ended.run.is_script && !standing.is_renewed =>
            {
                Some(since)
            }
            _ => standing.has_snapshot.then_some(now),
        };
        self.standing = standing;
        self.is_to_stop &= self.has_turn();
        ended
    }

    /// Whether this request has begun the open transaction.
    pub(super) fn was_begun_by(&self, request: RequestId) -> bool {
        self.transaction.is_some_and(|at| at.begun_by == request)
    }

    /// What an answer to `request` tells of the transaction, if it leaves now.
    pub(super) fn transaction_after(&self, request: RequestId) -> TransactionState {
        let is_ending = self.run.as_ref().is_some_and(|run| run.rolls_back);
        match self.transaction.filter(|_| !is_ending) {
            None => TransactionState::None,
            Some(transaction) if transaction.begun_by == request => TransactionState::Begun,
            Some(_) => TransactionState::Open,
        }
    }

    /// A request has ended. If it has begun the open transaction, others may go on in there: true
    /// then.
    pub(super) fn request_ended(&mut self, request: RequestId) -> bool {
        match &mut self.transaction {
            Some(transaction) if transaction.begun_by == request => {
                transaction.is_beginning = false;
                true
            }
            _ => false,
        }
    }

    /// Who has begun the transaction that holds the snapshot of a reply given now.
    pub(super) fn snapshot_begun_by(&self) -> Option<RequestId> {
        let holder = self.transaction.filter(|_| self.standing.has_snapshot);
        holder.map(|at| at.begun_by)
    }

    /// A reply left the gate. It confirms leadership for the transaction that this request has
    /// begun, if that is still open.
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

/// Whether `work` may be several statements. A semicolon in a literal or a comment counts as one
/// between statements, which costs a confirmation and no more.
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
