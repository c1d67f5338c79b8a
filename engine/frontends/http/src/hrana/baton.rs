//! Batons, the tokens with which clients continue their streams.
//!
//! A baton carries the counts of a stream that has no other state, so that any leader can continue
//! that stream. It has the form `HEX-NUMBER-STATE`, with 128 and 64 bits:
//!
//! | field | bits, from the highest |
//! |---|---|
//! | `HEX` | the stream's id (64), `last_insert_rowid()` (64) |
//! | `NUMBER` | 1 if it has counts (1), `total_changes()` (30), `changes()` (21), serial (12) |

use std::fmt;
use std::str::FromStr;

use ringlite_types::SessionCounts;

use super::errors::Problem;

/// The number of values in each part of `NUMBER`.
pub(super) const SERIALS: u64 = 1 << 12;
const CHANGES: u64 = 1 << 21;
const TOTALS: u64 = 1 << 30;
/// Set unless all counts are 0.
const HAS_COUNTS: u64 = SERIALS * CHANGES * TOTALS;

/// The client's token for the next request of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Baton {
    /// Random, so that it cannot be guessed.
    pub(super) id: u64,
    /// The number of the request, modulo [`SERIALS`].
    pub(super) serial: u64,
    /// A client that lies about it affects only its own stream.
    pub(super) state: State,
}

/// What the last request has left in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Only these counts, so a new stream continues this one if it has ended.
    Replaceable(SessionCounts),
    InTransaction,
    /// Stored SQL, PRAGMAs, temporary tables, or counts that are too large for a baton.
    Other,
}

impl State {
    /// The state of a stream that has nothing but its counts.
    pub(super) fn with_counts(counts: SessionCounts) -> Self {
        let (changes, total) = counts.changes;
        if changes.cast_unsigned() < CHANGES && total.cast_unsigned() < TOTALS {
            Self::Replaceable(counts)
        } else {
            Self::Other
        }
    }
}

impl fmt::Display for Baton {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, counts) = match self.state {
            State::Replaceable(counts) => ('c', counts),
            State::InTransaction => ('t', SessionCounts::default()),
            State::Other => ('s', SessionCounts::default()),
        };
        let mut number = self.serial;
        if counts != SessionCounts::default() {
            let (changes, total) = counts.changes;
            number +=
                HAS_COUNTS + (total.cast_unsigned() * CHANGES + changes.cast_unsigned()) * SERIALS;
        }
        let (id, rowid) = (self.id, counts.last_insert_rowid);
        write!(out, "{id:016x}{rowid:016x}-{number}-{state}")
    }
}

impl FromStr for Baton {
    type Err = Problem;

    fn from_str(text: &str) -> Result<Self, Problem> {
        let parse = || {
            let (hex, rest) = text.split_once('-')?;
            let (number, state) = rest.split_once('-')?;
            let hex = u128::from_str_radix(hex, 16).ok()?;
            let number: u64 = number.parse().ok()?;
            let counts = number.checked_sub(HAS_COUNTS).map(|packed| {
                let (changes, total) = (packed / SERIALS % CHANGES, packed / SERIALS / CHANGES);
                SessionCounts {
                    last_insert_rowid: (hex as u64).cast_signed(),
                    changes: (changes.cast_signed(), total.cast_signed()),
                }
            });
            Some(Self {
                id: (hex >> u64::BITS) as u64,
                serial: number % SERIALS,
                state: match state {
                    "c" => State::Replaceable(counts.unwrap_or_default()),
                    "t" => State::InTransaction,
                    "s" => State::Other,
                    _ => return None,
                },
            })
        };
        let message = "the baton is invalid: send that of the last response, or null";
        parse().ok_or_else(|| Problem::new("BATON_INVALID", message))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn a_baton_keeps_the_counts_that_fit_in_its_syntax(
            id: u64,
            serial in 0..SERIALS,
            last_insert_rowid: i64,
            changes in (0..3_i64 << 20, 0..3_i64 << 29),
        ) {
            let state = State::with_counts(SessionCounts { last_insert_rowid, changes });
            let baton = Baton { id, serial, state };
            let text = baton.to_string();
            prop_assert_eq!(text.parse().ok(), Some(baton));
            let fields = Vec::from_iter(text.split('-'));
            prop_assert!(u128::from_str_radix(fields[0], 16).is_ok());
            prop_assert!(fields[1].parse::<u64>().is_ok());
            let fits = changes.0 < 1 << 21 && changes.1 < 1 << 30;
            prop_assert_eq!(&fields[2..], [if fits { "c" } else { "s" }]);
        }
    }
}
