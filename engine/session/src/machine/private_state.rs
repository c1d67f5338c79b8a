//! The state that only one session has: temporary tables, `last_insert_rowid()` and `changes()`.
//!
//! The session that replaces it would use a permanent table of the same name, or the value 0. So
//! the first statement that needs lost state fails. The text of the statements decides.

use ringlite_replica::Error;
use ringlite_syntax::statement_text::{
    calls_function, first_keyword, inserts_rows, is_single_read, statement_texts,
};
use ringlite_syntax::temporary_tables::{Change, Object, table_names};
use ringlite_syntax::tokens::is_one_of;
use rusqlite::ffi;

use super::destination::Destination;

const ROWID: &str = "last_insert_rowid";
const CHANGES: &str = "changes";

/// A part of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The value of this function.
    Count(&'static str),
    Temporary(Object),
}

impl Part {
    /// The error of a statement that needs it.
    pub(super) fn error(&self) -> Error {
        let lost = "was lost with the connection to the leader";
        let (code, what) = match self {
            Self::Count(name) => (
                ffi::SQLITE_ABORT,
                format!("the value of {name}() {lost}: use RETURNING, or a transaction"),
            ),
            Self::Temporary(Object {
                table,
                trigger: None,
            }) => (
                ffi::SQLITE_ERROR,
                format!("no such table: {table}: this temporary table {lost}; create it again"),
            ),
            Self::Temporary(Object {
                trigger: Some(name),
                ..
            }) => (
                ffi::SQLITE_ABORT,
                format!("the temporary trigger {name} {lost}: create it again"),
            ),
        };
        Error::misuse(code, what)
    }

    fn is_needed_by(&self, statement: &str) -> bool {
        match self {
            // A trigger or view calls it only later.
            Self::Count(name) => {
                calls_function(statement, &[name])
                    && !is_one_of(first_keyword(statement), &["CREATE"])
            }
            Self::Temporary(object) => {
                (object.trigger.is_none() || changes_rows(statement))
                    && table_names(statement).any(|name| name == object.table)
            }
        }
    }

    fn is_set_by(&self, statement: &str) -> bool {
        match self {
            Self::Count(ROWID) => inserts_rows(statement),
            Self::Count(_) => changes_rows(statement),
            Self::Temporary(own) => {
                matches!(Change::of(statement), Some(Change::Create(object)) if object == *own)
            }
        }
    }
}

#[derive(Clone, Debug)]
struct Held {
    part: Part,
    /// `None` if it belongs to a session of another machine.
    session: Option<Destination>,
    /// Whether the open transaction has dropped it.
    is_dropped: bool,
}

/// The parts that the caller's statements may have set, with their sessions.
#[derive(Debug, Default)]
pub(crate) struct PrivateState(Vec<Held>);

impl PrivateState {
    /// The same state, as seen from a session that replaces all of these.
    pub(crate) fn as_lost(&self) -> Self {
        let lose = |held: &Held| Held {
            session: None,
            ..held.clone()
        };
        Self(self.0.iter().map(lose).collect())
    }

    pub(crate) fn has_temporary_objects(&self) -> bool {
        (self.0.iter()).any(|held| matches!(held.part, Part::Temporary(_)))
    }

    /// Whether these statements need any part, lost or not.
    pub(crate) fn is_needed_by(&self, sql: &str) -> bool {
        statement_texts(sql).any(|it| self.0.iter().any(|held| held.part.is_needed_by(it)))
    }

    /// Records the counts of statements that may have run. `rowid` is the session's
    /// `last_insert_rowid()` afterwards, if it is known. Not every INSERT sets that.
    pub(super) fn note_counts(&mut self, session: Destination, sql: &str, rowid: Option<i64>) {
        let names = [(rowid != Some(0)).then_some(ROWID), Some(CHANGES)];
        for part in names.into_iter().flatten().map(Part::Count) {
            let is_held = |held: &Held| held.part == part && held.session == Some(session);
            if !self.0.iter().any(is_held) && statement_texts(sql).any(|it| part.is_set_by(it)) {
                self.set(part, session);
            }
        }
    }

    /// Records the temporary objects of statements that may have run.
    pub(super) fn note_schema(&mut self, session: Destination, sql: &str) {
        for change in statement_texts(sql).filter_map(Change::of) {
            match change {
                Change::Create(object) => self.set(Part::Temporary(object), session),
                Change::Rename { from, to } => {
                    if self.drop_object(session, |object| *object == from) {
                        self.set(Part::Temporary(to), session);
                    }
                }
                Change::DropTable(name) => {
                    self.drop_object(session, |object| object.table == name);
                }
                Change::DropTrigger(name) => {
                    self.drop_object(session, |object| object.trigger.as_ref() == Some(&name));
                }
            }
        }
    }

    /// Records that a session has no open transaction.
    pub(super) fn end_transaction(&mut self, session: Destination, has_committed: bool) {
        self.0.retain_mut(|held| {
            let is_dropped = std::mem::take(&mut held.is_dropped);
            !(is_dropped && has_committed && held.session == Some(session))
        });
    }

    /// A part that these statements need, and that `session` lacks.
    pub(super) fn find_loss(&self, session: Destination, sql: &str) -> Option<Part> {
        let lost = self.0.iter().filter(|held| held.session != Some(session));
        let is_needed_before_set = |part: &&Part| {
            statement_texts(sql).find_map(|it| match (part.is_set_by(it), part) {
                (true, Part::Temporary(_)) => Some(false),
                (is_set, _) => (part.is_needed_by(it).then_some(true)).or(is_set.then_some(false)),
            }) == Some(true)
        };
        lost.map(|held| &held.part)
            .find(is_needed_before_set)
            .cloned()
    }

    /// The caller has seen the loss of this part, or is about to set it again.
    pub(super) fn forget(&mut self, part: &Part) {
        self.0.retain(|held| held.part != *part);
    }

    fn set(&mut self, part: Part, session: Destination) {
        self.forget(&part);
        self.0.push(Held {
            part,
            session: Some(session),
            is_dropped: false,
        });
    }

    /// Returns whether there was such an object.
    fn drop_object(&mut self, session: Destination, matches: impl Fn(&Object) -> bool) -> bool {
        let mut is_found = false;
        for held in &mut self.0 {
            if matches!(&held.part, Part::Temporary(object) if matches(object)) {
                (held.session, held.is_dropped, is_found) = (Some(session), true, true);
            }
        }
        is_found
    }
}

/// Whether these statements call a function that returns a count of their session.
pub(crate) fn reads_counts(sql: &str) -> bool {
    calls_function(sql, &[ROWID, CHANGES, "total_changes"])
}

fn changes_rows(statement: &str) -> bool {
    let keywords = ["INSERT", "REPLACE", "UPDATE", "DELETE", "WITH"];
    is_one_of(first_keyword(statement), &keywords) && !is_single_read(statement)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Destination = Destination::Remote(1);
    const NEW: Destination = Destination::Remote(2);

    #[test]
    fn only_a_statement_that_needs_lost_state_fails() {
        let before = "CREATE TEMP TABLE t (a); INSERT INTO t VALUES (1); DROP INDEX IF EXISTS t; \
                      CREATE TEMP TABLE gone (a); DROP TABLE gone; \
                      CREATE TEMP TABLE z (a); ALTER TABLE z RENAME TO renamed; \
                      CREATE TEMP TRIGGER audit AFTER DELETE ON watched BEGIN SELECT 1; END";
        let mut state = PrivateState::default();
        state.note_counts(OLD, before, None);
        state.note_schema(OLD, before);
        state.end_transaction(OLD, true);
        for (sql, fails) in [
            ("SELECT 1; INSERT INTO \"T\" VALUES (1)", true),
            ("DROP TABLE IF EXISTS t", true),
            ("SELECT * FROM renamed", true),
            ("CREATE TEMP TABLE u AS SELECT * FROM t", true),
            ("DELETE FROM watched", true),
            ("INSERT INTO child VALUES (\"LAST_INSERT_ROWID\" ())", true),
            (
                "WITH c AS (SELECT 1) DELETE FROM u; SELECT last_insert_rowid()",
                true,
            ),
            (
                "WITH c AS (SELECT 1) SELECT * FROM c; SELECT changes()",
                true,
            ),
            ("SELECT t FROM gone, z, watched, main.t", false),
            ("CREATE TEMP TABLE t (a); DELETE FROM t", false),
            ("DELETE FROM u; SELECT changes()", false),
            ("INSERT INTO changes (a) VALUES ('changes()')", false),
            ("CREATE VIEW v AS SELECT changes()", false),
        ] {
            assert_eq!(state.find_loss(OLD, sql), None, "{sql}");
            assert_eq!(state.find_loss(NEW, sql).is_some(), fails, "{sql}");
            assert_eq!(
                state.as_lost().find_loss(OLD, sql).is_some(),
                fails,
                "{sql}"
            );
        }
    }

    #[test]
    fn an_ignored_insert_does_not_replace_a_lost_rowid() {
        let (mut state, insert) = (
            PrivateState::default(),
            "INSERT OR IGNORE INTO t VALUES (1)",
        );
        state.note_counts(OLD, insert, Some(1));
        state.note_counts(NEW, insert, Some(0));
        assert!(state.find_loss(NEW, "SELECT last_insert_rowid()").is_some());
    }

    #[test]
    fn a_drop_counts_only_if_it_commits() {
        for has_committed in [false, true] {
            let mut state = PrivateState::default();
            state.note_schema(OLD, "CREATE TEMP TABLE t (a); BEGIN; DROP TABLE t");
            state.end_transaction(OLD, has_committed);
            assert_eq!(state.has_temporary_objects(), !has_committed);
        }
    }
}
