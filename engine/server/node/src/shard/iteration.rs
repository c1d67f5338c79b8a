//! A shard's event loop, whose iterations perform the steps that the replica's driver returns, and
//! its ticks.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use ringlite_raft::IoId;
use ringlite_replica::{DatabaseEffect, Effect, Input, Replica, Step};

use super::Shard;
use super::timer::Timer;
use ringlite_runtime::executor;

impl Shard {
    pub(super) async fn run_event_loop(self: Rc<Self>) {
        // A sole voter accepts requests before the first tick.
        self.disk.measure();
        loop {
            if self.iterate() {
                // Let the log writer and the links run first.
                futures_lite::future::yield_now().await;
            }
            self.activity.iteration_requested().await;
        }
    }

    /// Runs one iteration. Returns whether there is work for another, which runs after the
    /// executor's other tasks.
    pub(super) fn iterate(self: &Rc<Self>) -> bool {
        if self.halted.is_raised() {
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
                Step::TakeReturn => self.process_returned(),
                Step::Capture => {
                    executor::note("capturing committed pages");
                    let events = self.sql.borrow_mut().take_events();
                    events.for_each(|input| self.replica.step(input));
                }
                Step::End {
                    continues,
                    leader_commit,
                } => {
                    executor::note("submitting writes and messages");
                    // This must precede any message that could let another node become leader.
                    self.publisher.publish_lease(&self.clock);
                    self.with_replica(|replica| self.peers.update(replica, begun));
                    self.peers.flush_all();
                    self.writer.flush();
                    if let Some(commit) = leader_commit {
                        // Messages from a backlog describe the past.
                        let leader = self.with_replica(Replica::leader_id);
                        let since = leader.and_then(|leader| self.peers.backlog_since(leader));
                        self.readers.leader_reported(begun, since, commit);
                    }
                    if continues {
                        self.activity.request_iteration();
                    }
                    self.publish();
                    self.times.set_newly_durable(false);
                    self.resume_large_commits();
                    self.chunk_writers.pause_applying_while_busy();
                    executor::expect_replies(self.with_replica(Replica::awaits_round));
                    return continues;
                }
            }
        }
    }

    /// The log is durable up to `io`. The messages that waited for that are sent immediately,
    /// before anything is applied.
    pub(super) fn persisted(&self, io: IoId) {
        for (to, message) in self.driver.borrow_mut().persisted(io) {
            self.peers.send(to, &message);
            self.peers.flush(to);
        }
        self.times.set_newly_durable(true);
        self.activity.mark_busy();
        self.activity.request_iteration();
    }

    /// Gives the replica its ticks, and runs the periodic checks. The loop must end when the shard
    /// halts: with leases only iterations consume ticks, and a halted shard has no iterations.
    pub(super) async fn run_timer(self: Rc<Self>) {
        let heartbeat_ticks = self.with_replica(Replica::heartbeat_ticks);
        let mut timer = Timer::new(Rc::clone(&self.activity), heartbeat_ticks);
        while !self.halted.is_raised() {
            self.members.report_own_removal();
            self.members.report_copies();
            self.members.report_fast_links();
            self.publisher.report_fences();
            let has_requests = !self.waiters.borrow().is_empty();
            timer.wait(&self.clock, self.summary(), has_requests).await;
            self.repairs.start_new();
            self.disk.measure();
            (self.capture_support).update(&self.replica, &self.peers, &self.shards);
            (self.health).update(&self.replica, &self.peers, &self.shards);
            self.snapshot_receiver.tick();
            self.readers.tick();
            self.watch_memory();
            let is_replicating = self.readers.is_replicating();
            (self.watches).check_replication(&self.handle().watchers, is_replicating);
            self.paused_runs.tick();
            let waiting = self.with_replica(Replica::waiting_writers) as u64;
            self.handle()
                .writers
                .waiting
                .store(waiting, Ordering::Relaxed);
            if self.has_leases {
                self.iterate();
                continue;
            }
            for _ in 0..self.clock.take() {
                self.writer.tick();
                self.replica.push_quietly(Input::Tick);
            }
        }
    }

    /// Frees what is idle, and reports the rest.
    fn watch_memory(&self) {
        let mut sql = self.sql.borrow_mut();
        self.readers.trim_idle_connections();
        if sql.has_many_awake_databases() {
            self.readers.close_idle_databases();
        }
        sql.trim_idle_connections();
        sql.rest_idle_databases();
        sql.count_memory();
        if self.place().is_first() {
            if let Some(trim) = ringlite_sql::memory::due_trim() {
                executor::spawn(executor::unblock(trim)).detach();
            }
            (self.memory_warning).update(self.peers.identity().node, &self.shards);
        }
    }

    /// With leases, an iteration begins with the ticks that have elapsed.
    fn take_ticks(&self) {
        if !self.has_leases {
            return;
        }
        let ticks = self.clock.take();
        for _ in 0..ticks {
            self.writer.tick();
        }
        self.driver.borrow_mut().push_ticks_first(ticks);
    }
}

/// Describes an effect for the report of an event-loop stall.
fn name_of(effect: &Effect) -> &'static str {
    match effect {
        Effect::Run { .. } | Effect::EndIdle { .. } => "SQL",
        Effect::Reply { .. } => "a response",
        Effect::Send { .. } => "messages to other nodes",
        Effect::Append { .. } => "the log",
        Effect::Checkpoint { .. } => "a database file",
        Effect::RestartWal { .. } => "a WAL restart",
        Effect::Database(DatabaseEffect::Apply { .. }) => "applying the leader's changes",
        Effect::Database(_) => "a database",
        Effect::InstallSnapshot { .. } => "a snapshot",
        _ => "an iteration",
    }
}
