//! Extraction and truncation of dates and times. A malformed value gives NULL.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};

use crate::calendar::{format_date, format_datetime, format_time, parse_moment, parse_time, shift};
use crate::time_zone::convert;
use crate::value::{Argument, Limits, Output, Result, exactly};

/// Applies `function` to a value in the target zone.
fn with_local(
    [value, target, source]: [Argument<'_>; 3],
    function: impl FnOnce(DateTime) -> Result<Output>,
) -> Result<Output> {
    match parse_moment(value) {
        Some(moment) => function(convert(moment.datetime, target, source)?),
        None => Ok(Output::Null),
    }
}

pub(crate) fn cast_date(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    with_local(exactly(arguments)?, |local| {
        Ok(Output::Text(format_date(local.date())))
    })
}

pub(crate) fn cast_time(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    with_local(exactly(arguments)?, |local| {
        Ok(Output::Text(format_time(local.time())))
    })
}

pub(crate) fn date_extract(arguments: &[Argument<'_>], limits: &Limits) -> Result<Output> {
    let [field, value] = exactly(arguments)?;
    datetime_extract(&[field, value, Argument::Null, Argument::Null], limits)
}

pub(crate) fn datetime_extract(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [field, zoned @ ..] = exactly::<4>(arguments)?;
    with_local(zoned, |local| {
        let number = date_field(field, local.date()).or_else(|| time_field(field, local.time()));
        let expected = "a field of a date or time, such as 'year', 'week_day' or 'hour'";
        let number = number.ok_or_else(|| field.unexpected(expected))?;
        Ok(Output::Integer(number))
    })
}

pub(crate) fn time_extract(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [field, value] = exactly(arguments)?;
    let Some(time) = value.as_str().and_then(parse_time) else {
        return Ok(Output::Null);
    };
    time_field(field, time)
        .map(Output::Integer)
        .ok_or_else(|| field.unexpected("'hour', 'minute', 'second' or 'microsecond'"))
}

fn date_field(field: Argument<'_>, date: Date) -> Option<i64> {
    Some(match field.as_str()? {
        "year" => date.year().into(),
        "iso_year" => date.iso_week_date().year().into(),
        "quarter" => ((date.month() + 2) / 3).into(),
        "month" => date.month().into(),
        "week" => date.iso_week_date().week().into(),
        "day" => date.day().into(),
        "week_day" => date.weekday().to_sunday_one_offset().into(),
        "iso_week_day" => date.weekday().to_monday_one_offset().into(),
        _ => return None,
    })
}

fn time_field(field: Argument<'_>, time: Time) -> Option<i64> {
    Some(match field.as_str()? {
        "hour" => time.hour().into(),
        "minute" => time.minute().into(),
        "second" => time.second().into(),
        "microsecond" => (time.subsec_nanosecond() / 1000).into(),
        _ => return None,
    })
}

pub(crate) fn date_trunc(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [unit, zoned @ ..] = exactly::<4>(arguments)?;
    with_local(zoned, |local| {
        truncate_date(unit, local)
            .map(|date| Output::Text(format_date(date)))
            .ok_or_else(|| unit.unexpected("'year', 'quarter', 'month', 'week' or 'day'"))
    })
}

pub(crate) fn datetime_trunc(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [unit, zoned @ ..] = exactly::<4>(arguments)?;
    with_local(zoned, |local| {
        let expected = "'year', 'quarter', 'month', 'week', 'day', 'hour', 'minute' or 'second'";
        truncate_date(unit, local)
            .map(|date| date.to_datetime(Time::midnight()))
            .or_else(|| Some(local.date().to_datetime(truncate_time(unit, local.time())?)))
            .map(|datetime| Output::Text(format_datetime(datetime)))
            .ok_or_else(|| unit.unexpected(expected))
    })
}

/// Accepts a timestamp, or a time of day, to which no zone applies.
pub(crate) fn time_trunc(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [unit, value, target, source] = exactly(arguments)?;
    let truncate = |time| {
        truncate_time(unit, time)
            .map(|time| Output::Text(format_time(time)))
            .ok_or_else(|| unit.unexpected("'hour', 'minute' or 'second'"))
    };
    match value.as_str().and_then(parse_time) {
        Some(time) => truncate(time),
        None => with_local([value, target, source], |local| truncate(local.time())),
    }
}

fn truncate_date(unit: Argument<'_>, datetime: DateTime) -> Option<Date> {
    let date = datetime.date();
    match unit.as_str()? {
        "year" => Date::new(date.year(), 1, 1).ok(),
        "quarter" => Date::new(date.year(), (date.month() - 1) / 3 * 3 + 1, 1).ok(),
        "month" => Date::new(date.year(), date.month(), 1).ok(),
        "week" => {
            // The earliest date, 0001-01-01, is a Monday, so the result is in range.
            let days = i64::from(date.weekday().to_monday_zero_offset());
            let monday = shift(datetime, SignedDuration::from_hours(-24 * days)).ok()?;
            Some(monday.date())
        }
        "day" => Some(date),
        _ => None,
    }
}

fn truncate_time(unit: Argument<'_>, time: Time) -> Option<Time> {
    let (minute, second) = match unit.as_str()? {
        "hour" => (0, 0),
        "minute" => (time.minute(), 0),
        "second" => (time.minute(), time.second()),
        _ => return None,
    };
    Time::new(time.hour(), minute, second, 0).ok()
}
