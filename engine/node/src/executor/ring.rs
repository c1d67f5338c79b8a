//! The executor's interface to the kernel: it submits operations and receives their completions.

mod epoll;
mod uring;

use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use glommio::io::DmaBuffer;
use rustix::event::PollFlags;

use crate::machine::cores::WorkerCores;
use crate::machine::requirements;

/// What the kernel does for the tasks of one thread, by io_uring or, where that is refused, by
/// epoll and threads.
pub(super) trait Ring {
    /// Submits what was asked for, and takes what has happened, if there is any of either.
    fn poll(&self);

    /// Submits what was asked for, and sleeps until something has happened, unless it has already.
    fn wait(&self);

    /// Has the kernel take what was asked for.
    fn submit(&self);

    /// Keeps an open file until the last operation has ended.
    fn hold(&self, file: BorrowedFd<'_>) -> io::Result<()>;

    /// Gives back what it holds.
    fn release(&self);

    /// Whether it moves bytes to or from files.
    fn has_transfers(&self) -> bool;

    /// Waits for the end of what moves bytes to or from files.
    fn settle(&self) {
        while self.has_transfers() {
            self.wait();
        }
    }

    /// Wakes the executor after `time`.
    fn set_timer(&self, time: Duration);

    /// Watches a descriptor: again and again, or until it is ready for once.
    fn watch(
        &self,
        watched: &Rc<Watched>,
        file: BorrowedFd<'_>,
        events: PollFlags,
        is_repeated: bool,
    );

    /// Ends a watch, which holds its file open.
    fn unwatch(&self, watched: &Watched);

    /// Sends a part of `bytes`, together with whatever else the next system call submits; tells how
    /// many bytes were sent, which are all unless something is wrong.
    fn send(&self, socket: BorrowedFd<'_>, bytes: Rc<Vec<u8>>, part: Range<usize>) -> Rc<Transfer>;

    /// Writes a buffer at `offset`; tells how many bytes were written.
    fn write(&self, file: BorrowedFd<'_>, buffer: DmaBuffer, offset: u64) -> Rc<Transfer>;

    /// Fills a buffer from `offset` on, which can be looked at when the transfer has ended; tells
    /// how many bytes were read.
    fn read(
        &self,
        file: BorrowedFd<'_>,
        buffer: DmaBuffer,
        offset: u64,
    ) -> (Rc<Transfer>, Rc<DmaBuffer>);

    /// Brings what a file holds to stable storage.
    fn sync(&self, file: BorrowedFd<'_>) -> Rc<Transfer>;
}

/// The fastest that this machine allows. What blocks runs `beside`, if there has to be a thread for
/// it.
pub(super) fn new(beside: &WorkerCores) -> io::Result<Box<dyn Ring>> {
    Ok(match requirements::no_ring() {
        None => Box::new(uring::Uring::new()?),
        Some(_) => Box::new(epoll::Epoll::new(beside.clone())?),
    })
}

/// A descriptor that is watched.
#[derive(Default)]
pub(super) struct Watched {
    /// Of the operation that watches; `None` if none does.
    number: Cell<Option<usize>>,
    is_ready: Cell<bool>,
    /// It stays ready from then on: the other end has closed, or something is wrong.
    has_ended: Cell<bool>,
    waiter: Cell<Option<Waker>>,
}

impl Watched {
    fn notice(&self, events: i32) {
        let ends = PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR;
        if events < 0 || events & i32::from(ends.bits()) != 0 {
            self.has_ended.set(true);
        }
        self.is_ready.set(true);
        if let Some(waiter) = self.waiter.take() {
            waiter.wake();
        }
    }

    /// Whether the descriptor may be ready.
    pub(super) fn poll(&self, context: &Context<'_>) -> Poll<()> {
        if self.is_ready.get() || self.has_ended.get() {
            return Poll::Ready(());
        }
        self.waiter.set(Some(context.waker().clone()));
        Poll::Pending
    }

    /// Nothing more is to be had for now.
    pub(super) fn forget_readiness(&self) {
        self.is_ready.set(false);
    }

    /// Waits for news, whatever was told before: the descriptor takes nothing now. Some kernels
    /// tell with any news that the other end has closed its half, which does not make room.
    pub(super) fn await_news(&self, context: &Context<'_>) {
        self.is_ready.set(false);
        self.has_ended.set(false);
        self.waiter.set(Some(context.waker().clone()));
    }

    /// Whether the kernel has stopped to watch.
    pub(super) fn is_over(&self) -> bool {
        self.number.get().is_none()
    }
}

/// Bytes on their way to or from a file, or to a socket.
pub(super) struct Transfer {
    result: Cell<Option<i32>>,
    waiter: Cell<Option<Waker>>,
    /// The kernel's until there is a result.
    _buffer: Option<Rc<dyn Any>>,
}

impl Transfer {
    fn of<Buffer: 'static>(buffer: Option<Rc<Buffer>>) -> Rc<Self> {
        Rc::new(Self {
            result: Cell::new(None),
            waiter: Cell::new(None),
            _buffer: buffer.map(|buffer| buffer as Rc<dyn Any>),
        })
    }

    fn end(&self, result: i32) {
        self.result.set(Some(result));
        if let Some(waiter) = self.waiter.take() {
            waiter.wake();
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.result.get().is_some()
    }

    /// Waits for the end; returns how many bytes were moved. What was begun goes on if this is
    /// dropped.
    pub(super) async fn ended(&self) -> io::Result<usize> {
        let result = poll_fn(|context| match self.result.get() {
            Some(result) => Poll::Ready(result),
            None => {
                self.waiter.set(Some(context.waker().clone()));
                Poll::Pending
            }
        });
        let result = result.await;
        usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
    }
}
