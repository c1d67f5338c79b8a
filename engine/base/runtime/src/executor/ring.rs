//! The executor's interface to the kernel: it submits operations and receives their completions.

mod epoll;
#[cfg(io_uring)]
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

use rustix::event::PollFlags;

use super::DmaBuffer;
use crate::machine::cores::WorkerCores;
use crate::machine::requirements;

/// Asynchronous IO for the tasks of one thread. It uses io_uring, or epoll and threads where
/// io_uring is denied.
pub(super) trait Ring {
    /// Submits queued operations and processes completions, without blocking.
    fn poll(&self);

    /// Submits queued operations, and sleeps until there is at least one completion.
    fn wait(&self);

    /// Submits queued operations to the kernel.
    fn submit(&self);

    /// Keeps files open until the last operation has completed. It can be called only once.
    fn hold(&self, files: &[BorrowedFd<'_>]) -> io::Result<()>;

    /// Releases the files of [`hold`](Self::hold).
    fn release(&self);

    /// Whether any file IO is in flight.
    fn has_transfers(&self) -> bool;

    /// Waits until no file IO is in flight.
    fn drain(&self) {
        while self.has_transfers() {
            self.wait();
        }
    }

    /// Wakes the executor after `time`.
    fn set_timer(&self, time: Duration);

    /// Watches a descriptor for readiness, either repeatedly or once.
    fn watch(
        &self,
        watched: &Rc<Watched>,
        file: BorrowedFd<'_>,
        events: PollFlags,
        is_repeated: bool,
    );

    /// Cancels a watch, which would otherwise keep its file open.
    fn unwatch(&self, watched: &Watched);

    /// Sends a range of `bytes` with the next submission. The result is the number of bytes sent,
    /// which is the whole range unless the connection has failed.
    fn send(&self, socket: BorrowedFd<'_>, bytes: Rc<Vec<u8>>, part: Range<usize>) -> Rc<Transfer>;

    /// Writes a buffer at `offset`. The result is the number of bytes written.
    fn write(&self, file: BorrowedFd<'_>, buffer: Rc<DmaBuffer>, offset: u64) -> Rc<Transfer>;

    /// Reads into a buffer at `offset`. The buffer must not be used until the transfer has
    /// completed. The result is the number of bytes read.
    fn read(
        &self,
        file: BorrowedFd<'_>,
        buffer: DmaBuffer,
        offset: u64,
    ) -> (Rc<Transfer>, Rc<DmaBuffer>);

    /// Syncs a file to stable storage.
    fn sync(&self, file: BorrowedFd<'_>) -> Rc<Transfer>;
}

/// Creates the fastest backend that this machine allows. Its threads, if it needs any, run on
/// `worker_cores`.
pub(super) fn new(worker_cores: &WorkerCores) -> io::Result<Box<dyn Ring>> {
    new_uring().or_else(|error| {
        requirements::report_io_uring_failure(&error);
        Ok(Box::new(epoll::Epoll::new(worker_cores.clone())?))
    })
}

/// Only a ring of the real size shows whether the limit on locked memory leaves space for it.
pub(super) fn new_uring() -> io::Result<Box<dyn Ring>> {
    #[cfg(io_uring)]
    return requirements::unless_disabled(uring::Uring::new()?).map(|ring| Box::new(ring) as _);
    #[cfg(not(io_uring))]
    Err(io::Error::other(
        "Ringlite does not support io_uring on this processor",
    ))
}

/// Makes an eventfd readable. That fails only if its counter is full, and it is then readable
/// anyway.
#[expect(
    clippy::host_endian_bytes,
    reason = "the kernel takes the count in native byte order"
)]
pub(super) fn signal(eventfd: BorrowedFd<'_>) {
    let _ = rustix::io::write(eventfd, &1_u64.to_ne_bytes());
}

/// The events as epoll and io_uring take them. rustix stores them in a `u16`, but in an `i16` on
/// targets where it calls the C library, such as POWER.
fn event_mask(events: PollFlags) -> u32 {
    events.bits() as u32
}

/// The readiness of a watched descriptor.
#[derive(Default)]
pub(super) struct Watched {
    /// The number of the watch operation, or `None` if there is none.
    number: Cell<Option<usize>>,
    is_ready: Cell<bool>,
    /// The peer has closed the connection, or it has failed. The descriptor then stays ready.
    has_ended: Cell<bool>,
    waiter: Cell<Option<Waker>>,
}

impl Watched {
    fn record_event(&self, events: i32) {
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

    /// Clears the readiness, after an operation has drained the descriptor.
    pub(super) fn forget_readiness(&self) {
        self.is_ready.set(false);
    }

    /// Waits for the next event and ignores earlier ones, because the send buffer is full. Some
    /// kernels report a half-closed connection with every event, but that frees no buffer space.
    pub(super) fn await_event(&self, context: &Context<'_>) {
        self.is_ready.set(false);
        self.has_ended.set(false);
        self.waiter.set(Some(context.waker().clone()));
    }

    /// Whether no watch operation is active.
    pub(super) fn is_over(&self) -> bool {
        self.number.get().is_none()
    }
}

/// A read, write or sync of a file, or a send on a socket.
pub(super) struct Transfer {
    result: Cell<Option<i32>>,
    waiter: Cell<Option<Waker>>,
    /// The kernel owns the buffer until there is a result.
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

    /// Waits for completion, and returns the number of bytes transferred. Dropping the future does
    /// not cancel the operation.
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
