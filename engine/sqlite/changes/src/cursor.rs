//! Positions in a change stream.

use std::fmt;
use std::str::FromStr;

use ringlite_types::DatabaseId;
use xxhash_rust::xxh3::xxh3_64;

/// A position in a database's change stream, which is valid on every node. Store it as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ChangeCursor {
    /// Identifies the cluster, the database, the period in which capture was on, and the batch's
    /// epoch. It varies within a stream.
    #[doc(hidden)]
    pub stream: u64,
    /// The last batch before the position.
    #[doc(hidden)]
    pub batch: u64,
}

/// The error for a string that is not a [`ChangeCursor`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cursor looks like 5f0c2a9d41b7e863-17: pass one exactly as the stream returned it")]
pub struct InvalidCursor;

impl ChangeCursor {
    /// The position before the first batch. `nonce` is that of the database's configuration.
    #[doc(hidden)]
    pub fn origin(cluster: u64, database: DatabaseId, nonce: u32) -> Self {
        let parts = [cluster, database.0.0, nonce.into()].map(u64::to_le_bytes);
        Self {
            stream: xxh3_64(parts.as_flattened()),
            batch: 0,
        }
    }
}

impl fmt::Display for ChangeCursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}-{}", self.stream, self.batch)
    }
}

impl FromStr for ChangeCursor {
    type Err = InvalidCursor;

    /// Ignores surrounding whitespace, quotes and a byte order mark, as in a saved file.
    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let text = text.trim_matches(|it: char| it.is_whitespace() || "\"\u{feff}".contains(it));
        let (stream, batch) = text.split_once('-').ok_or(InvalidCursor)?;
        let cursor = Self {
            stream: u64::from_str_radix(stream, 16).map_err(|_| InvalidCursor)?,
            batch: batch.parse().map_err(|_| InvalidCursor)?,
        };
        let is_exact = cursor.to_string().eq_ignore_ascii_case(text);
        let is_valid = is_exact && i64::try_from(cursor.batch).is_ok();
        is_valid.then_some(cursor).ok_or(InvalidCursor)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..Default::default() })]

        #[test]
        fn a_saved_cursor_is_read_back(stream: u64, batch in 0..u64::MAX / 2) {
            let cursor = ChangeCursor { stream, batch };
            prop_assert_eq!(format!("\u{feff}\"{cursor}\"\r\n").parse(), Ok(cursor));
            prop_assert_eq!(cursor.to_string()[1..].parse::<ChangeCursor>(), Err(InvalidCursor));
        }
    }
}
