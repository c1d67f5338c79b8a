//! Positions in the WAL, ordered across rollbacks and restarts.

use std::fmt;

/// A position in the history of an in-memory WAL. Every commit has a greater one than all earlier
/// commits, even across a rollback or a WAL restart, because each of those begins a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WalPosition {
    /// Counts the rollbacks and restarts of the WAL, from 1. SQLite's salts cannot serve for this,
    /// because its first writer in an empty WAL chooses new random ones.
    pub generation: u64,
    /// The number of frames in the WAL at this position (`mxFrame` in walformat.html); 0 if it is
    /// empty.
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
