//! The temporary tables that a statement creates or may name, judging by its text.

use crate::tokens::{is_one_of, tokens, unquoted};

/// The length of `CREATE VIRTUAL TABLE IF NOT EXISTS temp.name`.
const HEAD_TOKENS_MAX: usize = 9;

/// The effect of a statement on the temporary tables. Names are in lower case.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// It creates a temporary table or view.
    Create(String),
    /// It renames a table, which may be temporary.
    Rename {
        /// The old name.
        from: String,
        /// The new name.
        to: String,
    },
    /// It drops an object, which may be temporary.
    Drop {
        /// Its name.
        name: String,
        /// Whether the statement succeeds without it.
        if_exists: bool,
    },
}

impl Change {
    /// That of the first statement.
    pub fn of(statement: &str) -> Option<Self> {
        let is = |token: &str, keyword| is_one_of(token, &[keyword]);
        let head = tokens(statement).take_while(|it| !is_one_of(it, &["(", ";", "AS", "USING"]));
        let head = Vec::from_iter(head.take(HEAD_TOKENS_MAX));
        let (&verb, rest) = head.split_first()?;
        let is_in_temp = |words: &[&str]| match *words {
            [.., schema, ".", _] => Some(name_of(schema) == "temp"),
            _ => None,
        };
        match *rest {
            [first, second, ..] if is(first, "TRIGGER") || is(second, "TRIGGER") => None,
            [first, .., name] if is(verb, "CREATE") => {
                let is_temporary = is_one_of(first, &["TEMP", "TEMPORARY"]);
                (is_in_temp(rest).unwrap_or(is_temporary)).then(|| Self::Create(name_of(name)))
            }
            [_, second, ..] if is(verb, "DROP") && is_in_temp(rest) != Some(false) => {
                let (name, if_exists) = (name_of(rest.last()?), is(second, "IF"));
                Some(Self::Drop { name, if_exists })
            }
            [.., from, rename, _, to] if is(verb, "ALTER") && is(rename, "RENAME") => {
                let (from, to) = (name_of(from), name_of(to));
                Some(Self::Rename { from, to })
            }
            _ => None,
        }
    }
}

/// The tokens of the first statement that could name a table without its schema.
pub fn unqualified_names(statement: &str) -> impl Iterator<Item = String> {
    let mut previous = "";
    let words = tokens(statement).take_while(|token| *token != ";");
    words.filter_map(move |token| {
        let before = std::mem::replace(&mut previous, token);
        // SQLite accepts a string where it expects a name.
        let is_value = token.starts_with('\'')
            && !is_one_of(before, &["FROM", "JOIN", "INTO", "UPDATE", "TABLE"]);
        (before != "." && !is_value).then(|| name_of(token))
    })
}

fn name_of(token: &str) -> String {
    unquoted(token).to_ascii_lowercase()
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
            prop_assert_eq!(Change::of(&sql), created.unwrap().map(Change::Create));
        }
    }
}
