//! The single-threaded executor that runs a shard's tasks on its pinned core.
//!
//! Tasks sleep on one ring, for sockets, files, timers and wake-ups from other threads. Where
//! io_uring is not available, epoll and threads do the same.
//!
//! glommio provides the buffers for direct IO and the channels between tasks. Its executor is not
//! used: it takes 8 to 10 system calls for each sleep where this one takes one, it needs `/sys`,
//! and in glommio 0.9 it leaks an eventfd once it has run a task.

pub(crate) mod address;
mod channel;
mod remote;
mod ring;
mod signal;
mod stalls;
mod tcp;
#[cfg(test)]
mod tests;
mod timer;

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

pub use address::connect;
use async_task::Task;
pub use channel::channel;
pub(crate) use channel::{Closed, Receiver, Sender};
use futures_lite::future::block_on;
use glommio::io::DmaBuffer;
use pin_project_lite::pin_project;
use remote::Remote;
use ring::Ring;
use rustix::event::PollFlags;
use rustix::thread::CpuSet;
pub(crate) use signal::Signal;
use slab::Slab;
pub(crate) use stalls::Hold;
use stalls::Holds;
pub(crate) use tcp::{TcpListener, TcpStream};
use timer::Timers;
pub use timer::{Sleep, in_time, sleep};

use crate::machine::cores::WorkerCores;

/// After so many tasks the ring is looked at, if others wait for their turn.
const TASKS_MAX: usize = 8;
/// So much may a task get done before the others have their turn: reads and writes of sockets.
const STEPS_MAX: u32 = 32;

/// For how long an executor looks for what happens next before it sleeps.
#[derive(Clone, Copy, Debug, Default)]
pub struct Spin {
    /// Each time.
    pub(crate) always: Duration,
    /// While [`expect_answers`] says so.
    pub(crate) for_answers: Duration,
}

/// A task that can go on, and whether others wait for what it does.
type Runnable = async_task::Runnable<bool>;

/// What wakes each task that there is.
type Wakers = Rc<RefCell<Slab<Waker>>>;

/// The executor of a thread.
struct Executor {
    wakers: Wakers,
    /// Tasks that can go on: those that others wait for, and all others.
    urgent: RefCell<VecDeque<Runnable>>,
    ready: RefCell<VecDeque<Runnable>>,
    remote: Arc<Remote>,
    ring: Box<dyn Ring>,
    timers: Timers,
    /// How much the task that runs may still do.
    steps_left: Cell<u32>,
    holds: Holds,
    spin: Spin,
    expects_answers: Cell<bool>,
    /// Where what blocks runs.
    beside: WorkerCores,
    /// Held by each thread that writes files for its tasks.
    writes: Cell<Option<flume::Sender<()>>>,
    have_written: flume::Receiver<()>,
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<Executor>>> = const { RefCell::new(None) };
}

/// Like [`run`], but first pins this thread to `core`, if one is given.
///
/// # Errors
/// The core does not exist, or the kernel gives no ring.
pub(crate) fn run_pinned<T: 'static>(
    core: Option<usize>,
    beside: WorkerCores,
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
    run(beside, spin, main)
}

/// Runs `main` and the tasks that it spawns on this thread. The remaining tasks are dropped when
/// `main` ends or any task panics, which closes their connections and files.
///
/// # Errors
/// The kernel gives no ring.
pub fn run<T: 'static>(
    beside: WorkerCores,
    spin: Spin,
    main: impl Future<Output = T> + 'static,
) -> io::Result<T> {
    let _logs = beside.logs();
    let (writes, have_written) = flume::bounded(0);
    let remote = Remote::new()?;
    let ring = ring::new(&beside)?;
    let watched = Rc::default();
    ring.watch(&watched, remote.as_fd(), PollFlags::IN, true);
    let executor = Rc::new(Executor {
        wakers: Rc::default(),
        urgent: RefCell::default(),
        ready: RefCell::default(),
        remote: Arc::new(remote),
        ring,
        timers: Timers::default(),
        steps_left: Cell::new(STEPS_MAX),
        holds: Holds::default(),
        spin,
        expects_answers: Cell::new(false),
        beside,
        writes: Cell::new(Some(writes)),
        have_written,
    });
    CURRENT.set(Some(Rc::clone(&executor)));
    let ended = catch_unwind(AssertUnwindSafe(|| executor.run_to_end(spawn(main))));
    executor.end();
    CURRENT.set(None);
    Ok(ended.unwrap_or_else(|panic| resume_unwind(panic)))
}

/// The executor of this thread.
fn current() -> Rc<Executor> {
    current_if_any().expect("tasks of a shard run on its executor")
}

/// The executor of this thread, as long as it runs.
fn current_if_any() -> Option<Rc<Executor>> {
    // None once the thread ends.
    let current = CURRENT.try_with(|current| current.borrow().clone());
    current.ok().flatten()
}

/// Begins a task, which ends when its handle is dropped, or goes on by itself when that is
/// detached.
pub fn spawn<T: 'static>(task: impl Future<Output = T> + 'static) -> Task<T, bool> {
    spawn_as(task, false)
}

/// Begins a task that others wait for: whenever it can go on, it comes before those of [`spawn`].
pub(crate) fn spawn_urgent<T: 'static>(task: impl Future<Output = T> + 'static) -> Task<T, bool> {
    spawn_as(task, true)
}

fn spawn_as<T: 'static>(task: impl Future<Output = T> + 'static, is_urgent: bool) -> Task<T, bool> {
    let executor = current();
    let place = TaskPlace {
        number: executor.wakers.borrow().vacant_key(),
        wakers: Rc::clone(&executor.wakers),
    };
    let remote = Arc::clone(&executor.remote);
    let builder = async_task::Builder::new().metadata(is_urgent);
    let schedule = move |runnable| schedule(runnable, &remote);
    let (runnable, task) = builder.spawn_local(|_| Listed { task, place }, schedule);
    executor.wakers.borrow_mut().insert(runnable.waker());
    runnable.schedule();
    task
}

pin_project! {
    /// A task that the executor finds for as long as it is there.
    struct Listed<Task> {
        #[pin]
        task: Task,
        place: TaskPlace,
    }
}

impl<Task: Future> Future for Listed<Task> {
    type Output = Task::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Task::Output> {
        self.project().task.poll(context)
    }
}

/// The place of a task in a list, until this is dropped.
struct TaskPlace {
    number: usize,
    wakers: Wakers,
}

impl Drop for TaskPlace {
    fn drop(&mut self) {
        let waker = self.wakers.borrow_mut().remove(self.number);
        drop(waker);
    }
}

/// A task can go on, which any thread may say.
fn schedule(task: Runnable, remote: &Arc<Remote>) {
    match current_if_any() {
        Some(here) if Arc::ptr_eq(&here.remote, remote) => here.take(task),
        _ => remote.wake(task),
    }
}

/// Lets the other tasks go on, if the one that runs has done much already: whoever can always go on
/// has to ask. To be called with each step.
pub(crate) fn take_turns(context: &Context<'_>) -> Poll<()> {
    let executor = current();
    match executor.steps_left.get() {
        0 => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
        left => {
            executor.steps_left.set(left - 1);
            Poll::Ready(())
        }
    }
}

/// Whether all that is waited for are answers of other nodes that take them no time: sooner there
/// than the core would be awake again.
pub(crate) fn expect_answers(expects: bool) {
    current().expects_answers.set(expects);
}

/// The task that runs does this from now on, should anybody ask what has held the core for long.
pub(crate) fn note(part: &'static str) {
    if let Some(executor) = current_if_any() {
        executor.holds.part_begins(part);
    }
}

/// The longest time that one task of this thread has held the core, within the last minutes.
pub(crate) fn longest_hold() -> Hold {
    current().holds.longest()
}

/// Does what blocks, on another thread and core.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let beside = current().beside.clone();
    let work = move || {
        let _logs = beside.settle();
        work()
    };
    blocking::unblock(work).await
}

/// As [`unblock`], for what changes files: the executor does not end before it has ended.
pub(crate) async fn unblock_write<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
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

/// Keeps a file open, and so its lock, until nothing that this executor has asked the kernel for is
/// under way: also if the process is killed, which ends sooner than its writes.
pub(crate) fn hold(file: BorrowedFd<'_>) -> io::Result<()> {
    current().ring.hold(file)
}

/// Memory for direct reads and writes.
pub(crate) fn allocate(bytes: usize) -> DmaBuffer {
    glommio::allocate_dma_buffer_global(bytes)
}

/// Writes a buffer into a file; returns how many bytes were written. What was begun goes on if this
/// is dropped.
pub(crate) async fn write_at(
    file: BorrowedFd<'_>,
    buffer: DmaBuffer,
    offset: u64,
) -> io::Result<usize> {
    let written = current().ring.write(file, buffer, offset);
    written.ended().await
}

/// Reads so many bytes of a file.
///
/// # Errors
/// The file ends before.
pub(crate) async fn read_at(
    file: BorrowedFd<'_>,
    bytes: usize,
    offset: u64,
) -> io::Result<Rc<DmaBuffer>> {
    let buffer = allocate(bytes);
    let (read, buffer) = current().ring.read(file, buffer, offset);
    match read.ended().await? == bytes {
        true => Ok(buffer),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Brings to stable storage what was written to a file, or which names a directory has.
pub(crate) async fn sync(file: BorrowedFd<'_>) -> io::Result<()> {
    let synced = current().ring.sync(file);
    synced.ended().await.map(drop)
}

/// Runs what `does` gives on an executor of a thread of its own, without a core of its own.
#[cfg(test)]
pub(crate) fn spawn_here<T: Send + 'static, Does: Future<Output = T> + 'static>(
    does: impl FnOnce() -> Does + Send + 'static,
) -> std::thread::JoinHandle<T> {
    std::thread::spawn(|| run_here(async { does().await }))
}

/// Runs a future on an executor of this thread.
#[cfg(test)]
pub(crate) fn run_here<T: 'static>(does: impl Future<Output = T> + 'static) -> T {
    spin_here(Spin::default(), does)
}

/// [`run_here`], with looking around before it sleeps.
#[cfg(test)]
fn spin_here<T: 'static>(spin: Spin, does: impl Future<Output = T> + 'static) -> T {
    let beside = WorkerCores::beside(rustix::thread::sched_getaffinity(None).ok(), &[]);
    run_pinned(None, beside, spin, does).unwrap()
}

impl Executor {
    fn run_to_end<T>(&self, main: Task<T, bool>) -> T {
        loop {
            self.pass();
            if main.is_finished() {
                return block_on(main);
            }
            match self.has_ready() {
                true => self.ring.poll(),
                false => self.sleep(),
            }
        }
    }

    fn has_ready(&self) -> bool {
        !self.urgent.borrow().is_empty() || !self.ready.borrow().is_empty()
    }

    fn take(&self, task: Runnable) {
        // One that has done much already lets all others go on, whoever waits for it.
        let comes_first = *task.metadata() && self.steps_left.get() > 0;
        match comes_first {
            true => self.urgent.borrow_mut().push_back(task),
            false => self.ready.borrow_mut().push_back(task),
        }
    }

    /// Lets each task that can go on do so, and urgent ones as soon as they can.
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
                // What others wait for does not wait for the next task.
                self.ring.submit();
            }
            self.step(next);
        }
    }

    fn step(&self, task: Runnable) {
        self.holds.task_begins();
        task.run();
        self.holds.task_ends();
        self.steps_left.set(STEPS_MAX);
    }

    /// Waits until something happens.
    fn sleep(&self) {
        let spin = match self.expects_answers.get() {
            true => self.spin.for_answers,
            false => self.spin.always,
        };
        // The kernel ends a durable write on this core, and a thread that does not sleep keeps it
        // from that for milliseconds.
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
            // Others may always have something for it.
            self.ring.poll();
        }
    }

    /// Drops all tasks, and waits until no file changes any more, so that others can have them.
    fn end(&self) {
        while !self.wakers.borrow().is_empty() {
            // Who is woken comes to be run, and is dropped instead. Another thread may be about to
            // hand one over.
            let wakers: Vec<_> = self
                .wakers
                .borrow()
                .iter()
                .map(|(_, waker)| waker.clone())
                .collect();
            wakers.into_iter().for_each(Waker::wake);
            drop((self.remote.take(), self.urgent.take(), self.ready.take()));
        }
        self.ring.settle();
        self.ring.release();
        drop(self.writes.take());
        // An error: nobody is left who could send.
        let _ = self.have_written.recv();
    }
}
