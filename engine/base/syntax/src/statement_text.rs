//! Classifies SQL by its tokens, without compiling it.
//!
//! These functions run for every request. They scan no further than needed, and the text of a
//! single statement is only searched for a semicolon.

use crate::nesting::Nesting;
use crate::script::State;
use crate::tokens::{all_tokens, first_token, is_one_of, tokens, unquoted};

/// Whether these statements may have committed something, if their outcome is unknown.
/// `in_transaction` is whether a transaction was open before them.
pub fn may_commit(sql: &str, mut in_transaction: bool) -> bool {
    statement_starts(sql).map(first_keyword).any(|keyword| {
        let is = |keywords: &[&str]| is_one_of(keyword, keywords);
        if is(&["BEGIN", "SAVEPOINT", "ROLLBACK"]) {
            in_transaction = !is(&["ROLLBACK"]);
            return false;
        }
        // WITH and PRAGMA may write.
        is(&["COMMIT", "END", "RELEASE"])
            || !in_transaction && !is(&["SELECT", "VALUES", "EXPLAIN"])
    })
}

/// Whether these statements may begin a transaction and leave it open.
pub fn may_leave_transaction_open(sql: &str) -> bool {
    let mut nesting = Nesting::default();
    nesting.follow(sql);
    nesting.is_open()
}

/// Whether the first statement begins or ends a transaction or savepoint.
pub fn controls_transaction(sql: &str) -> bool {
    let keywords = ["BEGIN", "SAVEPOINT", "ROLLBACK", "COMMIT", "END", "RELEASE"];
    is_one_of(first_keyword(sql), &keywords)
}

/// Whether one of these statements is a `COMMIT`, or a `ROLLBACK` of the whole transaction.
pub fn ends_transaction(sql: &str) -> bool {
    statement_starts(sql).any(starts_with_end)
}

/// A malformed statement such as `COMMIT WORK` ends nothing.
pub(crate) fn starts_with_end(sql: &str) -> bool {
    let mut tokens = tokens(sql).take_while(|token| *token != ";");
    let keyword = tokens.next().unwrap_or_default();
    let starts_name = |first: char| first.is_alphabetic() || "_'\"`[".contains(first);
    is_one_of(keyword, &["COMMIT", "END", "ROLLBACK"])
        && (tokens.next()).is_none_or(|token| is_one_of(token, &["TRANSACTION"]))
        && (tokens.next()).is_none_or(|name| name.starts_with(starts_name))
        && tokens.next().is_none()
}

/// Whether the text calls one of these functions without arguments.
pub fn calls_function(sql: &str, names: &[&str]) -> bool {
    // Few texts have empty parentheses, and searching for them is faster than finding all tokens.
    let mut opened = memchr::memchr_iter(b'(', sql.as_bytes());
    let mut last = [""; 2];
    opened.any(|at| sql[at + 1..].trim_ascii_start().starts_with(')'))
        && tokens(sql).any(|token| {
            let [name, open] = last;
            last = [open, token];
            (open, token) == ("(", ")") && is_one_of(&unquoted(name), names)
        })
}

/// The statements of a text, each up to the start of the next.
pub fn statement_texts(sql: &str) -> impl Iterator<Item = &str> {
    let mut starts = statement_starts(sql).peekable();
    std::iter::from_fn(move || {
        let start = starts.next()?;
        Some(&start[..start.len() - starts.peek().map_or(0, |next| next.len())])
    })
}

/// Whether the text has a `RETURNING` clause, so that a statement that returns rows may also write.
pub fn may_return_written(sql: &str) -> bool {
    const KEYWORD: &str = "RETURNING";
    // Searching for the last letter is much faster than finding all tokens.
    let is_mentioned = memchr::memchr2_iter(b'g', b'G', sql.as_bytes()).any(|at| {
        let word = sql.get((at + 1).saturating_sub(KEYWORD.len())..=at);
        word.is_some_and(|word| word.eq_ignore_ascii_case(KEYWORD))
    });
    is_mentioned && tokens(sql).any(|token| token.eq_ignore_ascii_case(KEYWORD))
}

/// Whether the first keyword is `SELECT`, `VALUES` or `WITH`. Compiling such a statement does not
/// change its session, though one with `WITH` may write when it runs.
pub fn starts_as_query(sql: &str) -> bool {
    is_one_of(first_keyword(sql), &["SELECT", "VALUES", "WITH"])
}

/// Whether the text is one statement that [starts as a query](starts_as_query).
pub fn is_single_query(sql: &str) -> bool {
    starts_as_query(sql) && !is_script(sql)
}

/// Whether the text is one statement that cannot write.
pub fn is_single_read(sql: &str) -> bool {
    let may_write = || tokens(sql).any(|at| is_one_of(at, &["INSERT", "UPDATE", "DELETE", "INTO"]));
    is_single_query(sql) && !(is_one_of(first_keyword(sql), &["WITH"]) && may_write())
}

/// Whether the text of one statement is an `INSERT` or a `REPLACE`.
pub fn inserts_rows(statement: &str) -> bool {
    let keyword = first_keyword(statement);
    let has_into = || tokens(statement).any(|token| is_one_of(token, &["INTO"]));
    is_one_of(keyword, &["INSERT", "REPLACE"]) || is_one_of(keyword, &["WITH"]) && has_into()
}

/// Whether one of these statements attaches a database, or creates a temporary object.
pub fn may_create_private_state(sql: &str) -> bool {
    /// The longest start is `CREATE VIRTUAL TABLE IF NOT EXISTS temp .`.
    const TOKENS_MAX: usize = 8;
    statement_starts(sql).any(|statement| {
        let keyword = first_keyword(statement);
        if !is_one_of(keyword, &["CREATE"]) {
            return is_one_of(keyword, &["ATTACH"]);
        }
        let start = Vec::from_iter(tokens(statement).take(TOKENS_MAX));
        let names_temp = |at: &[&str]| at[1] == "." && is_one_of(&unquoted(at[0]), &["temp"]);
        (start.get(1)).is_some_and(|word| is_one_of(word, &["TEMP", "TEMPORARY"]))
            || start.windows(2).any(names_temp)
    })
}

/// Whether these statements may commit a transaction that has begun before them.
pub fn commits_open_transaction(sql: &str) -> bool {
    let mut savepoints = 0_usize;
    for keyword in statement_starts(sql).map(first_keyword) {
        let is = |keywords: &[&str]| is_one_of(keyword, keywords);
        if is(&["BEGIN"]) {
            return false;
        } else if is(&["COMMIT", "END"]) || is(&["RELEASE"]) && savepoints == 0 {
            return true;
        }
        savepoints = savepoints + usize::from(is(&["SAVEPOINT"])) - usize::from(is(&["RELEASE"]));
    }
    false
}

/// Whether the text is one statement that begins with `SELECT`.
pub fn is_single_select(sql: &str) -> bool {
    is_one_of(first_keyword(sql), &["SELECT"]) && !is_script(sql)
}

/// Whether the text is one `COMMIT` or `END`.
pub fn is_single_commit(sql: &str) -> bool {
    let keyword = statement_starts(sql).next().map(first_keyword);
    keyword.is_some_and(|keyword| is_one_of(keyword, &["COMMIT", "END"])) && !is_script(sql)
}

/// Whether the text is one statement that may write rows, without surrounding whitespace. Only
/// these may be compiled on another session's connection: a PRAGMA can take effect when compiled.
pub fn looks_like_lone_write(sql: &str) -> bool {
    let first = all_tokens(sql).next().unwrap_or_default();
    is_one_of(first, &["INSERT", "REPLACE", "UPDATE", "DELETE", "WITH"])
        && !sql.ends_with(|last: char| last.is_ascii_whitespace())
        && !is_script(sql)
}

/// Whether a statement is `PRAGMA journal_mode` without a value.
pub fn reads_journal_mode(statement: &str) -> bool {
    let mut tokens = tokens(statement).filter(|token| *token != ";");
    if !is_one_of(tokens.next().unwrap_or_default(), &["PRAGMA"]) {
        return false;
    }
    match [(); 4].map(|()| tokens.next()) {
        [Some(name), None, ..] | [_, Some("."), Some(name), None] => {
            unquoted(name).eq_ignore_ascii_case("journal_mode")
        }
        _ => false,
    }
}

/// Whether the text has more than one statement.
pub fn is_script(sql: &str) -> bool {
    statement_starts(sql).nth(1).is_some()
}

/// The first token that is not whitespace or a comment; empty if there is none.
pub fn first_keyword(sql: &str) -> &str {
    tokens(sql).next().unwrap_or_default()
}

/// For each statement, the text from its first token to the end of `sql`. A statement is scanned
/// only when the next one is requested.
pub fn statement_starts(mut sql: &str) -> impl Iterator<Item = &str> {
    let mut state = State::Start;
    std::iter::from_fn(move || {
        if state != State::Start {
            let from_semicolon = &sql[memchr::memchr(b';', sql.as_bytes())?..];
            let mut rest = from_semicolon.bytes();
            if rest.all(|byte| byte == b';' || byte.is_ascii_whitespace()) {
                return None;
            }
        }
        loop {
            let (start, before) = (sql, state);
            let (token, _) = first_token(sql)?;
            (sql, state) = (&sql[token.len()..], state.after(token));
            if before == State::Start && state != State::Start {
                return Some(start);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reads_and_commits_of_an_earlier_transaction_are_recognised() {
        for (sql, is_read, commits) in [
            ("SELECT replace(a, 'update', '') FROM t", true, false),
            ("WITH n AS (SELECT 1) SELECT replace(1, 2, 3)", true, false),
            ("WITH n AS (SELECT 1) REPLACE INTO t SELECT 1", false, false),
            ("SELECT 1; end", false, true),
            ("BEGIN; DELETE FROM t; COMMIT", false, false),
            ("SAVEPOINT s; RELEASE s", false, false),
            ("SAVEPOINT s; RELEASE s; COMMIT", false, true),
            ("RELEASE s", false, true),
        ] {
            let found = (is_single_read(sql), commits_open_transaction(sql));
            assert_eq!(found, (is_read, commits), "{sql}");
        }
    }

    #[test]
    fn reads_and_open_transactions_commit_nothing() {
        let cases = [
            // Alone, and in a transaction that was open before.
            ("SELECT 1", [false, false]),
            ("\n values (1)", [false, false]),
            ("/* */ SELECT 'INSERT'; -- x\n SELECT 2", [false, false]),
            ("explain query plan DELETE FROM t", [false, false]),
            ("", [false, false]),
            ("INSERT INTO t VALUES (1) RETURNING a", [true, false]),
            ("SELECT 1; DELETE FROM t", [true, false]),
            (
                "WITH n AS (SELECT 1) INSERT INTO t SELECT * FROM n",
                [true, false],
            ),
            ("PRAGMA user_version = 1", [true, false]),
            ("SELECTED", [true, false]),
            ("'ä", [true, false]),
            ("UPDATE t SET a = CASE b WHEN 1 THEN 2 END", [true, false]),
            ("BEGIN; DELETE FROM t", [false, false]),
            ("begin; DELETE FROM t; End", [true, true]),
            ("release a", [true, true]),
            ("ROLLBACK", [false, false]),
            ("ROLLBACK; DELETE FROM t", [true, true]),
        ];
        for (sql, expected) in cases {
            let found = [false, true].map(|in_transaction| may_commit(sql, in_transaction));
            assert_eq!(found, expected, "{sql}");
        }
    }

    /// The body of a trigger ends no transaction.
    #[test]
    fn transaction_control_is_detected() {
        for sql in [" begin immediate", "Savepoint a", "/* */ COMMIT"] {
            assert!(controls_transaction(sql), "{sql}");
        }
        for sql in [
            "SELECT 'BEGIN'",
            "",
            "CREATE TRIGGER a AFTER INSERT ON t BEGIN DELETE FROM t; END",
        ] {
            assert!(!controls_transaction(sql), "{sql}");
        }
    }

    #[test]
    fn a_script_that_commits_leaves_no_transaction_open() {
        for (sql, expected) in [
            ("begin", true),
            ("COMMIT; SAVEPOINT a; DELETE FROM t", true),
            ("BEGIN; DELETE FROM t; END", false),
            ("BEGIN; SAVEPOINT a; ROLLBACK TO a; RELEASE a", true),
            ("SAVEPOINT a; DELETE FROM t; RELEASE a", false),
            ("BEGIN; ROLLBACK", false),
            ("BEGIN; COMMIT WORK", true),
            ("SELECT 'BEGIN'", false),
        ] {
            assert_eq!(may_leave_transaction_open(sql), expected, "{sql}");
        }
    }

    #[test]
    fn a_savepoint_ends_no_transaction() {
        for (sql, ends) in [
            ("SELECT 1; commit", true),
            ("END", true),
            ("rollback transaction", true),
            ("ROLLBACK TO s", false),
            ("rollback transaction to savepoint s", false),
            ("ROLLBACK; ALTER TABLE a RENAME TO b", true),
            ("RELEASE s", false),
            ("SELECT 'COMMIT'", false),
        ] {
            assert_eq!(ends_transaction(sql), ends, "{sql}");
        }
    }

    #[test]
    fn only_tokens_classify_a_statement() {
        let check = |classify: fn(&str) -> bool, matching: &[&str], others: &[&str]| {
            matching
                .iter()
                .for_each(|sql| assert!(classify(sql), "{sql}"));
            others
                .iter()
                .for_each(|sql| assert!(!classify(sql), "{sql}"));
        };
        check(
            starts_as_query,
            &[
                "/* */ select 1",
                "VALUES(1)",
                "\nWITH a AS (SELECT 1) DELETE FROM t",
            ],
            &["", "SELECTED", "-- SELECT", "PRAGMA a"],
        );
        check(
            is_single_select,
            &["SELECT ';'", " select 1; ; -- ;", "SELECT 1;\n"],
            &[
                "SELECT 1; DELETE FROM t",
                "SELECT $a(');DELETE FROM t --'",
                "VALUES (1)",
            ],
        );
        check(
            looks_like_lone_write,
            &["INSERT INTO t VALUES (';')", "delete FROM t;"],
            &[
                "DELETE FROM t; COMMIT",
                "DELETE FROM t;\n",
                "UPDATED",
                "PRAGMA a",
            ],
        );
        check(
            may_return_written,
            &[
                "DELETE FROM t Returning*",
                "SELECT 1; DELETE FROM t RETURNING a",
            ],
            &["SELECT 'RETURNING', returning_a -- RETURNING", "g"],
        );
        check(
            is_single_commit,
            &["COMMIT", " commit;", "END TRANSACTION", "/* */ end ;\n"],
            &["", "ROLLBACK", "COMMIT; BEGIN", "SELECT 'end'"],
        );
        check(
            reads_journal_mode,
            &[
                "PRAGMA journal_mode",
                "/* = */ pragma main.\"JOURNAL_MODE\";",
            ],
            &[
                "PRAGMA journal_mode = wal",
                "PRAGMA journal_mode(wal)",
                "PRAGMA a",
            ],
        );
    }

    const BEFORE: &str = "(--[a;']{0,3}\n|/\\*[a;']{0,3}\\*/| ){0,3}";
    const AFTER: &str = "( '[a;]*')?";

    proptest! {
        /// Comments and strings around a statement do not hide its first word.
        #[test]
        fn each_statement_has_its_first_word(
            statements in prop::collection::vec((BEFORE, "[A-Za-z]{1,8}", AFTER), 0..5)
        ) {
            let text = |(before, word, after): &(String, String, String)| {
                format!("{before}{word}{after};")
            };
            let text: String = statements.iter().map(text).collect();
            let words = statements.iter().map(|(_, word, _)| word);
            prop_assert!(statement_starts(&text).map(first_keyword).eq(words));
        }

        #[test]
        fn any_text_has_an_end(text in any::<String>()) {
            prop_assert!(statement_starts(&text).count() <= text.len());
        }
    }
}
