//! The types of the time crate.

use rusqlite::types::Value;
use sqlx_core::error::BoxDynError;
use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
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
    date_time(it).map(|at| PrimitiveDateTime::new(at.date(), at.time()))
});

sql_type!([] Date => Date [Text]);
encode!([] Date => |it| Value::Text(it.format(DATE)?));
decode!(['r] Date => |it| date_time(it).map(OffsetDateTime::date));

sql_type!([] Time => Time [Text]);
encode!([] Time => |it| Value::Text(it.format(TIME)?));
decode!(['r] Time => |it| {
    let since_midnight = jiff::civil::Time::MIN.duration_until(timestamp::time_of_day(it)?);
    Ok(Time::MIDNIGHT + since_midnight.unsigned_abs())
});

fn date_time(value: RingliteValueRef<'_>) -> Result<OffsetDateTime, BoxDynError> {
    let (instant, offset) = timestamp::instant(value)?;
    let utc = OffsetDateTime::from_unix_timestamp_nanos(instant.as_nanosecond())?;
    let local = utc.checked_to_offset(UtcOffset::from_whole_seconds(offset)?);
    Ok(local.ok_or("the year is out of range")?)
}
