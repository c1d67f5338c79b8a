//! Conversion from the time zone of Django's connection to that of a query.

use jiff::civil::{DateTime, date};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use crate::calendar::shift;
use crate::value::{Argument, Error, Result, excerpt};

const NAME_BYTES_MAX: usize = 255;

/// Whether a call whose last arguments are the target and source zones may load a zone.
pub(crate) fn may_read_file(arguments: &[Argument<'_>]) -> bool {
    let [.., target, source] = arguments else {
        return false;
    };
    [target, source]
        .iter()
        .any(|zone| !matches!(zone, Argument::Null | Argument::Text(b"UTC")))
}

/// Converts a local time in the zone `source` to the zone `target`, unless that is NULL.
pub(crate) fn convert(
    datetime: DateTime,
    target: Argument<'_>,
    source: Argument<'_>,
) -> Result<DateTime> {
    let (target_name, source_name) = (name(target)?, name(source)?);
    let source_name = source_name.filter(|name| !name.is_empty());
    let source_zone = source_name.map(load).transpose()?;
    let Some(target_name) = target_name.filter(|_| target != source) else {
        return Ok(datetime);
    };
    let Some(source_zone) = source_zone else {
        return Err(source.unexpected("the time zone of the stored value, such as 'UTC'"));
    };
    let (target_name, offset) = split_offset(target_name);
    let datetime = shift(datetime, offset)?;
    if target_name.is_empty() || Some(target_name) == source_name {
        return Ok(datetime);
    }
    // Python resolves a skipped or repeated local time with the offset before the transition.
    let source_offset = match source_zone.to_ambiguous_timestamp(datetime).offset() {
        AmbiguousOffset::Unambiguous { offset } => offset,
        AmbiguousOffset::Gap { before, .. } | AmbiguousOffset::Fold { before, .. } => before,
    };
    let utc = shift(datetime, -duration(source_offset))?;
    // `Timestamp` ends a day before `DateTime`. No zone has a transition on that day.
    let since_epoch = utc.duration_since(date(1970, 1, 1).at(0, 0, 0, 0));
    let seconds = since_epoch.as_micros().div_euclid(1_000_000) as i64;
    let instant = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    shift(utc, duration(load(target_name)?.to_offset(instant)))
}

fn duration(offset: Offset) -> SignedDuration {
    SignedDuration::from_secs(offset.seconds().into())
}

fn name(zone: Argument<'_>) -> Result<Option<&str>> {
    match (zone, zone.as_str()) {
        (Argument::Null, _) => Ok(None),
        (_, Some(name)) if name.len() <= NAME_BYTES_MAX => Ok(Some(name)),
        _ => Err(zone.unexpected("a time zone name, such as 'Europe/Paris'")),
    }
}

/// Jiff looks the name up in its list of zones, so a name cannot select any other file.
fn load(name: &str) -> Result<TimeZone> {
    if name == "UTC" {
        return Ok(TimeZone::UTC);
    }
    match jiff::tz::db().get(name) {
        Ok(zone) if !zone.is_unknown() => Ok(zone),
        _ => Err(Error::Invalid(format!(
            "unknown time zone '{}': check the name, and install the tzdata package on every node",
            excerpt(name)
        ))),
    }
}

/// Splits a name such as `UTC+05:30` into a zone, which may be empty, and an offset.
fn split_offset(name: &str) -> (&str, SignedDuration) {
    for (separator, sign) in [('+', 1), ('-', -1)] {
        if let Some((zone, offset)) = name.rsplit_once(separator)
            && let Some(minutes) = offset_minutes(offset)
        {
            return (zone, SignedDuration::from_mins(sign * minutes));
        }
    }
    (name, SignedDuration::ZERO)
}

fn offset_minutes(text: &str) -> Option<i64> {
    let below = |digits: &str, limit: i64| {
        let is_valid = digits.len() <= 2 && digits.bytes().all(|byte| byte.is_ascii_digit());
        digits
            .parse::<i64>()
            .ok()
            .filter(|n| is_valid && *n < limit)
    };
    let (hours, minutes) = match (text.split_once(':'), text.len()) {
        (Some(parts), _) => parts,
        (None, 2) => (text, "0"),
        // Django reads `+0530` as 530 hours, which no application can intend.
        (None, 4) => text.split_at_checked(2)?,
        // A single digit belongs to the name, as in `Etc/GMT+5`.
        (None, _) => return None,
    };
    Some(below(hours, 24)? * 60 + below(minutes, 60)?)
}
