//! Exactly-once writes: the replicated table of their progress.
//!
//! `docs/internals/exactly-once.md` gives the design. The replica decides about each
//! attempt, and the SQL layer encodes the progress, which is opaque here.

mod record;
mod table;

pub use record::{Records, commit_note};
use ringlite_types::WriteTag;
pub use table::SavedWrites;
pub use table::{Lookup, WriteTable};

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
