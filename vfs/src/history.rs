//! The history of a WAL: which commits are part of it, across rollbacks and restarts.

use std::collections::BTreeMap;

use crate::commit_note::CommitNote;
use crate::content_digest::ContentDigest;
use crate::header::{CommitPoint, IndexHeader};
use crate::wal_position::WalPosition;

/// The start of a generation. It ends where the next one starts.
#[derive(Clone, Copy)]
struct Generation {
    number: u64,
    /// As in [`CommitPoint::total_frames`].
    total_frames: u64,
}

/// Tracks which commits exist, which are captured, and which are pinned.
pub(crate) struct History {
    /// The header of the last commit, and the last one that was captured, applied or rolled back
    /// to.
    pub(crate) committed: IndexHeader,
    pub(crate) captured: IndexHeader,
    /// The last frame of a commit that was sent ahead and is not captured yet. All earlier commits
    /// are captured.
    pub(crate) sent_up_to: Option<u32>,
    /// The notes of the commits that are not captured, each with its last frame.
    pub(crate) notes: Vec<(u32, CommitNote)>,
    /// How each of those commits changes the content digest, with its last frame.
    pub(crate) digest_changes: Vec<(u32, ContentDigest)>,
    /// The number of frames that restarts have removed from the start of the WAL.
    removed_frames: u64,
    /// The generations that still have commits in the WAL, in ascending order. It is never empty.
    generations: Vec<Generation>,
    /// The frames of pinned commits, by the number of the pin.
    pins: BTreeMap<u64, u32>,
    pins_made: u64,
}

impl History {
    /// The history of an empty WAL.
    pub(crate) fn new(header: IndexHeader) -> History {
        History {
            committed: header,
            captured: header,
            sent_up_to: None,
            notes: Vec::new(),
            digest_changes: Vec::new(),
            removed_frames: 0,
            generations: vec![Generation {
                number: 1,
                total_frames: 0,
            }],
            pins: BTreeMap::new(),
            pins_made: 0,
        }
    }

    /// The current generation.
    pub(crate) fn generation(&self) -> u64 {
        self.generations.last().map_or(0, |last| last.number)
    }

    /// The last commit.
    pub(crate) fn commit_point(&self) -> CommitPoint {
        let position = WalPosition {
            generation: self.generation(),
            frame: self.committed.max_frame(),
        };
        CommitPoint {
            position,
            total_frames: self.total_frames(self.committed.max_frame()),
            header: self.committed,
        }
    }

    /// Converts a frame of the current WAL to a count since the database was opened.
    pub(crate) fn total_frames(&self, frame: u32) -> u64 {
        self.removed_frames + u64::from(frame)
    }

    /// The position of the last captured commit.
    pub(crate) fn captured_position(&self) -> WalPosition {
        WalPosition {
            generation: self.generation(),
            frame: self.captured.max_frame(),
        }
    }

    /// Whether no rollback has discarded this commit.
    fn contains(&self, point: &CommitPoint) -> bool {
        let mut generations = self.generations.iter();
        let own = generations.find(|it| it.number == point.position.generation);
        let last = self.total_frames(self.committed.max_frame());
        let end = generations.next().map_or(last, |next| next.total_frames);
        own.is_some_and(|own| (own.total_frames..=end).contains(&point.total_frames))
    }

    /// Resolves `point` to its current frame number. `None` if it was rolled back, or a restart has
    /// removed it.
    pub(crate) fn resolve(&self, point: &CommitPoint) -> Option<CommitPoint> {
        let frame = point.total_frames.checked_sub(self.removed_frames);
        let frame = u32::try_from(frame.filter(|_| self.contains(point))?).ok()?;
        let mut point = *point;
        if point.position.frame != frame {
            point.position.frame = frame;
            point.header = point.header.ending_at(frame);
            // Its old generation had other frame numbers.
            let mut newest_first = self.generations.iter().rev();
            let newest = newest_first.find(|it| it.total_frames <= point.total_frames)?;
            point.position.generation = newest.number;
        }
        Some(point)
    }

    /// Whether a restart has removed the commit after this one, so that the file is newer.
    pub(crate) fn is_before_restart(&self, point: &CommitPoint) -> bool {
        point.total_frames < self.removed_frames
    }

    /// Treats all commits as captured.
    pub(crate) fn forget_uncaptured(&mut self) {
        self.captured = self.committed;
        self.sent_up_to = None;
        self.notes.clear();
        self.digest_changes.clear();
    }

    /// Makes `to`, which is resolved, the last commit and begins a new generation there.
    pub(crate) fn roll_back(&mut self, to: &CommitPoint, generation: u64) {
        self.generations
            .retain(|it| it.number <= to.position.generation);
        self.generations.push(Generation {
            number: generation,
            total_frames: to.total_frames,
        });
        self.committed = to.header;
        self.forget_uncaptured();
        self.pins.retain(|_, frame| *frame <= to.position.frame);
    }

    /// Removes the first `frames` frames, which are in the file, and begins a new generation after
    /// the last commit. That commit is captured, and none is pinned.
    pub(crate) fn restart(&mut self, frames: u32, generation: u64) {
        let max_frame = self.committed.max_frame();
        self.generations.push(Generation {
            number: generation,
            total_frames: self.total_frames(max_frame),
        });
        self.removed_frames += u64::from(frames);
        let begun_earlier = |it: &Generation| it.total_frames < self.removed_frames;
        let ended = self.generations.partition_point(begun_earlier);
        self.generations.drain(..ended.saturating_sub(1));
        self.committed = self.committed.ending_at(max_frame - frames);
        self.captured = self.committed;
    }

    /// Pins a frame; returns the number of the pin.
    pub(crate) fn pin(&mut self, frame: u32) -> u64 {
        self.pins_made += 1;
        self.pins.insert(self.pins_made, frame);
        self.pins_made
    }

    /// Releases a pin.
    pub(crate) fn unpin(&mut self, pin: u64) {
        self.pins.remove(&pin);
    }

    /// The lowest frame that is pinned.
    pub(crate) fn oldest_pin(&self) -> Option<u32> {
        self.pins.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::PageSize;

    fn point(generation: u64, frame: u32) -> CommitPoint {
        let header = IndexHeader::empty(PageSize::DEFAULT, 1).next_commit(frame, 1);
        CommitPoint {
            position: WalPosition { generation, frame },
            total_frames: frame.into(),
            header,
        }
    }

    fn history() -> History {
        History::new(IndexHeader::empty(PageSize::DEFAULT, 1))
    }

    #[test]
    fn rolled_back_commits_leave_the_history() {
        let mut history = history();
        history.committed = point(1, 20).header;
        assert!(history.contains(&point(1, 20)));
        assert!(!history.contains(&point(1, 21)) && !history.contains(&point(2, 5)));

        history.roll_back(&point(1, 10), 2);
        assert!(history.contains(&point(1, 10)) && !history.contains(&point(1, 11)));
        history.committed = point(2, 15).header;
        assert!(history.contains(&point(2, 15)) && !history.contains(&point(2, 9)));

        history.roll_back(&point(1, 4), 3);
        assert!(!history.contains(&point(2, 10)));
        assert_eq!(history.commit_point().position, point(3, 4).position);
        assert!(history.contains(&point(1, 4)) && !history.contains(&point(1, 5)));
    }

    #[test]
    fn only_the_last_commit_survives_a_restart_that_empties_the_wal() {
        let mut history = history();
        history.committed = point(1, 20).header;
        history.roll_back(&point(1, 10), 2);
        history.restart(10, 3);
        let start = history.commit_point();
        assert_eq!(start.position, point(3, 0).position);
        for known in [point(1, 10), point(2, 10), start] {
            assert_eq!(history.resolve(&known), Some(start));
        }
        for gone in [point(1, 9), point(1, 20), point(2, 11)] {
            assert!(history.resolve(&gone).is_none(), "{gone:?}");
        }
        assert!(history.is_before_restart(&point(1, 9)));

        // It is still known after a rollback to it, but not after the next restart.
        history.committed = point(3, 4).header;
        history.roll_back(&start, 4);
        assert!(history.resolve(&point(2, 10)).is_some());
        history.committed = point(4, 6).header;
        history.restart(6, 5);
        assert!(history.resolve(&point(2, 10)).is_none());
        assert_eq!(history.generations.len(), 2);
    }

    #[test]
    fn commits_that_are_carried_over_get_new_frame_numbers() {
        let mut history = history();
        history.committed = point(1, 20).header;
        history.restart(5, 2);
        history.restart(3, 3);
        let frame_of = |history: &History, frame| {
            let resolved = history.resolve(&point(1, frame))?;
            assert_eq!(resolved.header.max_frame(), resolved.position.frame);
            assert_eq!(history.resolve(&resolved), Some(resolved));
            Some(resolved.position.frame)
        };
        let frames = [7, 8, 15, 20, 21].map(|frame| frame_of(&history, frame));
        assert_eq!(frames, [None, Some(0), Some(7), Some(12), None]);

        let last = history.commit_point();
        history.roll_back(&history.resolve(&point(1, 15)).unwrap(), 4);
        history.committed = point(4, 30).header;
        let frames = [15, 16].map(|frame| frame_of(&history, frame));
        assert_eq!(frames, [Some(7), None]);
        assert!(history.resolve(&last).is_none());
    }

    #[test]
    fn the_oldest_pin_counts_and_a_rollback_drops_later_pins() {
        let mut history = history();
        history.committed = point(1, 20).header;
        assert_eq!(history.oldest_pin(), None);
        let early = history.pin(5);
        history.pin(15);
        let again = history.pin(5);
        history.unpin(early);
        assert_eq!(history.oldest_pin(), Some(5));
        history.unpin(again);
        assert_eq!(history.oldest_pin(), Some(15));
        history.roll_back(&point(1, 10), 2);
        assert_eq!(history.oldest_pin(), None);
    }
}
