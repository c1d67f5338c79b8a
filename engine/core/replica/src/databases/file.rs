//! Tracks how much of a database's WAL has been checkpointed.

use std::collections::VecDeque;

use ringlite_raft::LogIndex;
use ringlite_vfs::{CommitPoint, Retention};

use crate::Obstacle;

/// While commits continue, pages may be pending this many times longer than in an idle database.
const BUSY_DELAY_FACTOR: u64 = 6;

/// Pruning blocks the event loop, so a backlog is worked off in steps of this many frames.
const PRUNE_FRAMES_MAX: u64 = 1_024;

/// The restarts of one database's WAL.
#[derive(Debug, Default)]
pub(super) struct RestartState {
    /// The frames up to here were removed by the last restart.
    pub(super) removed_frames: u64,
    /// The tick from which the next attempt is due.
    pub(super) due_at: Option<u64>,
    /// Whether only readers have blocked the last attempt.
    pub(super) is_blocked: bool,
}

/// The state of a database's file, in terms of log entries. Frames are counted as by
/// [`CommitPoint::total_frames`].
#[derive(Debug, Default)]
pub(super) struct FileState {
    /// The file holds every entry up to here, durably.
    pub(super) applied: LogIndex,
    /// The file may hold parts of the entries up to here.
    pub(super) target: LogIndex,
    /// Its `target` when it was opened. Until a checkpoint has reached that, patches may meet
    /// bases with parts of later entries.
    pub(super) first_target: LogIndex,
    /// Whether a checkpoint has written a page that failed its checksum.
    pub(super) has_unverified_pages: bool,
    /// The state after each committed entry that changed the database and is not checkpointed yet.
    ends: VecDeque<(LogIndex, CommitPoint)>,
    /// Frames of the WAL up to here are in the file.
    pub(super) written_frames: u64,
    /// The size of the file in pages after the last checkpoint; 0 before the first one.
    written_pages: u32,
    /// How much of the WAL was released when it was last pruned or checkpointed.
    pub(super) retention: Retention,
    /// The frame up to which pruning was last requested. Readers may have stopped it earlier.
    prune_requested: u64,
    /// The large entries that the file lacks, each with its number of frames.
    large: VecDeque<(LogIndex, u64)>,
    /// The tick of the first commit that is not in the file.
    dirty_since: Option<u64>,
    /// The tick of the last commit.
    pub(super) committed_at: u64,
    /// No checkpoint starts before this tick.
    pub(super) not_before: u64,
    /// What has blocked the last checkpoint.
    pub(super) held_by: Option<Obstacle>,
    /// For how many ticks readers have blocked a full WAL since the file was last written.
    pub(super) readers_wait_ticks: u64,
    /// While checkpoints are behind, writers wait once the WAL reaches this frame. Each tick raises
    /// it.
    pub(super) frames_max: Option<u64>,
    pub(super) restart: RestartState,
}

impl FileState {
    /// A file that holds everything up to `applied`, and may hold parts of the entries up to
    /// `target`.
    pub(super) fn new(applied: LogIndex, target: LogIndex) -> Self {
        Self {
            applied,
            target,
            first_target: target,
            ..Self::default()
        }
    }

    /// Records that the committed entry `index` leaves the database at `end`.
    pub(super) fn committed(&mut self, index: LogIndex, end: CommitPoint, now: u64) {
        self.ends.push_back((index, end));
        self.dirty_since.get_or_insert(now);
        self.committed_at = now;
    }

    /// The tick at which pending pages are due for a checkpoint: after `idle_ticks` without a
    /// commit, or several times that under a trickle of commits, which would otherwise write more
    /// for its checkpoints than for its log.
    pub(super) fn due_at(&self, idle_ticks: u64) -> Option<u64> {
        let since = self.dirty_since?;
        let if_idle = since.max(self.committed_at).saturating_add(idle_ticks);
        Some(if_idle.min(since.saturating_add(idle_ticks.saturating_mul(BUSY_DELAY_FACTOR))))
    }

    /// Records that the entry `index`, with this many frames, is large.
    pub(super) fn large_committed(&mut self, index: LogIndex, frames: u64) {
        self.large.push_back((index, frames));
    }

    /// The newest large entry that the file lacks.
    pub(super) fn lacks_large(&self) -> Option<LogIndex> {
        self.large.back().map(|(index, _)| *index)
    }

    /// The number of frames of the oldest large entry that the file lacks.
    pub(super) fn first_large_frames(&self) -> u64 {
        self.large.front().map_or(0, |(_, frames)| *frames)
    }

    /// Whether the file lacks nothing.
    pub(super) fn is_clean(&self) -> bool {
        self.ends.is_empty()
    }

    /// Whether it needs no repair, WAL restart or large checkpoint, and holds no writer back.
    pub(super) fn is_settled(&self) -> bool {
        self.large.is_empty()
            && !self.has_unverified_pages
            && self.held_by.is_none()
            && self.frames_max.is_none()
            && self.restart.due_at.is_none()
    }

    pub(super) fn free_memory(&mut self) {
        self.ends.shrink_to_fit();
        self.large.shrink_to_fit();
    }

    /// Whether the next checkpoint may need disk space.
    pub(super) fn may_grow(&self) -> bool {
        let newest = self.ends.back();
        newest.is_some_and(|(_, end)| end.page_count() > self.written_pages)
    }

    /// The oldest entry that the file lacks.
    pub(super) fn oldest_end(&self) -> Option<LogIndex> {
        self.ends.front().map(|(index, _)| *index)
    }

    /// The entries up to `bound` that the file lacks.
    pub(super) fn ends_up_to(
        &self,
        bound: LogIndex,
    ) -> impl DoubleEndedIterator<Item = &(LogIndex, CommitPoint)> {
        let count = self.ends.partition_point(|(index, _)| *index <= bound);
        self.ends.range(..count)
    }

    /// How many frames the entries up to `bound` that the file lacks have after the frame `first`.
    fn frames_after(&self, first: u64, bound: LogIndex) -> u64 {
        let newest = self.ends_up_to(bound).next_back();
        newest.map_or(0, |(_, end)| end.total_frames().saturating_sub(first))
    }

    /// How many frames the file lacks of the entries up to `bound`.
    pub(super) fn waiting_frames(&self, bound: LogIndex) -> u64 {
        self.frames_after(self.written_frames, bound)
    }

    /// How many frames the entries up to `bound` have added since pruning was last requested.
    pub(super) fn frames_since_prune(&self, bound: LogIndex) -> u64 {
        self.frames_after(self.prune_requested.max(self.written_frames), bound)
    }

    /// The entries up to `bound` that the file lacks, and that end at or after the frame `first`.
    pub(super) fn ends_between(
        &self,
        first: u64,
        bound: LogIndex,
    ) -> impl Iterator<Item = &(LogIndex, CommitPoint)> {
        let earlier = self
            .ends
            .partition_point(|(_, end)| end.total_frames() < first);
        (self.ends.range(earlier..)).take_while(move |(index, _)| *index <= bound)
    }

    /// Records a request to prune towards the entry `bound`, and returns the possible horizons.
    pub(super) fn begin_prune(&mut self, bound: LogIndex) -> Vec<CommitPoint> {
        let horizon = self.retention.horizon;
        let mut later = self.ends_between(horizon + 1, bound).map(|(_, end)| *end);
        let mut ends = Vec::from_iter(later.next());
        ends.extend(later.take_while(|end| end.total_frames() <= horizon + PRUNE_FRAMES_MAX));
        if let Some(newest) = ends.last() {
            self.prune_requested = newest.total_frames();
        }
        ends
    }

    /// Records the result of pruning. If a reader has blocked it, the next attempt waits for new
    /// frames.
    pub(super) fn pruned(&mut self, retention: Retention) {
        self.retention = retention;
        if retention.horizon < self.prune_requested
            && let Some((_, newest)) = self.ends.back()
        {
            self.prune_requested = newest.total_frames();
        }
    }

    /// Records that the file durably holds everything up to the entry `end`.
    pub(super) fn written(&mut self, end: LogIndex) {
        while let Some((index, point)) = self.ends.front()
            && *index <= end
        {
            self.written_frames = point.total_frames();
            self.written_pages = point.page_count();
            self.ends.pop_front();
        }
        self.large.retain(|(index, _)| *index > end);
        self.applied = self.applied.max(end);
        self.readers_wait_ticks = 0;
    }

    /// Records the end of a checkpoint, whether or not it has written anything.
    pub(super) fn checkpoint_ended(&mut self, now: u64) {
        self.dirty_since = (!self.ends.is_empty()).then_some(now);
    }

    /// Advances a clean file to `bound` without a write, since no entry up to there has changed it.
    pub(super) fn follow(&mut self, bound: LogIndex) {
        if self.is_clean() {
            self.applied = self.applied.max(bound);
        }
        self.target = self.target.max(self.applied);
    }
}
