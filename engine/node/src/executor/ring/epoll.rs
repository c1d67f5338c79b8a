//! The fallback to epoll and threads, for containers and hardened kernels that deny io_uring.
//!
//! Sends are attempted immediately. Threads read and write files, and then wake the executor. Each
//! descriptor is duplicated before it is watched, since epoll cannot watch one twice.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use glommio::io::DmaBuffer;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, PollFlags, Timespec, eventfd};
use rustix::io::Errno;
use rustix::net::SendFlags;

use super::{Ring, Transfer, Watched};
use crate::machine::cores::WorkerCores;

/// So many events are taken by one system call.
const EVENTS_MAX: usize = 256;
/// The number of the bell.
const BELL: u64 = u64::MAX;

/// What epoll watches a descriptor for.
enum Watch {
    /// A task wants to know when it is ready: again and again, or once.
    Wanted {
        watched: Rc<Watched>,
        is_repeated: bool,
    },
    /// There is more to send once it takes more.
    Send(Rc<Sending>),
}

/// Bytes that a socket has not taken yet.
struct Sending {
    bytes: Rc<Vec<u8>>,
    end: usize,
    start: usize,
    sent: Cell<usize>,
    transfer: Rc<Transfer>,
}

impl Sending {
    /// Sends what the socket takes; false if there is more.
    fn go_on(&self, socket: BorrowedFd<'_>) -> bool {
        loop {
            let left = &self.bytes[self.start + self.sent.get()..self.end];
            match rustix::net::send(socket, left, SendFlags::NOSIGNAL) {
                Ok(sent) if sent < left.len() => self.sent.set(self.sent.get() + sent),
                Ok(sent) => self.transfer.end(result(self.sent.get() + sent)),
                Err(Errno::INTR) => continue,
                Err(Errno::AGAIN) => return false,
                // The next piece will have the error.
                Err(_) if self.sent.get() > 0 => self.transfer.end(result(self.sent.get())),
                Err(error) => self.transfer.end(-error.raw_os_error()),
            }
            if self.transfer.has_ended() {
                return true;
            }
        }
    }
}

/// What has become of the transfers that threads make.
struct Ended {
    results: Mutex<Vec<(u64, i32)>>,
    bell: OwnedFd,
}

impl Ended {
    fn tell(&self, number: u64, result: i32) {
        let mut results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        results.push((number, result));
        drop(results);
        // It fails only if the counter is full, which rings as well.
        let _ = rustix::io::write(&self.bell, &1_u64.to_le_bytes());
    }

    fn take(&self) -> Vec<(u64, i32)> {
        let mut results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *results)
    }
}

/// What a thread reads into, or writes.
struct Region {
    start: *mut u8,
    bytes: usize,
}

// SAFETY: the buffer is that of one transfer, which nobody touches before its end.
unsafe impl Send for Region {}

/// What the tasks of one thread wait for.
pub(super) struct Epoll {
    epoll: OwnedFd,
    watches: RefCell<BTreeMap<u64, (OwnedFd, Watch)>>,
    transfers: RefCell<BTreeMap<u64, Rc<Transfer>>>,
    /// Counts both.
    begun: Cell<u64>,
    ended: Arc<Ended>,
    timer: Cell<Option<Instant>>,
    held: RefCell<Vec<OwnedFd>>,
    /// For its threads.
    beside: WorkerCores,
}

impl Epoll {
    pub(super) fn new(beside: WorkerCores) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let flags = EventFlags::IN | EventFlags::ET;
        epoll::add(&epoll, &bell, EventData::new_u64(BELL), flags)?;
        Ok(Self {
            epoll,
            watches: RefCell::default(),
            transfers: RefCell::default(),
            begun: Cell::new(0),
            ended: Arc::new(Ended {
                results: Mutex::default(),
                bell,
            }),
            timer: Cell::new(None),
            held: RefCell::default(),
            beside,
        })
    }

    fn new_number(&self) -> u64 {
        self.begun.set(self.begun.get() + 1);
        self.begun.get()
    }

    /// Takes what happens within `time`; `None`: whenever it does.
    fn take(&self, time: Option<Duration>) {
        let time = time.and_then(|time| Timespec::try_from(time).ok());
        let mut events = Vec::with_capacity(EVENTS_MAX);
        match epoll::wait(&self.epoll, spare_capacity(&mut events), time.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => panic!("epoll has failed: {error}"),
        }
        for event in events {
            self.happened(event.data.u64(), event.flags);
        }
        for (number, result) in self.ended.take() {
            let ended = self.transfers.borrow_mut().remove(&number);
            ended.into_iter().for_each(|transfer| transfer.end(result));
        }
    }

    fn happened(&self, number: u64, events: EventFlags) {
        let mut watches = self.watches.borrow_mut();
        // It may have been ended by what was told before.
        let Some((file, watch)) = watches.get(&number) else {
            return;
        };
        let (over, watched) = match watch {
            Watch::Wanted {
                watched,
                is_repeated,
            } => (!is_repeated, Some(Rc::clone(watched))),
            Watch::Send(sending) => (sending.go_on(file.as_fd()), None),
        };
        let ended = over.then(|| watches.remove(&number)).flatten();
        drop(watches);
        ended.into_iter().for_each(|watch| self.end_watch(watch));
        if let Some(watched) = watched {
            if over {
                watched.number.set(None);
            }
            watched.notice(events.bits().cast_signed());
        }
    }

    /// The file stays open elsewhere, and epoll would go on to tell of it.
    fn end_watch(&self, (file, _watch): (OwnedFd, Watch)) {
        // An error: it was never watched.
        let _ = epoll::delete(&self.epoll, &file);
    }

    fn begin_watch(&self, file: BorrowedFd<'_>, events: EventFlags, watch: Watch) -> Option<u64> {
        let number = self.new_number();
        let file = file.try_clone_to_owned().ok()?;
        epoll::add(&self.epoll, &file, EventData::new_u64(number), events).ok()?;
        self.watches.borrow_mut().insert(number, (file, watch));
        Some(number)
    }

    /// Has a thread move bytes between a file and `buffer`.
    fn transfer(
        &self,
        file: BorrowedFd<'_>,
        buffer: Option<Rc<DmaBuffer>>,
        moves: impl FnOnce(BorrowedFd<'_>) -> rustix::io::Result<usize> + Send + 'static,
    ) -> Rc<Transfer> {
        let transfer = Transfer::of(buffer);
        // Whoever asks may close it before the thread comes to it.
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
        let (ended, beside) = (Arc::clone(&self.ended), self.beside.clone());
        let work = move || {
            let _logs = beside.settle();
            let moved = moves(file.as_fd());
            drop(file);
            ended.tell(
                number,
                moved.map_or_else(|error| -error.raw_os_error(), result),
            );
        };
        blocking::unblock(work).detach();
        transfer
    }
}

/// As the kernel tells what has become of a transfer.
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
    /// The buffer is there still.
    unsafe fn bytes(&mut self) -> &mut [u8] {
        // SAFETY: as the caller vouches, and nobody else uses it.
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

    fn hold(&self, file: BorrowedFd<'_>) -> io::Result<()> {
        self.held.borrow_mut().push(file.try_clone_to_owned()?);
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
        // One that has ended already wakes nobody again.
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
        let how = match is_repeated {
            true => EventFlags::ET,
            false => EventFlags::ONESHOT,
        };
        let events = EventFlags::from_bits_retain(events.bits().into()) | how;
        let watch = Watch::Wanted {
            watched: Rc::clone(watched),
            is_repeated,
        };
        let number = self.begin_watch(file, events, watch);
        watched.number.set(number.map(|number| number as usize));
        if number.is_none() {
            // There is no descriptor left for it. Whoever waits finds that the connection is over.
            let _ = rustix::net::shutdown(file, rustix::net::Shutdown::Both);
            watched.notice(-1);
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
        if !sending.go_on(socket) {
            let watch = Watch::Send(sending);
            let events = EventFlags::OUT | EventFlags::ET;
            if self.begin_watch(socket, events, watch).is_none() {
                transfer.end(-Errno::MFILE.raw_os_error());
            }
        }
        transfer
    }

    fn write(&self, file: BorrowedFd<'_>, mut buffer: DmaBuffer, offset: u64) -> Rc<Transfer> {
        let mut region = Region::of(&mut buffer);
        self.transfer(file, Some(Rc::new(buffer)), move |file| {
            // SAFETY: the transfer has it until its end.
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
            // SAFETY: the transfer has it until its end.
            rustix::io::pread(file, unsafe { region.bytes() }, offset)
        });
        (transfer, buffer)
    }

    fn sync(&self, file: BorrowedFd<'_>) -> Rc<Transfer> {
        self.transfer(file, None, |file| rustix::fs::fsync(file).map(|()| 0))
    }
}

impl Drop for Epoll {
    fn drop(&mut self) {
        // A task may have panicked, and threads have its buffers.
        self.settle();
    }
}
