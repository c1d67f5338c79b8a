//! The VFS's callbacks into a running statement: after every few hundred pages, and before a large
//! commit.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use ringlite_os::lock;
use ringlite_replica::request::StopReason;
use ringlite_vfs::{CommitNote, Companion, LargeCommit, Progress, Refusal, Verdict};

use super::Watch;

/// How often a blocked thread checks whether its large transaction may commit.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A statement makes progress while it has read its database at most this many times since its last
/// write. VACUUM and CREATE INDEX read it once before they write; an endless join rereads it.
const PASSES_MAX: u64 = 2;

/// A statement makes no progress once it has rewritten its pages this many times without adding
/// one. An UPDATE of rows that its transaction has written rewrites an index page for each row in
/// it.
const REWRITES_MAX: u64 = 1_000;

/// Distinguishes a long write from an endless one.
#[derive(Default)]
pub(super) struct WriteProgress {
    /// The pages that this run has read since its last write.
    read_since_write: AtomicU64,
    /// The pages that it has written since its last new page.
    rewritten: AtomicU64,
}

impl WriteProgress {
    pub(super) fn begin_run(&self) {
        self.read_since_write.store(0, Ordering::Relaxed);
        self.rewritten.store(0, Ordering::Relaxed);
    }

    /// Counts the pages of a report, and returns whether the run makes progress.
    fn advance(&self, progress: &Progress) -> bool {
        let count = |pages: &AtomicU64, restarts: bool, more: u32| {
            let before = pages.load(Ordering::Relaxed);
            let now = u64::from(!restarts) * (before + u64::from(more));
            pages.store(now, Ordering::Relaxed);
            now
        };
        let has_written = progress.pages_written > 0;
        let read = count(&self.read_since_write, has_written, progress.pages_read);
        let rewritten = count(&self.rewritten, progress.has_grown, progress.pages_written);
        read <= PASSES_MAX * progress.pages_in_all
            && rewritten <= REWRITES_MAX * progress.pages_in_all
    }
}

/// A large transaction that waits before its commit.
pub(in super::super) struct Waiting {
    /// Its frames.
    pub(in super::super) large: LargeCommit,
    pub(in super::super) verdict: OnceLock<Verdict>,
    /// Whether it has been reported to the shard.
    is_reported: AtomicBool,
}

/// The large transaction that the run is about to commit, if any.
#[derive(Default)]
pub(crate) struct PendingLargeCommit(Mutex<Option<Arc<Waiting>>>);

impl PendingLargeCommit {
    fn waiting(&self) -> MutexGuard<'_, Option<Arc<Waiting>>> {
        lock(&self.0)
    }

    /// The large transaction that waits before its commit. Each is returned only once.
    pub(in super::super) fn take_offer(&self) -> Option<Arc<Waiting>> {
        let waiting = self.waiting().clone();
        waiting.filter(|waiting| !waiting.is_reported.swap(true, Ordering::Relaxed))
    }

    /// Whether the run has paused before a large commit.
    pub(in super::super) fn is_pending(&self) -> bool {
        self.waiting().is_some()
    }

    fn lacks_verdict(&self) -> bool {
        let lacks = |waiting: &Arc<Waiting>| waiting.verdict.get().is_none();
        self.waiting().as_ref().is_some_and(lacks)
    }

    fn offer(&self, large: LargeCommit) -> Arc<Waiting> {
        let waiting = Arc::new(Waiting {
            large,
            verdict: OnceLock::new(),
            is_reported: AtomicBool::new(false),
        });
        *self.waiting() = Some(Arc::clone(&waiting));
        waiting
    }

    fn clear(&self) {
        *self.waiting() = None;
    }
}

impl Watch {
    /// Whether the run has to wait for a verdict, and has not been stopped.
    pub(in super::super) fn awaits_verdict(&self) -> bool {
        let is_open = self.large_commit.lacks_verdict();
        if is_open && self.clock.is_past_request_deadline() {
            self.stop(StopReason::StatementTime);
        }
        is_open && !self.is_stopped() && !self.stop_signal.is_caller_gone()
    }
}

impl Companion for Watch {
    fn goes_on(&self, progress: Progress) -> bool {
        self.transaction.note_reads(progress.pages_read);
        if progress.pages_written > 0 {
            // A statement that writes again after a commit must not delay that commit for long.
            self.commits.complete_note(Vec::new);
        }
        if self.write_progress.advance(&progress) && self.write_state.writes() {
            self.clock.restart_timeout();
        }
        !self.placement.may_leave() || !self.must_stop()
    }

    fn before_spill(&self) {
        if !self.placement.is_off_loop() && self.may_pause() {
            self.pause();
        }
    }

    fn note_commit(&self) -> Option<CommitNote> {
        self.commits.note_commit(self.write_state.writes())
    }

    fn frees_space(&self) -> bool {
        self.transaction.only_removes()
    }

    fn before_commit(&self, large: LargeCommit) -> Verdict {
        // All earlier commits have to be captured before its pages are sent.
        self.commits.complete_note(Vec::new);
        let whole = |condition: &str, remedy: &str| {
            Verdict::Whole(Refusal::Because(format!(
                "the transaction exceeds the size limit for one that {condition}, and was rolled \
                 back: make it smaller, or {remedy} (the limit is lower with --memory)"
            )))
        };
        if self.commits.is_committing() {
            return whole(
                "holds the write locks of several databases",
                "write to only one",
            );
        }
        if !self.write_state.writes() {
            // The shard looks for offers only in runs that hold the write lock.
            return whole(
                "an extension runs within a read-only statement",
                "run that statement after BEGIN IMMEDIATE",
            );
        }
        if !self.may_pause() && !self.placement.may_block() {
            return whole("ends before its rows are read", "read all of them");
        }
        let waiting = self.large_commit.offer(large);
        while self.awaits_verdict() {
            if self.may_pause() {
                // The shard keeps the run until it can continue.
                self.placement.set_needs_event_loop(true);
                self.pause();
            } else {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        self.large_commit.clear();
        self.placement.set_needs_event_loop(false);
        self.clock.restart_timeout();
        let verdict = waiting.verdict.get().filter(|_| !self.is_stopped());
        verdict.map_or(Verdict::Refused(Refusal::Stopped), Verdict::clone)
    }
}
