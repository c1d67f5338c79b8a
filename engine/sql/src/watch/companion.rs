//! The VFS's callbacks into a running statement: after every few hundred pages, and before a large
//! commit.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use ringlite_replica::request::StopReason;
use ringlite_runtime::lock;
use ringlite_vfs::{CommitNote, Companion, LargeCommit, Progress, Refusal, Verdict};

use super::Watch;
use super::states::{Caller, Changes};

/// How often a blocked thread checks whether its large transaction may commit.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A statement makes progress while it has read its database at most this many times since its last
/// write. VACUUM and CREATE INDEX read it once before they write; an endless join rereads it.
const PASSES_MAX: u64 = 2;

/// A statement makes no progress once it has rewritten its pages this many times without adding
/// one. An UPDATE of rows that its transaction has written rewrites an index page for each row in
/// it.
const REWRITES_MAX: u64 = 1_000;

/// A large transaction that waits before its commit.
pub(in super::super) struct Waiting {
    /// Its frames.
    pub(in super::super) large: LargeCommit,
    pub(in super::super) verdict: OnceLock<Verdict>,
    /// Whether it has been reported to the shard.
    is_reported: AtomicBool,
}

impl Watch {
    fn waiting(&self) -> MutexGuard<'_, Option<Arc<Waiting>>> {
        lock(&self.waiting)
    }

    /// The large transaction that waits before its commit. Each is returned only once.
    pub(in super::super) fn take_offer(&self) -> Option<Arc<Waiting>> {
        let waiting = self.waiting().clone();
        waiting.filter(|waiting| !waiting.is_reported.swap(true, Ordering::Relaxed))
    }

    /// Whether the run has paused before a large commit.
    pub(in super::super) fn has_large_commit(&self) -> bool {
        self.waiting().is_some()
    }

    /// Whether the run has to wait for a verdict, and has not been stopped.
    pub(in super::super) fn awaits_verdict(&self) -> bool {
        let lacks = |waiting: &Arc<Waiting>| waiting.verdict.get().is_none();
        let is_open = self.waiting().as_ref().is_some_and(lacks);
        let ends_at = self.ends_at.load(Ordering::Relaxed);
        if is_open && self.now() >= ends_at {
            self.stop(StopReason::StatementTime);
        }
        is_open && !self.is_stopped() && *self.caller() != Caller::Gone
    }
}

impl Companion for Watch {
    fn goes_on(&self, progress: Progress) -> bool {
        let read = u64::from(progress.pages_read);
        self.pages_read.fetch_add(read, Ordering::Relaxed);
        let count = |pages: &AtomicU64, restarts: bool, more: u32| {
            let before = pages.load(Ordering::Relaxed);
            let now = u64::from(!restarts) * (before + u64::from(more));
            pages.store(now, Ordering::Relaxed);
            now
        };
        let has_written = progress.pages_written > 0;
        if has_written {
            // A statement that writes again after a commit must not delay that commit for long.
            self.complete_note(Vec::new);
        }
        let read_since_write = count(
            &self.pages_read_since_write,
            has_written,
            progress.pages_read,
        );
        let rewritten = count(
            &self.pages_rewritten,
            progress.has_grown,
            progress.pages_written,
        );
        let makes_progress = read_since_write <= PASSES_MAX * progress.pages_in_all
            && rewritten <= REWRITES_MAX * progress.pages_in_all;
        if makes_progress && self.writes() {
            self.restart_timeout();
        }
        !self.may_leave.load(Ordering::Relaxed) || !self.must_stop()
    }

    fn before_spill(&self) {
        if !self.is_off_loop() && self.may_pause() {
            self.pause();
        }
    }

    fn note_commit(&self) -> Option<CommitNote> {
        self.commit_count
            .store(self.commit_count() + 1, Ordering::Relaxed);
        if !self.writes() {
            self.has_unannounced_commit.store(true, Ordering::Relaxed);
        }
        self.note_for_commit()
    }

    fn frees_space(&self) -> bool {
        self.changes.get() == Changes::OnlyRemovals
    }

    fn before_commit(&self, large: LargeCommit) -> Verdict {
        // All earlier commits have to be captured before its pages are sent.
        self.complete_note(Vec::new);
        let whole = |condition: &str, remedy: &str| {
            Verdict::Whole(Refusal::Because(format!(
                "the transaction exceeds the size limit for one that {condition}, and was rolled \
                 back: make it smaller, or {remedy} (the limit is lower with --memory)"
            )))
        };
        if self.is_committing() {
            return whole(
                "holds the write locks of several databases",
                "write to only one",
            );
        }
        if !self.writes() {
            // The shard looks for offers only in runs that hold the write lock.
            return whole(
                "an extension runs within a read-only statement",
                "run that statement after BEGIN IMMEDIATE",
            );
        }
        if !self.may_pause() && !self.may_block.load(Ordering::Relaxed) {
            return whole("ends before its rows are read", "read all of them");
        }
        let waiting = Arc::new(Waiting {
            large,
            verdict: OnceLock::new(),
            is_reported: AtomicBool::new(false),
        });
        *self.waiting() = Some(Arc::clone(&waiting));
        while self.awaits_verdict() {
            if self.may_pause() {
                // The shard keeps the run until it can continue.
                self.needs_event_loop.store(true, Ordering::Relaxed);
                self.pause();
            } else {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        *self.waiting() = None;
        self.needs_event_loop.store(false, Ordering::Relaxed);
        self.restart_timeout();
        let verdict = waiting.verdict.get().filter(|_| !self.is_stopped());
        verdict.map_or(Verdict::Refused(Refusal::Stopped), Verdict::clone)
    }
}
