//! Finds the parameters in the text of a statement, for one that SQLite compiles elsewhere.

use std::collections::HashSet;

use ringlite_types::{Error, Result};

use crate::tokens::tokens;

/// As many as SQLite allows by itself.
const PARAMETERS_MAX: usize = 32_766;

/// The names of the parameters of the first statement of `sql`, by their numbers from 1 on. `?` has
/// none, and neither has a number that is left out, as 1 is in `SELECT ?2`.
///
/// # Errors
/// In SQLite's words, if there are too many.
pub fn names(sql: &str) -> Result<Vec<Option<&str>>> {
    let mut names = Vec::new();
    let mut seen = HashSet::new();
    let mut has_begun = false;
    for token in tokens(sql) {
        match token.as_bytes() {
            b";" if has_begun => break,
            b"?" => names.push(None),
            [b'?', ..] => {
                let number = token[1..].parse().unwrap_or(0);
                if !(1..=PARAMETERS_MAX).contains(&number) {
                    return Err(refused(format!(
                        "variable number must be between ?1 and ?{PARAMETERS_MAX}"
                    )));
                }
                names.resize(names.len().max(number), None);
                names[number - 1].get_or_insert(token);
            }
            [b':' | b'@' | b'$' | b'#', _, ..] if seen.insert(token) => {
                names.push(Some(token));
            }
            _ => {}
        }
        if names.len() > PARAMETERS_MAX {
            return Err(refused("too many SQL variables".into()));
        }
        has_begun |= token != ";";
    }
    Ok(names)
}

/// Whether any statement of `sql` has a parameter.
pub fn has_any(sql: &str) -> bool {
    tokens(sql).any(|it| {
        matches!(
            it.as_bytes(),
            [b'?', ..] | [b':' | b'@' | b'$' | b'#', _, ..]
        )
    })
}

fn refused(message: String) -> Error {
    let code = rusqlite::ffi::SQLITE_ERROR;
    Error::Sqlite { code, message }
}

/// Asserts that SQLite finds the same parameters, unless it refuses the statement.
#[cfg(any(test, feature = "fuzzing"))]
pub fn assert_as_sqlite(connection: &rusqlite::Connection, sql: &str) -> bool {
    use rusqlite::fallible_iterator::FallibleIterator;

    // A text on the wire ends at its first NUL, and is refused before.
    if sql.contains('\0') {
        return false;
    }
    // Whatever the text, an end is found.
    let found = names(sql);
    let Ok(Some(statement)) = rusqlite::Batch::new(connection, sql).next() else {
        return false;
    };
    let numbers = 1..=statement.parameter_count();
    let expected = numbers.map(|number| statement.parameter_name(number));
    assert_eq!(found, Ok(expected.collect()), "{sql}");
    true
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::string::string_regex;
    use rusqlite::Connection;

    use super::*;

    #[test]
    fn a_parameter_is_found_wherever_sqlite_finds_one() {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute("CREATE TABLE a (b)", ()).unwrap();
        for sql in [
            "SELECT ?, ?, ?1, ?5, ?, :a, ?, @a, $a, :a, :a1, ?02, ?3",
            "SELECT ':a', \"?\", `@b`, ':''?', '', ? FROM (SELECT 1 AS \"?\", 2 AS `@b`)",
            "SELECT [:c], x$1, x$1+:d FROM (SELECT 1 AS [:c], 2 AS x$1)",
            "SELECT 1 -- :a\n + :b /* ? */ - :c /*/ :d */ /**/ -:e ->>:f --?",
            "SELECT $a::b(:c), $a::b, :größe, 'ä?', #a",
            "\u{feff}; ;/* */; SELECT ?; SELECT ?, ?",
            "SELECT \u{feff}:a, a\u{feff}$b FROM (SELECT 1 AS a\u{feff}$b)",
            "SELECT 1 WHERE 1=:a AND 2<@b||?3",
            "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1; SELECT 2; END",
            "SELECT 1 /* ?",
        ] {
            assert!(assert_as_sqlite(&connection, sql), "{sql}");
        }
        for sql in ["", " -- ?", "SELECT '?", "SELECT \"?", "/* ?", "SELECT ::"] {
            assert_eq!(names(sql), Ok(Vec::new()), "{sql}");
        }
    }

    #[test]
    fn too_many_are_refused_as_sqlite_does_it() {
        let connection = Connection::open_in_memory().unwrap();
        let many = format!("SELECT 1 IN ({}?)", "?,".repeat(PARAMETERS_MAX));
        for sql in [
            "SELECT ?0",
            "SELECT ?32767",
            "SELECT ?99999999999999999999",
            &many,
        ] {
            let expected = connection.prepare(sql).map(drop).unwrap_err().to_string();
            let refused = names(sql).unwrap_err().to_string();
            assert!(expected.starts_with(&refused), "{refused}");
        }
    }

    /// What may stand where SQL has a value, and looks like a parameter or is one.
    const VALUE: &str = "\\?|\\?0{0,2}[1-9]|[:@$#][a-c$_ä]1?|[:@$][ab]::b(\\([a?:]\\))?\
                         |'([?:a]|''){0,3}'|[0-9]|x'00'|a\\$1|\"[:?]\"|\\[[:?]\\]|`[$?]`";
    const BLANK: &str = "( |\n|--[?:a'\"]{0,3}\n|/\\*[?:a'*]{0,3}\\*/){0,2}";
    const OPERATOR: &str = "[,+*<|=]|\\|\\||->>?";

    #[test]
    fn parameters_are_those_of_sqlite() {
        let connection = Connection::open_in_memory().unwrap();
        let part = [BLANK, VALUE, BLANK, OPERATOR].map(|part| string_regex(part).unwrap());
        proptest!(|(parts in prop::collection::vec(part, 1..12))| {
            let mut sql = "SELECT ".to_owned();
            sql.extend(parts.into_iter().flatten());
            sql.push_str(" 1 FROM (SELECT 1 AS a$1, 2 AS \":\", 3 AS \"?\", 4 AS \"$\"); SELECT ?");
            prop_assert!(assert_as_sqlite(&connection, &sql), "{sql}");
        });
    }

    #[test]
    fn any_text_has_an_end() {
        let connection = Connection::open_in_memory().unwrap();
        proptest!(|(sql in "[?:@$#a0('\"*/;\\[\\]äb \n-]{0,40}")| {
            assert_as_sqlite(&connection, &format!("SELECT {sql}"));
        });
    }
}
