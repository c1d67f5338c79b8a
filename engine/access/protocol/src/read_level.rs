//! Read consistency levels.

use std::time::Duration;

use super::position::Position;

/// The consistency level of a read.
///
/// ```no_run
/// use std::time::Duration;
///
/// use ringlite::ReadLevel;
///
/// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
/// // Read from this node's copy, unless it is more than a second out of date.
/// let level = ReadLevel::Local {
///     index_min: 0,
///     staleness_max: Some(Duration::from_secs(1)),
/// };
/// let pets = database.query_with(level, "SELECT name FROM pets", ())?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadLevel {
    /// Sees every write that was acknowledged before the read started. The leader first confirms
    /// its leadership with a quorum, unless it holds a lease. A follower then reads its own copy.
    #[default]
    Linearizable,
    /// Reads committed data on a node that believes it is the leader. If another leader was elected
    /// unnoticed, the result can be stale by about an election timeout.
    Leader,
    /// Reads what this node has applied, even without a leader. The result can be stale.
    Local {
        /// Waits until this log index is applied; 0 does not wait. To read your own write, prefer
        /// [`ReadLevel::After`].
        index_min: u64,
        /// Rejects the read if this node has not been up to date with a leader for this long. A
        /// spare is never up to date. An idle leader sends a heartbeat every 50 ms by default.
        staleness_max: Option<Duration>,
    },
    /// Sees every write up to a position: read-your-writes on any node. A node that has applied the
    /// position reads its own copy without contacting the leader. Otherwise the read is
    /// linearizable. A position of another cluster or shard is an error.
    After(Position),
}

impl ReadLevel {
    /// The level `local`, without a minimum index or a staleness bound.
    pub const LOCAL: Self = Self::Local {
        index_min: 0,
        staleness_max: None,
    };

    /// The wire form: a code, the minimum index, and the staleness bound in ms. A position has its
    /// cluster in place of the bound, and its shard in the higher bits of the code.
    #[doc(hidden)]
    pub fn to_wire(self) -> [u64; 3] {
        match self {
            Self::Linearizable => [0, 0, NO_BOUND],
            Self::Leader => [1, 0, NO_BOUND],
            Self::Local {
                index_min,
                staleness_max,
            } => [2, index_min, staleness_max.map_or(NO_BOUND, milliseconds)],
            Self::After(at) => [3 | u64::from(at.shard) << SHARD_SHIFT, at.index, at.cluster],
        }
    }

    /// Decodes the wire form of a level weaker than `linearizable`. Returns `None` for any other
    /// code.
    #[doc(hidden)]
    pub fn of_wire([code, index_min, staleness_max_ms]: [u64; 3]) -> Option<Self> {
        let staleness_max =
            (staleness_max_ms != NO_BOUND).then(|| Duration::from_millis(staleness_max_ms));
        match code & CODE_MASK {
            1 => Some(Self::Leader),
            2 => Some(Self::Local {
                index_min,
                staleness_max,
            }),
            code if code & 0xff == 3 => Some(Self::After(Position {
                cluster: staleness_max_ms,
                shard: (code >> SHARD_SHIFT) as u32,
                index: index_min,
            })),
            _ => None,
        }
    }
}

/// The bits of READ's `level` that are the level. The others are flags, as in OPEN.
pub(super) const CODE_MASK: u64 = u32::MAX as u64;

const SHARD_SHIFT: u32 = 8;
const NO_BOUND: u64 = u64::MAX;

/// A duration in the protocol's unit, saturating at `u64::MAX`.
pub fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(NO_BOUND)
}
