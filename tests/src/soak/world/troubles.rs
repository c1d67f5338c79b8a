//! What the faults have broken, and when. The checks derive from it what they may demand.

use std::sync::Mutex;

use crate::soak::journal::{Journal, Time};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// A node is down, frozen or partitioned.
    AbsentNode,
    /// A node has lost its disk.
    LostDisk,
    /// The disk of this node is full.
    FullDisk(usize),
    /// A clock is wrong, so the backup cannot know the time of a state.
    WrongClock,
    /// Objects in the backup of this database were deleted.
    LostObjects(&'static str),
    /// This node has options that would take the backup over.
    Takeover(usize),
    /// `ringlite recover` makes a new cluster, in which the earlier change cursors have expired.
    Recovery,
}

pub(crate) struct Troubles<'a> {
    journal: &'a Journal,
    /// With the start and the end.
    periods: Mutex<Vec<(Trouble, Time, Time)>>,
}

/// Ends a trouble when it is dropped.
pub(crate) struct Ongoing<'a>(&'a Troubles<'a>, usize);

impl<'a> Troubles<'a> {
    pub(super) fn new(journal: &'a Journal) -> Self {
        let periods = Mutex::default();
        Self { journal, periods }
    }

    pub(crate) fn begin(&self, trouble: Trouble) -> Ongoing<'_> {
        let mut periods = self.periods.lock().unwrap();
        periods.push((trouble, self.journal.now(), Time::MAX));
        Ongoing(self, periods.len() - 1)
    }

    /// Those that overlap a period.
    pub(crate) fn between(&self, from: Time, to: Time) -> Vec<Trouble> {
        let periods = self.periods.lock().unwrap();
        let periods = periods.iter().filter(|it| it.1 <= to && from <= it.2);
        periods.map(|it| it.0).collect()
    }

    /// Those that have not ended, with their starts.
    pub(crate) fn ongoing(&self) -> Vec<(Trouble, Time)> {
        let periods = self.periods.lock().unwrap();
        let periods = periods.iter().filter(|it| it.2 == Time::MAX);
        periods.map(|it| (it.0, it.1)).collect()
    }
}

impl Drop for Ongoing<'_> {
    fn drop(&mut self) {
        self.0.periods.lock().unwrap()[self.1].2 = self.0.journal.now();
    }
}
