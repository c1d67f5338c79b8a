//! What the text of statements tells when no answer does.

use crate::script::Script;

/// Whether these statements may have committed something, should nobody know how they have ended.
/// `in_transaction`: one was open before.
pub fn may_commit(sql: &str, mut in_transaction: bool) -> bool {
    first_words(sql).iter().any(|word| match word.as_str() {
        "SELECT" | "VALUES" | "EXPLAIN" => false,
        "BEGIN" | "SAVEPOINT" => {
            in_transaction = true;
            false
        }
        "ROLLBACK" => {
            in_transaction = false;
            false
        }
        "COMMIT" | "END" | "RELEASE" => true,
        // WITH and PRAGMA may write.
        _ => !in_transaction,
    })
}

/// Whether these statements may begin a transaction or end one, if all of them succeed.
pub fn may_change_transaction(sql: &str) -> bool {
    let changes = |word: &String| {
        matches!(
            word.as_str(),
            "BEGIN" | "SAVEPOINT" | "ROLLBACK" | "COMMIT" | "END" | "RELEASE"
        )
    };
    first_words(sql).iter().any(changes)
}

/// Whether one of these statements ends a transaction.
pub fn ends_transaction(sql: &str) -> bool {
    let ends = |statement: &String| {
        let mut words = words(statement);
        let first = words.next().unwrap_or_default().to_ascii_uppercase();
        match first.as_str() {
            "COMMIT" | "END" => true,
            "ROLLBACK" => !words.any(|word| word.eq_ignore_ascii_case("TO")),
            _ => false,
        }
    };
    statements(sql).iter().any(ends)
}

/// Whether a statement that gives rows may also write.
pub fn may_return_written(sql: &str) -> bool {
    sql.to_ascii_uppercase().contains("RETURNING")
}

/// The first word of each statement, in capitals.
fn first_words(sql: &str) -> Vec<String> {
    let first = |statement: &String| {
        let word = words(statement).next().unwrap_or_default();
        word.to_ascii_uppercase()
    };
    statements(sql).iter().map(first).collect()
}

fn statements(sql: &str) -> Vec<String> {
    let mut script = Script::default();
    let mut statements = script.push(sql);
    statements.extend(script.finish());
    statements
}

/// The words and quoted names at the start of a statement, up to anything else.
pub(crate) fn words(sql: &str) -> impl Iterator<Item = &str> {
    let mut rest = sql;
    std::iter::from_fn(move || {
        rest = skip_blanks(rest);
        let first = rest.chars().next()?;
        let word = match first {
            '"' | '\'' | '`' => rest[1..].split(first).next()?,
            '[' => rest[1..].split(']').next()?,
            _ => {
                let end = rest.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == '$'));
                let (word, tail) = rest.split_at(end.unwrap_or(rest.len()));
                rest = tail;
                return (!word.is_empty()).then_some(word);
            }
        };
        // One quote on each side; the second may be missing.
        rest = rest.get(word.len() + 2..).unwrap_or_default();
        Some(word)
    })
}

fn skip_blanks(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_start();
        if let Some(comment) = sql.strip_prefix("--") {
            sql = comment.split_once('\n').map_or("", |(_, rest)| rest);
        } else if let Some(comment) = sql.strip_prefix("/*") {
            sql = comment.split_once("*/").map_or("", |(_, rest)| rest);
        } else {
            return sql;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_only_reads_or_stays_in_a_transaction_commits_nothing() {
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
    fn what_begins_or_ends_a_transaction_is_seen() {
        for sql in [
            " begin immediate",
            "Savepoint a",
            "SELECT 1; BEGIN",
            "/* */ COMMIT",
        ] {
            assert!(may_change_transaction(sql), "{sql}");
        }
        for sql in [
            "SELECT 'BEGIN'",
            "",
            "CREATE TRIGGER a AFTER INSERT ON t BEGIN DELETE FROM t; END",
        ] {
            assert!(!may_change_transaction(sql), "{sql}");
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
            ("RELEASE s", false),
            ("SELECT 'COMMIT'", false),
        ] {
            assert_eq!(ends_transaction(sql), ends, "{sql}");
        }
    }

    const BEFORE: &str = "(--[a;']{0,3}\n|/\\*[a;']{0,3}\\*/| ){0,3}";
    const BEHIND: &str = "( '[a;]*')?";

    proptest! {
        /// Whatever stands around the statements, each is told by its first word.
        #[test]
        fn each_statement_has_its_first_word(
            statements in prop::collection::vec((BEFORE, "[A-Za-z]{1,8}", BEHIND), 0..5)
        ) {
            let text = |(before, word, behind): &(String, String, String)| {
                format!("{before}{word}{behind};")
            };
            let text: String = statements.iter().map(text).collect();
            let words = statements.iter().map(|(_, word, _)| word.to_ascii_uppercase());
            prop_assert_eq!(first_words(&text), words.collect::<Vec<_>>());
        }

        #[test]
        fn any_text_has_an_end(text in any::<String>()) {
            first_words(&text);
            words(&text).count();
        }
    }
}
