//! The io_uring backend. One system call submits the queued operations, sleeps, and collects
//! completions.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::rc::Rc;
use std::time::Duration;

use io_uring::{IoUring, cqueue, opcode, squeue, types};
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use slab::Slab;

use super::{DmaBuffer, Ring, Transfer, Watched, event_mask};

/// The size of the submission queue. More operations need another system call.
const SUBMISSIONS_MAX: u32 = 256;
/// The size of the completion queue. The kernel keeps further completions in an overflow list.
const COMPLETIONS_MAX: u32 = 4096;
/// The user data of an operation whose completion is ignored.
const UNWATCHED: u64 = u64::MAX;

/// An operation in flight.
enum Operation {
    /// Polls a descriptor for readiness, either repeatedly or once.
    Watch {
        watched: Rc<Watched>,
        entry: squeue::Entry,
        is_repeated: bool,
    },
    /// Reads, writes, or syncs a file.
    Transfer(Rc<Transfer>),
    /// Sends on a socket. The peer can delay this indefinitely.
    Send(Rc<Transfer>),
    /// Ends a sleep. The kernel reads the duration from this box.
    Timer { _length: Box<types::Timespec> },
}

/// The ring of one thread.
pub(super) struct Uring {
    ring: RefCell<IoUring>,
    operations: RefCell<Slab<Operation>>,
    /// How many of the operations are file transfers.
    transfers: Cell<usize>,
}

impl Uring {
    /// The flags need Linux 6.1 or later.
    pub(super) fn new() -> io::Result<Self> {
        let ring = IoUring::builder()
            .setup_cqsize(COMPLETIONS_MAX)
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .build(SUBMISSIONS_MAX)?;
        Ok(Self {
            ring: RefCell::new(ring),
            operations: RefCell::default(),
            transfers: Cell::new(0),
        })
    }

    /// # Safety
    /// The memory that the entry points to must be valid until its completion.
    unsafe fn push(&self, entry: &squeue::Entry) {
        let mut ring = self.ring.borrow_mut();
        // SAFETY: the caller guarantees this.
        while unsafe { ring.submission().push(entry) }.is_err() {
            // The queue is full until the kernel consumes some entries.
            enter(&ring, 0);
        }
    }

    /// Queues an operation, which owns the memory that its entry points to.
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
        let has_more = cqueue::more(completion.flags());
        let mut operations = self.operations.borrow_mut();
        if let Operation::Watch {
            watched,
            entry,
            is_repeated: true,
        } = &operations[number]
        {
            let is_wanted = watched.number.get().is_some() && completion.result() >= 0;
            if is_wanted || has_more {
                let (watched, entry) = (Rc::clone(watched), entry.clone());
                drop(operations);
                if !has_more {
                    // The kernel ends a multishot poll when the completion queue overflows.
                    // SAFETY: the entry points to nothing.
                    unsafe { self.push(&entry) };
                }
                return watched.record_event(completion.result());
            }
        }
        let ended = operations.remove(number);
        drop(operations);
        match ended {
            Operation::Watch { watched, .. } => {
                watched.number.set(None);
                watched.record_event(completion.result());
            }
            Operation::Transfer(transfer) => {
                self.transfers.set(self.transfers.get() - 1);
                transfer.end(completion.result());
            }
            Operation::Send(transfer) => transfer.end(completion.result()),
            // The timers check the clock themselves.
            Operation::Timer { .. } => {}
        }
    }

    /// Submits a file operation immediately. The entry points into `buffer`, whose memory is
    /// allocated separately and does not move with it.
    fn transfer(&self, buffer: Option<Rc<DmaBuffer>>, entry: squeue::Entry) -> Rc<Transfer> {
        let transfer = Transfer::of(buffer);
        self.transfers.set(self.transfers.get() + 1);
        self.begin(Operation::Transfer(Rc::clone(&transfer)), entry);
        // The kernel resolves the descriptor only when it consumes the entry, so submit all now.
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
        if is_quiet {
            enter(&self.ring.borrow(), 1);
        } else {
            self.submit();
        }
        self.take_completions();
    }

    fn submit(&self) {
        let mut ring = self.ring.borrow_mut();
        while !ring.submission().is_empty() {
            enter(&ring, 0);
        }
    }

    /// Registers the files, so that the ring has its own references to them.
    fn hold(&self, files: &[BorrowedFd<'_>]) -> io::Result<()> {
        let descriptors = Vec::from_iter(files.iter().map(|file| file.as_raw_fd()));
        self.ring.borrow().submitter().register_files(&descriptors)
    }

    /// This is explicit because the kernel tears a ring down only some time after it is closed.
    fn release(&self) {
        // This fails only if no file is registered.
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
        let poll = opcode::PollAdd::new(descriptor, event_mask(events)).multi(is_repeated);
        let mut operations = self.operations.borrow_mut();
        let slot = operations.vacant_entry();
        let number = slot.key();
        let entry = poll.build().user_data(number as u64);
        slot.insert(Operation::Watch {
            watched: Rc::clone(watched),
            entry: entry.clone(),
            is_repeated,
        });
        drop(operations);
        watched.number.set(Some(number));
        // SAFETY: the entry points to nothing.
        unsafe { self.push(&entry) };
    }

    fn unwatch(&self, watched: &Watched) {
        if let Some(number) = watched.number.take() {
            // `PollRemove` would fail while the kernel is about to post an event for the
            // descriptor.
            self.cancel(number);
        }
    }

    fn send(&self, socket: BorrowedFd<'_>, bytes: Rc<Vec<u8>>, part: Range<usize>) -> Rc<Transfer> {
        // With this flag the kernel continues a partial send when buffer space is available.
        let flags = RecvFlags::WAITALL.bits() | SendFlags::NOSIGNAL.bits();
        let part = &bytes[part];
        let descriptor = types::Fd(socket.as_raw_fd());
        let send = opcode::Send::new(descriptor, part.as_ptr(), length(part.len()));
        let send = send.flags(flags.cast_signed()).build();
        let transfer = Transfer::of(Some(bytes));
        self.begin(Operation::Send(Rc::clone(&transfer)), send);
        transfer
    }

    fn write(&self, file: BorrowedFd<'_>, buffer: Rc<DmaBuffer>, offset: u64) -> Rc<Transfer> {
        let (start, bytes) = (buffer.as_ptr(), length(buffer.len()));
        let write = opcode::Write::new(types::Fd(file.as_raw_fd()), start, bytes);
        self.transfer(Some(buffer), write.offset(offset).build())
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

/// Clamps a length. The kernel never transfers more in one operation anyway.
fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl Drop for Uring {
    fn drop(&mut self) {
        // A task may have panicked while the kernel still uses its buffers.
        self.drain();
        // The kernel tears a ring down asynchronously, and could read a send's buffer until then.
        while let Some(number) = self.pending_send() {
            self.cancel(number);
            self.wait();
        }
    }
}

/// Submits, and waits for `completions`. Transient errors (a signal, an overflowing completion
/// queue, low memory) are ignored: they clear when the caller has processed the completions and
/// retries.
fn enter(ring: &IoUring, completions: usize) {
    const TRANSIENT: [Errno; 4] = [Errno::INTR, Errno::BUSY, Errno::AGAIN, Errno::NOMEM];
    if let Err(error) = ring.submitter().submit_and_wait(completions)
        && !TRANSIENT
            .iter()
            .any(|passing| Some(passing.raw_os_error()) == error.raw_os_error())
    {
        panic!("io_uring has failed: {error}");
    }
}
