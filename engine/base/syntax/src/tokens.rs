//! The SQL lexer. It is lazy, does not allocate, and finds the same tokens as SQLite.
//!
//! There are two exceptions, both in text that SQLite rejects or never sees: `/*` at the very end
//! is a comment, and a NUL is a token instead of the end of the text.

/// The tokens of a text, without whitespace and comments.
pub fn tokens(sql: &str) -> impl Iterator<Item = &str> {
    all_tokens(sql).filter(|token| !is_blank(token))
}

/// The tokens of a text, including whitespace and comments. Together they are the whole text.
pub fn all_tokens(mut sql: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let token;
        (token, sql) = sql.split_at(first_token(sql)?.0.len());
        Some(token)
    })
}

/// Whether a token is whitespace or a comment.
pub fn is_blank(token: &str) -> bool {
    match token.as_bytes() {
        b"\xef\xbb\xbf" | [b'-', b'-', ..] | [b'/', b'*', ..] => true,
        bytes => bytes.first().is_some_and(u8::is_ascii_whitespace),
    }
}

/// Whether a token is one of these keywords, in any case.
pub fn is_one_of(token: &str, keywords: &[&str]) -> bool {
    keywords.iter().any(|word| token.eq_ignore_ascii_case(word))
}

/// The value of a quoted name or string. Any other token is returned as it is.
pub fn unquoted(token: &str) -> String {
    let within = |open, close| token.strip_prefix(open)?.strip_suffix(close);
    for quote in ["'", "\"", "`"] {
        if let Some(text) = within(quote, quote) {
            return text.replace(&quote.repeat(2), quote);
        }
    }
    within("[", "]").unwrap_or(token).to_owned()
}

/// What ends a token that can contain semicolons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Terminator {
    /// A closing quote or bracket.
    Quote(u8),
    /// The newline after a `--` comment, which is not part of it.
    Newline,
    /// `*/`.
    CommentEnd,
    /// The parenthesis that closes the index of a parameter such as `$a(b)`, or whitespace.
    IndexEnd,
}

impl Terminator {
    /// The end of a token that continues at `start`; `None` if the text ends first.
    pub(crate) fn find(self, sql: &[u8], start: usize) -> Option<usize> {
        let rest = &sql[start..];
        let length = match self {
            Self::Quote(quote) => memchr::memchr(quote, rest)? + 1,
            Self::Newline => memchr::memchr(b'\n', rest)?,
            Self::CommentEnd => memchr::memmem::find(rest, b"*/")? + 2,
            Self::IndexEnd => {
                let at = rest
                    .iter()
                    .position(|byte| *byte == b')' || is_space(byte))?;
                at + usize::from(rest[at] == b')')
            }
        };
        Some(start + length)
    }
}

/// The first token, and its terminator if the text ends without it. `None` for an empty text.
pub(crate) fn first_token(sql: &str) -> Option<(&str, Option<Terminator>)> {
    Some(match token_end(sql.as_bytes())? {
        Ok(end) => (&sql[..end], None),
        Err(missing) => (sql, Some(missing)),
    })
}

/// Follows `sqlite3GetToken`, also for the extent of invalid tokens.
fn token_end(sql: &[u8]) -> Option<Result<usize, Terminator>> {
    let until = |terminator: Terminator, start| terminator.find(sql, start).ok_or(terminator);
    Some(match sql {
        [] => return None,
        [b'x' | b'X', b'\'', ..] => until(Terminator::Quote(b'\''), 2),
        // A byte order mark is whitespace, except within a word.
        [0xef, 0xbb, 0xbf, ..] => Ok(3),
        [b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80.., ..] => Ok(skip(sql, 1, is_word_byte)),
        [b' ' | b'\t' | b'\n' | b'\x0c' | b'\r', ..] => Ok(skip(sql, 1, is_space)),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => Ok(number_end(sql)),
        [quote @ (b'\'' | b'"' | b'`'), ..] => {
            let mut end = until(Terminator::Quote(*quote), 1);
            while let Ok(at) = end
                && sql.get(at) == Some(quote)
            {
                end = until(Terminator::Quote(*quote), at + 1);
            }
            end
        }
        [b'[', ..] => until(Terminator::Quote(b']'), 1),
        [b'-', b'-', ..] => until(Terminator::Newline, 2),
        [b'/', b'*', ..] => until(Terminator::CommentEnd, 2),
        [b'?', ..] => Ok(skip(sql, 1, u8::is_ascii_digit)),
        [b':' | b'@' | b'$' | b'#', ..] => parameter_end(sql),
        [b'-', b'>', b'>', ..] => Ok(3),
        [b'=' | b'<' | b'>' | b'!', b'=', ..]
        | [b'-' | b'<' | b'>', b'>', ..]
        | [b'<', b'<', ..]
        | [b'|', b'|', ..] => Ok(2),
        _ => Ok(1),
    })
}

/// Letters directly after a number belong to it: they are hexadecimal digits, or make it invalid.
fn number_end(sql: &[u8]) -> usize {
    let digits = |start| skip(sql, start, |byte| matches!(byte, b'0'..=b'9' | b'_'));
    let mut end = digits(0);
    if sql.get(end) == Some(&b'.') {
        end = digits(end + 1);
    }
    if let [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] = sql[end..] {
        end += 2;
    }
    skip(sql, end, is_word_byte)
}

/// A named parameter may use the syntax of Tcl: `$a::b(c)`.
fn parameter_end(sql: &[u8]) -> Result<usize, Terminator> {
    let (mut end, mut has_name) = (1, false);
    loop {
        match &sql[end..] {
            [b':', b':', ..] => end += 2,
            [b'(', ..] if has_name => {
                let index_end = Terminator::IndexEnd;
                return index_end.find(sql, end).ok_or(index_end);
            }
            [byte, ..] if is_word_byte(byte) => (end, has_name) = (end + 1, true),
            _ => return Ok(end),
        }
    }
}

/// The first position from `start` on whose byte does not match.
fn skip(sql: &[u8], start: usize, matches: impl Fn(&u8) -> bool) -> usize {
    let length = sql[start..].iter().position(|byte| !matches(byte));
    length.map_or(sql.len(), |length| start + length)
}

fn is_word_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// A vertical tab continues whitespace, though it cannot begin it.
fn is_space(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Asserts that SQLite finds the same tokens. No token but a semicolon may follow `SAVEPOINT a`, so
/// SQLite quotes the first one of any text in its error message.
#[cfg(any(test, feature = "fuzzing"))]
pub fn assert_as_sqlite(connection: &rusqlite::Connection, sql: &str) {
    use rusqlite::Error::{SqlInputError, SqliteFailure};

    assert_eq!(all_tokens(sql).collect::<String>(), sql);
    if sql.contains('\0') || sql.ends_with("/*") {
        return;
    }
    let mut rest = sql;
    for token in all_tokens(sql) {
        let statement = format!("SAVEPOINT a/**/{rest}");
        let mut batch = rusqlite::Batch::new(connection, &statement);
        let result = rusqlite::fallible_iterator::FallibleIterator::next(&mut batch);
        match (tokens(rest).next(), result) {
            (None | Some(";"), Ok(_)) => {}
            (Some(next), Err(SqlInputError { msg, .. } | SqliteFailure(_, Some(msg)))) => {
                let is_invalid = msg == format!("unrecognized token: \"{next}\"");
                let is_unexpected = msg == format!("near \"{next}\": syntax error");
                assert!(is_invalid || is_unexpected, "{next:?} in {sql:?}: {msg}");
            }
            (next, result) => panic!("{next:?} in {sql:?}: {:?}", result.map(drop)),
        }
        rest = &rest[token.len()..];
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn unquoting_restores_doubled_quotes() {
        let found: Vec<_> = tokens("'a''b' \"c\"\"\"/**/[d]`e` f ''")
            .map(unquoted)
            .collect();
        assert_eq!(found, ["a'b", "c\"", "d", "e", "f", ""]);
    }

    const NUMBERS: &str = "(0x|[019_.eExXf+-]|e[+-]|x'|'){0,10}";
    const PARAMETERS: &str = "(::|[$:@#?()a1;'ä \x0b]){0,10}";
    const OPERATORS: &str = "[<>=!|&~%,./*+^\\\\-]{0,6}";
    const QUOTES: &str = "(--|/\\*|\\*/|[ax;'\"`\\[\\]/*ä\u{a0}\u{feff} \t\n\x0b\x0c\r]){0,12}";

    #[test]
    fn tokens_are_those_of_sqlite() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        let mut config = ProptestConfig::with_cases(3_000);
        config.rng_seed = RngSeed::Fixed(1);
        let part = prop_oneof![NUMBERS, PARAMETERS, OPERATORS, QUOTES];
        proptest!(config, |(parts in prop::collection::vec(part, 1..4))| {
            assert_as_sqlite(&connection, &parts.concat());
        });
    }
}
