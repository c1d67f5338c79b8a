//! Reads the three forms in which SQLite stores times: text, Unix time and Julian days.

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use rusqlite::types::Value;
use sqlx_core::error::BoxDynError;
use sqlx_core::value::ValueRef as _;

use crate::{RingliteTypeInfo, RingliteValueRef};

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const UNIX_EPOCH_JULIAN_DAY: f64 = 2_440_587.5;
const SECONDS_PER_DAY: f64 = 86_400.0;

/// A point in time: its Unix time, and its offset from UTC in seconds. Without an offset it is UTC.
/// Text may have any form of ISO 8601.
pub(super) fn instant(value: RingliteValueRef<'_>) -> Result<(SignedDuration, i32), BoxDynError> {
    match value.0 {
        Value::Integer(seconds) => Ok((SignedDuration::from_secs(*seconds), 0)),
        // As in the SQLite driver.
        Value::Null if *value.type_info() == RingliteTypeInfo::Integer => {
            Ok((SignedDuration::ZERO, 0))
        }
        Value::Real(day) => {
            let seconds = (day - UNIX_EPOCH_JULIAN_DAY) * SECONDS_PER_DAY;
            // Rounded down to a nanosecond, as in the SQLite driver.
            let fraction = SignedDuration::from_nanos((seconds.rem_euclid(1.0) * 1e9) as i64);
            Ok((
                SignedDuration::try_from_secs_f64(seconds.floor())? + fraction,
                0,
            ))
        }
        _ => {
            let pieces = Pieces::parse(value.text()?)?;
            let local = DateTime::from_parts(pieces.date(), pieces.time().unwrap_or(Time::MIN));
            let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC).seconds();
            Ok((
                local.duration_since(UNIX_EPOCH) - SignedDuration::from_secs(offset.into()),
                offset,
            ))
        }
    }
}

/// A time of day, without its offset.
pub(super) fn time_of_day(value: RingliteValueRef<'_>) -> Result<Time, BoxDynError> {
    Ok(value.text()?.trim_end_matches('Z').parse()?)
}

/// The offset from UTC, in seconds, of a time with or without a date.
#[cfg(feature = "time")]
pub(super) fn offset_of_time(text: &str) -> i32 {
    let offset = |text: &str| Some(Pieces::parse(text).ok()?.to_numeric_offset()?.seconds());
    let with_date = format!("1970-01-01T{}", text.trim_start_matches(['T', 't']));
    offset(text).or_else(|| offset(&with_date)).unwrap_or(0)
}
