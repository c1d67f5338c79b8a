//! The version of the formats that a cluster writes.

/// The set of features that nodes may use in the log and in messages. Each level extends the
/// previous one.
///
/// A cluster is at one level, which is stored in its configuration, and only rises. A node accepts
/// no configuration above its own level, and so never meets an entry that it cannot read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FormatLevel(pub u16);

impl FormatLevel {
    /// The highest level that this version supports. `docs/FORMAT.md` describes each level.
    pub const NEWEST: FormatLevel = FormatLevel(11);
    /// The lowest level at which this version serves clients, and that its peers must support. The
    /// levels below occur only in stored data.
    pub const OLDEST_SERVED: FormatLevel = FormatLevel(10);
    /// The first level at which a configuration may have settings.
    pub const SETTINGS: FormatLevel = FormatLevel(4);
    /// The first level at which the log may have compressed records.
    pub const COMPRESSION: FormatLevel = FormatLevel(5);
    /// The first level at which the log records the ids of writes.
    pub const WRITE_IDS: FormatLevel = FormatLevel(6);
    /// The level at which the log has a digest of each database's content.
    pub const CONTENT_DIGESTS: FormatLevel = FormatLevel(10);
    /// The first level at which each database stores its own idempotency keys.
    pub const KEY_TABLES: FormatLevel = FormatLevel(11);
    /// The first level at which every member can serve procedure calls and atomic batches.
    pub const PROCEDURES: FormatLevel = FormatLevel(11);
}

impl std::fmt::Display for FormatLevel {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(formatter)
    }
}
