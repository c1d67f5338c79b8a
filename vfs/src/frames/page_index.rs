//! Finds the frame of a page in constant time, however long the WAL is.

use std::collections::VecDeque;

use foldhash::HashMap;

use crate::page::PageNumber;

/// The committed frames that are not checkpointed, by page. Frames are numbered from 1.
#[derive(Default)]
pub(super) struct PageIndex {
    /// The number of frames before `frames`.
    checkpointed: u32,
    /// The page of each frame, and the distance to that page's previous frame, or `u32::MAX`.
    frames: VecDeque<(PageNumber, u32)>,
    newest: HashMap<PageNumber, u32>,
}

impl PageIndex {
    /// The last frame that it has been given.
    pub(super) fn last(&self) -> u32 {
        self.checkpointed + self.frames.len() as u32
    }

    /// Adds the next frame.
    pub(super) fn push(&mut self, number: PageNumber) {
        let frame = self.last() + 1;
        let previous = self.newest.insert(number, frame);
        let distance = previous.map_or(u32::MAX, |previous| frame - previous);
        self.frames.push_back((number, distance));
    }

    /// The newest frame of a page up to `last`. It takes a step for each later frame of that page.
    pub(super) fn find(&self, number: PageNumber, last: u32) -> Option<u32> {
        let mut frame = *self.newest.get(&number)?;
        while frame > last {
            frame = self.previous(frame)?;
        }
        Some(frame)
    }

    fn previous(&self, frame: u32) -> Option<u32> {
        let (_, distance) = self.frames[(frame - self.checkpointed - 1) as usize];
        (frame.checked_sub(distance)).filter(|previous| *previous > self.checkpointed)
    }

    /// Removes the frames after `last`.
    pub(super) fn truncate(&mut self, last: u32) {
        while self.last() > last {
            let previous = self.previous(self.last());
            let (number, _) = self.frames.pop_back().expect("it is not checkpointed");
            match previous {
                Some(previous) => self.newest.insert(number, previous),
                None => self.newest.remove(&number),
            };
        }
    }

    /// Removes the frames up to `last`, which are checkpointed.
    pub(super) fn release(&mut self, last: u32) {
        self.frames.drain(..(last - self.checkpointed) as usize);
        self.newest.retain(|_, frame| *frame > last);
        self.checkpointed = last;
        self.frames.shrink_to_fit();
        self.newest.shrink_to_fit();
    }

    /// Renumbers the frames from 1.
    pub(super) fn restart(&mut self) {
        let removed = std::mem::take(&mut self.checkpointed);
        self.newest.values_mut().for_each(|frame| *frame -= removed);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_finds_what_a_search_of_all_frames_finds(
            steps in prop::collection::vec((0..10, 0..6_u32), 0..80),
        ) {
            let (mut index, mut pages, mut checkpointed) = (PageIndex::default(), Vec::new(), 0);
            for (kind, value) in steps {
                let frame = (pages.len() as u32).saturating_sub(value).max(checkpointed);
                match kind {
                    0 => {
                        index.truncate(frame);
                        pages.truncate(frame as usize);
                    }
                    1 => {
                        index.release(frame);
                        checkpointed = frame;
                    }
                    2 => {
                        index.restart();
                        pages.drain(..std::mem::take(&mut checkpointed) as usize);
                    }
                    _ => {
                        index.push(PageNumber(value));
                        pages.push(PageNumber(value));
                    }
                }
                for number in (0..6).map(PageNumber) {
                    for last in 0..=pages.len() as u32 {
                        let has_it = |frame: &u32| pages[*frame as usize - 1] == number;
                        let expected = (checkpointed + 1..=last).rfind(has_it);
                        prop_assert_eq!(index.find(number, last), expected);
                    }
                }
            }
        }
    }
}
