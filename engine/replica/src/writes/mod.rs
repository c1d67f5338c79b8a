//! Exactly-once writes: their ids, and the replicated table of their progress.
//!
//! `docs/internals/exactly-once.md` gives the design. `clients/retries.rs` decides about each
//! attempt, and the SQL layer encodes the progress, which is opaque here.

mod allocator;
mod record;
mod table;
mod tag;

pub use allocator::{LogPosition, PendingWrite, WriteIds};
pub(crate) use record::Records;
pub use table::SavedWrites;
pub(crate) use table::{Lookup, WriteTable};
pub(crate) use tag::Owner;
pub use tag::{Attempt, StoredKey, WriteId, WriteTag};

/// Parses arbitrary bytes as a tag, a saved table and a payload section.
///
/// # Panics
/// If something that was parsed does not survive encoding.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    if let Some(tag) = WriteTag::from_bytes(bytes) {
        assert_eq!(tag.to_bytes(), bytes);
    }
    table::fuzz(bytes);
}

#[cfg(test)]
mod tests;
