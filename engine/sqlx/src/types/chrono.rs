//! The types of chrono.

use chrono::{
    DateTime, FixedOffset, Local, NaiveDate, NaiveDateTime, NaiveTime, SecondsFormat, TimeDelta,
    TimeZone, Utc,
};
use rusqlite::types::Value;
use sqlx_core::error::BoxDynError;

use super::{decode, encode, sql_type, timestamp};
use crate::RingliteValueRef;

sql_type!([Z: TimeZone] DateTime<Z>, [] NaiveDateTime => DateTime [Text, Integer, Real]);
encode!([Z: TimeZone] DateTime<Z> => |it| {
    Value::Text(it.to_rfc3339_opts(SecondsFormat::AutoSi, false))
});
encode!([] NaiveDateTime => |it| Value::Text(it.format("%F %T%.f").to_string()));
decode!(['r] DateTime<FixedOffset> => |it| date_time(it));
decode!(['r] DateTime<Utc>, ['r] DateTime<Local> => |it| date_time(it).map(Into::into));
decode!(['r] NaiveDateTime => |it| Ok(date_time(it)?.naive_local()));

sql_type!([] NaiveDate => Date [Text]);
encode!([] NaiveDate => |it| Value::Text(it.format("%F").to_string()));
decode!(['r] NaiveDate => |it| Ok(NaiveDate::parse_from_str(it.text()?, "%F")?));

sql_type!([] NaiveTime => Time [Text]);
encode!([] NaiveTime => |it| Value::Text(it.format("%T%.f").to_string()));
decode!(['r] NaiveTime => |it| {
    let since_midnight = jiff::civil::Time::MIN.duration_until(timestamp::time_of_day(it)?);
    Ok(NaiveTime::MIN + since_midnight.unsigned_abs())
});

fn date_time(value: RingliteValueRef<'_>) -> Result<DateTime<FixedOffset>, BoxDynError> {
    let (instant, offset) = timestamp::instant(value)?;
    let offset = FixedOffset::east_opt(offset).ok_or("the offset from UTC is too large")?;
    let since_epoch = TimeDelta::seconds(instant.as_second())
        + TimeDelta::nanoseconds(instant.subsec_nanosecond().into());
    Ok((DateTime::UNIX_EPOCH + since_epoch).with_timezone(&offset))
}
