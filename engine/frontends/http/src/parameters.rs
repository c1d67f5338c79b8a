//! Query string parsing.

use std::time::Duration;

use ringlite_protocol::position::Position;
use ringlite_router::BatchLevel;
use ringlite_types::{BatchUse, Nanoseconds};

/// The query parameters of a request. A flag is set if it is present, regardless of its value.
#[derive(Clone, Debug, Default)]
pub(super) struct Parameters(Vec<(String, String)>);

impl Parameters {
    /// # Errors
    /// A message for the client if a parameter is invalid.
    pub(super) fn of(query: &str) -> Result<Self, String> {
        let pairs = form_urlencoded::parse(query.as_bytes()).into_owned();
        let parameters = Self(pairs.collect());
        for name in ["timeout", "freshness", "db_timeout", "linearizable_timeout"] {
            if let Some(value) = parameters.get(name)
                && duration(value.strip_prefix('-').unwrap_or(value)).is_none()
            {
                let hint = if value.contains('M') {
                    ": write m for minutes, and ms for milliseconds"
                } else {
                    ""
                };
                return Err(format!("{name} is not a valid duration{hint}"));
            }
        }
        for name in ["retries", "trailing_logs"] {
            let value = parameters.get(name).map(str::parse::<i64>);
            if value.is_some_and(|value| value.is_err()) {
                return Err(format!("{name} is not a valid integer"));
            }
        }
        if parameters.has("max_rows") && parameters.rows_max().is_none() {
            return Err(format!("max_rows is not an integer from 0 to {}", u32::MAX));
        }
        if let Some(Err(error)) = parameters.get("after").map(str::parse::<Position>) {
            return Err(format!("after: {error}"));
        }
        if parameters.get("q") == Some("") {
            return Err("query parameter not set".into());
        }
        if parameters.has("freshness_strict") && !parameters.has("freshness") {
            return Err("freshness_strict requires freshness".into());
        }
        Ok(parameters)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let mut all = self.0.iter();
        let found = all.find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// The statement timeout, from `db_timeout`.
    pub(super) fn time_max(&self) -> Option<Nanoseconds> {
        let time = self.get("db_timeout").and_then(duration)?;
        u64::try_from(time.as_nanos()).ok().filter(|time| *time > 0)
    }

    /// The limit for the rows of each query of a Hrana request, from `max_rows`.
    pub(super) fn rows_max(&self) -> Option<u32> {
        self.get("max_rows")?.parse().ok()
    }

    /// The request timeout. JDBC sends a negative duration for "not set".
    pub(super) fn timeout(&self) -> Duration {
        const DEFAULT: Duration = Duration::from_secs(30);
        const MAX: Duration = Duration::from_secs(24 * 60 * 60);
        let time = self.get("timeout").and_then(duration);
        time.unwrap_or(DEFAULT).min(MAX)
    }

    /// The read consistency level. Writes always go to the leader.
    pub(super) fn level(&self, usage: BatchUse) -> BatchLevel {
        let level = self.get("level").unwrap_or_default();
        // As in rqlite, zero means no limit, and no data is fresh enough for a negative one.
        let freshness = self.get("freshness").and_then(|text| match duration(text) {
            Some(time) => Some(time).filter(|time| !time.is_zero()),
            None => Some(Duration::ZERO),
        });
        let is = |name| level.eq_ignore_ascii_case(name);
        let needs_leader = self.has("redirect");
        // The leader's data is as fresh as possible.
        let is_strict = self.has("freshness_strict") || is("strong") || is("linearizable");
        match self.get("after").and_then(|text| text.parse().ok()) {
            _ if usage == BatchUse::Execute || needs_leader && is_strict => BatchLevel::Leader,
            _ if is_strict => BatchLevel::Linearizable,
            Some(position) => BatchLevel::After {
                position,
                freshness,
            },
            None if is("none") => BatchLevel::Local { freshness },
            None if is("auto") => BatchLevel::OfRole {
                freshness,
                needs_leader,
            },
            None if needs_leader => BatchLevel::Leader,
            None => BatchLevel::Linearizable,
        }
    }

    /// The query string without the named parameters.
    pub(super) fn without(&self, names: &[&str]) -> String {
        let kept = self.0.iter().filter(|(name, _)| !names.contains(&&**name));
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(kept).finish()
    }
}

/// Parses a duration in Go's syntax: `1m30s`, `1.5h`, `300ms`.
fn duration(text: &str) -> Option<Duration> {
    const UNITS: [(&str, f64); 8] = [
        ("ns", 1e-9),
        ("us", 1e-6),
        ("µs", 1e-6),
        ("μs", 1e-6),
        ("ms", 1e-3),
        ("s", 1.0),
        ("m", 60.0),
        ("h", 3_600.0),
    ];
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let mut seconds = 0.0;
    while !rest.is_empty() || seconds == 0.0 {
        let is_number = |character: char| character.is_ascii_digit() || character == '.';
        let (number, tail) = rest.split_at(rest.find(|character| !is_number(character))?);
        let (unit, tail) = tail.split_at(tail.find(is_number).unwrap_or(tail.len()));
        let (_, factor) = UNITS.iter().find(|(known, _)| *known == unit)?;
        seconds += number.parse::<f64>().ok()? * factor;
        rest = tail;
        if rest.is_empty() {
            break;
        }
    }
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_use_go_syntax() {
        for (text, expected) in [
            ("300ms", Some(300)),
            ("1.5s", Some(1_500)),
            ("1m30s", Some(90_000)),
            ("0", Some(0)),
            ("0s", Some(0)),
            ("1h0m2ms", Some(3_600_002)),
            ("5", None),
            ("", None),
            ("-1s", None),
            ("1x", None),
            ("s", None),
            ("1.2.3s", None),
        ] {
            let found = duration(text).map(|found| found.as_millis());
            assert_eq!(found, expected, "{text:?}");
        }
    }

    #[test]
    fn flag_values_are_ignored_and_the_first_duplicate_wins() {
        let parameters = Parameters::of("pretty=false&level=none&level=strong&q=a%20b+c").unwrap();
        assert!(parameters.has("pretty"));
        assert_eq!(parameters.get("q"), Some("a b c"));
        let level = parameters.level(BatchUse::Query);
        assert_eq!(level, BatchLevel::Local { freshness: None });
        assert_eq!(parameters.level(BatchUse::Both), level);
        assert_eq!(parameters.level(BatchUse::Execute), BatchLevel::Leader);
        for wrong in [
            "timeout=5",
            "retries=x",
            "max_rows=-1",
            "q=",
            "freshness_strict",
            "after=7",
        ] {
            Parameters::of(wrong).unwrap_err();
        }
    }

    #[test]
    fn negative_and_zero_durations_mean_what_they_do_in_rqlite() {
        let negative = Parameters::of("timeout=-1s&db_timeout=-1s&level=none&freshness=-1s");
        let negative = negative.unwrap();
        assert_eq!(negative.timeout(), Parameters::default().timeout());
        assert_eq!(negative.time_max(), None);
        let freshness = Some(Duration::ZERO);
        assert_eq!(
            negative.level(BatchUse::Query),
            BatchLevel::Local { freshness }
        );
        let zero = Parameters::of("level=auto&freshness=0s").unwrap();
        let freshness = None;
        assert_eq!(
            zero.level(BatchUse::Query),
            BatchLevel::OfRole {
                freshness,
                needs_leader: false
            }
        );
    }

    proptest! {
        #[test]
        fn arbitrary_query_strings_do_not_panic(query in ".*") {
            drop(Parameters::of(&query));
        }

        #[test]
        fn durations_round_trip(seconds in 0u64..100_000, ms in 1u64..1_000) {
            let expected = Duration::from_millis(seconds * 1_000 + ms);
            let found = duration(&format!("{seconds}s{ms}ms")).unwrap();
            prop_assert!(found.abs_diff(expected) < Duration::from_micros(1));
        }
    }
}
