//! The fallback to epoll and threads, wherever io_uring is not available.
//!
//! Sends are attempted immediately. Threads read and write files, and then wake the executor. Each
//! descriptor is duplicated before it is watched, since epoll cannot watch one twice.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringlite_os::lock;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, PollFlags, Timespec, eventfd};
use rustix::io::Errno;
use rustix::net::SendFlags;

use super::{DmaBuffer, Ring, Transfer, Watched, event_mask, signal};
use crate::machine::cores::WorkerCores;

/// The most events that one system call returns.
const EVENTS_MAX: usize = 256;
/// The event data of the eventfd.
const EVENTFD_NUMBER: u64 = u64::MAX;

/// The purpose of an epoll registration.
enum Watch {
    /// A task waits for readiness, either repeatedly or once.
    Readiness {
        watched: Rc<Watched>,
        is_repeated: bool,
    },
    /// A send continues when the socket becomes writable.
    Send(Rc<Sending>),
}

/// A send in progress.
struct Sending {
    bytes: Rc<Vec<u8>>,
    end: usize,
    start: usize,
    sent: Cell<usize>,
    transfer: Rc<Transfer>,
}

impl Sending {
    /// Sends as much as the socket accepts. Returns whether the send has completed.
    fn send_more(&self, socket: BorrowedFd<'_>) -> bool {
        loop {
            let left = &self.bytes[self.start + self.sent.get()..self.end];
            match rustix::net::send(socket, left, SendFlags::NOSIGNAL) {
                Ok(sent) if sent < left.len() => self.sent.set(self.sent.get() + sent),
                Ok(sent) => self.transfer.end(result(self.sent.get() + sent)),
                Err(Errno::INTR) => continue,
                Err(Errno::AGAIN) => return false,
                // The next chunk will get the error.
                Err(_) if self.sent.get() > 0 => self.transfer.end(result(self.sent.get())),
                Err(error) => self.transfer.end(-error.raw_os_error()),
            }
            if self.transfer.has_ended() {
                return true;
            }
        }
    }
}

/// The results of the transfers that other threads have completed.
struct Completions {
    results: Mutex<Vec<(u64, i32)>>,
    eventfd: OwnedFd,
}

impl Completions {
    fn report(&self, number: u64, result: i32) {
        let mut results = lock(&self.results);
        results.push((number, result));
        drop(results);
        signal(self.eventfd.as_fd());
    }

    fn take(&self) -> Vec<(u64, i32)> {
        let mut results = lock(&self.results);
        std::mem::take(&mut *results)
    }
}

/// The buffer that a thread reads into or writes from.
struct Region {
    start: *mut u8,
    bytes: usize,
}

// SAFETY: the buffer belongs to one transfer, and no other code uses it until that completes.
unsafe impl Send for Region {}

/// The epoll backend of one executor.
pub(super) struct Epoll {
    epoll: OwnedFd,
    /// The empty buffer for the next wait.
    events: Cell<Vec<epoll::Event>>,
    watches: RefCell<BTreeMap<u64, (OwnedFd, Watch)>>,
    transfers: RefCell<BTreeMap<u64, Rc<Transfer>>>,
    /// The last number given to a watch or a transfer.
    begun: Cell<u64>,
    ended: Arc<Completions>,
    timer: Cell<Option<Instant>>,
    held: RefCell<Vec<OwnedFd>>,
    /// The cores for the threads that do file IO.
    worker_cores: WorkerCores,
}

impl Epoll {
    pub(super) fn new(worker_cores: WorkerCores) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let flags = EventFlags::IN | EventFlags::ET;
        epoll::add(&epoll, &eventfd, EventData::new_u64(EVENTFD_NUMBER), flags)?;
        Ok(Self {
            epoll,
            events: Cell::default(),
            watches: RefCell::default(),
            transfers: RefCell::default(),
            begun: Cell::new(0),
            ended: Arc::new(Completions {
                results: Mutex::default(),
                eventfd,
            }),
            timer: Cell::new(None),
            held: RefCell::default(),
            worker_cores,
        })
    }

    fn new_number(&self) -> u64 {
        self.begun.set(self.begun.get() + 1);
        self.begun.get()
    }

    /// Waits up to `time` for events, and processes them. `None` waits without a limit.
    fn take(&self, time: Option<Duration>) {
        let time = time.and_then(|time| Timespec::try_from(time).ok());
        let mut events = self.events.take();
        events.reserve(EVENTS_MAX);
        match epoll::wait(&self.epoll, spare_capacity(&mut events), time.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => panic!("epoll has failed: {error}"),
        }
        for event in events.drain(..) {
            self.handle_event(event.data.u64(), event.flags);
        }
        self.events.set(events);
        for (number, result) in self.ended.take() {
            let ended = self.transfers.borrow_mut().remove(&number);
            ended.into_iter().for_each(|transfer| transfer.end(result));
        }
    }

    fn handle_event(&self, number: u64, events: EventFlags) {
        let mut watches = self.watches.borrow_mut();
        // An earlier event of the same batch may have ended the watch.
        let Some((file, watch)) = watches.get(&number) else {
            return;
        };
        let (over, watched) = match watch {
            Watch::Readiness {
                watched,
                is_repeated,
            } => (!is_repeated, Some(Rc::clone(watched))),
            Watch::Send(sending) => (sending.send_more(file.as_fd()), None),
        };
        let ended = over.then(|| watches.remove(&number)).flatten();
        drop(watches);
        ended.into_iter().for_each(|watch| self.end_watch(watch));
        if let Some(watched) = watched {
            if over {
                watched.number.set(None);
            }
            watched.record_event(events.bits().cast_signed());
        }
    }

    /// Closing the duplicate is not enough: the file stays open, so epoll would keep reporting it.
    fn end_watch(&self, (file, _watch): (OwnedFd, Watch)) {
        // This fails only if the descriptor was never registered.
        let _ = epoll::delete(&self.epoll, &file);
    }

    fn begin_watch(&self, file: BorrowedFd<'_>, events: EventFlags, watch: Watch) -> Option<u64> {
        let number = self.new_number();
        let file = file.try_clone_to_owned().ok()?;
        epoll::add(&self.epoll, &file, EventData::new_u64(number), events).ok()?;
        self.watches.borrow_mut().insert(number, (file, watch));
        Some(number)
    }

    /// Runs a file operation on another thread, and keeps `buffer` alive until it completes.
    fn transfer(
        &self,
        file: BorrowedFd<'_>,
        buffer: Option<Rc<DmaBuffer>>,
        operation: impl FnOnce(BorrowedFd<'_>) -> rustix::io::Result<usize> + Send + 'static,
    ) -> Rc<Transfer> {
        let transfer = Transfer::of(buffer);
        // The caller may close the file before the thread starts.
        let file = match file.try_clone_to_owned() {
            Ok(file) => file,
            Err(error) => {
                transfer.end(-error.raw_os_error().unwrap_or(Errno::IO.raw_os_error()));
                return transfer;
            }
        };
        let number = self.new_number();
        let known = Rc::clone(&transfer);
        self.transfers.borrow_mut().insert(number, known);
        let (ended, worker_cores) = (Arc::clone(&self.ended), self.worker_cores.clone());
        let work = move || {
            let _logs = worker_cores.move_thread();
            let moved = operation(file.as_fd());
            drop(file);
            ended.report(
                number,
                moved.map_or_else(|error| -error.raw_os_error(), result),
            );
        };
        blocking::unblock(work).detach();
        transfer
    }
}

/// Encodes a byte count as the kernel does in a completion.
fn result(bytes: usize) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}

impl Region {
    fn of(buffer: &mut DmaBuffer) -> Self {
        Self {
            start: buffer.as_mut_ptr(),
            bytes: buffer.len(),
        }
    }

    /// # Safety
    /// The buffer must still be allocated.
    unsafe fn bytes(&self) -> &[u8] {
        // SAFETY: the caller guarantees that it is allocated, and no other code changes it.
        unsafe { std::slice::from_raw_parts(self.start, self.bytes) }
    }

    /// # Safety
    /// The buffer must still be allocated, and the region must come from [`Region::of`].
    unsafe fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: the caller guarantees that it is allocated, and no other code uses it.
        unsafe { std::slice::from_raw_parts_mut(self.start, self.bytes) }
    }
}

impl Ring for Epoll {
    fn poll(&self) {
        self.take(Some(Duration::ZERO));
    }

    fn wait(&self) {
        let now = Instant::now();
        let timer = self.timer.get();
        self.take(timer.map(|end| end.saturating_duration_since(now)));
        self.timer.set(timer.filter(|end| Instant::now() < *end));
    }

    fn submit(&self) {}

    fn hold(&self, files: &[BorrowedFd<'_>]) -> io::Result<()> {
        for file in files {
            self.held.borrow_mut().push(file.try_clone_to_owned()?);
        }
        Ok(())
    }

    fn release(&self) {
        self.held.take();
    }

    fn has_transfers(&self) -> bool {
        !self.transfers.borrow().is_empty()
    }

    fn set_timer(&self, time: Duration) {
        let now = Instant::now();
        let end = now + time;
        // A timer that has already expired does not fire again.
        let armed = self.timer.get().filter(|armed| *armed > now);
        self.timer
            .set(Some(armed.map_or(end, |armed| armed.min(end))));
    }

    fn watch(
        &self,
        watched: &Rc<Watched>,
        file: BorrowedFd<'_>,
        events: PollFlags,
        is_repeated: bool,
    ) {
        let how = if is_repeated {
            EventFlags::ET
        } else {
            EventFlags::ONESHOT
        };
        let events = EventFlags::from_bits_retain(event_mask(events)) | how;
        let watch = Watch::Readiness {
            watched: Rc::clone(watched),
            is_repeated,
        };
        let number = self.begin_watch(file, events, watch);
        watched.number.set(number.map(|number| number as usize));
        if number.is_none() {
            // The process is out of descriptors. The waiting task sees a closed connection.
            let _ = rustix::net::shutdown(file, rustix::net::Shutdown::Both);
            watched.record_event(-1);
        }
    }

    fn unwatch(&self, watched: &Watched) {
        if let Some(number) = watched.number.take() {
            let ended = self.watches.borrow_mut().remove(&(number as u64));
            ended.into_iter().for_each(|watch| self.end_watch(watch));
        }
    }

    fn send(&self, socket: BorrowedFd<'_>, bytes: Rc<Vec<u8>>, part: Range<usize>) -> Rc<Transfer> {
        let sending = Rc::new(Sending {
            bytes,
            start: part.start,
            end: part.end,
            sent: Cell::new(0),
            transfer: Transfer::of(None::<Rc<DmaBuffer>>),
        });
        let transfer = Rc::clone(&sending.transfer);
        if !sending.send_more(socket) {
            let watch = Watch::Send(sending);
            let events = EventFlags::OUT | EventFlags::ET;
            if self.begin_watch(socket, events, watch).is_none() {
                transfer.end(-Errno::MFILE.raw_os_error());
            }
        }
        transfer
    }

    fn write(&self, file: BorrowedFd<'_>, buffer: Rc<DmaBuffer>, offset: u64) -> Rc<Transfer> {
        let region = Region {
            start: buffer.as_ptr().cast_mut(),
            bytes: buffer.len(),
        };
        self.transfer(file, Some(buffer), move |file| {
            // SAFETY: the transfer keeps the buffer until it completes.
            rustix::io::pwrite(file, unsafe { region.bytes() }, offset)
        })
    }

    fn read(
        &self,
        file: BorrowedFd<'_>,
        mut buffer: DmaBuffer,
        offset: u64,
    ) -> (Rc<Transfer>, Rc<DmaBuffer>) {
        let mut region = Region::of(&mut buffer);
        let buffer = Rc::new(buffer);
        let transfer = self.transfer(file, Some(Rc::clone(&buffer)), move |file| {
            // SAFETY: the transfer keeps the buffer until it completes.
            rustix::io::pread(file, unsafe { region.bytes_mut() }, offset)
        });
        (transfer, buffer)
    }

    fn sync(&self, file: BorrowedFd<'_>) -> Rc<Transfer> {
        self.transfer(file, None, |file| rustix::fs::fsync(file).map(|()| 0))
    }
}

impl Drop for Epoll {
    fn drop(&mut self) {
        // A task may have panicked while threads still use its buffers.
        self.drain();
    }
}
