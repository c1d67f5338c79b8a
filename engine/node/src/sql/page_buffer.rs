//! Buffers the pages of an incoming transaction. Those that exceed the memory limit are written to
//! a file by a dedicated thread, so that the event loop does not wait for the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use ringlite_vfs::{Page, PageNumber, Staged, VfsError, spawn_aside};

/// Pieces on the way to the file. A follower applies nothing while there are any, so there are
/// many only during a replay or with a large backlog. The core then waits.
const PIECES_QUEUED_MAX: usize = 64;

type Pages = Vec<(PageNumber, Page)>;

/// Pages that have come ahead of their commit.
pub(super) enum PageBuffer {
    /// An error is told only at the end: until then the transaction may yet be given up.
    Here(Result<Staged, VfsError>),
    Away {
        pieces: SyncSender<Pages>,
        queued: Arc<AtomicUsize>,
        writer: JoinHandle<Result<Staged, VfsError>>,
    },
}

impl PageBuffer {
    pub(super) fn of(staged: Staged) -> Self {
        Self::Here(Ok(staged))
    }

    /// With more pages.
    pub(super) fn add(self, pages: Pages) -> Self {
        match self {
            Self::Here(Ok(mut staged)) if staged.has_memory_for(pages.len()) => {
                Self::Here(staged.add(pages).map(|()| staged))
            }
            Self::Here(Ok(staged)) => Self::leave(staged).add(pages),
            Self::Here(Err(_)) => self,
            Self::Away {
                ref pieces,
                ref queued,
                ..
            } => {
                queued.fetch_add(1, Ordering::Relaxed);
                // A writer that has failed takes nothing any more.
                drop(pieces.send(pages));
                self
            }
        }
    }

    fn leave(mut staged: Staged) -> Self {
        let (pieces, incoming) = sync_channel(PIECES_QUEUED_MAX);
        let queued = Arc::new(AtomicUsize::new(0));
        let left = Arc::clone(&queued);
        let write = move || {
            let written = incoming.iter().try_for_each(|pages| {
                staged.add(pages)?;
                left.fetch_sub(1, Ordering::Relaxed);
                Ok(())
            });
            // The file goes at once: the log may need the room.
            written.map(|()| staged).inspect_err(|error: &VfsError| {
                error!("{error}: this node stops if the transaction is committed");
            })
        };
        let span = tracing::Span::current();
        match spawn_aside("ringlite-stage", move || span.in_scope(write)) {
            Ok(writer) => Self::Away {
                pieces,
                queued,
                writer,
            },
            Err(source) => Self::Here(Err(no_thread(source))),
        }
    }

    /// Whether pieces are on the way to the file. A writer that has failed has none.
    pub(super) fn has_queued(&self) -> bool {
        matches!(self, Self::Away { queued, writer, .. }
            if queued.load(Ordering::Relaxed) > 0 && !writer.is_finished())
    }

    /// All that has arrived. It waits for the last pieces.
    pub(super) fn finish(self) -> Result<Staged, VfsError> {
        match self {
            Self::Here(staged) => staged,
            Self::Away { pieces, writer, .. } => {
                drop(pieces);
                let panicked = |_| Err(no_thread(std::io::Error::other("it panicked")));
                writer.join().unwrap_or_else(panicked)
            }
        }
    }
}

fn no_thread(source: std::io::Error) -> VfsError {
    VfsError::Io {
        operation: "start a thread for",
        path: "a large transaction".into(),
        source,
    }
}
