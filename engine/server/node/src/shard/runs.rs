//! Runs statements for requests: on the event loop, or on a worker.

use std::rc::Rc;
use std::time::Instant;

use ringlite_replica::Input;
use ringlite_replica::request::{MayWrite, Outcome, Ran};
use ringlite_runtime::executor;
use ringlite_runtime::slow_commits::Cause;
use ringlite_sql::workers::WorkerEvent;
use ringlite_sql::{Paused, Started, memory};
use ringlite_types::{RequestId, Work};

use super::Shard;
use super::fetch::Continuation;
use super::pending_requests::{Waiter, Waiting};

impl Shard {
    /// Runs SQL until it finishes or has used its time on the event loop.
    pub(super) fn run(self: &Rc<Self>, request: RequestId, work: Work, may_write: MayWrite) {
        if self.with_replica(|replica| replica.has_waited_for_lock(request))
            && let Some(waiting) = self.waiters.borrow().get(&request)
        {
            (self.sql.borrow_mut()).end_lock_wait(request.session, waiting.received_at);
            self.scouts.remove(request);
        }
        if self.needs_lending(&work) {
            return self.lend(request, work, may_write);
        }
        // The reply may wait for a quorum, and a connection counts it only afterwards.
        let is_local = |it: &Waiting| matches!(it.waiter, Waiter::Local(_));
        if memory::limit_bytes().is_some()
            && self.waiters.borrow().get(&request).is_some_and(is_local)
        {
            self.sql.borrow_mut().count_next_rows();
        }
        let started_at = Instant::now();
        self.trace(request, Cause::Sql, started_at);
        let started = self.sql.borrow_mut().start(request, work, may_write);
        match started {
            Started::Ran(ran) => {
                if !ran.captures.is_empty() {
                    self.time_write(request, started_at);
                }
                if let Outcome::NeedsWriteLock(work) = &ran.outcome {
                    self.mark_slow(request);
                    self.scouts.add(request, work);
                }
                self.trace_end(&ran);
                self.replica.step(Input::Ran(ran));
            }
            Started::Left {
                paused,
                writes,
                captures,
                releases_lock,
            } => {
                self.continue_paused(paused);
                self.replica.step(Input::MovedToWorker { request, writes });
                self.report_captures(request, Input::Captured { captures }, releases_lock);
            }
        }
    }

    /// Reports the commits of a run that leaves the event loop, while it still has the write lock.
    fn report_captures(&self, request: RequestId, captured: Input, releases_lock: bool) {
        self.replica.step(captured);
        if releases_lock {
            let writes = false;
            self.replica.step(Input::MovedToWorker { request, writes });
        }
    }

    /// Records the times of a run that has finished on the event loop with pages to commit.
    pub(super) fn time_write(&self, request: RequestId, started_at: Instant) {
        if let Some(waiting) = self.waiters.borrow_mut().get_mut(&request) {
            waiting.is_timed = true;
            let capture = self.sql.borrow().capture_time();
            self.times.ran(waiting.received_at, started_at, capture);
        }
    }

    /// Records that a request begins to wait for `cause`.
    pub(super) fn trace(&self, request: RequestId, cause: Cause, now: Instant) {
        if let Some(waiting) = self.waiters.borrow_mut().get_mut(&request) {
            waiting.trace.enter(cause, now);
        }
    }

    /// Records what a request waits for after a run.
    pub(super) fn trace_end(&self, ran: &Ran) {
        if !ran.captures.is_empty() {
            self.times.captured();
        }
        let cause = match ran.outcome {
            Outcome::NeedsWriteLock(_) => {
                if self.with_replica(|it| it.waits_for_checkpoint(ran.request.session)) {
                    Cause::Checkpoint
                } else {
                    Cause::Lock
                }
            }
            _ if ran.captures.is_empty() => return,
            _ => Cause::EventLoop,
        };
        if let Some(waiting) = self.waiters.borrow_mut().get_mut(&ran.request) {
            waiting.trace.enter(cause, Instant::now());
            waiting.commits |= !ran.captures.is_empty();
        }
    }

    fn continue_paused(self: &Rc<Self>, paused: Paused) {
        let request = paused.request();
        match Continuation::of(paused) {
            Continuation::OnWorker(paused) => self.move_to_worker(paused),
            Continuation::AfterFetch(fetch) => {
                self.trace(request, Cause::ColdRead, Instant::now());
                let shard = Rc::clone(self);
                executor::spawn(async move {
                    let paused = fetch.read().await;
                    shard.trace(request, Cause::Sql, Instant::now());
                    shard.queue_returned(WorkerEvent::NeedsEventLoop(paused));
                    // The page is cached and a client is waiting, so continue immediately.
                    shard.iterate();
                })
                .detach();
            }
        }
    }

    fn move_to_worker(&self, paused: Paused) {
        self.mark_slow(paused.request());
        self.paused_runs.move_to_worker(paused);
    }

    /// Resumes the runs that were waiting for the replica's decision on a large commit.
    pub(super) fn resume_large_commits(&self) {
        let decided = self.sql.borrow_mut().take_judged();
        for paused in decided {
            self.move_to_worker(paused);
        }
    }

    /// The task that receives the runs which other threads return.
    pub(super) async fn receive_returned(self: Rc<Self>) {
        while let Some(run) = self.paused_runs.receive().await {
            self.queue_returned(run);
            self.activity.request_iteration();
        }
    }

    fn queue_returned(&self, run: WorkerEvent) {
        self.paused_runs.push_returned(run);
        self.driver.borrow_mut().push_return();
    }

    /// Reports the state of the oldest returned run to the replica.
    pub(super) fn process_returned(self: &Rc<Self>) {
        let input = match self.paused_runs.pop_returned() {
            None => None,
            Some(WorkerEvent::Returned(returned)) => {
                let ran = self.sql.borrow_mut().take_back(returned);
                ran.map(Input::Ran)
            }
            Some(WorkerEvent::NeedsEventLoop(paused)) => {
                let resumed = self.sql.borrow_mut().visit(paused);
                resumed.and_then(|resumed| match resumed {
                    Started::Ran(ran) => Some(Input::Ran(ran)),
                    Started::Left {
                        paused,
                        captures,
                        releases_lock,
                        ..
                    } => {
                        let request = paused.request();
                        self.continue_paused(paused);
                        self.report_captures(request, Input::Captured { captures }, releases_lock);
                        None
                    }
                })
            }
            Some(WorkerEvent::Exclusive(step)) => {
                let captures = self.sql.borrow_mut().wait_for_step(step);
                Some(Input::Captured { captures })
            }
            Some(WorkerEvent::Panicked) => {
                self.halt("a statement panicked on a worker thread: this is a bug".into());
                None
            }
        };
        if let Some(Input::Ran(ran)) = &input {
            self.time_lending(ran);
            self.trace_end(ran);
        }
        if let Some(input) = input {
            self.replica.step(input);
        }
    }
}
