//! The position of a write in a shard's log, and its text form.

use std::fmt;
use std::str::FromStr;

use ringlite_types::Error;

/// A point in the history of a shard: its cluster, its number and a log index.
///
/// A read at [`ReadLevel::After`](crate::read_level::ReadLevel::After) sees all writes up to
/// it, on any node. Its text form is safe in URLs, headers and cookies.
///
/// ```no_run
/// use ringlite::ReadLevel;
///
/// # fn example(here: &ringlite::Database, there: &ringlite::Database) -> ringlite::Result<()> {
/// here.execute("INSERT INTO pets (name) VALUES ('Rex')", ())?;
/// let cookie = here.position()?.to_string();
/// let pets = there.query_with(ReadLevel::After(cookie.parse()?), "SELECT * FROM pets", ())?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Position {
    #[doc(hidden)]
    pub cluster: u64,
    #[doc(hidden)]
    pub shard: u32,
    #[doc(hidden)]
    pub index: u64,
}

impl Position {
    /// The lower 64 bits of the cluster's id.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// The number of the shard.
    pub fn shard(&self) -> u32 {
        self.shard
    }

    /// The log index. Of two positions in one shard, the higher index includes the other.
    pub fn index(&self) -> u64 {
        self.index
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}-{}-{}", self.cluster, self.shard, self.index)
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || {
            let (cluster, rest) = text.trim().split_once('-')?;
            let (shard, index) = rest.split_once('-')?;
            Some(Self {
                cluster: u64::from_str_radix(cluster, 16).ok()?,
                shard: shard.parse().ok()?,
                index: index.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            Error::misuse(
                rusqlite::ffi::SQLITE_MISUSE,
                "the position is invalid: pass the CLUSTER-SHARD-INDEX that a write has returned",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_text_form_has_three_parts() {
        let position: Position = " 00000000000000aB-2-30\n".parse().unwrap();
        assert_eq!(position.to_string(), "00000000000000ab-2-30");
        for invalid in [
            "",
            "30",
            "ab-30",
            "ab-2-",
            "ab-2-30-1",
            "xy-2-30",
            "ab--2-30",
        ] {
            invalid.parse::<Position>().unwrap_err();
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn positions_round_trip(cluster: u64, shard: u32, index: u64, junk in "[-+0-9a-g ]{0,9}") {
            let position = Position { cluster, shard, index };
            prop_assert_eq!(position.to_string().parse(), Ok(position));
            if let Ok(parsed) = junk.parse::<Position>() {
                prop_assert_eq!(parsed.to_string().parse(), Ok(parsed));
            }
        }
    }
}
