//! The memory [account](Consumer) of this process, and within it the budget that all client
//! requests share: request bodies, parsed statements, queued writes, rows and responses, over every
//! protocol.

mod account;
mod admission;
mod batch;
mod passwords;
mod trimming;

use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

pub use account::{
    Charge, Consumer, Pressure, excessive_consumer, fullest_consumer, has_room_for_statement,
    is_heap_nearly_full, limit_bytes, set_limit,
};
pub(crate) use account::{has_room_for, is_heap_exceeded};
use admission::Admitted;
pub use batch::BatchMemory;
use bytes::Bytes;
pub use passwords::PasswordMemory;
use ringlite_types::{BusyReason, Error};
pub use trimming::{count_for_trim, due_trim, set_trim};

pub use crate::watch::allocations::reading_committed;

/// The size of the budget.
static BUDGET_BYTES: AtomicUsize = AtomicUsize::new(384 << 20);
/// A reservation above this size is large.
const SMALL_BYTES_MAX: usize = 1 << 20;
/// A reservation up to this size is not counted and never fails. It is less than a connection's
/// buffers, so the limit on connections bounds it.
const UNCOUNTED_BYTES_MAX: usize = 8 << 10;
/// How often a thread that waits for memory tries again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The message of `SQLITE_NOMEM` for a statement that has probably failed only because of others.
pub const HEAP_IN_USE: &str = "out of memory: other sessions are using this node's memory for \
    SQLite: roll back, and retry later. Other transactions and statements of the same request or \
    SQL text may have committed: check the data before you send those again";
/// The end of that for a statement that may have failed because of others, or may never fit.
pub const HEAP_PARTLY_IN_USE: &str = "make it smaller, or roll back and retry once they have \
    ended. Other parts of the same request or SQL text may have committed: check the data before \
    you send those again";
/// That for a session that could not be opened, so that nothing was executed.
pub const NO_ROOM_FOR_SESSION: &str = "out of memory: this node's memory limit for SQLite leaves \
    no room for another session: retry later, or close some";

static USED_BYTES: &AtomicUsize = &account::CHARGED_BYTES[Consumer::Requests as usize];
/// Whether an [`Overdraft`] exists.
static IS_OVERDRAWN: AtomicBool = AtomicBool::new(false);

/// Lowers the budget for the rest of the process.
fn limit_budget(bytes: usize) {
    BUDGET_BYTES.fetch_min(bytes, Ordering::Relaxed);
}

/// The size of the budget.
pub fn budget_bytes() -> usize {
    BUDGET_BYTES.load(Ordering::Relaxed)
}

/// The part of the budget that large reservations may fill. The rest keeps small requests working.
pub fn large_budget_bytes() -> usize {
    budget_bytes() / 6 * 5
}

/// The limit for a result that is gathered before it is encoded. The budget does not count it until
/// then, so the limit is at most a third of the budget.
pub fn gathered_bytes_max() -> usize {
    (budget_bytes() / 3).min(ringlite_types::RESULT_BYTES_MAX)
}

/// The most memory that an idle connection may keep in a buffer for its next request or response.
pub fn idle_buffer_bytes_max() -> usize {
    limit_bytes().map_or(256 << 10, |_| 2 << 10)
}

/// The budget has too little free memory for a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exhausted {
    /// Other requests use the memory. A retry can succeed.
    ForNow,
    /// The reservation is larger than the budget.
    Always,
}

impl Exhausted {
    /// The reason for a request that needs `bytes` in all its reservations together.
    #[must_use]
    pub fn for_request_of(self, bytes: usize) -> Self {
        if bytes > large_budget_bytes() {
            Self::Always
        } else {
            self
        }
    }
}

impl From<Exhausted> for Error {
    fn from(exhausted: Exhausted) -> Self {
        match exhausted {
            Exhausted::ForNow => Self::busy(BusyReason::Memory),
            Exhausted::Always => Self::Sqlite {
                code: rusqlite::ffi::SQLITE_TOOBIG,
                message: format!(
                    "the request needs more than the {} MiB of memory that a node allows: split \
                     it into smaller requests",
                    large_budget_bytes() >> 20
                ),
            },
        }
    }
}

/// The permission to read one committed row that does not fit into the budget.
#[derive(Debug)]
struct Overdraft;

impl Overdraft {
    fn take() -> Option<Self> {
        if IS_OVERDRAWN.swap(true, Ordering::Relaxed) {
            None
        } else {
            Some(Self)
        }
    }
}

impl Drop for Overdraft {
    fn drop(&mut self) {
        IS_OVERDRAWN.store(false, Ordering::Relaxed);
    }
}

/// A part of the budget. Dropping it returns the part.
#[derive(Debug)]
pub struct Reservation {
    bytes: usize,
    overdraft: Option<Overdraft>,
    admitted: Option<Admitted>,
    used: &'static AtomicUsize,
}

impl Default for Reservation {
    fn default() -> Self {
        Self {
            bytes: 0,
            overdraft: None,
            admitted: None,
            used: USED_BYTES,
        }
    }
}

impl Reservation {
    /// Reserves memory. Call it before allocating.
    pub fn new(bytes: usize) -> Result<Self, Exhausted> {
        let mut reservation = Self::default();
        reservation.resize(bytes)?;
        Ok(reservation)
    }

    /// An empty reservation for a request that expects to need `bytes` in all its reservations
    /// together. It first waits a few seconds at most for other large requests, on an executor.
    pub async fn for_request(bytes: usize) -> Self {
        let mut reservation = Self::default();
        reservation.admitted = Admitted::wait(bytes).await;
        reservation
    }

    /// Reserves the memory for reading committed data, which must never become unreadable. If that
    /// would need most of the budget, one reader at a time gets it outside the budget.
    ///
    /// # Errors
    /// Only [`Exhausted::ForNow`].
    pub fn for_committed(bytes: usize) -> Result<Self, Exhausted> {
        let mut reservation = Self::default();
        reservation.resize_for_committed(bytes)?;
        Ok(reservation)
    }

    /// Like [`Reservation::for_committed`], but blocks this thread for up to `timeout`.
    pub fn wait_for_committed(bytes: usize, timeout: Duration) -> Result<Self, Exhausted> {
        let started = Instant::now();
        loop {
            match Self::for_committed(bytes) {
                Err(_) if started.elapsed() < timeout => std::thread::sleep(POLL_INTERVAL),
                reserved => return reserved,
            }
        }
    }

    /// Changes the size, by the rules of [`Reservation::for_committed`].
    pub fn resize_for_committed(&mut self, bytes: usize) -> Result<(), Exhausted> {
        if self.resize(bytes).is_ok() {
            self.overdraft = None;
            return Ok(());
        }
        if self.overdraft.is_none() && bytes > large_budget_bytes() / 2 {
            self.overdraft = Some(Overdraft::take().ok_or(Exhausted::ForNow)?);
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                warn!(
                    "reading a committed row takes {} MiB beyond the memory for requests: store \
                     smaller rows, or raise --memory",
                    bytes >> 20
                );
            });
        }
        self.overdraft.as_ref().ok_or(Exhausted::ForNow)?;
        self.resize(0)
    }

    /// The size of the reservation.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds to the size. A failure leaves it unchanged.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.resize(self.bytes.saturating_add(bytes))
    }

    /// Changes the size. Shrinking never fails, and a failure leaves the size unchanged.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let (before, after) = (counted(self.bytes), counted(bytes));
        if after > large_budget_bytes() {
            return Err(Exhausted::Always);
        }
        if after > before {
            let limit = if bytes > SMALL_BYTES_MAX {
                large_budget_bytes()
            } else {
                budget_bytes()
            };
            let add = |used: usize| Some(used + after - before).filter(|used| *used <= limit);
            self.used
                .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
                .map_err(|_| Exhausted::ForNow)?;
        } else if after < before {
            self.used.fetch_sub(before - after, Ordering::Relaxed);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Counts memory that cannot be denied, such as the response to a committed write. While the
    /// budget is exceeded, other reservations fail.
    pub fn unchecked(bytes: usize) -> Self {
        if counted(bytes) > 0 {
            USED_BYTES.fetch_add(bytes, Ordering::Relaxed);
        }
        Self {
            bytes,
            overdraft: None,
            admitted: None,
            used: USED_BYTES,
        }
    }

    /// Keeps the reservation until the last slice of `buffer` is dropped.
    pub fn attach(self, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(Reserved {
            buffer,
            _reservation: self,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if counted(self.bytes) > 0 {
            self.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

fn counted(bytes: usize) -> usize {
    if bytes > UNCOUNTED_BYTES_MAX {
        bytes
    } else {
        0
    }
}

struct Reserved {
    buffer: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_committed_row_at_a_time_may_exceed_the_budget() {
        let first = Reservation::for_committed(2 * budget_bytes()).unwrap();
        let second = || Reservation::for_committed(2 * budget_bytes()).map(drop);
        assert_eq!(second(), Err(Exhausted::ForNow));
        assert!(Reservation::new(SMALL_BYTES_MAX).is_ok());
        drop(first);
        assert_eq!(second(), Ok(()));
    }

    #[test]
    fn large_reservations_leave_memory_for_small_ones() {
        static USED: AtomicUsize = AtomicUsize::new(0);
        let reserve = |bytes| {
            let mut reservation = Reservation::default();
            reservation.used = &USED;
            reservation.resize(bytes).map(|()| reservation)
        };
        let error_for = |bytes| reserve(bytes).unwrap_err();
        assert_eq!(error_for(large_budget_bytes() + 1), Exhausted::Always);
        let mut large = reserve(large_budget_bytes()).unwrap();
        assert_eq!(error_for(SMALL_BYTES_MAX + 1), Exhausted::ForNow);
        let small: Vec<_> = std::iter::from_fn(|| reserve(SMALL_BYTES_MAX).ok()).collect();
        assert_eq!(USED.load(Ordering::Relaxed), budget_bytes());
        assert_eq!(error_for(UNCOUNTED_BYTES_MAX + 1), Exhausted::ForNow);
        let mut tiny = reserve(UNCOUNTED_BYTES_MAX).unwrap();
        assert_eq!(tiny.grow(1), Err(Exhausted::ForNow));
        large.resize(1).unwrap();
        tiny.grow(SMALL_BYTES_MAX).unwrap();
        drop((large, small, tiny));
        assert_eq!(USED.load(Ordering::Relaxed), 0);
    }
}
