//! Positions in the WAL, ordered across rollbacks and restarts.

use std::fmt;

/// A place in the life of an in-memory WAL. Every commit has a greater one than all commits before
/// it, also across a roll-back or a restart of the WAL, because each begins a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WalPosition {
    /// Our own counter of roll-backs and restarts of the WAL, from 1. SQLite's salts would not do:
    /// its first writer in an empty WAL draws new ones.
    pub generation: u64,
    /// The number of frames that the WAL holds there (`mxFrame` in walformat.html); 0 if empty.
    pub frame: u32,
}

impl fmt::Display for WalPosition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "generation {}, frame {}",
            self.generation, self.frame
        )
    }
}
