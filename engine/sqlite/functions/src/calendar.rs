//! Parsing and formatting of the dates and times that Django stores as TEXT.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};

use crate::value::{Argument, Error, Result};

/// A stored date or timestamp.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    /// Midnight for a date.
    pub(crate) datetime: DateTime,
    pub(crate) has_time: bool,
}

/// Parses `YYYY-MM-DD[ HH:MM:SS[.ffffff]]`. Like Django, it ignores a UTC offset at the end.
pub(crate) fn parse_moment(value: Argument<'_>) -> Option<Moment> {
    let text = value.as_str()?;
    let has_time = text.contains(' ');
    let datetime = if has_time {
        let [date, time] = fields(text.split_whitespace())?;
        let time = time.split(['-', '+']).next()?;
        parse_date(date)?.to_datetime(parse_time(time)?)
    } else {
        parse_date(text)?.to_datetime(Time::midnight())
    };
    Some(Moment { datetime, has_time })
}

fn parse_date(text: &str) -> Option<Date> {
    let [year, month, day] = fields(text.split('-'))?;
    let date = Date::new(number(year)?, number(month)?, number(day)?).ok()?;
    (date.year() >= 1).then_some(date)
}

/// Parses `HH:MM:SS[.ffffff]`, and ignores anything after the microseconds.
pub(crate) fn parse_time(text: &str) -> Option<Time> {
    let [hour, minute, seconds] = fields(text.split(':'))?;
    let (second, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    let mut nanoseconds = 0;
    let mut digits = fraction.chars();
    for scale in [100_000, 10_000, 1000, 100, 10, 1] {
        nanoseconds += digits.next().unwrap_or('0').to_digit(10)? * scale * 1000;
    }
    let nanoseconds = nanoseconds.try_into().ok()?;
    Time::new(number(hour)?, number(minute)?, number(second)?, nanoseconds).ok()
}

fn fields<'a, const N: usize>(mut parts: impl Iterator<Item = &'a str>) -> Option<[&'a str; N]> {
    let mut fields = [""; N];
    for field in &mut fields {
        *field = parts.next()?;
    }
    parts.next().is_none().then_some(fields)
}

fn number<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.trim().parse().ok()
}

/// Adds a duration, within the years that Python supports.
pub(crate) fn shift(datetime: DateTime, duration: SignedDuration) -> Result<DateTime> {
    match datetime.checked_add(duration) {
        Ok(shifted) if shifted.year() >= 1 => Ok(shifted),
        _ => Err(Error::Invalid(
            "the resulting date is out of range: use dates in the years 1 to 9999".to_owned(),
        )),
    }
}

pub(crate) fn format_date(date: Date) -> String {
    format!("{:04}-{:02}-{:02}", date.year(), date.month(), date.day())
}

/// Django compares times as strings, so the fraction must have six digits or be absent.
pub(crate) fn format_time(time: Time) -> String {
    let (hour, minute, second) = (time.hour(), time.minute(), time.second());
    match time.subsec_nanosecond() / 1000 {
        0 => format!("{hour:02}:{minute:02}:{second:02}"),
        fraction => format!("{hour:02}:{minute:02}:{second:02}.{fraction:06}"),
    }
}

pub(crate) fn format_datetime(datetime: DateTime) -> String {
    let (date, time) = (format_date(datetime.date()), format_time(datetime.time()));
    format!("{date} {time}")
}
