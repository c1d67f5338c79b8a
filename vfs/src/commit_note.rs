//! Commit notes: data that is captured atomically with the pages of a commit.

use std::sync::{Arc, OnceLock};

/// Bytes that a [`Companion`](crate::Companion) attaches to a commit. Clones share the content.
///
/// The content may be set after the commit, so that it can hold the statement's result. Until then
/// nothing of that database is captured.
#[derive(Clone, Debug, Default)]
pub struct CommitNote(Arc<OnceLock<Vec<u8>>>);

impl CommitNote {
    /// Sets the content, unless it is already set.
    pub fn complete(&self, content: Vec<u8>) {
        drop(self.0.set(content));
    }

    /// The content, which every captured note has.
    pub fn content(&self) -> Option<&[u8]> {
        self.0.get().map(Vec::as_slice)
    }
}
