//! Converts common date formats to ISO 8601, which sorts correctly and which SQLite understands.

use jiff::SignedDuration;
use jiff::civil::{Date, Time, datetime};

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// As for POSIX, a year of two digits is from 1969 to 2068.
const FIRST_SHORT_YEAR: u16 = 69;

/// The longest cell that is looked at.
const BYTES_MAX: usize = 40;

/// In which order day, month and year stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Order {
    Dmy,
    Mdy,
    Ymd,
}

pub(super) const ORDERS: [Order; 3] = [Order::Dmy, Order::Mdy, Order::Ymd];

/// A cell that has the shape of a date.
pub(super) struct Written<'a> {
    parts: [&'a str; 3],
    /// The time of day, with the blank before it.
    time: String,
    pub(super) has_points: bool,
}

/// Whether a cell is a date of ISO 8601, with or without a time.
pub(super) fn is_iso(cell: &str) -> bool {
    let shape = |shape: &[u8]| {
        let fits = |(byte, wanted): (u8, &u8)| {
            byte == *wanted || (*wanted == b'0' && byte.is_ascii_digit())
        };
        cell.len() >= shape.len() && cell.bytes().zip(shape).all(fits)
    };
    let has_time = || shape(b"0000-00-00T00:00") || shape(b"0000-00-00 00:00");
    shape(b"0000-00-00") && (cell.len() == 10 || (has_time() && !cell.ends_with(['M', 'm'])))
}

impl<'a> Written<'a> {
    /// Three parts with the same sign between them, or with the name of a month; then a time.
    pub(super) fn read(cell: &'a str) -> Option<Self> {
        // Most cells that are tried are numbers.
        let separators = cell.bytes().filter(|byte| b"/.-, ".contains(byte));
        if cell.len() > BYTES_MAX || separators.count() < 2 {
            return None;
        }
        let (date, time) = match cell.find(':') {
            Some(colon) => {
                let (date, _) = cell[..colon].rsplit_once(' ')?;
                (
                    date.trim_end_matches([' ', ',']),
                    time_of_day(&cell[date.len() + 1..])?,
                )
            }
            None => (cell, String::new()),
        };
        let has_name = date.contains(|c: char| c.is_ascii_alphabetic());
        let between = date.chars().find(|c| "/.-".contains(*c));
        let is_between = |c| Some(c) == between || (has_name && " ,".contains(c));
        let mut parts = date
            .split(is_between)
            .filter(|part| !has_name || !part.is_empty());
        let written = Self {
            parts: [parts.next()?, parts.next()?, parts.next()?],
            time,
            has_points: between == Some('.'),
        };
        // 1.2.10 is a version.
        let is_version = written.has_points
            && written.has_short_year()
            && written.parts.iter().any(|part| part.len() == 1);
        (parts.next().is_none() && !is_version).then_some(written)
    }

    pub(super) fn has_short_year(&self) -> bool {
        !self
            .parts
            .iter()
            .any(|part| part.len() == 4 && digits(part, 4..=4).is_some())
    }

    /// The date, if there is one. `order` counts only where the cell does not tell.
    pub(super) fn iso(&self, order: Order) -> Option<String> {
        let [a, b, c] = self.parts;
        let [year, month, day] = match order {
            _ if digits(a, 4..=4).is_some() => [a, b, c],
            _ if month_named(a).is_some() => [c, a, b],
            Order::Ymd => [a, b, c],
            Order::Mdy if month_named(b).is_none() => [c, a, b],
            _ => [c, b, a],
        };
        let short = |year| year + if year < FIRST_SHORT_YEAR { 2000 } else { 1900 };
        let year = digits(year, 4..=4).or_else(|| digits(year, 2..=2).map(short))?;
        let month = month_named(month).or_else(|| digits(month, 1..=2))?;
        let date = Date::new(year as i16, month as i8, digits(day, 1..=2)? as i8);
        Some(format!("{}{}", date.ok()?, self.time))
    }
}

/// The date for which a spreadsheet stores this number: days since the end of 1899. One of four
/// digits is rather a year.
pub(super) fn of_serial(days: f64) -> Option<String> {
    if !(10_000.0..2_958_465.0).contains(&days) {
        return None;
    }
    let since_start = SignedDuration::from_secs((days * 86_400.0).round() as i64);
    let moment = datetime(1899, 12, 30, 0, 0, 0, 0)
        .checked_add(since_start)
        .ok()?;
    Some(match moment.time() {
        Time::MIN => moment.date().to_string(),
        time => format!("{} {time}", moment.date()),
    })
}

fn digits(part: &str, lengths: std::ops::RangeInclusive<usize>) -> Option<u16> {
    let fits = lengths.contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
    fits.then(|| part.parse().ok())?
}

fn month_named(part: &str) -> Option<u16> {
    let begins = |month: &&str| {
        month
            .get(..part.len())
            .is_some_and(|at| at.eq_ignore_ascii_case(part))
    };
    let position = (part.len() >= 3).then(|| MONTHS.iter().position(begins))??;
    Some(position as u16 + 1)
}

/// `2:05 PM` is ` 14:05`. Seconds stay as they are.
fn time_of_day(text: &str) -> Option<String> {
    let clock = text.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c.is_whitespace());
    let (hour, rest) = clock.split_once(':')?;
    let hour = match (
        digits(hour, 1..=2)?,
        text[clock.len()..].trim().to_ascii_uppercase().as_str(),
    ) {
        (hour @ 0..=23, "") => hour,
        (hour @ 1..=12, "AM") => hour % 12,
        (hour @ 1..=12, "PM") => hour % 12 + 12,
        _ => return None,
    };
    let (whole, fraction) = rest.split_once('.').unwrap_or((rest, "0"));
    let is_right = whole.split(':').count() <= 2
        && whole
            .split(':')
            .all(|part| digits(part, 2..=2).is_some_and(|number| number < 60))
        && fraction.bytes().all(|byte| byte.is_ascii_digit());
    is_right.then(|| format!(" {hour:02}:{rest}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn iso(cell: &str, order: Order) -> Option<String> {
        Written::read(cell)?.iso(order)
    }

    #[test]
    fn the_order_counts_only_where_a_cell_does_not_tell() {
        for (cell, day_first, month_first) in [
            ("1/2/2024", Some("2024-02-01"), Some("2024-01-02")),
            ("31.01.69", Some("1969-01-31"), None),
            ("2/29/2023", None, None),
            (
                "2024/1/31 0:05:09.5",
                Some("2024-01-31 00:05:09.5"),
                Some("2024-01-31 00:05:09.5"),
            ),
            ("3-Sept-24", Some("2024-09-03"), Some("2024-09-03")),
            (
                "June 3, 2024, 12:30 am",
                Some("2024-06-03 00:30"),
                Some("2024-06-03 00:30"),
            ),
            ("1.2.10", None, None),
            ("1/2-2024", None, None),
            ("1/2/2024 10:00 CET", None, None),
        ] {
            assert_eq!(iso(cell, Order::Dmy).as_deref(), day_first, "{cell}");
            assert_eq!(iso(cell, Order::Mdy).as_deref(), month_first, "{cell}");
        }
        assert_eq!(of_serial(45_323.75).unwrap(), "2024-02-01 18:00:00");
    }

    proptest! {
        #[test]
        fn every_day_is_read_again(days in 10_000..100_000_u32) {
            let date = of_serial(days.into()).unwrap();
            prop_assert!(is_iso(&date));
            let (year, month, day) = (&date[..4], &date[5..7], &date[8..]);
            prop_assert_eq!(&iso(&format!("{day}.{month}.{year}"), Order::Dmy).unwrap(), &date);
            prop_assert_eq!(&iso(&format!("{month}/{day}/{year}"), Order::Mdy).unwrap(), &date);
        }
    }
}
