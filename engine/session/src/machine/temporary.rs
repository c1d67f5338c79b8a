//! The temporary tables of a session. Another session does not have them, so a statement that is
//! retried there could change a permanent table of the same name.

use ringlite_replica::Error;
use ringlite_syntax::statement_text::statement_starts;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use rusqlite::ffi;

use super::call::Destination;

/// The length of `CREATE VIRTUAL TABLE IF NOT EXISTS temp.name`.
const HEAD_TOKENS_MAX: usize = 9;

/// The names of the temporary tables and views that a session may have, in lower case.
#[derive(Debug, Default)]
pub(super) struct TemporaryNames {
    session: Option<Destination>,
    names: Vec<String>,
}

impl TemporaryNames {
    /// Records statements that have reached a session.
    pub(super) fn note(&mut self, session: Destination, sql: &str) {
        for name in statement_starts(sql).filter_map(created_name) {
            if self.session.replace(session) != Some(session) {
                self.names.clear();
            }
            if !self.names.contains(&name) {
                self.names.push(name);
            }
        }
    }

    /// The error for statements that may need a temporary table of a lost session.
    pub(super) fn error_for(&self, lost: Destination, sql: &str) -> Option<Error> {
        let names = (self.session == Some(lost)).then_some(&self.names)?;
        let name = tokens(sql).map(name_of).find(|name| names.contains(name))?;
        let what = format!(
            "the connection to the leader was lost, and with it the temporary table {name}: \
             create it again, and then repeat the statement"
        );
        Some(Error::misuse(ffi::SQLITE_ABORT, what))
    }
}

fn name_of(token: &str) -> String {
    unquoted(token).to_ascii_lowercase()
}

fn created_name(statement: &str) -> Option<String> {
    let mut tokens = tokens(statement);
    tokens.next().filter(|it| is_one_of(it, &["CREATE"]))?;
    let head = tokens.take_while(|token| !is_one_of(token, &["(", ";", "AS", "USING"]));
    match Vec::from_iter(head.take(HEAD_TOKENS_MAX))[..] {
        [_, kind, ..] if is_one_of(kind, &["TRIGGER"]) => None,
        [first, .., name] if is_one_of(first, &["TEMP", "TEMPORARY"]) => Some(name_of(name)),
        [.., schema, ".", name] if name_of(schema) == "temp" => Some(name_of(name)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn the_name_is_the_one_that_sqlite_creates(
            sql in "create (TEMP |temporary |)(table|VIEW) (if not exists |)\
                    (temp\\.|\"Temp\" \\. |)(a|Temp|\"b c\"|\\[As\\]|'d') as select 1",
        ) {
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            connection.execute_batch(&sql).unwrap();
            let names = "SELECT max(lower(name)) FROM sqlite_temp_schema";
            let created = connection.query_row(names, [], |row| row.get::<_, Option<String>>(0));
            prop_assert_eq!(created_name(&sql), created.unwrap());
        }
    }
}
