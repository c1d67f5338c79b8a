//! What becomes of a session's state when another session replaces it.
//!
//! The next session gets the counts of the last [`SessionReport`]. If that has private state, a
//! statement could silently use a permanent table of the same name, so calls fail until a reset.

use ringlite_replica::request::{SessionCounts, SessionReport, TransactionState};
use ringlite_replica::rows::Value;
use ringlite_replica::{CODE_STATE_LOST, Error, Result};
use ringlite_sql::settings::Settings;
use ringlite_syntax::statement_text::{calls_function, inserts_rows, statement_texts};
use rusqlite::ffi;

use super::destination::Destination;
use super::transaction::Traits;

/// The query whose rows [`SessionState::check_counts`] takes.
pub(super) const COUNTS_QUERY: &str = "SELECT last_insert_rowid(), total_changes()";
/// Has a row if the session has private state, for a leader that does not report that.
pub(super) const PRIVATE_STATE_QUERY: &str = "SELECT 1 FROM pragma_database_list WHERE seq > 1 \
    UNION SELECT 1 FROM temp.sqlite_schema WHERE tbl_name NOT GLOB 'sqlite_*'";
/// The functions that must not return the 0 of a new session, by the columns of [`COUNTS_QUERY`].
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
    pub(crate) fn of(settings: Settings) -> Self {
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
    Lost,
}

/// The state of the session that gets the caller's calls.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionState {
    session: Option<Destination>,
    /// The newest one, with what calls without a report may have added.
    report: SessionReport,
    counts: Counts,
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

    /// Fails if private state is lost, or would be in this session.
    pub(super) fn check(&self, session: Option<Destination>) -> Result<()> {
        let is_replaced = session.is_some() && session != self.session;
        if self.is_lost || is_replaced && self.report.has_private_state {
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
        let counts = self.counts();
        *self = Self {
            session,
            report: SessionReport {
                counts,
                ..SessionReport::default()
            },
            counts: match self.counts {
                Counts::Unreported | Counts::Lost => Counts::Lost,
                _ if counts == SessionCounts::default() => Counts::Reported,
                _ => Counts::Sent,
            },
            is_lost: self.is_lost || self.report.has_private_state,
        };
    }

    /// Takes a reply, after which the session has this transaction.
    pub(super) fn note_reply(
        &mut self,
        session: Destination,
        traits: Traits,
        transaction: TransactionState,
        report: Option<SessionReport>,
    ) {
        match report {
            _ if self.session != Some(session) => {
                self.is_lost |= report.map_or(traits.creates_private, |it| it.has_private_state);
            }
            Some(report) if report.serial > self.report.serial => {
                self.report = report;
                if self.counts != Counts::Lost || report.counts.last_insert_rowid != 0 {
                    self.counts = Counts::Reported;
                }
            }
            None if !self.has_reports() => {
                self.report.counts = SessionCounts::default();
                self.counts = match self.counts {
                    Counts::Sent => Counts::Lost,
                    Counts::Reported if !traits.is_read => Counts::Unreported,
                    counts => counts,
                };
                self.presume(traits, transaction == TransactionState::Open);
            }
            _ => {}
        }
    }

    /// Whether the leader has reported this session's state.
    pub(super) fn has_reports(&self) -> bool {
        self.report.serial > 0
    }

    /// Judges a call without a report by its text, until the next report.
    pub(super) fn presume(&mut self, traits: Traits, stays_in_transaction: bool) {
        self.report.commits_private_state |= traits.creates_private;
        self.report.has_private_state |= self.commits_private_state() && !stays_in_transaction;
    }

    /// Takes the result of [`PRIVATE_STATE_QUERY`].
    pub(super) fn note_queried(&mut self, session: Destination, has_private_state: bool) {
        if self.session == Some(session) {
            self.report.has_private_state = has_private_state;
            self.report.commits_private_state = has_private_state;
        }
    }

    /// Whether these statements read counts that the session may not have.
    pub(super) fn doubts_counts(&self, sql: &str) -> bool {
        matches!(self.counts, Counts::Sent | Counts::Lost) && calls_function(sql, &CHECKED_COUNTS)
    }

    /// Fails once if these statements would read 0 in place of a lost count.
    pub(super) fn check_counts(&mut self, sql: &str, found: &[Value]) -> Result<()> {
        if self.counts != Counts::Lost {
            return Ok(());
        }
        let is_zero = |(_, value): &(&str, &Value)| **value == Value::Integer(0);
        let zeros = CHECKED_COUNTS.into_iter().zip(found).filter(is_zero);
        let zeros = Vec::from_iter(zeros.map(|(name, _)| name));
        // Only the statements up to the first INSERT of a script read the earlier values.
        let first = statement_texts(sql).find(|it| inserts_rows(it) || calls_function(it, &zeros));
        let is_lost = first.is_some_and(|it| calls_function(it, &zeros));
        if is_lost || zeros.is_empty() {
            self.counts = match self.has_reports() {
                true => Counts::Reported,
                false => Counts::Unreported,
            };
        }
        let what = "the value of last_insert_rowid() or changes() was lost with the connection to \
                    the leader: use RETURNING or a transaction, or upgrade all nodes";
        match is_lost {
            true => Err(Error::misuse(ffi::SQLITE_ABORT, what)),
            false => Ok(()),
        }
    }
}
