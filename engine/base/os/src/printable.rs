//! Makes untrusted text safe to print in a log or on a terminal.

use std::borrow::Cow;

/// Whether a terminal or a log viewer would act on the character instead of showing it: C0 and C1
/// controls, Unicode line separators, and overrides of the writing direction.
fn is_unprintable(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces unprintable characters with escapes such as `\n` and `\u{1b}`. The result is one line.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Like [`escape`], but leaves the characters in `kept` alone, typically `\n` and `\t`.
pub fn escape_except<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let needs_escape = |character| is_unprintable(character) && !kept.contains(&character);
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if needs_escape(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// Keeps at most `characters_max` characters, and replaces the rest with a note. It omits the
/// middle, because a message usually ends with its reason.
pub fn shorten(text: &str, characters_max: usize) -> Cow<'_, str> {
    let mut offsets = text.char_indices().map(|(offset, _)| offset);
    if offsets.clone().nth(characters_max).is_none() {
        return Cow::Borrowed(text);
    }
    let tail_characters = characters_max / 3;
    let head_end = offsets.clone().nth(characters_max - tail_characters);
    let tail_start = tail_characters.checked_sub(1);
    let tail_start = tail_start.and_then(|count| offsets.nth_back(count));
    let head = &text[..head_end.unwrap_or_default()];
    let tail = &text[tail_start.unwrap_or(text.len())..];
    let omitted = text.len() - head.len() - tail.len();
    Cow::Owned(format!("{head}[... {omitted} bytes ...]{tail}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn controls_are_escaped_and_other_text_is_kept() {
        let text = "Löwe 狮\\\r\n\u{1b}[2J\u{9b}\u{202e}";
        assert_eq!(escape(text), r"Löwe 狮\\r\n\u{1b}[2J\u{9b}\u{202e}");
        assert_eq!(escape_except("a\r\n", &['\n']), "a\\r\n");
        assert_eq!(shorten("äbcdefghij", 6), "äbcd[... 4 bytes ...]ij");
    }

    proptest! {
        #[test]
        fn any_text_becomes_one_short_line(text in "(?s).{0,60}", limit in 0..40_usize) {
            let short = shorten(&text, limit);
            prop_assert_eq!(short == text, text.chars().count() <= limit);
            prop_assert!(short.chars().count() <= limit + "[... 240 bytes ...]".len());
            prop_assert!(!escape(&short).contains(is_unprintable));
        }
    }
}
