//! The io_uring backend. One system call submits the queued operations, sleeps, and collects
//! completions.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::rc::Rc;
use std::time::Duration;

use glommio::io::DmaBuffer;
use io_uring::{IoUring, cqueue, opcode, squeue, types};
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use slab::Slab;

use super::{Ring, Transfer, Watched};
use crate::machine::requirements;

/// What one system call submits at the most; more takes another one.
const SUBMISSIONS_MAX: u32 = 256;
/// So many completions wait for being taken before the kernel has to keep some aside.
const COMPLETIONS_MAX: u32 = 4096;
/// The number of an operation whose end nobody waits for.
const UNWATCHED: u64 = u64::MAX;

/// What the kernel has under way.
enum Operation {
    /// Looks when a descriptor becomes ready, for which it is asked again and again, or once.
    Watch {
        watched: Rc<Watched>,
        asks: squeue::Entry,
        is_repeated: bool,
    },
    /// Reads, writes, or syncs a file.
    Transfer(Rc<Transfer>),
    /// Sends to a socket, which may take as long as the other end likes.
    Send(Rc<Transfer>),
    /// Ends a sleep, of whose length this is the kernel's copy.
    Timer { _length: Box<types::Timespec> },
}

/// The ring of one thread.
pub(super) struct Uring {
    ring: RefCell<IoUring>,
    operations: RefCell<Slab<Operation>>,
    /// How many of them are transfers of files.
    transfers: Cell<usize>,
}

impl Uring {
    pub(super) fn new() -> io::Result<Self> {
        let ring = requirements::new_ring(SUBMISSIONS_MAX, COMPLETIONS_MAX)?;
        Ok(Self {
            ring: RefCell::new(ring),
            operations: RefCell::default(),
            transfers: Cell::new(0),
        })
    }

    /// # Safety
    /// What the entry points to must be valid until its completion.
    unsafe fn push(&self, entry: &squeue::Entry) {
        let mut ring = self.ring.borrow_mut();
        // SAFETY: as the caller vouches.
        while unsafe { ring.submission().push(entry) }.is_err() {
            // It has no room before the kernel has taken some.
            enter(&ring, 0);
        }
    }

    /// Begins an operation that holds what its entry points to.
    fn begin(&self, operation: Operation, entry: squeue::Entry) {
        let number = self.operations.borrow_mut().insert(operation);
        // SAFETY: `operations` keeps it until the completion is taken.
        unsafe { self.push(&entry.user_data(number as u64)) };
    }

    /// Asks the kernel to cancel an operation, which then completes as usual.
    fn cancel(&self, number: usize) {
        let entry = opcode::AsyncCancel::new(number as u64).build();
        // SAFETY: the entry points to nothing.
        unsafe { self.push(&entry.user_data(UNWATCHED)) };
    }

    /// The number of a send that has not completed.
    fn pending_send(&self) -> Option<usize> {
        let operations = self.operations.borrow();
        operations.iter().find_map(|(number, operation)| {
            matches!(operation, Operation::Send(_)).then_some(number)
        })
    }

    fn take_completions(&self) {
        loop {
            let completion = self.ring.borrow_mut().completion().next();
            let Some(completion) = completion else {
                return;
            };
            self.complete(&completion);
        }
    }

    fn complete(&self, completion: &cqueue::Entry) {
        if completion.user_data() == UNWATCHED {
            return;
        }
        let number = completion.user_data() as usize;
        let goes_on = cqueue::more(completion.flags());
        let mut operations = self.operations.borrow_mut();
        if let Operation::Watch {
            watched,
            asks,
            is_repeated: true,
        } = &operations[number]
        {
            let is_wanted = watched.number.get().is_some() && completion.result() >= 0;
            if is_wanted || goes_on {
                let (watched, asks) = (Rc::clone(watched), asks.clone());
                drop(operations);
                if !goes_on {
                    // The kernel ends a watch when too many completions wait.
                    // SAFETY: the entry points to nothing.
                    unsafe { self.push(&asks) };
                }
                return watched.notice(completion.result());
            }
        }
        let ended = operations.remove(number);
        drop(operations);
        match ended {
            Operation::Watch { watched, .. } => {
                watched.number.set(None);
                watched.notice(completion.result());
            }
            Operation::Transfer(transfer) => {
                self.transfers.set(self.transfers.get() - 1);
                transfer.end(completion.result());
            }
            Operation::Send(transfer) => transfer.end(completion.result()),
            // Whoever sleeps looks at the time.
            Operation::Timer { .. } => {}
        }
    }

    /// Begins at once with what the entry asks for, which points to `buffer`: a part of a region of
    /// glommio's that it keeps, wherever it is moved to.
    fn transfer(&self, buffer: Option<Rc<DmaBuffer>>, entry: squeue::Entry) -> Rc<Transfer> {
        let transfer = Transfer::of(buffer);
        self.transfers.set(self.transfers.get() + 1);
        self.begin(Operation::Transfer(Rc::clone(&transfer)), entry);
        // All of it: the kernel looks the descriptor up when it takes the entry.
        self.submit();
        transfer
    }
}

impl Ring for Uring {
    fn poll(&self) {
        let mut ring = self.ring.borrow_mut();
        let submission = ring.submission();
        let is_needed = !submission.is_empty() || submission.taskrun() || submission.cq_overflow();
        drop(submission);
        if is_needed {
            enter(&ring, 0);
        }
        drop(ring);
        self.take_completions();
    }

    fn wait(&self) {
        let is_quiet = self.ring.borrow_mut().completion().is_empty();
        match is_quiet {
            true => enter(&self.ring.borrow(), 1),
            false => self.submit(),
        }
        self.take_completions();
    }

    fn submit(&self) {
        let mut ring = self.ring.borrow_mut();
        while !ring.submission().is_empty() {
            enter(&ring, 0);
        }
    }

    /// The kernel has a share of it.
    fn hold(&self, file: BorrowedFd<'_>) -> io::Result<()> {
        let ring = self.ring.borrow();
        ring.submitter().register_files(&[file.as_raw_fd()])
    }

    /// The kernel takes a ring apart some time after its end.
    fn release(&self) {
        // An error: it holds nothing.
        let _ = self.ring.borrow().submitter().unregister_files();
    }

    fn has_transfers(&self) -> bool {
        self.transfers.get() > 0
    }

    fn set_timer(&self, time: Duration) {
        let time = Box::new(types::Timespec::from(time));
        let entry = opcode::Timeout::new(&raw const *time).build();
        self.begin(Operation::Timer { _length: time }, entry);
    }

    fn watch(
        &self,
        watched: &Rc<Watched>,
        file: BorrowedFd<'_>,
        events: PollFlags,
        is_repeated: bool,
    ) {
        let descriptor = types::Fd(file.as_raw_fd());
        let poll = opcode::PollAdd::new(descriptor, events.bits().into()).multi(is_repeated);
        let mut operations = self.operations.borrow_mut();
        let place = operations.vacant_entry();
        let number = place.key();
        let asks = poll.build().user_data(number as u64);
        place.insert(Operation::Watch {
            watched: Rc::clone(watched),
            asks: asks.clone(),
            is_repeated,
        });
        drop(operations);
        watched.number.set(Some(number));
        // SAFETY: the entry points to nothing.
        unsafe { self.push(&asks) };
    }

    fn unwatch(&self, watched: &Watched) {
        if let Some(number) = watched.number.take() {
            // `PollRemove` would fail while the kernel is about to tell something of the
            // descriptor.
            self.cancel(number);
        }
    }

    fn send(&self, socket: BorrowedFd<'_>, bytes: Rc<Vec<u8>>, part: Range<usize>) -> Rc<Transfer> {
        // The kernel goes on by itself if the socket has no room for all.
        let flags = RecvFlags::WAITALL.bits() | SendFlags::NOSIGNAL.bits();
        let part = &bytes[part];
        let descriptor = types::Fd(socket.as_raw_fd());
        let send = opcode::Send::new(descriptor, part.as_ptr(), length(part.len()));
        let send = send.flags(flags.cast_signed()).build();
        let transfer = Transfer::of(Some(bytes));
        self.begin(Operation::Send(Rc::clone(&transfer)), send);
        transfer
    }

    fn write(&self, file: BorrowedFd<'_>, mut buffer: DmaBuffer, offset: u64) -> Rc<Transfer> {
        let (start, bytes) = (buffer.as_bytes_mut().as_mut_ptr(), length(buffer.len()));
        let write = opcode::Write::new(types::Fd(file.as_raw_fd()), start, bytes);
        self.transfer(Some(Rc::new(buffer)), write.offset(offset).build())
    }

    fn read(
        &self,
        file: BorrowedFd<'_>,
        mut buffer: DmaBuffer,
        offset: u64,
    ) -> (Rc<Transfer>, Rc<DmaBuffer>) {
        let (start, bytes) = (buffer.as_bytes_mut().as_mut_ptr(), length(buffer.len()));
        let read = opcode::Read::new(types::Fd(file.as_raw_fd()), start, bytes);
        let buffer = Rc::new(buffer);
        let transfer = self.transfer(Some(Rc::clone(&buffer)), read.offset(offset).build());
        (transfer, buffer)
    }

    fn sync(&self, file: BorrowedFd<'_>) -> Rc<Transfer> {
        let sync = opcode::Fsync::new(types::Fd(file.as_raw_fd()));
        self.transfer(None, sync.build())
    }
}

/// The kernel moves no more at once than this anyway.
fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl Drop for Uring {
    fn drop(&mut self) {
        // A task may have panicked, and the kernel has its buffers.
        self.settle();
        // The kernel tears a ring down asynchronously, and could read a send's buffer until then.
        while let Some(number) = self.pending_send() {
            self.cancel(number);
            self.wait();
        }
    }
}

/// Submits, and waits for `completions`. Whatever hinders it for a moment (a signal, too many
/// completions that wait, a lack of memory) is over when the caller has taken these and comes
/// again.
fn enter(ring: &IoUring, completions: usize) {
    const PASSING: [Errno; 4] = [Errno::INTR, Errno::BUSY, Errno::AGAIN, Errno::NOMEM];
    if let Err(error) = ring.submitter().submit_and_wait(completions)
        && !PASSING
            .iter()
            .any(|passing| Some(passing.raw_os_error()) == error.raw_os_error())
    {
        panic!("io_uring has failed: {error}");
    }
}
