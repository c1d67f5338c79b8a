//! How fresh a read has to be, as a request says it.

use std::time::Duration;

/// How fresh the answer to a read has to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadLevel {
    /// As if there were one SQLite that runs one transaction at a time: leadership is confirmed by
    /// a majority after the read was asked for.
    #[default]
    Linearizable,
    /// What is committed as far as this node knows, if it believes that it leads. While another
    /// leader was elected and this node has not heard of it, the answer may be old by about an
    /// election timeout.
    Leader,
    /// What this node has applied, whoever leads.
    Local {
        /// Not before this index of the log is applied; 0 for any. After a write,
        /// [`Status::commit`](crate::replica::Status::commit) is one at which it can be read.
        index_min: u64,
        /// Rejected if this node has not been up to date with a leader for longer than this. A
        /// spare never is. A leader sends a heartbeat every 50 ms if nothing is written.
        staleness_max: Option<Duration>,
    },
}

impl ReadLevel {
    /// What this node has applied, however old.
    pub const LOCAL: Self = Self::Local {
        index_min: 0,
        staleness_max: None,
    };

    /// Its code on the wire, and its two numbers: the least index, and the bound on staleness in
    /// ms.
    pub(crate) fn to_wire(self) -> [u64; 3] {
        match self {
            Self::Linearizable => [0, 0, NO_BOUND],
            Self::Leader => [1, 0, NO_BOUND],
            Self::Local {
                index_min,
                staleness_max,
            } => [2, index_min, staleness_max.map_or(NO_BOUND, milliseconds)],
        }
    }

    /// The level below `linearizable` with this code.
    pub(crate) fn of_wire([code, index_min, staleness_max_ms]: [u64; 3]) -> Option<Self> {
        let staleness_max =
            (staleness_max_ms != NO_BOUND).then(|| Duration::from_millis(staleness_max_ms));
        match code & CODE_MASK {
            1 => Some(Self::Leader),
            2 => Some(Self::Local {
                index_min,
                staleness_max,
            }),
            _ => None,
        }
    }
}

/// The bits of READ's `level` that are the level. The others are flags, as in OPEN.
pub(super) const CODE_MASK: u64 = u32::MAX as u64;

const NO_BOUND: u64 = u64::MAX;

/// As the protocol has a time.
pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(NO_BOUND)
}
