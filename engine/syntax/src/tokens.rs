//! SQL text cut into its tokens, as SQLite cuts it. A number with a point is several.

/// The tokens of a text, without blanks and comments.
pub fn tokens(sql: &str) -> impl Iterator<Item = &str> {
    all_tokens(sql).filter(|token| !is_blank(token))
}

/// The tokens of a text with its blanks and comments, which together are the text.
pub fn all_tokens(mut sql: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let token;
        (token, sql) = sql.split_at_checked(token_bytes(sql.as_bytes()))?;
        Some(token)
    })
}

/// Whether a token is a blank or a comment.
pub fn is_blank(token: &str) -> bool {
    match token.as_bytes() {
        b"\xef\xbb\xbf" | [b'-', b'-', ..] | [b'/', b'*', ..] => true,
        _ => token.trim().is_empty(),
    }
}

/// What a name or a text says, without its quotes.
pub fn unquoted(token: &str) -> String {
    let within = |open, close| token.strip_prefix(open)?.strip_suffix(close);
    for quote in ["'", "\"", "`"] {
        if let Some(text) = within(quote, quote) {
            return text.replace(&quote.repeat(2), quote);
        }
    }
    within("[", "]").unwrap_or(token).to_owned()
}

/// How long the first token is. Where SQLite finds none that is right, any length will do: it
/// refuses the statement.
fn token_bytes(sql: &[u8]) -> usize {
    let up_to = |start: usize, end: &[u8]| {
        let found = memchr::memmem::find(&sql[start..], end);
        found.map_or(sql.len(), |at| start + at + end.len())
    };
    let while_true = |start: usize, is_part: fn(&u8) -> bool| {
        let end = sql[start..].iter().position(|byte| !is_part(byte));
        end.map_or(sql.len(), |at| start + at)
    };
    match sql {
        [quote @ (b'\'' | b'"' | b'`'), ..] => {
            let mut end = up_to(1, &[*quote]);
            while sql.get(end) == Some(quote) {
                end = up_to(end + 1, &[*quote]);
            }
            end
        }
        [b'[', ..] => up_to(1, b"]"),
        [b'-', b'-', ..] => up_to(2, b"\n"),
        [b'/', b'*', ..] => up_to(2, b"*/"),
        [b'?', ..] => while_true(1, u8::is_ascii_digit),
        [b':' | b'@' | b'$' | b'#', ..] => variable_bytes(sql),
        // A byte order mark is a blank, unless it stands in a word.
        [0xef, 0xbb, 0xbf, ..] => 3,
        [first, ..] if is_of_word(first) => while_true(1, is_of_word),
        _ => 1,
    }
}

/// A name may go on as Tcl has it: `$a::b(c)`.
fn variable_bytes(sql: &[u8]) -> usize {
    let mut end = 1;
    loop {
        end += match &sql[end..] {
            [b':', b':', ..] => 2,
            [b'(', index @ ..] if end > 1 => {
                let close = memchr::memchr(b')', index);
                return end + 1 + close.map_or(index.len(), |at| at + 1);
            }
            [byte, ..] if is_of_word(byte) => 1,
            _ => return end,
        };
    }
}

fn is_of_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || !byte.is_ascii()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_quoted_token_has_its_doubled_quotes() {
        let found: Vec<_> = tokens("'a''b' \"c\"\"\"/**/[d]`e` f ''")
            .map(unquoted)
            .collect();
        assert_eq!(found, ["a'b", "c\"", "d", "e", "f", ""]);
    }

    proptest! {
        #[test]
        fn all_tokens_together_are_the_text(sql in "[a1'\"`\\[\\]/*:$(?ä\u{feff}\n -]{0,30}") {
            prop_assert_eq!(all_tokens(&sql).collect::<String>(), sql);
        }
    }
}
