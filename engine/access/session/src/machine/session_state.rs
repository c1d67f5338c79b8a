//! What becomes of a session's state when another session replaces it.
//!
//! The next session gets the counts of the last [`SessionReport`]. If that has private state, a
//! statement could silently use a permanent table of the same name, so calls fail until a reset.

use ringlite_syntax::statement_text::{
    calls_function, first_keyword, inserts_rows, statement_texts,
};
use ringlite_syntax::tokens::{is_one_of, tokens};
use ringlite_types::pragmas::Settings;
use ringlite_types::{
    CODE_STATE_LOST, Error, Result, SessionCounts, SessionReport, TransactionState, Value,
};
use rusqlite::ffi;

use super::destination::Destination;
use super::transaction::Traits;

/// The query whose rows [`SessionState::check_counts`] takes.
pub(super) const COUNTS_QUERY: &str = "SELECT last_insert_rowid(), total_changes()";
/// For a leader without reports: has the row 0 for attached databases, and 1 for temporary objects.
pub(super) const PRIVATE_STATE_QUERY: &str = "SELECT 0 FROM pragma_database_list WHERE seq > 1 \
    UNION SELECT 1 FROM temp.sqlite_schema WHERE tbl_name NOT GLOB 'sqlite_*'";
/// The functions that must not return another value than the caller's, by the columns of
/// [`COUNTS_QUERY`].
const CHECKED_COUNTS: [&str; 2] = ["last_insert_rowid", "changes"];

/// What a new session is given.
#[derive(Clone, Copy, Debug)]
pub struct Carryover {
    /// Its PRAGMAs.
    pub settings: Settings,
    /// Its counts.
    pub counts: SessionCounts,
}

impl Carryover {
    /// These PRAGMAs, without counts.
    pub fn of(settings: Settings) -> Self {
        let counts = SessionCounts::default();
        Self { settings, counts }
    }
}

/// Where the caller's counts are. A leader of version 0.4.0 neither reports nor accepts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Counts {
    #[default]
    Reported,
    /// They were sent to a session that has not replied yet.
    Sent,
    /// Only the session has them.
    Unreported,
}

/// What calls without a report may have done.
#[derive(Clone, Copy, Debug, Default)]
struct Presumption {
    creates: bool,
    commits: bool,
    /// The calls below this number may have run before them, so their replies refute nothing.
    holds_below: u64,
}

/// The state of the session that gets the caller's calls.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionState {
    session: Option<Destination>,
    /// The newest one, with what calls without a report may have added.
    report: SessionReport,
    /// The session before it, and the report from which it has continued.
    previous: Option<(Destination, SessionReport)>,
    presumption: Presumption,
    /// Whether SQL has attached a database. The others are those that every session gets.
    has_attached: bool,
    /// Whether the script that began the open transaction has created private state. If it has
    /// dropped that within the transaction, no report shows what a rollback brings back.
    has_created_at_begin: bool,
    counts: Counts,
    /// For each of [`CHECKED_COUNTS`] that is lost, the session's value until it has a new one.
    lost_counts: [Option<i64>; 2],
    /// Whether private state was lost with an earlier session.
    pub(super) is_lost: bool,
}

impl SessionState {
    pub(super) fn counts(&self) -> SessionCounts {
        self.report.counts
    }

    /// Whether the caller may rely on private state, lost or not.
    pub(super) fn has_private_state(&self) -> bool {
        self.is_lost || self.report.has_private_state || self.commits_private_state()
    }

    pub(super) fn commits_private_state(&self) -> bool {
        self.report.commits_private_state
    }

    /// Records that the session has ended, unless it is this one.
    pub(super) fn note_current(&mut self, session: Option<Destination>) {
        self.is_lost |= session != self.session && self.report.has_private_state;
    }

    /// Fails if private state is lost.
    pub(super) fn check(&self) -> Result<()> {
        if self.is_lost {
            let what = "the session's temporary objects or attached databases were lost with its \
                        connection to the leader: reset the session or open another, and create \
                        them again";
            return Err(Error::misuse(CODE_STATE_LOST, what));
        }
        Ok(())
    }

    /// Continues in this session, or in one of another machine.
    pub(super) fn move_to(&mut self, session: Option<Destination>) {
        if self.session == session {
            return;
        }
        if self.counts == Counts::Unreported {
            self.lose_counts();
        }
        let counts = self.counts();
        *self = Self {
            session,
            report: SessionReport {
                counts,
                ..SessionReport::default()
            },
            previous: self.session.map(|session| (session, self.report)),
            counts: if counts == SessionCounts::default() {
                Counts::Reported
            } else {
                Counts::Sent
            },
            lost_counts: self.lost_counts,
            is_lost: self.is_lost || self.report.has_private_state,
            ..Self::default()
        };
    }

    /// Takes the reply to call `number`, after which the session has this transaction.
    pub(super) fn note_reply(
        &mut self,
        session: Destination,
        (number, traits): (u64, Traits),
        transaction: TransactionState,
        report: Option<SessionReport>,
    ) {
        match report {
            _ if self.session != Some(session) => self.note_late_reply(session, traits, report),
            Some(report) if report.serial > self.report.serial => {
                (self.report, self.counts) = (report, Counts::Reported);
                self.has_created_at_begin |=
                    transaction == TransactionState::Begun && traits.creates_private;
                self.has_created_at_begin &= transaction != TransactionState::None;
                self.report.has_private_state |= self.has_created_at_begin;
                self.revise_presumption(number);
                self.note_counts(checked_values(report.counts));
            }
            None if !self.has_reports() => {
                self.report.counts = SessionCounts::default();
                if self.counts == Counts::Sent {
                    self.lose_counts();
                    self.counts = Counts::Reported;
                }
                if !traits.is_read {
                    self.counts = Counts::Unreported;
                }
                self.has_attached |= traits.attaches;
                let commits = transaction != TransactionState::Open;
                self.add_effects(traits.creates_private, commits);
            }
            _ => {}
        }
    }

    /// Takes a reply of a session that another thread's call has already replaced.
    fn note_late_reply(
        &mut self,
        from: Destination,
        traits: Traits,
        report: Option<SessionReport>,
    ) {
        self.is_lost |= report.map_or(traits.creates_private, |it| it.has_private_state);
        match (report, self.previous) {
            (Some(late), Some((session, known)))
                if session == from && late.serial > known.serial =>
            {
                // The new session has been given the earlier counts.
                let (late, given) = (checked_values(late.counts), checked_values(known.counts));
                for at in (0..late.len()).filter(|&at| late[at] != given[at]) {
                    self.lost_counts[at] = Some(given[at]);
                }
            }
            (None, _) if !traits.is_read => self.lose_counts(),
            _ => {}
        }
    }

    /// Whether the leader has reported this session's state.
    pub(super) fn has_reports(&self) -> bool {
        self.report.serial > 0
    }

    /// Judges a call without a report by its text, until a call from `next_number` on has one.
    pub(super) fn presume(&mut self, traits: Traits, stays_in_transaction: bool, next_number: u64) {
        self.has_attached |= traits.attaches;
        self.presumption = Presumption {
            creates: self.presumption.creates || traits.creates_private,
            commits: self.presumption.commits || !stays_in_transaction,
            holds_below: next_number,
        };
        self.add_effects(traits.creates_private, !stays_in_transaction);
    }

    /// Adds the presumption to what call `number` has found, unless that call refutes it.
    fn revise_presumption(&mut self, number: u64) {
        if number < self.presumption.holds_below {
            self.add_effects(self.presumption.creates, self.presumption.commits);
        } else {
            self.presumption = Presumption::default();
        }
    }

    fn add_effects(&mut self, creates: bool, commits: bool) {
        self.report.commits_private_state |= creates;
        self.report.has_private_state |= self.commits_private_state() && commits;
    }

    /// Takes the result of the [`PRIVATE_STATE_QUERY`] that follows call `number`.
    pub(super) fn note_queried(&mut self, session: Destination, number: u64, found: &[Value]) {
        if self.session == Some(session) {
            let has_private_state = found.contains(&Value::Integer(1))
                || self.has_attached && found.contains(&Value::Integer(0));
            self.report.has_private_state = has_private_state;
            self.report.commits_private_state = has_private_state;
            self.revise_presumption(number);
        }
    }

    fn lose_counts(&mut self) {
        self.lost_counts = self.lost_counts.map(|lost| lost.or(Some(0)));
    }

    /// Ends the loss of the counts that the session has set since.
    fn note_counts(&mut self, values: impl IntoIterator<Item = i64>) {
        for (lost, value) in self.lost_counts.iter_mut().zip(values) {
            lost.take_if(|stale| value != *stale && value != 0);
        }
    }

    /// Whether these statements read counts that the session may not have.
    pub(super) fn doubts_counts(&self, sql: &str) -> bool {
        (CHECKED_COUNTS.into_iter().zip(self.lost_counts)).any(|(name, lost)| {
            (self.counts == Counts::Sent || lost.is_some()) && calls_function(sql, &[name])
        })
    }

    /// Fails if these statements would read a lost count, once for each count.
    pub(super) fn check_counts(&mut self, sql: &str, found: &[Value]) -> Result<()> {
        self.note_counts(found.iter().map(|value| match value {
            Value::Integer(count) => *count,
            _ => 0,
        }));
        let mut is_read = false;
        let setters: [fn(&str) -> bool; 2] = [inserts_rows, changes_rows];
        for (at, (name, sets)) in CHECKED_COUNTS.into_iter().zip(setters).enumerate() {
            let reads = |it: &str| calls_function(it, &[name]) && !is_definition(it);
            // A script reads the earlier value only up to the statement that sets it.
            let first = statement_texts(sql).find(|it| sets(it) || reads(it));
            is_read |= first.is_some_and(reads) && self.lost_counts[at].take().is_some();
        }
        let what = "the value of last_insert_rowid() or changes() was lost with the connection to \
                    the leader: use RETURNING or a transaction";
        if is_read {
            Err(Error::misuse(ffi::SQLITE_ABORT, what))
        } else {
            Ok(())
        }
    }
}

/// The columns of [`COUNTS_QUERY`].
fn checked_values(counts: SessionCounts) -> [i64; 2] {
    [counts.last_insert_rowid, counts.changes.1]
}

/// Whether a statement sets `changes()`.
fn changes_rows(statement: &str) -> bool {
    let (keyword, is_change) = (first_keyword(statement), |it| {
        is_one_of(it, &["UPDATE", "DELETE"])
    });
    inserts_rows(statement)
        || is_change(keyword)
        || is_one_of(keyword, &["WITH"]) && tokens(statement).any(is_change)
}

/// Whether a statement's expressions run only later, as those of a trigger, view or default do.
fn is_definition(statement: &str) -> bool {
    let has = |count, words: &[&str]| tokens(statement).take(count).any(|it| is_one_of(it, words));
    let fills_table = has(3, &["TABLE"]) && has(usize::MAX, &["SELECT", "VALUES"]);
    has(1, &["CREATE"]) && !fills_table
}
