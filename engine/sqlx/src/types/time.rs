//! The types of the time crate.

use rusqlite::types::Value;
use sqlx_core::error::{BoxDynError, UnexpectedNullError};
use sqlx_core::value::ValueRef as _;
use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::parsing::Parsed;
use time::{Date, OffsetDateTime, PrimitiveDateTime, Time, UtcOffset};

use super::{decode, encode, sql_type, timestamp};
use crate::RingliteValueRef;

const DATE: &[BorrowedFormatItem<'_>] = format_description!("[year]-[month]-[day]");
const TIME: &[BorrowedFormatItem<'_>] = format_description!("[hour]:[minute]:[second].[subsecond]");

sql_type!([] OffsetDateTime, [] PrimitiveDateTime => DateTime [Text, Integer, Real]);
encode!([] OffsetDateTime => |it| Value::Text(it.format(&Rfc3339)?));
encode!([] PrimitiveDateTime => |it| {
    Value::Text(format!("{} {}", it.format(DATE)?, it.format(TIME)?))
});
decode!(['r] OffsetDateTime => |it| date_time(it));
decode!(['r] PrimitiveDateTime => |it| {
    without_offset(it).map(|at| PrimitiveDateTime::new(at.date(), at.time()))
});

sql_type!([] Date => Date [Text]);
encode!([] Date => |it| Value::Text(it.format(DATE)?));
decode!(['r] Date => |it| match it.text().map(|text| Date::parse(text, DATE)) {
    Ok(Ok(date)) => Ok(date),
    _ if it.is_null() => Err(UnexpectedNullError.into()),
    _ => without_offset(it).map(OffsetDateTime::date),
});

sql_type!([] Time => Time [Text]);
encode!([] Time => |it| Value::Text(it.format(TIME)?));
decode!(['r] Time => |it| {
    if let Ok(time) = Time::parse(it.text()?, TIME) {
        return Ok(time);
    }
    reject_offset(timestamp::offset_of_time(it.text()?))?;
    let since_midnight = jiff::civil::Time::MIN.duration_until(timestamp::time_of_day(it)?);
    Ok(Time::MIDNIGHT + since_midnight.unsigned_abs())
});

fn without_offset(value: RingliteValueRef<'_>) -> Result<OffsetDateTime, BoxDynError> {
    let at = date_time(value)?;
    reject_offset(at.offset().whole_seconds()).map(|()| at)
}

/// The SQLite driver also rejects an offset that the type would drop.
fn reject_offset(seconds: i32) -> Result<(), BoxDynError> {
    match seconds {
        0 => Ok(()),
        _ => Err("the value has an offset from UTC: decode it as OffsetDateTime or String".into()),
    }
}

fn date_time(value: RingliteValueRef<'_>) -> Result<OffsetDateTime, BoxDynError> {
    if let Some(at) = value.text().ok().and_then(parse) {
        return Ok(at);
    }
    let (instant, offset) = timestamp::instant(value)?;
    let utc = OffsetDateTime::from_unix_timestamp_nanos(instant.as_nanos())?;
    let local = utc.checked_to_offset(UtcOffset::from_whole_seconds(offset)?);
    Ok(local.ok_or("the year is out of range")?)
}

/// The SQLite driver also uses this crate's parser, which accepts signed years, leap seconds and
/// any number of digits in a fraction.
fn parse(text: &str) -> Option<OffsetDateTime> {
    if let Ok(at) = OffsetDateTime::parse(text, &Rfc3339) {
        return Some(at);
    }
    let mut fields = Parsed::new().with_offset_hour(0)?;
    let mut rest = fields.parse_items(text.as_bytes(), DATE).ok()?;
    for optional in [
        format_description!(" "),
        format_description!("T"),
        format_description!("[hour]:[minute]"),
        format_description!(":[second]"),
        format_description!(".[subsecond]"),
        format_description!("[offset_hour]"),
        format_description!(":[offset_minute]"),
        format_description!("Z"),
    ] {
        rest = fields.parse_items(rest, optional).unwrap_or(rest);
    }
    rest.is_empty().then(|| fields.try_into().ok())?
}
