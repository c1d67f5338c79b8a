//! Recognises the strings that dqlite's clients can parse as a time. A client that fails to parse
//! one loses the whole result.

use std::ops::RangeInclusive;

/// Whether all clients can parse `text` as a time. It must be a date (`2024-02-29`), optionally
/// followed by a space or `T` and a time of day (`12:30`, `12:30:59`, `12:30:59.123456789`). The
/// time may end with `Z`, or with an offset such as `+02:00` if it has seconds.
pub fn is_time(text: &str) -> bool {
    let mut text = text.as_bytes();
    read_time(&mut text).is_some() && text.is_empty()
}

fn read_time(text: &mut &[u8]) -> Option<()> {
    read_date(text)?;
    if text.is_empty() {
        return Some(());
    }
    read_one_of(text, b" T")?;
    read_hour_and_minute(text)?;
    let has_seconds = read_one_of(text, b":").is_some();
    if has_seconds {
        read_number(text, 2, 0..=59)?;
        if read_one_of(text, b".").is_some() {
            let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
            *text = &text[digits..];
            if !(1..=9).contains(&digits) {
                return None;
            }
        }
    }
    if read_one_of(text, b"Z").is_none() && has_seconds && read_one_of(text, b"+-").is_some() {
        read_hour_and_minute(text)?;
    }
    Some(())
}

fn read_date(text: &mut &[u8]) -> Option<()> {
    let year = read_number(text, 4, 1..=9_999)?;
    read_one_of(text, b"-")?;
    let month = read_number(text, 2, 1..=12)?;
    read_one_of(text, b"-")?;
    let is_leap_year = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 => 28 + u32::from(is_leap_year),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    read_number(text, 2, 1..=days).map(drop)
}

fn read_hour_and_minute(text: &mut &[u8]) -> Option<()> {
    read_number(text, 2, 0..=23)?;
    read_one_of(text, b":")?;
    read_number(text, 2, 0..=59).map(drop)
}

fn read_one_of(text: &mut &[u8], wanted: &[u8]) -> Option<()> {
    let (first, rest) = text.split_first()?;
    *text = wanted.contains(first).then_some(rest)?;
    Some(())
}

fn read_number(text: &mut &[u8], digits: usize, range: RangeInclusive<u32>) -> Option<u32> {
    let (number, rest) = text.split_at_checked(digits)?;
    let mut value = 0;
    for byte in number {
        value = value * 10 + char::from(*byte).to_digit(10)?;
    }
    *text = rest;
    range.contains(&value).then_some(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_formats_that_all_clients_parse_are_times() {
        for text in [
            "2024-02-29",
            "0001-01-01 00:00",
            "2024-12-31T23:59",
            "2024-12-31 23:59:59",
            "2024-12-31 23:59:59.1",
            "2024-12-31T23:59:59.123456789Z",
            "2024-12-31 23:59Z",
            "2024-12-31 23:59:59+02:00",
            "2024-12-31 23:59:59.5-11:30",
        ] {
            assert!(is_time(text), "{text}");
        }
        for text in [
            "",
            "now",
            "12:30",
            "2023-02-29",
            "1900-02-29",
            "0000-01-01",
            "2024-13-01",
            "2024-1-1",
            "2024-01-01 ",
            "2024-01-01 24:00",
            "2024-01-01 12:30:60",
            "2024-01-01 12:30:00.",
            "2024-01-01 12:30+02:00",
            "2024-01-01 12:30:00 +02:00",
            "2024-01-01 12:30:00Z+02:00",
            "2024-01-01\u{661}",
        ] {
            assert!(!is_time(text), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_time_is_ascii_and_has_no_trailing_characters(text in r"\PC{0,30}|[0-9TZ :.+-]{0,30}") {
            if is_time(&text) {
                prop_assert!(text.is_ascii() && text.len() >= 10);
                let extended = format!("{text}x");
                prop_assert!(!is_time(&extended));
            }
        }
    }
}
