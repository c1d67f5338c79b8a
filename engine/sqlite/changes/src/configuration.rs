//! The tables that a database captures, their retention, and the PRAGMAs that set both.

use std::hash::{BuildHasher as _, RandomState};

use bytesize::{ByteSize, GIB};
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use serde::{Deserialize, Serialize};

use super::ChangeCursor;

/// The capture settings of a database, stored as JSON in row 0 of the reserved table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// Random, so that cursors do not outlive a period without capture.
    pub nonce: u32,
    /// The captured tables. `None` for all tables, including future ones.
    pub tables: Option<Vec<String>>,
    /// The size limit for the retained batches.
    pub retention_bytes: u64,
    /// The age limit for the retained batches.
    pub retention_ms: u64,
}

impl Default for Configuration {
    fn default() -> Self {
        Self {
            // The keys of the hasher come from the operating system.
            nonce: RandomState::new().hash_one(()) as u32,
            tables: None,
            retention_bytes: GIB,
            retention_ms: 24 * 60 * 60 * 1000,
        }
    }
}

impl Configuration {
    /// Whether a table is captured.
    pub fn captures(&self, table: &str) -> bool {
        let is_listed = |names: &Vec<String>| names.iter().any(|it| it.eq_ignore_ascii_case(table));
        self.tables.as_ref().is_none_or(is_listed)
    }
}

/// A PRAGMA about the change stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Captures these tables, or all.
    Capture(Option<Vec<String>>),
    /// Turns capture off.
    Stop,
    /// Changes the retention. A limit that is `None` stays as it is.
    Retain {
        /// The size limit.
        bytes: Option<u64>,
        /// The age limit.
        ms: Option<u64>,
    },
    /// Records how far the webhook has delivered.
    Delivered(ChangeCursor),
    /// Records the webhook's report, which is a JSON object.
    Reported(String),
}

const CAPTURE: &str = "capture_changes";
const RETENTION: &str = "change_retention";
/// The PRAGMA with which the webhook records its progress.
pub const DELIVERED: &str = "changes_delivered";

impl Command {
    /// Whether a PRAGMA is about the change stream.
    pub fn is_pragma(name: &str) -> bool {
        is_one_of(name, &[CAPTURE, RETENTION, DELIVERED])
    }

    /// Parses one of the PRAGMAs about the change stream.
    ///
    /// # Errors
    /// The value is invalid. The message describes the valid ones.
    pub fn parse(name: &str, value: Option<&str>) -> Result<Self, String> {
        let value = value.unwrap_or_default();
        let (parsed, expected) = match name.to_ascii_lowercase().as_str() {
            CAPTURE => (
                tables(value),
                "'*', a list such as 'orders, \"order items\"', or OFF",
            ),
            RETENTION => (
                retention(value),
                "a size, a time or both, such as '1GiB, 24h' (for M, write MB, m or months)",
            ),
            _ if value.starts_with('{') => return Ok(Self::Reported(value.into())),
            _ => (value.parse().ok().map(Self::Delivered), "a cursor"),
        };
        parsed.ok_or_else(|| {
            format!(
                "set PRAGMA {name} to {expected}; the current settings are in the row with id 0 of \
                 {}",
                super::TABLE
            )
        })
    }
}

fn tables(value: &str) -> Option<Command> {
    let words: Vec<_> = tokens(value).collect();
    match words[..] {
        [word] if is_one_of(word, &["off", "false", "no", "0"]) => return Some(Command::Stop),
        [word] if is_one_of(word, &["*", "on", "true", "yes", "1"]) => {
            return Some(Command::Capture(None));
        }
        _ => {}
    }
    let names = words.split(|word| *word == ",").map(|name| match name {
        [name] => Some(unquoted(name)),
        _ => None,
    });
    Some(Command::Capture(Some(names.collect::<Option<_>>()?)))
}

fn retention(value: &str) -> Option<Command> {
    let (mut bytes, mut ms) = (None, None);
    for part in value.split(',').map(str::trim) {
        let (limit, number) = match part.ends_with(['b', 'B']) {
            true => (&mut bytes, part.parse::<ByteSize>().ok()?.as_u64()),
            // `500M` would be months.
            false if part.ends_with('M') => return None,
            false => {
                let time = humantime::parse_duration(part).ok()?;
                if let Some(warning) = ringlite_os::duration_units::months_warning(part) {
                    warn!("PRAGMA {RETENTION}: {warning}");
                }
                (&mut ms, u64::try_from(time.as_millis()).ok()?)
            }
        };
        if number == 0 || limit.replace(number).is_some() {
            return None;
        }
    }
    Some(Command::Retain { bytes, ms })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use ringlite_syntax::literal::quoted;

    use super::*;

    #[test]
    fn retention_takes_a_size_and_a_time_in_any_order() {
        let parse = |value| Command::parse("Change_Retention", Some(value)).ok();
        let retain = |bytes, ms| Some(Command::Retain { bytes, ms });
        assert_eq!(parse("10m"), retain(None, Some(600_000)));
        assert_eq!(
            parse(" 2 days,1 kib "),
            retain(Some(1024), Some(172_800_000))
        );
        for invalid in ["", "5", "500M", "0B", "1h, 2h", "1GiB 1h"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..Default::default() })]

        #[test]
        fn quoted_names_are_read_back(names in prop::collection::vec("off|[a \",*'é]{1,4}", 1..4)) {
            let list = Vec::from_iter(names.iter().map(|name| quoted(name))).join(" , ");
            let parsed = Command::parse(CAPTURE, Some(&list));
            prop_assert_eq!(parsed, Ok(Command::Capture(Some(names))));
            let trailing_comma = format!("{list},");
            prop_assert!(Command::parse(CAPTURE, Some(&trailing_comma)).is_err());
        }
    }
}
