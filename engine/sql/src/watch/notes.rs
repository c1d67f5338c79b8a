//! The notes that attach a write's id and progress to its commits.

use std::sync::MutexGuard;

use ringlite_replica::writes::WriteId;
use ringlite_runtime::lock;
use ringlite_vfs::CommitNote;

use super::Watch;
use super::states::CommitPhase;

/// SQLite calls its progress handler after a commit, before the statement returns. A pause there
/// would delay the capture. The number is bounded because a few statements, such as
/// `PRAGMA optimize`, continue after a commit.
const GRACE_CHECKS: u8 = 64;

/// What the next commit of a connection is recorded as.
#[derive(Default)]
pub(super) struct Notes {
    /// The write that the connection runs, if it has an id.
    id: Option<WriteId>,
    /// The note of the last commit while it has no content, or that of the next commit if its
    /// content is already known.
    note: Option<CommitNote>,
}

impl Watch {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        lock(&self.notes)
    }

    /// Later commits belong to this write, or to none. [`Watch::complete_note`] must follow each.
    pub(in super::super) fn record_as(&self, id: Option<WriteId>) {
        *self.notes() = Notes { id, note: None };
        self.set_grace(0);
    }

    /// Later commits belong to this write, with progress that is known in advance.
    pub(in super::super) fn record_with(&self, id: WriteId, progress: &[u8]) {
        let note = CommitNote::default();
        note.complete(id.note(progress));
        *self.notes() = Notes {
            id: None,
            note: Some(note),
        };
    }

    /// Completes the note of the last commit, if one waits for its content, and so lets the commit
    /// be captured.
    pub(in super::super) fn complete_note(&self, progress: impl FnOnce() -> Vec<u8>) {
        let notes = &mut *self.notes();
        if let Some(id) = notes.id
            && let Some(note) = notes.note.take()
        {
            note.complete(id.note(&progress()));
            self.set_grace(0);
        }
    }

    /// The note for a commit that has just been made. All databases of a joint commit get the same.
    pub(super) fn note_for_commit(&self) -> Option<CommitNote> {
        let notes = &mut *self.notes();
        let note = match notes.id {
            Some(_) => notes.note.get_or_insert_default(),
            None => notes.note.as_mut()?,
        };
        self.set_grace(GRACE_CHECKS);
        Some(note.clone())
    }

    fn set_grace(&self, checks: u8) {
        self.commit_phase.set(match self.commit_phase.get() {
            CommitPhase::Outside(_) => CommitPhase::Outside(checks),
            CommitPhase::Joint(_) => CommitPhase::Joint(checks),
        });
    }
}
