//! Tracks whether the format level of the log allows compressed records.

use ringlite_raft::{Configuration, Entry, EntryKind, FormatLevel, LogIndex};

/// Tracks whether the log has permanently reached [`FormatLevel::COMPRESSION`]: the configuration
/// that sets the level is both durable and committed, so no truncation can remove it.
#[derive(Clone, Copy, Debug, Default)]
pub struct LevelTracker {
    /// The first configuration with that level; 0 if it precedes the log.
    raised_at: Option<LogIndex>,
    commit: LogIndex,
}

impl LevelTracker {
    /// For an empty log whose base has this configuration.
    pub fn new(base: &Configuration) -> Self {
        Self {
            raised_at: allows_compression(base).then_some(LogIndex::ZERO),
            commit: LogIndex::ZERO,
        }
    }

    /// Records an appended entry, and the commit index at that time.
    pub fn append(&mut self, entry: &Entry, commit: LogIndex) {
        self.commit = self.commit.max(commit);
        if self.raised_at.is_none()
            && entry.kind == EntryKind::Configuration
            && Configuration::decode(entry.payload.clone()).is_ok_and(|it| allows_compression(&it))
        {
            self.raised_at = Some(entry.index);
        }
    }

    /// Records that the entries from this index on are removed.
    pub fn truncate(&mut self, from: LogIndex) {
        self.raised_at = self.raised_at.filter(|index| *index < from);
    }

    /// Whether a log that is durable up to this index may have compressed records.
    pub fn is_reached(&self, durable: LogIndex) -> bool {
        self.raised_at
            .is_some_and(|index| index <= durable.min(self.commit))
    }
}

fn allows_compression(configuration: &Configuration) -> bool {
    configuration.format_level() >= FormatLevel::COMPRESSION
}
