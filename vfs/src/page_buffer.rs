//! Buffers the pages of an incoming transaction. Those that exceed the memory limit are written to
//! a file by a dedicated thread, so that the event loop does not wait for the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use crate::background::spawn_aside;
use crate::error::VfsError;
use crate::large::Staged;
use crate::page::{Page, PageNumber};

/// The maximum number of chunks that wait to be written. A follower applies nothing while there are
/// any, so they accumulate only during a replay or with a large backlog. The event loop then
/// blocks.
const CHUNKS_QUEUED_MAX: usize = 64;

type Pages = Vec<(PageNumber, Page)>;

/// Pages that have arrived before their commit.
pub struct PageBuffer(State);

enum State {
    /// An error is reported only at the end, because the transaction may still be aborted.
    InMemory(Result<Staged, VfsError>),
    Spilling {
        chunks: SyncSender<Pages>,
        queued: Arc<AtomicUsize>,
        writer: JoinHandle<Result<Staged, VfsError>>,
    },
}

impl PageBuffer {
    /// A buffer that begins with these pages.
    pub fn of(staged: Staged) -> Self {
        Self(State::InMemory(Ok(staged)))
    }

    /// Adds pages.
    #[must_use]
    pub fn with(self, pages: Pages) -> Self {
        Self(self.0.add(pages))
    }

    /// Whether chunks are waiting to be written. False if the writer has failed.
    pub fn has_queued(&self) -> bool {
        matches!(&self.0, State::Spilling { queued, writer, .. }
            if queued.load(Ordering::Relaxed) > 0 && !writer.is_finished())
    }

    /// Waits for the last chunks, and returns all pages. Fails if one could not be written.
    pub fn finish(self) -> Result<Staged, VfsError> {
        match self.0 {
            State::InMemory(staged) => staged,
            State::Spilling { chunks, writer, .. } => {
                drop(chunks);
                let panicked = |_| Err(no_thread(std::io::Error::other("it panicked")));
                writer.join().unwrap_or_else(panicked)
            }
        }
    }
}

impl State {
    fn add(self, pages: Pages) -> Self {
        match self {
            Self::InMemory(Ok(mut staged)) if staged.has_memory_for(pages.len()) => {
                Self::InMemory(staged.add(pages).map(|()| staged))
            }
            Self::InMemory(Ok(staged)) => Self::spill(staged).add(pages),
            Self::InMemory(Err(_)) => self,
            Self::Spilling {
                ref chunks,
                ref queued,
                ..
            } => {
                queued.fetch_add(1, Ordering::Relaxed);
                // A writer that has failed accepts no more chunks.
                drop(chunks.send(pages));
                self
            }
        }
    }

    fn spill(mut staged: Staged) -> Self {
        let (chunks, incoming) = sync_channel(CHUNKS_QUEUED_MAX);
        let queued = Arc::new(AtomicUsize::new(0));
        let remaining = Arc::clone(&queued);
        let write = move || {
            let written = incoming.iter().try_for_each(|pages| {
                staged.add(pages)?;
                remaining.fetch_sub(1, Ordering::Relaxed);
                Ok(())
            });
            // An error removes the file immediately, because the log may need the space.
            written.map(|()| staged).inspect_err(|error: &VfsError| {
                tracing::error!("{error}: this node stops if the transaction is committed");
            })
        };
        let span = tracing::Span::current();
        match spawn_aside("ringlite-stage", move || span.in_scope(write)) {
            Ok(writer) => Self::Spilling {
                chunks,
                queued,
                writer,
            },
            Err(source) => Self::InMemory(Err(no_thread(source))),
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
