//! Keys, versions and listings, which both kinds of store share.

use crate::error::StoreError;

/// The size limit of `load` and `swap`, and of other responses that are held in memory.
pub(crate) const SMALL_OBJECT_BYTES_MAX: u64 = 256 << 20;

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// The key, relative to the listed directory.
    pub key: String,
    /// The stored size, including the overhead of encryption.
    pub bytes: u64,
}

/// Identifies the stored bytes of an object. Equal bytes may have equal versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version(pub(crate) String);

/// A new object that becomes visible on commit. Dropping it discards the content.
pub(crate) trait Upload {
    fn append(&mut self, bytes: &[u8]) -> Result<(), StoreError>;
    fn commit(self: Box<Self>) -> Result<(), StoreError>;
}

/// Temporary files, lock files and probes have a `~` in their names, so they are never keys.
pub(crate) fn is_key(key: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_%".contains(&byte);
    key.split('/')
        .all(|segment| !matches!(segment, "" | "." | "..") && segment.bytes().all(is_allowed))
}
