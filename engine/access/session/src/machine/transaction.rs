//! The transaction as the caller has seen it, and what a call may do to it.

use ringlite_syntax::statement_text::{
    commits_open_transaction, controls_transaction, ends_transaction, first_keyword, is_script,
    is_single_read, may_commit, may_create_private_state, may_leave_transaction_open,
    statement_texts,
};
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::Work;

use super::destination::Destination;

/// What becomes of the calls that a caller makes after it has seen its transaction fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AfterLoss {
    /// They autocommit, as in SQLite.
    #[default]
    Autocommit,
    /// They fail, up to a `ROLLBACK`, or a `COMMIT`, which fails too.
    FailUntilEnd,
    /// They fail until [`ClientMachine::forget_loss`](super::ClientMachine::forget_loss).
    Fail,
    /// The session is for one transaction, which its first call begins. The leader rejects every
    /// call after its end.
    Final,
}

impl AfterLoss {
    pub(super) fn view(self) -> View {
        match self {
            Self::Autocommit => View::None,
            _ => View::Aborted,
        }
    }
}

/// The state of the caller's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// There is none.
    None,
    /// A pipelined call that may begin one has not returned.
    Beginning,
    /// It is open, or the caller has not seen its loss.
    Open,
    /// Its `COMMIT` or `ROLLBACK` has been sent, and the caller has not seen the result.
    Ending,
    /// It is lost, and calls fail.
    Aborted,
}

/// What a call's SQL may do, judging by its text.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traits {
    /// Whether it may commit if no transaction is open.
    pub(super) may_autocommit: bool,
    /// Whether it may commit although one is open.
    pub(super) may_commit_transaction: bool,
    /// Whether it may leave a new transaction or savepoint open.
    pub(super) begins: bool,
    /// Whether it has a `COMMIT` or a `ROLLBACK`, and begins nothing after that.
    pub(super) ends: bool,
    /// Whether it is such a statement alone, which cannot autocommit.
    pub(super) only_ends: bool,
    /// Whether it may commit a transaction that an earlier call has begun.
    pub(super) commits: bool,
    /// Whether it may create or drop an object, or change the attached databases.
    pub(super) may_change_schema: bool,
    /// Whether it creates a temporary object, or attaches a database.
    pub(super) creates_private: bool,
    /// Whether it does the latter.
    pub(super) attaches: bool,
    pub(super) is_script: bool,
    pub(super) is_query: bool,
    pub(super) is_read: bool,
    /// Whether it fetches or discards the remaining rows of a query.
    pub(super) continues_query: bool,
    /// Whether it discards them. No caller sees the result of that.
    pub(super) discards_query: bool,
}

impl Traits {
    pub(super) fn of(work: &Work, sql: &str) -> Self {
        let is_script = is_script(sql);
        let controls = is_script || controls_transaction(sql);
        let begins = controls && may_leave_transaction_open(sql);
        let ends = controls && !begins && ends_transaction(sql);
        let is_query = matches!(work, Work::Query { .. });
        let may_change_schema =
            is_script || is_one_of(first_keyword(sql), &["CREATE", "DROP", "ATTACH", "DETACH"]);
        let creates_private = may_change_schema && may_create_private_state(sql);
        let is_attach = |statement| is_one_of(first_keyword(statement), &["ATTACH"]);
        Self {
            may_autocommit: work.is_one_trip_transaction()
                || may_commit(sql, false) && !is_single_read(sql),
            may_commit_transaction: controls && may_commit(sql, true),
            begins,
            ends,
            only_ends: ends && !is_script,
            commits: controls && commits_open_transaction(sql),
            may_change_schema,
            creates_private,
            attaches: creates_private && statement_texts(sql).any(is_attach),
            is_script,
            is_query,
            is_read: is_query && is_single_read(sql),
            continues_query: matches!(work, Work::Continue | Work::Interrupt),
            discards_query: matches!(work, Work::Interrupt),
        }
    }
}

#[derive(Debug, Default)]
pub(super) enum View {
    #[default]
    None,
    Open(Transaction),
    Aborted,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Transaction {
    pub(super) session: Destination,
    /// The last `COMMIT` or `ROLLBACK` that was sent, until a reply shows that it has failed.
    ended_by: Option<u64>,
    /// The same for a `RELEASE`, which commits only if its savepoint has begun the transaction.
    released_by: Option<u64>,
}

/// A call's part in a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) session: Destination,
    /// Whether an earlier call may commit the transaction, so that this one autocommits.
    pub(super) may_follow_commit: bool,
}

impl Transaction {
    pub(super) fn new(session: Destination) -> Self {
        Self {
            session,
            ended_by: None,
            released_by: None,
        }
    }
}

impl View {
    pub(super) fn status(&self) -> TransactionStatus {
        match self {
            Self::None => TransactionStatus::None,
            Self::Open(open) if open.ended_by.is_some() => TransactionStatus::Ending,
            Self::Open(_) => TransactionStatus::Open,
            Self::Aborted => TransactionStatus::Aborted,
        }
    }

    /// The transaction, unless the caller has ended it.
    pub(super) fn open(&self) -> Option<&Transaction> {
        match self {
            Self::Open(open) if open.ended_by.is_none() => Some(open),
            _ => None,
        }
    }

    /// The part that a call has if it is sent now.
    pub(super) fn member(&self) -> Option<Member> {
        self.open().map(|open| Member {
            session: open.session,
            may_follow_commit: open.released_by.is_some(),
        })
    }

    pub(super) fn note_sent(&mut self, number: u64, traits: Traits) {
        let Self::Open(open) = self else { return };
        if traits.ends || mutation!(ReleaseEndsTransaction) && traits.may_commit_transaction {
            open.ended_by = Some(number);
        } else if traits.may_commit_transaction {
            open.released_by = Some(number);
        }
    }

    /// Takes the report that the transaction was open after this call. Unless it `has_run`, it may
    /// have been rejected while an earlier call was still waiting.
    pub(super) fn note_open(&mut self, number: u64, has_run: bool) {
        if let Self::Open(open) = self {
            let has_failed = |end: &mut u64| *end == number || has_run && *end < number;
            open.ended_by.take_if(has_failed);
            open.released_by.take_if(has_failed);
        }
    }

    /// Takes the report that the caller's own statement has ended the transaction.
    pub(super) fn close(&mut self) {
        if let Self::Open(_) = self {
            *self = Self::None;
        }
    }
}
