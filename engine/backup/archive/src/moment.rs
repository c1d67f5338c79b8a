//! Points in time, and the ways in which people write them.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::fmt::{rfc2822, strtime};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, ZonedDateTime, civil};
use serde::{Deserialize, Serialize};

/// A moment may be this far ahead, since clocks differ.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);
/// The start of 2025. A clock that shows an earlier time has not been set.
const PLAUSIBLE_MIN: Moment = Moment(1_735_689_600_000);

/// Milliseconds since 1970 in UTC. The moment of a backed-up state is also its LTX transaction id;
/// the manifest's clock converts it to a wall time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Moment(pub u64);

impl Moment {
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Self(since.unwrap_or_default().as_millis() as u64)
    }

    /// Parses a time. Times without a zone are in that of this machine.
    ///
    /// # Errors
    /// Why the text is not one, and how to write it.
    pub fn parse(text: &str) -> Result<Self, String> {
        // A machine without any zone is in UTC, but a `TZ` that names none is a mistake.
        let zone = TimeZone::try_system().unwrap_or_else(|_| match std::env::var_os("TZ") {
            Some(_) => TimeZone::unknown(),
            None => TimeZone::UTC,
        });
        Self::parse_at(text, &ZonedDateTime::now().with_time_zone(zone))
    }

    fn parse_at(text: &str, now: &ZonedDateTime) -> Result<Self, String> {
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let timestamp = match relative(&words.to_lowercase(), now).or_else(|| absolute(&words)) {
            Some(timestamp) => timestamp,
            None => civil_time(&words, now)?,
        };
        Ok(Self(timestamp.as_millisecond().max(0) as u64))
    }

    pub(crate) fn is_plausible(self) -> bool {
        self >= PLAUSIBLE_MIN
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub(crate) fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    pub(crate) fn plus(self, time: Duration) -> Self {
        let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(ms))
    }

    /// The time since `earlier`, or zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    pub(crate) fn system_time(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0)
    }

    /// A form without punctuation, for the names of directories.
    pub(crate) fn compact(self) -> String {
        self.timestamp().strftime("%Y%m%dT%H%M%S%3fZ").to_string()
    }

    fn timestamp(self) -> Timestamp {
        let ms = i64::try_from(self.0).unwrap_or(i64::MAX);
        Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
    }
}

/// RFC 3339 in UTC, with milliseconds.
impl fmt::Display for Moment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:.3}", self.timestamp())
    }
}

/// A wall time, and the chosen moment for each shard where it is ambiguous: `TIME#SHARD.MOMENT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct At {
    pub time: Moment,
    pub(crate) choices: Vec<(u32, Moment)>,
}

impl At {
    /// # Errors
    /// Why the text is not a time with choices, and how to write it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut parts = text.split('#');
        let time = Moment::parse(parts.next().unwrap_or_default())?;
        let choices = parts.map(|part| {
            let (shard, moment) = part.trim().split_once('.')?;
            Some((shard.parse().ok()?, Moment(moment.parse().ok()?)))
        });
        match choices.collect() {
            Some(choices) => Ok(Self { time, choices }),
            None => Err(format!(
                "cannot read the part after # in {text:?}: copy it from the list of candidates"
            )),
        }
    }
}

impl fmt::Display for At {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.time)?;
        (self.choices.iter()).try_for_each(|(shard, moment)| write!(out, "#{shard}.{}", moment.0))
    }
}

/// `now`, `10 minutes ago`, `an hour ago`, `1h30m ago` or `-90s`.
fn relative(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let text = match text.split_once(' ') {
        Some(("a" | "an" | "one", rest)) => format!("1 {rest}"),
        _ if text == "now" => return Some(now.timestamp()),
        _ if text == "yesterday" => "1 day ago".to_owned(),
        _ => text.replace(" and ", " "),
    };
    let span: Span = text.parse().ok()?;
    let is_past = text.ends_with("ago") || span.is_negative();
    Some(now.checked_add(span).ok().filter(|_| is_past)?.timestamp())
}

/// RFC 3339, RFC 2822, the output of `date -u` or systemd in UTC, or seconds since 1970.
fn absolute(text: &str) -> Option<Timestamp> {
    let digits = text.strip_prefix('@');
    let digits = digits.or((text.len() == 10).then_some(text));
    if let Some(seconds) = digits.and_then(|digits| digits.parse().ok()) {
        return Timestamp::from_second(seconds).ok();
    }
    let formats = [
        "%a %b %e %T UTC %Y",
        "%a %b %e %I:%M:%S %p UTC %Y",
        "%a %F %T UTC",
    ];
    let in_utc = |format| {
        let time = strtime::parse(format, text).ok()?;
        TimeZone::UTC.to_timestamp(time.to_datetime().ok()?).ok()
    };
    let joined = text.replace(" +", "+").replace(" -", "-");
    // ISO 8601 reads `14-05` as an hour with an offset.
    let time = joined.split_once([' ', 'T', 't']).map(|(_, time)| time);
    let has_only_hour = time.is_some_and(|time| time.find('-') == Some(2));
    (joined.parse().ok().filter(|_| !has_only_hour))
        .or_else(|| Some(rfc2822::parse(text).ok()?.timestamp()))
        .or_else(|| formats.into_iter().find_map(in_utc))
}

/// A date, a time or both, optionally after `today` or `yesterday`, and before a zone or an offset.
fn civil_time(text: &str, now: &ZonedDateTime) -> Result<Timestamp, String> {
    let named = text.rsplit_once(' ').and_then(|(time, name)| {
        let is_utc = ["UTC", "GMT", "Z"].contains(&name.to_uppercase().as_str());
        if is_utc {
            Some((time, TimeZone::UTC))
        } else {
            // An abbreviation such as CET would not mean a fixed offset.
            Some((
                time,
                TimeZone::get(name).ok().filter(|_| name.contains('/'))?,
            ))
        }
    });
    let given = named.or_else(|| split_offset(text));
    let (time, zone) = given.unwrap_or((text, now.time_zone().clone()));
    let today = now.with_time_zone(zone.clone()).date();
    let Some(time) = date_and_time(&time.to_lowercase(), today) else {
        return Err(format!(
            "cannot read {text:?} as a time: write \"10 minutes ago\", \"2030-01-31T14:05:00Z\", \
             or \"2030-01-31 15:05\" for local time"
        ));
    };
    if zone.is_unknown() {
        return Err(format!(
            "{text:?} is a local time, but the variable TZ names no known time zone: correct it, \
             or add the offset from UTC, such as +01:00"
        ));
    }
    zone.to_ambiguous_timestamp(time).unambiguous().map_err(|_| {
        format!(
            "{text:?} is skipped or repeated by a change to or from daylight saving time: add the \
             offset from UTC, such as +01:00"
        )
    })
}

/// A negative offset needs a space before it, since `10:00-11:00` looks like a range.
fn split_offset(text: &str) -> Option<(&str, TimeZone)> {
    let (time, offset) = text.split_at(text.rfind('+').or_else(|| text.rfind(" -"))?);
    let parse = |format| strtime::parse(format, offset.trim_start()).ok()?.offset();
    let offset = ["%z", "%:::z"].into_iter().find_map(parse)?;
    Some((time.trim_end(), TimeZone::fixed(offset)))
}

fn date_and_time(text: &str, today: civil::Date) -> Option<civil::DateTime> {
    let text = text.replace(" at ", " ");
    let (date, time) = match text.split_once([' ']).or_else(|| text.split_once('t')) {
        Some(("today", time)) => (today, time),
        Some(("yesterday", time)) => (today.yesterday().ok()?, time),
        Some((date, time)) if date.contains('-') => (date.parse().ok()?, time),
        _ if text.contains('-') => (text.parse().ok()?, "00:00"),
        _ => (today, text.as_str()),
    };
    let time = time.replace(' ', "");
    let formats = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%p", "%I:%M%p", "%I%p"];
    let parse = |format| civil::Time::strptime(format, &time).ok();
    Some(date.to_datetime(formats.into_iter().find_map(parse)?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn parse(text: &str) -> Result<String, String> {
        let now = "2030-11-02T12:00:00+01:00[Europe/Berlin]".parse().unwrap();
        Moment::parse_at(text, &now).map(|moment| moment.to_string())
    }

    #[test]
    fn times_are_read_as_people_write_them() {
        for (text, utc) in [
            ("now", "11-02T11:00:00.000"),
            (" 10  Minutes ago\r\n", "11-02T10:50:00.000"),
            ("an hour ago", "11-02T10:00:00.000"),
            ("1 hour and 30 min ago", "11-02T09:30:00.000"),
            ("1.5h ago", "11-02T09:30:00.000"),
            ("-90s", "11-02T10:58:30.000"),
            ("yesterday", "11-01T11:00:00.000"),
            ("Yesterday at 9:05", "11-01T08:05:00.000"),
            ("today 9am", "11-02T08:00:00.000"),
            ("11:30:15", "11-02T10:30:15.000"),
            ("10:30 UTC", "11-02T10:30:00.000"),
            ("2030-07-01", "06-30T22:00:00.000"),
            ("2030-07-01 2:15 PM", "07-01T12:15:00.000"),
            ("2030-07-01T14:15:16.789", "07-01T12:15:16.789"),
            ("2030-07-01 14:15 America/New_York", "07-01T18:15:00.000"),
            ("2030-07-01 14:15:16 utc", "07-01T14:15:16.000"),
            ("2030-07-01T14:15:16.123456Z", "07-01T14:15:16.123"),
            ("2030-07-01 14:15:16 -0700", "07-01T21:15:16.000"),
            ("Mon, 1 Jul 2030 14:15:16 GMT", "07-01T14:15:16.000"),
            ("Mon Jul  1 14:15:16 UTC 2030", "07-01T14:15:16.000"),
            ("Mon Jul  1 02:15:16 PM UTC 2030", "07-01T14:15:16.000"),
            ("Mon 2030-07-01 14:15:16 UTC", "07-01T14:15:16.000"),
            ("2030-07-01 14:15:16-05", "07-01T19:15:16.000"),
            ("2030-10-27 02:30 +01:00", "10-27T01:30:00.000"),
            ("yesterday 14:05 +01:00", "11-01T13:05:00.000"),
            ("yesterday 2pm -0700", "11-01T21:00:00.000"),
            ("9:40 +02:00", "11-02T07:40:00.000"),
            ("9:40+02", "11-02T07:40:00.000"),
            ("@1893456000", "01-01T00:00:00.000"),
        ] {
            assert_eq!(parse(text), Ok(format!("2030-{utc}Z")), "{text}");
        }
    }

    #[test]
    fn unclear_times_are_rejected_with_the_reason() {
        for (text, reason) in [
            ("", "cannot read"),
            ("10 minutes", "cannot read"),
            ("10", "cannot read"),
            ("01/07/2030", "cannot read"),
            ("2030-07-01 14:15 CEST", "cannot read"),
            ("2030-07-01 14-05", "cannot read"),
            ("2030-07-01T14-05", "cannot read"),
            ("10:00-11:00", "cannot read"),
            ("Tue 2030-07-01 14:15:16 UTC", "cannot read"),
            ("2030-10-27 02:30", "daylight saving"),
            ("2030-03-31 02:30", "daylight saving"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(40), ..Default::default() })]

        #[test]
        fn a_printed_moment_is_read_back(ms in 0..1_900_000_000_000_u64) {
            let text = Moment(ms).to_string();
            prop_assert_eq!(parse(&text), Ok(text));
        }

        #[test]
        fn choices_are_read_back(choices in prop::collection::vec(any::<(u32, u64)>(), 0..3)) {
            let choices = Vec::from_iter(choices.into_iter().map(|it| (it.0, Moment(it.1))));
            let at = At { time: PLAUSIBLE_MIN, choices };
            let numbered = format!("{at}#2");
            prop_assert!(At::parse(&numbered).is_err());
            prop_assert_eq!(At::parse(&at.to_string()), Ok(at));
        }

        #[test]
        fn any_text_gives_a_moment_that_is_read_back_or_an_error(text in "[-0-9:+@ Tagohmsy.é]*") {
            if let Ok(moment) = parse(&text) {
                prop_assert_eq!(parse(&moment), Ok(moment));
            }
        }
    }
}
