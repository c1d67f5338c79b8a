//! Decides whether a batch waits for more commits before it becomes an entry.
//!
//! An entry costs the leader about as much CPU time as four small writes. So while many clients
//! write, a batch waits for more of them. It does not wait for all, or the leader would be idle
//! during the replication. It waits only as long as requests keep arriving, and not if they are
//! slow.

/// With fewer concurrent writers, latency limits the throughput, and no batch waits.
const WRITERS_MIN: usize = 16;
/// The number of iterations in which the replies of a commit are sent, and the requests that follow
/// them are read.
const IDLE_ITERATIONS_MAX: u32 = 3;
/// A batch stops waiting once requests have run for this long, in µs.
const WORK_MAX_US: u64 = 2_000;
/// Each entry lowers the estimate of the writers by this fraction.
const DECAY_DIVISOR: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct GroupCommit {
    /// The commits in the batch.
    commits: usize,
    /// The recent peak of the commits that waited for Raft at the same time.
    writers: usize,
    /// The iterations since a commit was added to the batch, or acknowledged.
    idle_iterations: u32,
    /// How long requests have run since the batch began, in µs.
    work_us: u64,
}

impl GroupCommit {
    pub(crate) fn begin_iteration(&mut self) {
        self.idle_iterations = self.idle_iterations.saturating_add(1);
    }

    /// Records a commit in the batch, while entries in flight have `in_flight` others.
    pub(crate) fn added(&mut self, in_flight: usize) {
        self.commits += 1;
        self.writers = self.writers.max(self.commits + in_flight);
        self.idle_iterations = 0;
    }

    /// Records the time that the requests of an iteration have taken.
    pub(crate) fn worked(&mut self, time_us: u64) {
        if self.commits > 0 {
            self.work_us = self.work_us.saturating_add(time_us);
        }
    }

    /// A tick counts as work too, in case other tasks keep the event loop from running.
    pub(crate) fn tick(&mut self) {
        self.worked(WORK_MAX_US / 2);
    }

    /// Records that an entry is committed, so its clients may write again.
    pub(crate) fn acknowledged(&mut self) {
        self.idle_iterations = 0;
    }

    /// Records that the batch has become an entry. Returns the number of its commits.
    pub(crate) fn sealed(&mut self) -> usize {
        self.writers -= self.writers.div_ceil(DECAY_DIVISOR);
        self.work_us = 0;
        std::mem::take(&mut self.commits)
    }

    pub(crate) fn waits(&self) -> bool {
        self.writers >= WRITERS_MIN
            && (1..self.writers * 3 / 4).contains(&self.commits)
            && self.idle_iterations < IDLE_ITERATIONS_MAX
            && self.work_us < WORK_MAX_US
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_entry_of(commits: usize) -> GroupCommit {
        let mut group = GroupCommit::default();
        (0..commits).for_each(|_| group.added(0));
        assert_eq!(group.sealed(), commits);
        group
    }

    #[test]
    fn a_batch_waits_for_most_of_many_writers() {
        let mut group = after_entry_of(64);
        assert!(!group.waits());
        let size = (1..).find(|_| {
            group.begin_iteration();
            group.added(0);
            !group.waits()
        });
        assert_eq!(size, Some(45));
    }

    #[test]
    fn slow_requests_and_ticks_end_the_wait() {
        let delays: [fn(&mut GroupCommit); 2] = [|it| it.worked(1_000), GroupCommit::tick];
        for delay in delays {
            let mut group = after_entry_of(1_000);
            delay(&mut group);
            let waits = [(); 2].map(|()| {
                group.added(0);
                delay(&mut group);
                group.waits()
            });
            assert_eq!(waits, [true, false]);
        }
    }

    #[test]
    fn it_waits_neither_for_few_writers_nor_for_those_that_have_stopped() {
        let mut group = after_entry_of(8);
        group.added(0);
        assert!(!group.waits());
        let mut group = after_entry_of(64);
        group.added(0);
        for _ in 0..IDLE_ITERATIONS_MAX {
            assert!(group.waits());
            group.begin_iteration();
        }
        assert!(!group.waits());
    }
}
