//! One iteration of a shard's event loop: performs the steps that the replica's driver returns.

use std::rc::Rc;
use std::time::Instant;

use ringlite_replica::{DatabaseEffect, Effect, Input, Replica, Step};

use super::Shard;
use crate::executor;
use crate::sql::Started;
use crate::sql::workers::Back;

impl Shard {
    /// Takes one turn. Returns whether there is work for another one, which comes after what other
    /// tasks have to do.
    pub(super) fn turn(self: &Rc<Self>) -> bool {
        if self.halted.borrow().is_some() {
            return false;
        }
        self.take_ticks();
        let begun = Instant::now();
        let now_us = || begun.elapsed().as_micros() as u64;
        loop {
            executor::note("a decision of the replica");
            let step = self.driver.borrow_mut().next(now_us);
            match step {
                Step::Perform(effect) => {
                    executor::note(name_of(&effect));
                    self.perform(effect);
                }
                Step::TakeReturn => self.take_return(),
                Step::Capture => {
                    executor::note("taking note of what was committed");
                    let news = self.sql.borrow_mut().take_news();
                    news.for_each(|input| self.answer(input));
                }
                Step::End {
                    goes_on,
                    heard_leader,
                } => {
                    executor::note("handing over to disk and network");
                    // Before anything leaves by which another node may come to lead.
                    self.publish_lead();
                    self.with_replica(|replica| self.peers.rank(replica, begun));
                    self.peers.flush_all();
                    self.writer.flush();
                    if let Some(commit) = heard_leader {
                        // Messages from a backlog describe the past.
                        let leader = self.with_replica(Replica::leader_id);
                        let since = leader.and_then(|leader| self.peers.backlog_since(leader));
                        self.readers.leader_reported(begun, since, commit);
                    }
                    if goes_on {
                        self.work.raise();
                    }
                    self.publish();
                    self.resume_judged();
                    self.watch_writers();
                    executor::expect_answers(self.with_replica(|at| at.awaits_round()));
                    return goes_on;
                }
            }
        }
    }

    /// A run that has left the core has something to tell in the next turn.
    pub(super) fn come_back(&self, back: Back) {
        self.came_back.borrow_mut().push_back(back);
        self.driver.borrow_mut().push_return();
    }

    /// Tells the replica what has become of a run that has come back.
    fn take_return(self: &Rc<Self>) {
        let back = self.came_back.borrow_mut().pop_front();
        let input = match back {
            None => None,
            Some(Back::Returned(returned)) => {
                let ran = self.sql.borrow_mut().take_back(returned);
                ran.map(Input::Ran)
            }
            Some(Back::WantsCore(paused)) => {
                let visited = self.sql.borrow_mut().visit(paused);
                visited.map(|visited| match visited {
                    Started::Ran(ran) => Input::Ran(ran),
                    Started::Left {
                        paused, captures, ..
                    } => {
                        self.go_on_away(paused);
                        Input::Captured { captures }
                    }
                })
            }
            Some(Back::Panicked) => {
                self.halt("a statement panicked on a worker thread: this is a bug".into());
                None
            }
        };
        if let Some(input) = input {
            self.answer(input);
        }
    }
}

/// What an effect is, in words for operators.
fn name_of(effect: &Effect) -> &'static str {
    match effect {
        Effect::Run { .. } | Effect::EndIdle { .. } => "SQL",
        Effect::Reply { .. } => "an answer",
        Effect::Send { .. } => "messages to other nodes",
        Effect::Append { .. } => "the log",
        Effect::Backfill { .. } | Effect::RestartWal { .. } => "a database file",
        Effect::Database(DatabaseEffect::Apply { .. }) => "changes of the leader",
        Effect::Database(_) => "a database",
        Effect::InstallSnapshot { .. } => "a snapshot",
        _ => "a turn",
    }
}
