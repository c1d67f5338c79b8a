//! Tracks how much of a database's WAL has been checkpointed.

use std::collections::VecDeque;

use ringlite_raft::LogIndex;
use ringlite_vfs::{CommitPoint, Pruned};

/// While commits continue, pages may be pending this many times longer than in an idle database.
const BUSY_DELAY_FACTOR: u64 = 6;

/// A database's file, seen from the log.
#[derive(Debug, Default)]
pub(super) struct FileState {
    /// The file holds every entry up to here, durably.
    pub(super) applied: LogIndex,
    /// The file may hold something of the entries up to here.
    pub(super) target: LogIndex,
    /// The file holds everything up to this entry, but perhaps not durably.
    pub(super) unsynced: Option<LogIndex>,
    /// Where each committed entry that touched the database, and that the file does not hold,
    /// leaves it.
    ends: VecDeque<(LogIndex, CommitPoint)>,
    /// Frames of the WAL up to here are in the file.
    pub(super) written_frames: u32,
    /// The size of the file in pages after the last checkpoint; 0 before the first one.
    written_pages: u32,
    /// How far the WAL has been pruned.
    pub(super) pruned: Pruned,
    /// The frame up to which pruning was last requested. Readers may have stopped it earlier.
    prune_requested: u32,
    /// The newest large entry.
    large: Option<LogIndex>,
    /// How many frames the first large entry in the WAL has brought.
    pub(super) first_large_frames: u32,
    /// The tick of the first commit that is not in the file.
    dirty_since: Option<u64>,
    /// The tick of the last commit.
    committed_at: u64,
    /// Not to be written before this tick.
    pub(super) not_before: u64,
    /// Whether something that reads an old state stood in the way of the last backfill or restart.
    pub(super) is_held: bool,
    /// Whether those were readers alone.
    pub(super) is_blocked: bool,
}

impl FileState {
    /// A file that holds everything up to `applied`, and may hold something up to `target`.
    pub(super) fn new(applied: LogIndex, target: LogIndex) -> Self {
        Self {
            applied,
            target,
            ..Self::default()
        }
    }

    /// The entry `index` has committed, and leaves the database at `end`.
    pub(super) fn committed(&mut self, index: LogIndex, end: CommitPoint, now: u64) {
        self.ends.push_back((index, end));
        self.dirty_since.get_or_insert(now);
        self.committed_at = now;
    }

    /// Whether pending pages are due for a checkpoint: after `idle_ticks` without a commit, or
    /// several times that under a trickle of commits, which would otherwise write more for its
    /// checkpoints than for its log.
    pub(super) fn is_overdue(&self, now: u64, idle_ticks: u64) -> bool {
        self.dirty_since.is_some_and(|since| {
            now - since.max(self.committed_at) >= idle_ticks
                || (now - since) / BUSY_DELAY_FACTOR >= idle_ticks
        })
    }

    /// The entry `index`, which has brought so many frames, is a large one.
    pub(super) fn large_committed(&mut self, index: LogIndex, frames: u32) {
        self.large = Some(index);
        if self.first_large_frames == 0 {
            self.first_large_frames = frames;
        }
    }

    /// The newest large entry, if the file lacks it.
    pub(super) fn lacks_large(&self) -> Option<LogIndex> {
        let oldest = self.oldest_end()?;
        self.large.filter(|large| *large >= oldest)
    }

    /// Whether the file lacks nothing.
    pub(super) fn is_clean(&self) -> bool {
        self.ends.is_empty() && self.unsynced.is_none()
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

    /// The newest entry that the file lacks.
    pub(super) fn newest_end(&self) -> Option<LogIndex> {
        self.ends.back().map(|(index, _)| *index)
    }

    /// The entries up to `bound` that the file lacks.
    pub(super) fn ends_up_to(
        &self,
        bound: LogIndex,
    ) -> impl DoubleEndedIterator<Item = &(LogIndex, CommitPoint)> {
        let count = self.ends.partition_point(|(index, _)| *index <= bound);
        self.ends.range(..count)
    }

    /// How many frames the file lacks of the entries up to `bound`.
    pub(super) fn waiting_frames(&self, bound: LogIndex) -> u32 {
        let newest = self.ends_up_to(bound).next_back();
        newest.map_or(0, |(_, end)| {
            end.position.frame.saturating_sub(self.written_frames)
        })
    }

    /// How many frames the entries up to `bound` have added since pruning was last requested.
    pub(super) fn frames_since_prune(&self, bound: LogIndex) -> u32 {
        let newest = self.ends_up_to(bound).next_back();
        newest.map_or(0, |(_, end)| {
            end.position.frame.saturating_sub(self.prune_requested)
        })
    }

    /// Records a request to prune up to the entry `bound`, and returns the possible horizons.
    pub(super) fn begin_prune(&mut self, bound: LogIndex) -> Vec<CommitPoint> {
        let newest_first = self.ends_up_to(bound).rev().map(|(_, end)| *end);
        let above = newest_first.take_while(|end| end.position.frame > self.pruned.horizon);
        let mut ends: Vec<_> = above.collect();
        ends.reverse();
        if let Some(newest) = ends.last() {
            self.prune_requested = newest.position.frame;
        }
        ends
    }

    /// The file holds everything up to the entry `end`.
    pub(super) fn written(&mut self, end: LogIndex) {
        while let Some((index, point)) = self.ends.front()
            && *index <= end
        {
            self.written_frames = point.position.frame;
            self.written_pages = point.page_count();
            self.ends.pop_front();
        }
        self.unsynced = Some(end);
    }

    /// What was written is durable.
    pub(super) fn synced(&mut self, now: u64) {
        if let Some(end) = self.unsynced.take() {
            self.applied = self.applied.max(end);
        }
        self.dirty_since = (!self.ends.is_empty()).then_some(now);
    }

    /// The WAL is empty, and everything that was in it is in the file.
    pub(crate) fn wal_restarted(&mut self) {
        assert!(self.ends.is_empty(), "the WAL was restarted too early");
        self.written_frames = 0;
        self.pruned = Pruned::default();
        self.prune_requested = 0;
        self.first_large_frames = 0;
    }

    /// A database that no entry up to `bound` has touched since follows without a write.
    pub(super) fn follow(&mut self, bound: LogIndex) {
        if self.is_clean() {
            self.applied = self.applied.max(bound);
        }
        self.target = self.target.max(self.applied);
    }
}
