//! The runs of a node: on its core, away from it, and waiting before a large commit.

use std::ops::Range;
use std::time::Duration;

use ringlite::internals::sql::{Paused, Resumed, Returned, RunLimits, Started};
use ringlite_replica::request::MayWrite;
use ringlite_replica::{Input, Offer};
use ringlite_types::{FormatLevel, RequestId, Work};

use super::Node;
use crate::sim::tally::Kind;

/// A run that left the core, and does its next part then.
pub(super) struct Away {
    due: u64,
    stage: Stage,
}

enum Stage {
    Runs(Paused),
    /// It has something to tell, which the shard does not know yet.
    Returns(Return),
}

pub(super) enum Return {
    NeedsEventLoop(Paused),
    Ended(Returned),
}

/// Those of a run that `leaves` the core at its first look at the clock, or only if it has to.
fn limits(leaves: bool) -> RunLimits {
    RunLimits {
        event_loop_time: if leaves {
            Duration::ZERO
        } else {
            Duration::MAX
        },
        check_steps: 3,
        statement_time: Duration::ZERO,
        slow_time: Duration::ZERO,
        threads_may_block: false,
    }
}

/// Reports that a run has released the write lock.
fn only_reads(request: RequestId) -> Input {
    let writes = false;
    Input::MovedToWorker { request, writes }
}

impl Node {
    /// What the threads of long runs have done since.
    pub(super) fn run_away(&mut self, now: u64) {
        let Some(process) = &mut self.process else {
            return;
        };
        let (due, later) = std::mem::take(&mut process.away)
            .into_iter()
            .partition(|away| away.due <= now);
        process.away = later;
        for returned in process.program.write(now, &mut self.threads) {
            let stage = Stage::Returns(Return::Ended(returned));
            let due = now + self.threads.below(12);
            process.away.push(Away { due, stage });
        }
        self.read_in_threads(now);
        for away in due as Vec<Away> {
            match away.stage {
                Stage::Runs(paused) => {
                    let stage = self.run_a_while(paused);
                    let due = now + self.threads.below(12);
                    self.running().away.push(Away { due, stage });
                }
                Stage::Returns(back) => {
                    let process = self.running();
                    process.returns.push_back(back);
                    process.driver.push_return();
                }
            }
        }
    }

    /// The replica hears what has become of a run.
    pub(super) fn take_return(&mut self, now: u64) {
        let process = self.running();
        let back = process
            .returns
            .pop_front()
            .expect("a run that has returned");
        let mut released = None;
        let input = match back {
            Return::Ended(returned) => process.databases.sql.take_back(returned).map(Input::Ran),
            Return::NeedsEventLoop(paused) => match process.databases.sql.visit(paused) {
                Some(Started::Ran(ran)) => Some(Input::Ran(ran)),
                Some(Started::Left {
                    paused,
                    captures,
                    releases_lock,
                    ..
                }) => {
                    released = releases_lock.then(|| only_reads(paused.request()));
                    let stage = Stage::Runs(paused);
                    let due = now + self.threads.below(12);
                    self.running().away.push(Away { due, stage });
                    Some(Input::Captured { captures })
                }
                None => None,
            },
        };
        for input in input.into_iter().chain(released) {
            self.running().driver.answer(input);
        }
    }

    /// A few looks at the clock, or to the end.
    fn run_a_while(&mut self, mut paused: Paused) -> Stage {
        let slice = if self.threads.per_mille(500) {
            Duration::MAX
        } else {
            Duration::ZERO
        };
        for _ in 0..self.threads.between(1, 20) {
            match paused.resume(slice) {
                Resumed::Paused(again) => paused = again,
                Resumed::NeedsEventLoop(paused) => {
                    return Stage::Returns(Return::NeedsEventLoop(paused));
                }
                Resumed::Returned(returned) => return Stage::Returns(Return::Ended(returned)),
            }
        }
        Stage::Runs(paused)
    }

    /// Runs SQL, and may take it away from the core, as if it were long.
    pub(super) fn run(&mut self, request: RequestId, work: Work, may_write: MayWrite, now: u64) {
        let process = self.process.as_mut().expect("a running node");
        let leaves = self.threads.per_mille(self.leave_per_mille);
        process.databases.sql.set_limits(limits(leaves));
        if work.is_one_trip_transaction() {
            let level = process.replica().format_level();
            assert!(level >= FormatLevel::PROCEDURES, "{work:?} at {level:?}");
            if matches!(&work, Work::Recorded(it) if it.progress.is_some()) {
                self.tally.count(match work.unrecorded() {
                    Work::Call { .. } => Kind::ProcedureReplayed,
                    _ => Kind::AtomicBatchReplayed,
                });
            }
        }
        if work.is_application_code() {
            return self.lend(request, work, may_write, now);
        }
        let input = match process.databases.sql.start(request, work, may_write) {
            Started::Ran(ran) => Input::Ran(ran),
            Started::Left {
                paused,
                writes,
                captures,
                releases_lock,
            } => {
                self.tally.count(Kind::LongRun);
                let stage = Stage::Runs(paused);
                let due = now + self.threads.below(12);
                process.away.push(Away { due, stage });
                process
                    .driver
                    .answer(Input::MovedToWorker { request, writes });
                process.driver.answer(Input::Captured { captures });
                if !releases_lock {
                    return;
                }
                only_reads(request)
            }
        };
        process.driver.answer(input);
    }

    /// Lends a connection to a closure or a procedure, which may return it while the event loop
    /// still waits.
    fn lend(&mut self, request: RequestId, work: Work, may_write: MayWrite, now: u64) {
        let process = self.process.as_mut().expect("a running node");
        let (back, sql) = (process.program.give_back(), &mut process.databases.sql);
        let (lent, captures) = match sql.lend(request, &work, may_write, &back) {
            Ok(lent) => lent,
            Err(ran) => return process.driver.answer(Input::Ran(*ran)),
        };
        self.tally.count(Kind::BorrowedConnection);
        let (driver, writes) = (&mut process.driver, true);
        driver.answer(Input::MovedToWorker { request, writes });
        driver.answer(Input::Captured { captures });
        let awaited_per_mille = if work == Work::Closure { 200 } else { 600 };
        if self.threads.per_mille(awaited_per_mille) {
            self.tally.count(Kind::ReturnAwaited);
            let returned = process.program.run_awaited(request, &work, lent);
            if let Some(ran) = sql.take_back(returned) {
                driver.answer(Input::Ran(ran));
            }
        } else {
            let due = now + self.threads.below(12);
            process.program.lent(request, work, lent, due);
        }
    }

    /// Another thread reads frames of a large transaction, and may fail.
    pub(super) fn read_frames(&mut self, offer: Offer, frames: Range<usize>, now: u64) {
        let read = if self.threads.per_mille(self.frames_lost_per_mille) {
            Input::FramesRead {
                offer,
                pages: Err("its file cannot be read".into()),
            }
        } else {
            self.running().databases.sql.read_frames(offer, frames)()
        };
        let due = now + self.threads.one_of(&[0, 0, 1, 5]);
        self.running().frames.push((due, read));
    }

    /// Runs go on that have waited before a large commit.
    pub(super) fn resume_judged(&mut self, now: u64) {
        for paused in self.running().databases.sql.take_judged() {
            let stage = Stage::Runs(paused);
            let due = now + self.threads.below(12);
            self.running().away.push(Away { due, stage });
        }
    }
}
