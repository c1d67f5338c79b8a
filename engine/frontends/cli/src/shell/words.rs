//! Splits a dot command into arguments, with the quoting rules of sqlite3.

/// Blanks part words. Between `'` a word stands as it is; between `"` a backslash escapes. `None`
/// if a quote is not closed.
pub(crate) fn split(line: &str) -> Option<Vec<String>> {
    let (mut words, mut rest) = (Vec::new(), line.trim_start());
    while let Some(first) = rest.chars().next() {
        let (word, behind) = match first {
            '\'' => rest[1..].split_once('\'')?,
            '"' => {
                let mut is_escaped = false;
                rest[1..].split_once(|c| {
                    let ends = c == '"' && !is_escaped;
                    is_escaped = c == '\\' && !is_escaped;
                    ends
                })?
            }
            _ => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        words.push(match first {
            '"' => unescaped(word),
            _ => word.to_owned(),
        });
        rest = behind.trim_start();
    }
    Some(words)
}

/// With `\t`, `\n`, `\r`, `\"` and `\\` resolved. Any other backslash stays, as in a path.
pub(crate) fn unescaped(word: &str) -> String {
    let (mut text, mut characters) = (String::new(), word.chars().peekable());
    while let Some(c) = characters.next() {
        let escaped = characters.next_if(|next| c == '\\' && "tnr\"\\".contains(*next));
        text.push(match escaped {
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            other => other.unwrap_or(c),
        });
    }
    text
}

/// Asserts that the words of any line are read again from between quotes.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn assert_read_again(line: &str) {
    let words = split(line).unwrap_or_default();
    let quoted =
        |word: &String| format!("\"{}\" ", word.replace('\\', "\\\\").replace('"', "\\\""));
    assert_eq!(
        split(&words.iter().map(quoted).collect::<String>()),
        Some(words)
    );
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quotes_keep_blanks() {
        let words = split(r#" .read  'my \t "file"' "a\t\"b\\" it's "c:\d" ''"#).unwrap();
        assert_eq!(
            words,
            [".read", r#"my \t "file""#, "a\t\"b\\", "it's", r"c:\d", ""]
        );
        assert_eq!(split(".read 'open"), None);
    }

    proptest! {
        #[test]
        fn words_are_read_again(line in "[at'\"\\\\ ä\u{a0}]{0,20}") {
            assert_read_again(&line);
        }
    }
}
