//! The state that only one session has: temporary tables, `last_insert_rowid()` and `changes()`.
//!
//! The session that replaces it would use a permanent table of the same name, or the value 0. So
//! the first statement that needs lost state fails. The text of the statements decides.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use ringlite_replica::Error;
use ringlite_syntax::statement_text::{
    calls_function, first_keyword, inserts_rows, statement_texts,
};
use ringlite_syntax::temporary_tables::{
    Change, Object, alias_of, creates_table_if_missing, may_drop_from, table_names, written_table,
};
use ringlite_syntax::tokens::{is_one_of, tokens};
use rusqlite::ffi;

use super::destination::Destination;

const ROWID: &str = "last_insert_rowid";
const CHANGES: &str = "changes";
const TEMPORARY_SCHEMA: [&str; 3] = ["temp", "sqlite_temp_master", "sqlite_temp_schema"];

/// A part of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The value of this function.
    Count(&'static str),
    Temporary(Object),
    /// The attached database with this alias. SQLite rejects most statements that need it.
    Attached(String),
}

const LOST: &str = "was lost with the connection to the leader";

/// Whether this is the error of the first statement that needs a lost part of its session's state.
pub fn reports_lost_state(error: &Error) -> bool {
    matches!(error, Error::Misuse { what, .. } if what.contains(LOST))
}

impl Part {
    /// The error of a statement that needs it.
    pub(super) fn error(&self) -> Error {
        let (code, what) = match self {
            Self::Count(name) => (
                ffi::SQLITE_ABORT,
                format!("the value of {name}() {LOST}: use RETURNING, or a transaction"),
            ),
            Self::Temporary(Object {
                table,
                trigger: None,
            }) => (
                ffi::SQLITE_ERROR,
                format!("no such table: {table}: this temporary table {LOST}; create it again"),
            ),
            Self::Temporary(Object {
                trigger: Some(name),
                ..
            }) => (
                ffi::SQLITE_ABORT,
                format!("the temporary trigger {name} {LOST}: create it again"),
            ),
            Self::Attached(alias) => (
                ffi::SQLITE_ERROR,
                format!("the attached database {alias} {LOST}: attach it again"),
            ),
        };
        Error::misuse(code, what)
    }
}

/// One statement, which is scanned once for any number of temporary objects.
struct Statement<'a> {
    sql: &'a str,
    change: Option<Change>,
    written: Option<String>,
    tables: OnceCell<BTreeSet<String>>,
}

impl<'a> Statement<'a> {
    fn all_of(sql: &'a str) -> impl Iterator<Item = Self> {
        statement_texts(sql).map(|sql| Self {
            sql,
            change: Change::of(sql),
            written: written_table(sql),
            tables: OnceCell::new(),
        })
    }

    fn names(&self, table: &str) -> bool {
        (self.tables.get_or_init(|| table_names(self.sql).collect())).contains(table)
    }

    /// Whether its expressions run only later, as those of a trigger, a view or a default do.
    fn is_definition(&self) -> bool {
        let has = |count, words| tokens(self.sql).take(count).any(|it| is_one_of(it, words));
        let fills_table = has(3, &["TABLE"][..]) && has(usize::MAX, &["SELECT", "VALUES"]);
        is_one_of(first_keyword(self.sql), &["CREATE"]) && !fills_table
    }

    fn needs(&self, part: &Part) -> bool {
        match part {
            Part::Count(name) => calls_function(self.sql, &[name]) && !self.is_definition(),
            Part::Attached(alias) => may_drop_from(alias, self.sql),
            Part::Temporary(_) if self.sets(part) => creates_table_if_missing(self.sql),
            Part::Temporary(Object {
                table,
                trigger: None,
            }) => self.names(table),
            // A foreign key or another trigger may lead to the trigger's table.
            Part::Temporary(_) => self.written.is_some(),
        }
    }

    fn sets(&self, part: &Part) -> bool {
        match part {
            Part::Count(ROWID) => inserts_rows(self.sql),
            Part::Count(_) => self.written.is_some(),
            Part::Attached(alias) => alias_of("ATTACH", self.sql).as_ref() == Some(alias),
            Part::Temporary(object) => {
                matches!(&self.change, Some(Change::Create(created)) if created == object)
            }
        }
    }
}

#[derive(Clone, Debug)]
struct Held {
    part: Part,
    /// `None` if it belongs to a session of another machine.
    session: Option<Destination>,
    /// The session whose open transaction has dropped it.
    dropped_by: Option<Destination>,
    /// Whether the open transaction has created it.
    is_new: bool,
}

/// The parts that the caller's statements may have set, with their sessions.
#[derive(Debug, Default)]
pub(crate) struct PrivateState(Vec<Held>);

impl PrivateState {
    /// The same state, as seen from a session that replaces all of these.
    pub(crate) fn as_lost(&self) -> Self {
        let lose = |held: &Held| Held {
            part: held.part.clone(),
            session: None,
            dropped_by: None,
            is_new: false,
        };
        Self(self.0.iter().map(lose).collect())
    }

    pub(crate) fn has_temporary_objects(&self) -> bool {
        (self.0.iter()).any(|held| matches!(held.part, Part::Temporary(_)))
    }

    pub(crate) fn has_only_counts(&self) -> bool {
        (self.0.iter()).all(|held| matches!(held.part, Part::Count(_)))
    }

    /// Whether these statements need any part, lost or not, or may read the temporary schema.
    pub(crate) fn is_needed_by(&self, sql: &str) -> bool {
        Statement::all_of(sql).any(|it| {
            is_one_of(first_keyword(it.sql), &["PRAGMA"])
                || TEMPORARY_SCHEMA.iter().any(|name| it.names(name))
                || self.0.iter().any(|held| it.needs(&held.part))
        })
    }

    /// Records the counts of statements that may have run. `rowid` is the session's
    /// `last_insert_rowid()` afterwards, if it is known. Not every INSERT sets that.
    pub(super) fn note_counts(&mut self, session: Destination, sql: &str, rowid: Option<i64>) {
        let names = [(rowid != Some(0)).then_some(ROWID), Some(CHANGES)];
        for part in names.into_iter().flatten().map(Part::Count) {
            let is_held = |held: &Held| held.part == part && held.session == Some(session);
            if !self.0.iter().any(is_held) && Statement::all_of(sql).any(|it| it.sets(&part)) {
                self.set(part, session, false);
            }
        }
    }

    /// Whether `last_insert_rowid()` has its value in another session than this one.
    pub(super) fn lacks_rowid(&self, session: Destination) -> bool {
        (self.0.iter()).any(|held| held.part == Part::Count(ROWID) && held.session != Some(session))
    }

    /// The INSERTs since the loss of `last_insert_rowid()` have not set it after all.
    pub(super) fn lose_rowid(&mut self) {
        let rowids = (self.0.iter_mut()).filter(|held| held.part == Part::Count(ROWID));
        rowids.for_each(|held| held.session = None);
    }

    /// Records the temporary objects of statements that may have run. `is_undoable` says that
    /// they have run in a transaction which they cannot have committed.
    pub(super) fn note_schema(&mut self, session: Destination, sql: &str, is_undoable: bool) {
        for statement in statement_texts(sql) {
            match Change::of(statement) {
                Some(Change::Create(object)) => self.create(object, session, is_undoable),
                Some(Change::Rename { from, to }) => {
                    let is_temporary = self.drop_object(session, |object| *object == from);
                    if is_temporary {
                        self.create(to, session, is_undoable);
                    }
                }
                Some(Change::DropTable(name)) => {
                    self.drop_object(session, |object| object.table == name);
                }
                Some(Change::DropTrigger(name)) => {
                    self.drop_object(session, |object| object.trigger.as_ref() == Some(&name));
                }
                // A rollback to a savepoint may undo a drop too.
                None if is_one_of(first_keyword(statement), &["ROLLBACK"]) => match is_undoable {
                    true => self.0.iter_mut().for_each(|held| held.dropped_by = None),
                    false => self.end_transaction(session, false),
                },
                None => self.note_attachment(session, statement),
            }
        }
    }

    /// Forgets the objects of a transaction that has certainly been rolled back.
    pub(super) fn discard_new(&mut self) {
        self.0.retain(|held| !held.is_new);
    }

    /// Applies or undoes the drops of a session's transaction. Its new objects may still exist.
    pub(super) fn end_transaction(&mut self, session: Destination, has_committed: bool) {
        self.0.retain_mut(|held| {
            held.is_new = false;
            held.dropped_by.take() != Some(session) || !has_committed
        });
    }

    /// A part that these statements need, and that `session` lacks.
    pub(super) fn find_loss(&self, session: Destination, sql: &str) -> Option<Part> {
        let is_lost = |held: &&Held| ![held.session, held.dropped_by].contains(&Some(session));
        let lost = self.0.iter().filter(is_lost);
        let mut lost = Vec::from_iter(lost.map(|held| &held.part));
        let mut statements = Statement::all_of(sql);
        while !lost.is_empty() {
            let statement = statements.next()?;
            if let Some(part) = lost.iter().find(|part| statement.needs(part)) {
                return Some((*part).clone());
            }
            lost.retain(|part| !statement.sets(part));
        }
        None
    }

    /// The caller has seen the loss of this part, or is about to set it again.
    pub(super) fn forget(&mut self, part: &Part) {
        self.0.retain(|held| held.part != *part);
    }

    fn note_attachment(&mut self, session: Destination, statement: &str) {
        if let Some(alias) = alias_of("ATTACH", statement) {
            self.set(Part::Attached(alias), session, false);
        } else if let Some(alias) = alias_of("DETACH", statement) {
            self.forget(&Part::Attached(alias));
        }
    }

    fn create(&mut self, object: Object, session: Destination, is_undoable: bool) {
        // A rollback brings back an earlier object of this name, which may be a lost one.
        self.drop_object(session, |earlier| *earlier == object);
        self.set(Part::Temporary(object), session, is_undoable);
    }

    fn set(&mut self, part: Part, session: Destination, is_new: bool) {
        (self.0).retain(|held| held.part != part || is_new && !held.is_new);
        self.0.push(Held {
            part,
            session: Some(session),
            dropped_by: None,
            is_new,
        });
    }

    /// Returns whether there was such an object.
    fn drop_object(&mut self, session: Destination, matches: impl Fn(&Object) -> bool) -> bool {
        let mut is_found = false;
        for held in &mut self.0 {
            if matches!(&held.part, Part::Temporary(object) if matches(object)) {
                (held.dropped_by, is_found) = (Some(session), true);
            }
        }
        is_found
    }
}

/// Whether these statements call a function that returns a count of their session.
pub(crate) fn reads_counts(sql: &str) -> bool {
    calls_function(sql, &[ROWID, CHANGES, "total_changes"])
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
                      ATTACH 'b' AS aux; ATTACH 'c' AS detached; DETACH DATABASE detached; \
                      CREATE TEMP TABLE z (a); ALTER TABLE z RENAME TO renamed";
        let mut state = PrivateState::default();
        state.note_counts(OLD, before, None);
        state.note_schema(OLD, before, false);
        state.end_transaction(OLD, true);
        for (sql, fails) in [
            ("SELECT 1; INSERT INTO \"T\" VALUES (1)", true),
            ("DROP TABLE IF EXISTS t", true),
            ("CREATE TEMP TABLE IF NOT EXISTS t (a)", true),
            ("DROP TABLE IF EXISTS Aux.u", true),
            ("DROP INDEX IF EXISTS anywhere", false),
            ("DROP TABLE IF EXISTS detached.u", false),
            ("ATTACH 'b' AS aux; DROP TABLE IF EXISTS aux.u", false),
            ("SELECT * FROM renamed", true),
            ("CREATE TEMP TABLE u AS SELECT * FROM t", true),
            ("INSERT INTO child VALUES (\"LAST_INSERT_ROWID\" ())", true),
            (
                "WITH c AS (SELECT 1) DELETE FROM u; SELECT last_insert_rowid()",
                true,
            ),
            (
                "WITH c AS (SELECT 1) SELECT * FROM c; SELECT changes()",
                true,
            ),
            ("SELECT t FROM gone, z, main.t", false),
            ("CREATE TEMP TABLE t (a); DELETE FROM t", false),
            ("DELETE FROM u; SELECT changes()", false),
            ("INSERT INTO changes (a) VALUES ('changes()')", false),
            ("CREATE VIEW v AS SELECT changes()", false),
            ("CREATE TABLE u (a DEFAULT (changes()))", false),
            ("CREATE TABLE u AS SELECT changes()", true),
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
    fn any_write_may_need_a_lost_trigger() {
        let create = "CREATE TEMP TRIGGER audit AFTER DELETE ON child BEGIN SELECT 1; END";
        let mut state = PrivateState::default();
        state.note_schema(OLD, create, false);
        for (sql, fails) in [
            ("DELETE FROM main.child", true),
            ("DELETE FROM parent", true),
            ("SELECT * FROM child", false),
            (&format!("{create}; DELETE FROM parent"), false),
        ] {
            assert_eq!(state.find_loss(OLD, sql), None, "{sql}");
            assert_eq!(state.find_loss(NEW, sql).is_some(), fails, "{sql}");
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
    fn a_lost_table_stays_lost_if_its_drop_is_rolled_back() {
        let mut state = PrivateState::default();
        state.note_schema(OLD, "CREATE TEMP TABLE t (a)", false);
        state.note_schema(NEW, "DROP TABLE IF EXISTS temp.t", true);
        assert_eq!(state.find_loss(NEW, "DELETE FROM t"), None);
        state.end_transaction(NEW, false);
        assert!(state.find_loss(NEW, "DELETE FROM t").is_some());
    }

    #[test]
    fn a_rollback_undoes_a_creation() {
        for has_existed in [false, true] {
            let (mut state, create) = (PrivateState::default(), "CREATE TEMP TABLE t (a)");
            if has_existed {
                state.note_schema(OLD, create, false);
            }
            state.note_schema(NEW, create, true);
            assert_eq!(state.find_loss(NEW, "DELETE FROM t"), None);
            state.discard_new();
            state.end_transaction(NEW, false);
            assert_eq!(state.has_temporary_objects(), has_existed);
            assert_eq!(state.find_loss(NEW, "DELETE FROM t").is_some(), has_existed);
        }
    }

    #[test]
    fn a_creation_is_still_undone_after_a_rollback_to_a_savepoint() {
        let (mut state, create) = (
            PrivateState::default(),
            "CREATE TEMP TABLE IF NOT EXISTS t (a)",
        );
        state.note_schema(OLD, create, true);
        state.note_schema(OLD, "SAVEPOINT s; ROLLBACK TO s", true);
        state.discard_new();
        assert_eq!(state.find_loss(NEW, create), None);
    }

    #[test]
    fn a_drop_counts_only_if_it_commits() {
        for (then, has_committed, stays) in [
            ("", true, false),
            ("", false, true),
            ("ROLLBACK TO s", true, true),
        ] {
            let mut state = PrivateState::default();
            state.note_schema(
                OLD,
                "CREATE TEMP TABLE t (a); SAVEPOINT s; DROP TABLE t",
                false,
            );
            state.note_schema(OLD, then, false);
            state.end_transaction(OLD, has_committed);
            assert_eq!(state.has_temporary_objects(), stays);
        }
    }
}
