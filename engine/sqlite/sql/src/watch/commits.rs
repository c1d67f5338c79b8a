//! A connection's commits, and the notes that attach a write's id and progress to them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use ringlite_entries::writes::commit_note;
use ringlite_os::lock;
use ringlite_types::WriteId;
use ringlite_vfs::CommitNote;

use super::atomic_enum::{AtomicEnum, Byte};

/// SQLite calls its progress handler after a commit, before the statement returns. A pause there
/// would delay the capture. The number is bounded because a few statements, such as
/// `PRAGMA optimize`, continue after a commit.
const GRACE_CHECKS: u8 = 64;

/// Where a run is relative to a commit. Each state has the number of checks that remain after the
/// commit, and that neither pause nor stop the run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommitPhase {
    Outside(u8),
    /// In a commit to several databases, the run does not pause or stop at all.
    Joint(u8),
}

impl Byte for CommitPhase {
    fn encode(self) -> u8 {
        match self {
            Self::Outside(grace) => grace << 1,
            Self::Joint(grace) => grace << 1 | 1,
        }
    }

    fn decode(byte: u8) -> Self {
        match byte & 1 {
            0 => Self::Outside(byte >> 1),
            _ => Self::Joint(byte >> 1),
        }
    }
}

/// What the next commit of a connection is recorded as.
#[derive(Default)]
struct Notes {
    /// The write that the connection runs, if it has an id.
    id: Option<WriteId>,
    /// The note of the last commit while it has no content, or that of the next commit if its
    /// content is already known.
    note: Option<CommitNote>,
}

/// Counts and labels a connection's commits, and shields them from pauses and stops.
#[derive(Default)]
pub(crate) struct Commits {
    phase: AtomicEnum<CommitPhase>,
    count: AtomicU64,
    /// Whether SQL that an extension runs has committed within a read-only statement.
    has_unannounced: AtomicBool,
    notes: Mutex<Notes>,
}

impl Commits {
    /// The number of commits that the connection has made.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether the run has committed although none of its statements was known to write.
    pub(crate) fn take_unannounced(&self) -> bool {
        let has_one = self.has_unannounced.load(Ordering::Relaxed);
        self.has_unannounced.store(false, Ordering::Relaxed);
        has_one
    }

    /// Marks the start or the end of a commit to several databases. In between, the run neither
    /// pauses nor stops, because other sessions on this event loop would block until its end.
    /// SQLite also calls the progress handler after a COMMIT has taken effect, before it returns.
    pub(crate) fn set_committing(&self, is_committing: bool) {
        let (CommitPhase::Outside(grace) | CommitPhase::Joint(grace)) = self.phase.get();
        self.phase.set(if is_committing {
            CommitPhase::Joint(grace)
        } else {
            CommitPhase::Outside(grace)
        });
    }

    pub(super) fn is_committing(&self) -> bool {
        matches!(self.phase.get(), CommitPhase::Joint(_))
    }

    /// Whether this check must neither pause nor stop the run. It uses up one check of the grace.
    pub(super) fn skip_check(&self) -> bool {
        match self.phase.get() {
            CommitPhase::Outside(0) => false,
            CommitPhase::Outside(grace) => {
                self.phase.set(CommitPhase::Outside(grace - 1));
                true
            }
            CommitPhase::Joint(_) => true,
        }
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        lock(&self.notes)
    }

    /// Later commits belong to this write, or to none. [`Self::complete_note`] must follow each.
    pub(crate) fn record_as(&self, id: Option<WriteId>) {
        *self.notes() = Notes { id, note: None };
        self.set_grace(0);
    }

    /// Later commits belong to this write, with progress that is known in advance.
    pub(crate) fn record_with(&self, id: WriteId, progress: &[u8]) {
        let note = CommitNote::default();
        note.complete(commit_note(id, progress));
        *self.notes() = Notes {
            id: None,
            note: Some(note),
        };
    }

    /// Completes the note of the last commit, if one waits for its content, and so lets the commit
    /// be captured.
    pub(crate) fn complete_note(&self, progress: impl FnOnce() -> Vec<u8>) {
        let notes = &mut *self.notes();
        if let Some(id) = notes.id
            && let Some(note) = notes.note.take()
        {
            note.complete(commit_note(id, &progress()));
            self.set_grace(0);
        }
    }

    /// Counts a commit that has just been made, and returns its note. All databases of a joint
    /// commit get the same.
    pub(super) fn note_commit(&self, is_announced: bool) -> Option<CommitNote> {
        self.count.store(self.count() + 1, Ordering::Relaxed);
        if !is_announced {
            self.has_unannounced.store(true, Ordering::Relaxed);
        }
        let notes = &mut *self.notes();
        let note = match notes.id {
            Some(_) => notes.note.get_or_insert_default(),
            None => notes.note.as_mut()?,
        };
        self.set_grace(GRACE_CHECKS);
        Some(note.clone())
    }

    fn set_grace(&self, checks: u8) {
        self.phase.set(match self.phase.get() {
            CommitPhase::Outside(_) => CommitPhase::Outside(checks),
            CommitPhase::Joint(_) => CommitPhase::Joint(checks),
        });
    }
}
