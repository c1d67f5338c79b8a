//! Streams a script of any length as SQL statements and dot commands.
//!
//! sqlite3 dumps TEXT values byte for byte, so a script need not be UTF-8. Within a [`Statement`],
//! each invalid byte and each NUL is escaped as a marker followed by two hexadecimal digits.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, BufRead};

use crate::literal::text_literal;
use crate::script::Script;
use crate::tokens::{all_tokens, is_blank, unquoted};

/// The escape marker, a Unicode noncharacter. It is itself escaped where a script contains it.
const MARK: char = '\u{10ffff}';

/// The comment that sqlite3 writes after the ROLLBACK of a dump that it could not finish.
const ABORT_COMMENT: &[u8] = b"-- due to errors";

/// An item of a script.
#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    /// A line that begins with a dot.
    Command(String),
    /// A SQL statement.
    Statement(Statement),
}

/// A statement, with the bytes that it has in its script.
#[derive(Debug, PartialEq, Eq)]
pub struct Statement {
    marked: String,
    /// The line in which it begins.
    pub line: u64,
}

/// A script that is being read.
pub struct ScriptFile<R> {
    input: R,
    statement_bytes_max: usize,
    script: Script,
    /// The input after the last newline or semicolon.
    rest: Vec<u8>,
    is_at_line_start: bool,
    line: u64,
    /// The first line of the incomplete statement in `script`, and its length so far.
    first_line: u64,
    pending_bytes: usize,
    is_at_end: bool,
    is_aborted: bool,
    /// Whether the current comment has had a carriage return that its author took for its end.
    is_after_return: bool,
    /// Whether a comment or a command would hide the text after such a carriage return.
    hides_text: bool,
}

impl<R: BufRead> ScriptFile<R> {
    /// Reads from `input`. A statement that exceeds the limit is an error.
    pub fn new(input: R, statement_bytes_max: usize) -> Self {
        Self {
            input,
            statement_bytes_max,
            script: Script::default(),
            rest: Vec::new(),
            is_at_line_start: true,
            line: 1,
            first_line: 1,
            pending_bytes: 0,
            is_at_end: false,
            is_aborted: false,
            is_after_return: false,
            hides_text: false,
        }
    }

    /// The underlying reader.
    pub fn input(&self) -> &R {
        &self.input
    }

    /// Whether the last read has found the end, where only an unterminated statement can be left.
    pub fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    /// Reads more input and returns the items that it completes. `None` after the end.
    pub fn next_pieces(&mut self) -> io::Result<Option<Vec<Piece>>> {
        if self.hides_text {
            let what = format!(
                "a comment or command in line {} ends with a carriage return, which is not a line \
                 end in SQL: convert the file, for example with `tr '\\r' '\\n'`",
                self.line
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        if self.is_at_end && self.is_aborted {
            let what = "sqlite3 ended this dump with ROLLBACK after an error, which a comment in \
                        it names: if the database is corrupt, salvage it into a new file with \
                        sqlite3's .recover, and restore that";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        if self.is_at_end {
            return Ok(None);
        }
        let mut rest = std::mem::take(&mut self.rest);
        let arrived = self.input.fill_buf()?;
        let bytes = arrived.len();
        // A long literal is not searched again with each chunk.
        let may_complete = bytes == 0 || memchr::memchr2(b'\n', b';', arrived).is_some();
        rest.extend_from_slice(arrived);
        self.input.consume(bytes);
        self.is_at_end = bytes == 0;
        let (mut pieces, mut taken) = (Vec::new(), 0);
        while may_complete && let Some(bytes) = self.take(&rest[taken..], &mut pieces) {
            taken += bytes;
        }
        rest.drain(..taken);
        self.rest = rest;
        if self.hides_text {
            return Ok(Some(pieces));
        }
        if self.is_at_end {
            pieces.extend(self.script.finish().map(|sql| self.statement(sql)));
        }
        if pieces.is_empty() && self.pending_bytes + self.rest.len() > self.statement_bytes_max {
            let line = if self.script.is_pending() {
                self.first_line
            } else {
                self.line
            };
            let what = format!(
                "the statement in line {line} has more than {} MiB, or a quote in it is not closed",
                self.statement_bytes_max >> 20
            );
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
        }
        Ok(Some(pieces))
    }

    /// Consumes a command, or SQL up to a line end or semicolon, and returns its length.
    fn take(&mut self, text: &[u8], pieces: &mut Vec<Piece>) -> Option<usize> {
        let is_between = !self.script.is_pending();
        let first = text.iter().find(|byte| !b" \t".contains(byte));
        let sign = first.filter(|_| is_between && self.is_at_line_start);
        let (is_command, is_comment) = (sign == Some(&b'.'), sign == Some(&b'#'));
        let end = if is_command || is_comment {
            memchr::memchr(b'\n', text)
        } else {
            memchr::memchr3(b'\n', b'\r', b';', text)
        };
        let last = (self.is_at_end && !text.is_empty()).then_some(text.len());
        let text = &text[..end.map(|at| at + 1).or(last)?];
        self.hides_text = if is_command || is_comment {
            text.trim_ascii_end().contains(&b'\r')
        } else {
            self.is_after_return && !text.trim_ascii().is_empty()
        };
        if self.hides_text {
            return None;
        }
        if is_between {
            (self.first_line, self.pending_bytes) = (self.line, 0);
            // Comments between statements would otherwise be kept with the next one.
            self.script.forget_comments();
        }
        self.is_aborted |=
            is_between && !self.is_at_line_start && text.trim_ascii() == ABORT_COMMENT;
        if is_command {
            pieces.push(Piece::Command(String::from_utf8_lossy(text).into_owned()));
        } else if !is_comment {
            self.pending_bytes += text.len();
            let statements = self.script.push(&marked(text)).into_iter();
            pieces.extend(statements.map(|sql| self.statement(sql)));
        }
        // A dump must load even if a comment within its schema has a carriage return.
        let may_be_dump = || self.line > 1 && self.script.is_in_create();
        self.is_after_return =
            text.ends_with(b"\r") && self.script.is_in_line_comment() && !may_be_dump();
        self.is_at_line_start = text.ends_with(b"\n");
        self.line += u64::from(self.is_at_line_start);
        Some(text.len())
    }

    fn statement(&self, marked: String) -> Piece {
        let line = self.first_line;
        let marked = with_infinities(marked);
        Piece::Statement(Statement { marked, line })
    }
}

impl Statement {
    /// Its bytes, as the script has them.
    pub fn bytes(&self) -> Vec<u8> {
        unmarked(&self.marked)
    }

    /// An equivalent statement in UTF-8, whose strings evaluate to the bytes in the script. `None`
    /// if a name or a schema statement has invalid bytes.
    pub fn sql(&self) -> Option<Cow<'_, str>> {
        if !self.marked.contains(MARK) {
            return Some(Cow::Borrowed(&self.marked));
        }
        let mut tokens = all_tokens(&self.marked).skip_while(|token| is_blank(token));
        let mut sql = tokens
            .next()
            .filter(|first| !first.contains(MARK))?
            .to_owned();
        let is_kept = sql.eq_ignore_ascii_case("CREATE") || sql.eq_ignore_ascii_case("ALTER");
        for token in tokens {
            match token {
                _ if !token.contains(MARK) => sql.push_str(token),
                _ if is_kept => return None,
                _ if is_blank(token) => sql.push(' '),
                _ if token.starts_with('\'') && token.ends_with('\'') => {
                    let _ = write!(sql, " {}", text_literal(&unmarked(&unquoted(token))));
                }
                _ => return None,
            }
        }
        Some(Cow::Owned(sql))
    }
}

/// Some versions of sqlite3 dump an infinity as `Inf`, which is a column to SQLite. A list of
/// literals has no columns, so that no other statement is changed.
fn with_infinities(sql: String) -> String {
    let has_columns = |token: &str| {
        let mut words = ["SELECT", "ON", "RETURNING"].iter();
        words.any(|word| word.eq_ignore_ascii_case(token))
    };
    let may_have_one =
        sql.starts_with("INSERT INTO ") && (sql.contains("Inf,") || sql.contains("Inf)"));
    if !may_have_one || all_tokens(&sql).any(has_columns) {
        return sql;
    }
    let mut is_in_values = false;
    let fixed = all_tokens(&sql).map(|token| {
        is_in_values |= token == "VALUES";
        if is_in_values && token == "Inf" {
            "9e999"
        } else {
            token
        }
    });
    fixed.collect()
}

fn marked(bytes: &[u8]) -> Cow<'_, str> {
    let is_plain = |text: &&str| memchr::memchr2(0, 0xf4, text.as_bytes()).is_none();
    if let Some(text) = std::str::from_utf8(bytes).ok().filter(is_plain) {
        return Cow::Borrowed(text);
    }
    let mark = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(text, "{MARK}{byte:02x}");
        }
    };
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\0' | MARK => mark(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
                _ => text.push(c),
            }
        }
        mark(&mut text, chunk.invalid());
    }
    Cow::Owned(text)
}

fn unmarked(text: &str) -> Vec<u8> {
    let mut parts = text.split(MARK);
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(2);
        bytes.push(u8::from_str_radix(digits, 16).expect("a mark has its digits"));
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

/// Asserts that it makes no difference in which pieces a script arrives, and returns what it has.
#[cfg(any(test, feature = "fuzzing"))]
pub fn assert_pieces_do_not_matter(bytes: &[u8]) -> Vec<Piece> {
    let read = |piece_bytes| {
        let input = io::BufReader::with_capacity(piece_bytes, bytes);
        let (mut file, mut all) = (ScriptFile::new(input, usize::MAX), Vec::new());
        while let Some(pieces) = file.next_pieces().ok()? {
            all.extend(pieces);
        }
        Some(all)
    };
    let Some(whole) = read(bytes.len() + 1) else {
        return Vec::new();
    };
    assert_eq!(read(1).as_ref(), Some(&whole));
    assert_eq!(unmarked(&marked(bytes)), bytes);
    let mut loader = super::dump_load::DumpLoader::default();
    for piece in &whole {
        if let Piece::Statement(statement) = piece
            && let Some(sql) = statement.sql()
        {
            assert!(!sql.contains('\0'));
            drop((loader.next(&sql), super::dump_load::with_parameters(&sql)));
        }
    }
    whole
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use proptest::prelude::*;

    use super::*;

    fn told(script: &[u8]) -> Vec<String> {
        let tell = |piece: &Piece| match piece {
            Piece::Command(line) => line.clone(),
            Piece::Statement(statement) => format!("{} {:?}", statement.line, statement.sql()),
        };
        assert_pieces_do_not_matter(script)
            .iter()
            .map(tell)
            .collect()
    }

    #[test]
    fn commands_stand_between_statements_at_the_start_of_a_line() {
        assert_eq!(
            told(b"-- a; b\n\n .mode a;b\nSELECT 1\n.5; SELECT '\n.x;';\n.quit"),
            [
                " .mode a;b\n",
                r#"4 Some("SELECT 1\n.5;")"#,
                r#"5 Some("SELECT '\n.x;';")"#,
                ".quit"
            ]
        );
    }

    #[test]
    fn a_text_keeps_bytes_that_are_no_utf8() {
        assert_eq!(
            told(
                b"/* \xe4 */ SELECT'M\xfc''', 'a\0'/*\xe4*/;CREATE TABLE t(a DEFAULT '\xfc');\xfc"
            ),
            [
                r#"1 Some("SELECT CAST(X'4DFC27' AS TEXT),  replace('a^','^',char(0)) ;")"#,
                "1 None",
                "1 None"
            ]
        );
    }

    #[test]
    fn an_infinity_is_read_as_it_is_dumped() {
        assert_eq!(
            told(
                b"# a; b\nINSERT INTO Inf(Inf) VALUES(-Inf,'Inf,');\
                   INSERT INTO t VALUES((SELECT Inf));"
            ),
            [
                r#"2 Some("INSERT INTO Inf(Inf) VALUES(-9e999,'Inf,');")"#,
                r#"2 Some("INSERT INTO t VALUES((SELECT Inf));")"#
            ]
        );
    }

    #[test]
    fn a_comment_does_not_hide_the_lines_after_a_carriage_return() {
        for script in [
            "-- pets\rCREATE TABLE t (a);\r",
            "DELETE FROM t -- one\r\r WHERE a = 1;\r\n",
            "SELECT 1;\n-- pets\rSELECT 2;",
            "SELECT 1;\nDELETE FROM t -- one\rWHERE a = 1;\r",
            "# pets\rSELECT 2;",
            ".timer on\rSELECT 2;",
        ] {
            let mut file = ScriptFile::new(script.as_bytes(), usize::MAX);
            assert!(file.next_pieces().unwrap().unwrap().len() <= script.matches("1;\n").count());
            let error = std::iter::repeat_with(|| file.next_pieces())
                .take(2)
                .find_map(Result::err);
            assert!(
                error.unwrap().to_string().contains("carriage return"),
                "{script:?}"
            );
        }
        for script in [
            "SELECT '-- a\rb';\rSELECT 2; -- end\r",
            "-- a\r\nSELECT 1; -- b\r\r\nSELECT 2;\r\n",
            "BEGIN;\nCREATE TABLE t (a -- one\rtwo\n);\n",
        ] {
            assert_eq!(told(script.as_bytes()).len(), 2, "{script:?}");
        }
    }

    #[test]
    fn a_statement_has_a_bound() {
        let endless = b"SELECT 1;\nSELECT '".chain(io::repeat(b'\n'));
        let mut file = ScriptFile::new(io::BufReader::new(endless), 1 << 20);
        let error = std::iter::repeat_with(|| file.next_pieces()).find_map(Result::err);
        assert!(
            error
                .unwrap()
                .to_string()
                .contains("line 2 has more than 1 MiB")
        );
    }

    proptest! {
        #[test]
        fn pieces_do_not_matter(
            script in prop::collection::vec(
                prop::sample::select(&b"a.;'\"/*-\n\r \0\xc3\xa4\xf4\x8f\xbf"[..]),
                0..60
            )
        ) {
            assert_pieces_do_not_matter(&script);
        }
    }
}
