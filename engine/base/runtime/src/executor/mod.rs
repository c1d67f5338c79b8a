//! The single-threaded executor that runs a shard's tasks on its pinned core.
//!
//! Tasks wait on one ring for sockets, files, timers and wake-ups from other threads. Where
//! io_uring is not available, epoll and threads take its place.
//!
//! glommio provides the buffers for direct IO. Its executor is not used:
//! it takes 8 to 10 system calls for each sleep where this one takes one, it needs `/sys`,
//! and in glommio 0.9 it leaks an eventfd once it has run a task.

pub mod address;
mod channel;
mod remote;
mod ring;
mod signal;
mod stalls;
mod tcp;
#[cfg(test)]
mod tests;
mod timer;
mod unix;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

pub(crate) use address::connect;
pub use async_task::Task;
pub use channel::{Closed, Receiver, Sender, channel};
use futures_lite::future::block_on;
use pin_project_lite::pin_project;
use remote::Remote;
use ring::Ring;
use rustix::event::PollFlags;
use rustix::thread::CpuSet;
pub use signal::Signal;
use slab::Slab;
use stalls::StallTracker;
pub use stalls::TaskStall;
pub use tcp::{TcpListener, TcpStream, unacknowledged_bytes};
use timer::Timers;
pub use timer::{Sleep, sleep, with_timeout};

pub use crate::dma_buffer::{DmaBuffer, allocate};
use crate::machine::cores::WorkerCores;
use crate::machine::requirements;

/// The ring is polled after this many tasks, even if more are runnable.
const TASKS_MAX: usize = 8;
/// How many operations, such as socket reads and writes, a task may perform before it must yield.
const TASK_BUDGET: u32 = 32;

/// How long an executor polls for events before it sleeps.
#[derive(Clone, Copy, Debug, Default)]
pub struct Spin {
    /// The usual duration.
    pub always: Duration,
    /// The duration while [`expect_replies`] is in effect.
    pub for_replies: Duration,
}

/// A runnable task. Its metadata is whether it is urgent.
type Runnable = async_task::Runnable<bool>;

/// The wakers of all live tasks.
type Wakers = Rc<RefCell<Slab<Waker>>>;

/// The executor of a thread.
struct Executor {
    wakers: Wakers,
    /// The run queues of urgent tasks and of all others.
    urgent: RefCell<VecDeque<Runnable>>,
    ready: RefCell<VecDeque<Runnable>>,
    remote: Arc<Remote>,
    ring: Box<dyn Ring>,
    timers: Timers,
    /// How many more operations the running task may perform before it must yield.
    budget_left: Cell<u32>,
    stalls: StallTracker,
    spin: Spin,
    expects_replies: Cell<bool>,
    /// The cores for blocking work.
    worker_cores: WorkerCores,
    /// Each [`unblock_write`] job holds a clone, so `writes_done` disconnects when all have ended.
    writes: Cell<Option<flume::Sender<()>>>,
    writes_done: flume::Receiver<()>,
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<Executor>>> = const { RefCell::new(None) };
}

/// Like [`run`], but first pins this thread to `core`, if one is given.
///
/// # Errors
/// The core does not exist, or the ring cannot be created.
pub fn run_pinned<T: 'static>(
    core: Option<usize>,
    worker_cores: WorkerCores,
    spin: Spin,
    main: impl Future<Output = T> + 'static,
) -> io::Result<T> {
    if let Some(core) = core {
        let mut only = CpuSet::new();
        if core < CpuSet::MAX_CPU {
            only.set(core);
        }
        rustix::thread::sched_setaffinity(None, &only).map_err(|error| {
            io::Error::other(format!("this process cannot use that core ({error})"))
        })?;
    }
    run(worker_cores, spin, main)
}

/// Runs `main` and the tasks that it spawns on this thread. The remaining tasks are dropped when
/// `main` ends or any task panics, which closes their connections and files.
///
/// # Errors
/// The ring cannot be created.
pub fn run<T: 'static>(
    worker_cores: WorkerCores,
    spin: Spin,
    main: impl Future<Output = T> + 'static,
) -> io::Result<T> {
    let _logs = worker_cores.logs();
    let (writes, writes_done) = flume::bounded(0);
    let remote = Remote::new()?;
    let ring = ring::new(&worker_cores)?;
    let watched = Rc::default();
    ring.watch(&watched, remote.as_fd(), PollFlags::IN, true);
    let executor = Rc::new(Executor {
        wakers: Rc::default(),
        urgent: RefCell::default(),
        ready: RefCell::default(),
        remote: Arc::new(remote),
        ring,
        timers: Timers::default(),
        budget_left: Cell::new(TASK_BUDGET),
        stalls: StallTracker::default(),
        spin,
        expects_replies: Cell::new(false),
        worker_cores,
        writes: Cell::new(Some(writes)),
        writes_done,
    });
    CURRENT.set(Some(Rc::clone(&executor)));
    let ended = catch_unwind(AssertUnwindSafe(|| executor.run_until_done(spawn(main))));
    executor.end();
    CURRENT.set(None);
    Ok(ended.unwrap_or_else(|panic| resume_unwind(panic)))
}

/// Why an executor that starts now could not use io_uring, with the remedy.
pub fn probe_io_uring() -> Option<&'static str> {
    let error = ring::new_uring().err()?;
    requirements::report_io_uring_failure(&error);
    requirements::io_uring_problem()
}

/// The executor of this thread.
fn current() -> Rc<Executor> {
    current_if_any().expect("tasks of a shard run on its executor")
}

/// The executor of this thread, if one is running.
fn current_if_any() -> Option<Rc<Executor>> {
    // The thread-local is inaccessible while the thread exits.
    let current = CURRENT.try_with(|current| current.borrow().clone());
    current.ok().flatten()
}

/// Spawns a task. Dropping the handle cancels the task, unless it has been detached.
pub fn spawn<T: 'static>(task: impl Future<Output = T> + 'static) -> Task<T, bool> {
    spawn_as(task, false)
}

/// Spawns a latency-critical task. Whenever it is runnable, it runs before the tasks of [`spawn`].
pub fn spawn_urgent<T: 'static>(task: impl Future<Output = T> + 'static) -> Task<T, bool> {
    spawn_as(task, true)
}

fn spawn_as<T: 'static>(task: impl Future<Output = T> + 'static, is_urgent: bool) -> Task<T, bool> {
    let executor = current();
    let slot = WakerSlot {
        number: executor.wakers.borrow().vacant_key(),
        wakers: Rc::clone(&executor.wakers),
    };
    let remote = Arc::clone(&executor.remote);
    let builder = async_task::Builder::new().metadata(is_urgent);
    let schedule = move |runnable| schedule(runnable, &remote);
    let (runnable, task) = builder.spawn_local(|_| RegisteredTask { task, slot }, schedule);
    executor.wakers.borrow_mut().insert(runnable.waker());
    runnable.schedule();
    task
}

pin_project! {
    /// A task that is listed in the executor's wakers for as long as it exists.
    struct RegisteredTask<Task> {
        #[pin]
        task: Task,
        slot: WakerSlot,
    }
}

impl<Task: Future> Future for RegisteredTask<Task> {
    type Output = Task::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Task::Output> {
        self.project().task.poll(context)
    }
}

/// A task's slot in the list of wakers. Dropping it frees the slot.
struct WakerSlot {
    number: usize,
    wakers: Wakers,
}

impl Drop for WakerSlot {
    fn drop(&mut self) {
        let waker = self.wakers.borrow_mut().remove(self.number);
        drop(waker);
    }
}

/// Queues a runnable task. Any thread may call this.
fn schedule(task: Runnable, remote: &Arc<Remote>) {
    match current_if_any() {
        Some(here) if Arc::ptr_eq(&here.remote, remote) => here.take(task),
        _ => remote.wake(task),
    }
}

/// Yields if the running task has used up its budget. Every operation that can complete without
/// waiting must call this, or a task that is always ready would starve the others.
pub(crate) fn consume_budget(context: &Context<'_>) -> Poll<()> {
    let executor = current();
    match executor.budget_left.get() {
        0 => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
        left => {
            executor.budget_left.set(left - 1);
            Poll::Ready(())
        }
    }
}

/// Sets whether the shard waits only for replies that other nodes send immediately. These arrive
/// sooner than a sleeping core would wake up, so the executor uses [`Spin::for_replies`].
pub fn expect_replies(expects: bool) {
    current().expects_replies.set(expects);
}

/// Names the running task's activity from now on. It is reported as the cause of a stall.
pub fn note(activity: &'static str) {
    if let Some(executor) = current_if_any() {
        executor.stalls.activity_begins(activity);
    }
}

/// The longest time that one task blocked this thread's event loop in the last few minutes.
pub fn longest_stall() -> TaskStall {
    current().stalls.longest()
}

/// Runs blocking work on another thread and core.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let worker_cores = current().worker_cores.clone();
    worker_cores.unblock(work).await
}

/// Like [`unblock`], for work that changes files. The executor waits for it before it exits.
pub async fn unblock_write<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let executor = current();
    let writes = executor.writes.take();
    executor.writes.set(writes.clone());
    drop(executor);
    let work = move || {
        let _writes = writes;
        work()
    };
    unblock(work).await
}

/// Keeps files open, and therefore locked, until this executor has no operation in flight. This
/// also holds if the process is killed, since its writes can outlive it.
pub fn hold_all(files: &[BorrowedFd<'_>]) -> io::Result<()> {
    current().ring.hold(files)
}

/// Writes a buffer to a file, and returns the number of bytes written. Dropping the future does not
/// cancel a write that has started.
pub async fn write_at(
    file: BorrowedFd<'_>,
    buffer: Rc<DmaBuffer>,
    offset: u64,
) -> io::Result<usize> {
    let written = current().ring.write(file, buffer, offset);
    written.ended().await
}

/// Reads exactly `bytes` bytes at `offset`.
///
/// # Errors
/// The read fails, or the file is too short.
pub async fn read_at(file: BorrowedFd<'_>, bytes: usize, offset: u64) -> io::Result<Rc<DmaBuffer>> {
    let buffer = allocate(bytes);
    let (read, buffer) = current().ring.read(file, buffer, offset);
    if read.ended().await? == bytes {
        Ok(buffer)
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Syncs a file's contents, or a directory's entries, to stable storage.
pub async fn sync(file: BorrowedFd<'_>) -> io::Result<()> {
    let synced = current().ring.sync(file);
    synced.ended().await.map(drop)
}

/// Starts a thread that runs the future from `make_future` with [`run_for_test`].
pub fn spawn_thread_for_test<T: Send + 'static, Main: Future<Output = T> + 'static>(
    make_future: impl FnOnce() -> Main + Send + 'static,
) -> std::thread::JoinHandle<T> {
    std::thread::spawn(|| run_for_test(async { make_future().await }))
}

/// Runs a future on this thread with a default executor, which is not pinned and does not spin. It
/// is meant for tests: a node uses [`run`] or [`run_pinned`], and reports their errors.
///
/// # Panics
/// If the ring cannot be created.
pub fn run_for_test<T: 'static>(future: impl Future<Output = T> + 'static) -> T {
    run_with_spin(Spin::default(), future)
}

/// Like [`run_for_test`], but spins before it sleeps.
fn run_with_spin<T: 'static>(spin: Spin, future: impl Future<Output = T> + 'static) -> T {
    let worker_cores = WorkerCores::excluding(rustix::thread::sched_getaffinity(None).ok(), &[]);
    run_pinned(None, worker_cores, spin, future).unwrap()
}

impl Executor {
    fn run_until_done<T>(&self, main: Task<T, bool>) -> T {
        loop {
            self.pass();
            if main.is_finished() {
                return block_on(main);
            }
            if self.has_ready() {
                self.ring.poll();
            } else {
                self.sleep();
            }
        }
    }

    fn has_ready(&self) -> bool {
        !self.urgent.borrow().is_empty() || !self.ready.borrow().is_empty()
    }

    fn take(&self, task: Runnable) {
        // A task that has used up its budget queues behind all others, even if it is urgent.
        let comes_first = *task.metadata() && self.budget_left.get() > 0;
        if comes_first {
            self.urgent.borrow_mut().push_back(task);
        } else {
            self.ready.borrow_mut().push_back(task);
        }
    }

    /// Runs each runnable task once, and urgent tasks as soon as they become runnable.
    fn pass(&self) {
        self.remote
            .take()
            .into_iter()
            .for_each(|task| self.take(task));
        self.timers.expire();
        let ready = self.ready.borrow().len();
        for number in 1..=ready + 1 {
            if number % TASKS_MAX == 0 {
                self.ring.poll();
                self.timers.expire();
            }
            let mut was_urgent = false;
            while let Some(urgent) = { self.urgent.borrow_mut().pop_front() } {
                self.step(urgent);
                was_urgent = true;
            }
            let Some(next) = ({ self.ready.borrow_mut().pop_front() }) else {
                return;
            };
            if was_urgent {
                // Submit the IO of the urgent tasks now, so that the next task does not delay it.
                self.ring.submit();
            }
            self.step(next);
        }
    }

    fn step(&self, task: Runnable) {
        self.stalls.task_begins();
        task.run();
        self.stalls.task_ends();
        self.budget_left.set(TASK_BUDGET);
    }

    /// Waits for the next event.
    fn sleep(&self) {
        let spin = if self.expects_replies.get() {
            self.spin.for_replies
        } else {
            self.spin.always
        };
        // The kernel completes a durable write on this core, and a spinning thread would delay that
        // by milliseconds.
        if !spin.is_zero() && !self.ring.has_transfers() {
            let begun = Instant::now();
            while begun.elapsed() < spin {
                self.ring.poll();
                if self.has_ready() || self.remote.has_woken() {
                    return;
                }
            }
        }
        self.timers.arm(&*self.ring);
        if self.remote.may_sleep() {
            self.ring.wait();
            self.remote.note_awake();
        } else {
            // Poll anyway: other threads could keep the executor awake, and starve its IO.
            self.ring.poll();
        }
    }

    /// Drops all tasks, and waits for all file writes, so that another node can open the files.
    fn end(&self) {
        while !self.wakers.borrow().is_empty() {
            // Waking a task queues it, and it is then dropped instead of run. Repeat, because
            // another thread may be just about to queue one.
            let wakers: Vec<_> = self
                .wakers
                .borrow()
                .iter()
                .map(|(_, waker)| waker.clone())
                .collect();
            wakers.into_iter().for_each(Waker::wake);
            drop((self.remote.take(), self.urgent.take(), self.ready.take()));
        }
        self.ring.drain();
        self.ring.release();
        drop(self.writes.take());
        // This returns an error once all senders have been dropped.
        let _ = self.writes_done.recv();
    }
}
