//! `last_insert_rowid()` and `changes()` of a session. In the session that replaces it they are 0,
//! which a statement must not take for the result of the caller's last write.

use ringlite_replica::Error;
use ringlite_syntax::statement_text::{
    calls_function, first_keyword, is_single_read, statement_texts,
};
use ringlite_syntax::tokens::is_one_of;
use rusqlite::ffi;

use super::call::Destination;

/// The functions, and the statements that set their values.
const FUNCTIONS: [(&str, &[&str]); 2] = [
    ("last_insert_rowid", &["INSERT", "REPLACE", "WITH"]),
    (
        "changes",
        &["INSERT", "REPLACE", "WITH", "UPDATE", "DELETE"],
    ),
];

/// For each of the functions, the session that has its value.
#[derive(Debug, Default)]
pub(super) struct Counts([Option<Destination>; FUNCTIONS.len()]);

impl Counts {
    /// Records statements that may have run in a session.
    pub(super) fn note(&mut self, session: Destination, sql: &str) {
        if self.0 == [Some(session); FUNCTIONS.len()] {
            return;
        }
        for statement in statement_texts(sql) {
            for (owner, (_, setters)) in self.0.iter_mut().zip(FUNCTIONS) {
                if is_write(statement, setters) {
                    *owner = Some(session);
                }
            }
        }
    }

    /// The error for statements that need a value of another session. It is reported once.
    pub(super) fn report_loss(&mut self, session: Destination, sql: &str) -> Option<Error> {
        let mut functions = self.0.iter_mut().zip(FUNCTIONS);
        let (owner, (name, _)) = functions.find(|(owner, (name, setters))| {
            owner.is_some_and(|owner| owner != session) && is_used_before_set(sql, name, setters)
        })?;
        *owner = None;
        let what = format!(
            "the value of {name}() was lost with the connection to the leader: use RETURNING, or \
             call it in the same transaction as the write"
        );
        Some(Error::misuse(ffi::SQLITE_ABORT, what))
    }
}

/// Whether these statements call a function that returns a count of their session.
pub(crate) fn reads_counts(sql: &str) -> bool {
    calls_function(sql, &["last_insert_rowid", "changes", "total_changes"])
}

fn is_write(statement: &str, keywords: &[&str]) -> bool {
    is_one_of(first_keyword(statement), keywords) && !is_single_read(statement)
}

fn is_used_before_set(sql: &str, function: &str, setters: &[&str]) -> bool {
    for statement in statement_texts(sql) {
        // A trigger or view calls it only later.
        if calls_function(statement, &[function])
            && !is_one_of(first_keyword(statement), &["CREATE"])
        {
            return true;
        }
        if is_write(statement, setters) {
            break;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_statement_that_relies_on_a_lost_value_fails() {
        let (old, new) = (Destination::Remote(1), Destination::Remote(2));
        for (sql, fails) in [
            ("INSERT INTO child VALUES (LAST_INSERT_ROWID ())", true),
            ("BEGIN; DELETE FROM t; SELECT last_insert_rowid()", true),
            (
                "WITH c AS (SELECT 1) SELECT * FROM c; SELECT changes()",
                true,
            ),
            ("DELETE FROM t; SELECT changes()", false),
            ("INSERT INTO changes (a) VALUES ('changes()')", false),
            ("CREATE VIEW v AS SELECT changes()", false),
        ] {
            let mut counts = Counts::default();
            assert_eq!(counts.report_loss(new, sql), None, "{sql}");
            counts.note(old, "INSERT INTO t VALUES (1)");
            assert_eq!(counts.report_loss(old, sql), None, "{sql}");
            assert_eq!(counts.report_loss(new, sql).is_some(), fails, "{sql}");
            assert_eq!(counts.report_loss(new, sql), None, "{sql}");
        }
    }
}
