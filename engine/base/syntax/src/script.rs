//! Splits SQL that arrives in chunks into statements, in linear time.

use crate::tokens::{Terminator, first_token, is_blank, is_one_of, tokens};

/// The position within a statement, as far as it decides whether a semicolon ends it. The body of a
/// trigger has semicolons of its own and ends with `; END;`. The rules are those of
/// `sqlite3_complete`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    /// Between statements.
    #[default]
    Start,
    Explain,
    Create,
    Other,
    Trigger,
    TriggerSemicolon,
    TriggerEnd,
}

impl State {
    /// The state after one more token.
    pub(crate) fn after(self, token: &str) -> Self {
        let is = |keyword: &str| token.eq_ignore_ascii_case(keyword);
        let is_temp = || is_one_of(token, &["TEMP", "TEMPORARY"]);
        match (self, token) {
            (Self::Trigger | Self::TriggerSemicolon, ";") => Self::TriggerSemicolon,
            (_, ";") => Self::Start,
            (Self::Other | Self::Trigger, _) => self,
            // Unicode whitespace between statements is dropped, as pasted text often has some.
            _ if is_blank(token) || token.trim_start().is_empty() => self,
            (Self::Start, _) if is("EXPLAIN") => Self::Explain,
            (Self::Start | Self::Explain, _) if is("CREATE") => Self::Create,
            (Self::Explain, _) if is_one_of(token, &["EXPLAIN", "TRIGGER", "END"]) || is_temp() => {
                Self::Other
            }
            (Self::Explain, _) => self,
            (Self::Create, _) if is_temp() => self,
            (Self::Create, _) if is("TRIGGER") => Self::Trigger,
            (Self::Start | Self::Create, _) => Self::Other,
            (Self::TriggerSemicolon, _) if is("END") => Self::TriggerEnd,
            (Self::TriggerSemicolon | Self::TriggerEnd, _) => Self::Trigger,
        }
    }
}

/// An incremental statement splitter.
#[derive(Debug, Default)]
pub struct Script {
    /// The text after the last complete statement.
    pending: String,
    /// How many bytes of it have been scanned.
    scanned: usize,
    state: State,
    /// The missing terminator, if the scanned text ends within a string, name or comment.
    open: Option<Terminator>,
}

impl Script {
    /// Appends text and returns the statements that it completes, without surrounding whitespace.
    pub fn push(&mut self, text: &str) -> Vec<String> {
        self.pending.push_str(text);
        let (mut complete, mut start) = (Vec::new(), 0);
        while let Some(is_empty) = self.scan_statement() {
            if !is_empty {
                complete.push(self.pending[start..self.scanned].trim().to_owned());
            }
            start = self.scanned;
        }
        self.pending.drain(..start);
        self.scanned -= start;
        complete
    }

    /// Whether a statement or a comment is incomplete.
    pub fn is_pending(&self) -> bool {
        self.state != State::Start || self.open.is_some() || self.scanned < self.pending.len()
    }

    /// Whether the text ends within a `--` comment.
    pub(crate) fn is_in_line_comment(&self) -> bool {
        self.open == Some(Terminator::Newline)
    }

    /// Whether the incomplete statement is a CREATE.
    pub(crate) fn is_in_create(&self) -> bool {
        tokens(&self.pending)
            .next()
            .is_some_and(|first| is_one_of(first, &["CREATE"]))
    }

    /// Ends the script and returns its last statement, if that has no semicolon.
    pub fn finish(&mut self) -> Option<String> {
        let rest = std::mem::take(self);
        let has_token = rest.open.is_none() && rest.scanned < rest.pending.len();
        (has_token || rest.state != State::Start).then(|| rest.pending.trim().to_owned())
    }

    /// Discards the incomplete statement.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Discards whitespace and complete comments that precede the next statement.
    pub(crate) fn forget_comments(&mut self) {
        if !self.is_pending() {
            self.clear();
        }
    }

    /// Scans up to the end of a statement and returns whether it is empty; `None` if the text ends
    /// first.
    fn scan_statement(&mut self) -> Option<bool> {
        let bytes = self.pending.as_bytes();
        if let Some(terminator) = self.open {
            // A doubled quote counts as two tokens here, which changes no state.
            let Some(end) = terminator.find(bytes, self.scanned) else {
                self.scanned = resume_at(terminator, bytes, self.scanned);
                return None;
            };
            (self.scanned, self.open) = (end, None);
        }
        loop {
            let (token, open) = first_token(&self.pending[self.scanned..])?;
            let end = self.scanned + token.len();
            // The next chunk may continue a word, or turn `-` or `/` into a comment.
            let may_continue = open.is_none() && token != ";" && !token.trim_start().is_empty();
            if end == bytes.len() && may_continue && !is_blank(token) && !is_quoted(token) {
                return None;
            }
            let before = self.state;
            (self.state, self.open) = (before.after(token), open);
            if let Some(terminator) = open {
                self.scanned = resume_at(terminator, bytes, self.scanned + "/*".len());
                return None;
            }
            self.scanned = end;
            if token == ";" && self.state == State::Start {
                return Some(before == State::Start);
            }
        }
    }
}

fn is_quoted(token: &str) -> bool {
    token.starts_with(['\'', '"', '`', '['])
}

/// Where the search for a terminator continues in the next chunk. A comment whose text begins at
/// `start` or earlier may end with the first half of `*/`.
fn resume_at(terminator: Terminator, sql: &[u8], start: usize) -> usize {
    let is_half = terminator == Terminator::CommentEnd && sql[start..].ends_with(b"*");
    sql.len() - usize::from(is_half)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn split(text: &str) -> Vec<String> {
        let mut script = Script::default();
        let mut statements = script.push(text);
        statements.extend(script.finish());
        statements
    }

    fn check(text: &str, expected: &[&str]) {
        assert_eq!(split(text), expected, "at once: {text}");
        let mut script = Script::default();
        let mut statements = Vec::new();
        for c in text.chars() {
            statements.extend(script.push(c.encode_utf8(&mut [0; 4])));
        }
        statements.extend(script.finish());
        assert_eq!(statements, expected, "character by character: {text}");
    }

    const TRIGGER: &str = "CREATE TRIGGER t AFTER INSERT ON a BEGIN
        DELETE FROM b WHERE c = 'x;'; -- not yet;
        INSERT INTO b VALUES (1); END;";

    #[test]
    fn statements_end_at_semicolons() {
        check("SELECT 1; SELECT 2;", &["SELECT 1;", "SELECT 2;"]);
        check("SELECT 1;\n\nSELECT 2\n", &["SELECT 1;", "SELECT 2"]);
        check("SELECT 8 - 4 / 2 * 1;", &["SELECT 8 - 4 / 2 * 1;"]);
    }

    #[test]
    fn semicolons_in_strings_names_and_comments_end_nothing() {
        for statement in [
            "SELECT 'a;b''c;';",
            "SELECT \"a;\"\"b\";",
            "SELECT `a;`;",
            "SELECT [a;];",
            "SELECT 1 /* ; ' */ + 1;",
            "SELECT 1 -- ; '\n + 1;",
            "SELECT 'ä;€';",
        ] {
            check(&format!("{statement} {statement}"), &[statement, statement]);
        }
    }

    #[test]
    fn a_trigger_is_one_statement() {
        check(&format!("{TRIGGER}\nSELECT 1;"), &[TRIGGER, "SELECT 1;"]);
    }

    #[test]
    fn empty_statements_are_skipped() {
        for text in [
            "",
            " \n",
            ";;\n;",
            "-- only this",
            "/* and this */;",
            "/* open",
            "-- a;\n",
        ] {
            check(text, &[]);
        }
        check(";SELECT 1;;", &["SELECT 1;"]);
    }

    #[test]
    fn an_incomplete_last_statement_is_returned() {
        check("SELECT 'open; SELECT 2;", &["SELECT 'open; SELECT 2;"]);
        check(
            "CREATE TRIGGER t BEGIN SELECT 1;",
            &["CREATE TRIGGER t BEGIN SELECT 1;"],
        );
        check("SELECT 1 -", &["SELECT 1 -"]);
    }

    #[test]
    fn a_statement_is_pending_until_it_ends() {
        let mut script = Script::default();
        assert!(!script.is_pending());
        assert!(script.push("SELECT\n").is_empty());
        assert!(script.is_pending());
        assert_eq!(script.push("1;\n"), ["SELECT\n1;"]);
        assert!(!script.is_pending());
        script.push("SELECT 'x");
        script.clear();
        assert!(!script.is_pending());
        script.push("/* x");
        assert!(script.is_pending());
    }

    #[test]
    fn a_long_string_of_semicolons_is_scanned_once() {
        let statement = format!("SELECT '{}';", ";".repeat(1 << 20));
        assert_eq!(split(&statement), [statement]);
    }

    /// Scanning an open token again for each chunk would take hours here.
    #[test]
    fn long_tokens_that_arrive_in_chunks_are_scanned_once() {
        for (open, chunk, close) in [
            ("'", "'';", "'"),
            ("/*", "*;", "*/"),
            ("--", ";", "\n"),
            ("$a(", ";", ")"),
            ("", "\n", ""),
        ] {
            let mut script = Script::default();
            script.push(&format!("SELECT {open}"));
            assert!((0..200_000).all(|_| script.push(chunk).is_empty()));
            assert_eq!(script.push(&format!("{close};")).len(), 1, "{open}");
        }
    }

    const KEYWORDS: &str = "(EXPLAIN |create |TEMP |trigger |CREATE TRIGGER |; ?END ?|a |;|;\
                            |';'|\\[;\\]|/\\*;\\*/|--;\n){0,12};";

    #[test]
    fn statements_end_where_sqlite_ends_them() {
        let mut config = ProptestConfig::with_cases(2_000);
        config.rng_seed = proptest::test_runner::RngSeed::Fixed(1);
        proptest!(config, |(sql in KEYWORDS)| {
            let mut script = Script::default();
            let count = script.push(&sql).len() + usize::from(script.is_pending());
            let text = std::ffi::CString::new(&*sql).unwrap();
            // SAFETY: the text ends with a NUL, and SQLite keeps no pointer to it.
            let is_complete = unsafe { rusqlite::ffi::sqlite3_complete(text.as_ptr()) == 1 };
            prop_assert_eq!(script.is_pending(), !is_complete);
            prop_assert_eq!(crate::statement_text::statement_starts(&sql).count(), count);
        });
    }

    proptest! {
        /// No text is lost or invented, however it is cut into pieces.
        #[test]
        fn pieces_do_not_matter(text in "[a;'\"/*\\-\n \\[\\]ä]{0,60}", cut: prop::sample::Index) {
            let whole = split(&text);
            let boundaries: Vec<usize> =
                text.char_indices().map(|(at, _)| at).chain([text.len()]).collect();
            let (head, tail) = text.split_at(boundaries[cut.index(boundaries.len())]);
            let mut script = Script::default();
            let mut pieces = script.push(head);
            pieces.extend(script.push(tail));
            pieces.extend(script.finish());
            prop_assert_eq!(whole, pieces);
        }
    }
}
