//! The temporary tables of a session. The session that replaces it does not have them, so there the
//! same statement could read or change a permanent table of the same name.

use std::collections::BTreeMap;

use ringlite_replica::Error;
use ringlite_syntax::statement_text::statement_starts;
use ringlite_syntax::temporary_tables::{Change, unqualified_names};
use rusqlite::ffi;

use super::call::Destination;

/// The names of the temporary tables and views that the caller may have created, in lower case,
/// with their sessions.
#[derive(Debug, Default)]
pub(crate) struct TemporaryNames(BTreeMap<String, Destination>);

impl TemporaryNames {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether these statements may name one of the tables.
    pub(crate) fn are_named_in(&self, sql: &str) -> bool {
        let mut names = statement_starts(sql).flat_map(unqualified_names);
        names.any(|name| self.0.contains_key(&name))
    }

    /// Records statements that may have run in a session. `is_final`: all have run and committed.
    pub(super) fn note(&mut self, session: Destination, sql: &str, is_final: bool) {
        for change in statement_starts(sql).filter_map(Change::of) {
            match change {
                Change::Create(name) => drop(self.0.insert(name, session)),
                Change::Rename { from, to } if self.0.contains_key(&from) => {
                    self.0.insert(to, session);
                }
                Change::Drop { name, .. } if is_final => drop(self.0.remove(&name)),
                _ => {}
            }
        }
    }

    /// The error for statements that name a temporary table of another session. It is reported
    /// once for each table; afterwards the name has its meaning in the new session.
    pub(super) fn report_loss(&mut self, session: Destination, sql: &str) -> Option<Error> {
        if self.0.values().all(|own| *own == session) {
            return None;
        }
        let mut take_lost = |name: &String| {
            self.0.get(name).is_some_and(|own| *own != session) && self.0.remove(name).is_some()
        };
        let name = statement_starts(sql).find_map(|statement| match Change::of(statement) {
            // These do not rely on the table.
            Some(
                Change::Create(name)
                | Change::Drop {
                    name,
                    if_exists: true,
                },
            ) if take_lost(&name) => None,
            _ => unqualified_names(statement).find(&mut take_lost),
        })?;
        let what = format!(
            "no such table: {name}: this temporary table was lost with the connection to the \
             leader; create it again"
        );
        Some(Error::misuse(ffi::SQLITE_ERROR, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_statement_that_relies_on_a_lost_table_fails() {
        let (old, new) = (Destination::Remote(1), Destination::Remote(2));
        let before = "CREATE TEMP TABLE t (a); CREATE TEMP TABLE gone (a); DROP TABLE gone; \
                      CREATE TEMP TABLE z (a); ALTER TABLE z RENAME TO renamed";
        for (sql, fails) in [
            ("SELECT 1; INSERT INTO \"T\" VALUES (1)", true),
            ("DELETE FROM 't'", true),
            ("DROP TABLE t", true),
            ("SELECT * FROM renamed", true),
            ("CREATE TEMP TABLE u AS SELECT * FROM t", true),
            ("INSERT INTO gone VALUES ('t')", false),
            ("SELECT * FROM main.t", false),
            ("DROP TABLE IF EXISTS t", false),
            ("CREATE TEMP TABLE t (a); DELETE FROM t", false),
        ] {
            let mut names = TemporaryNames::default();
            names.note(old, before, true);
            assert_eq!(names.report_loss(old, sql), None, "{sql}");
            assert_eq!(names.report_loss(new, sql).is_some(), fails, "{sql}");
            assert_eq!(names.report_loss(new, sql), None, "{sql}");
        }
    }
}
