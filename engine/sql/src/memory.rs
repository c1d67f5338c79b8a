//! The memory budget that all client requests of this process share: request bodies, parsed
//! statements, queued writes, rows and responses, over every protocol. SQLite's heap has a limit of
//! its own.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use ringlite_replica::{BusyReason, Error};

/// The size of the budget.
static BUDGET_BYTES: AtomicUsize = AtomicUsize::new(384 << 20);
/// A reservation above this size is large.
const SMALL_BYTES_MAX: usize = 1 << 20;
/// A reservation up to this size is not counted and never fails. It is less than a connection's
/// buffers, so the limit on connections bounds it.
const UNCOUNTED_BYTES_MAX: usize = 8 << 10;

static USED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Lowers the budget for the rest of the process.
pub fn limit_budget(bytes: usize) {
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
    (budget_bytes() / 3).min(64 << 20)
}

/// The budget has too little free memory for a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exhausted {
    /// Other requests use the memory. A retry can succeed.
    ForNow,
    /// The reservation is larger than the budget.
    Always,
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

/// A part of the budget. Dropping it returns the part.
#[derive(Debug)]
pub struct Reservation {
    bytes: usize,
    used: &'static AtomicUsize,
}

impl Default for Reservation {
    fn default() -> Self {
        Self {
            bytes: 0,
            used: &USED_BYTES,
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
            let limit = match bytes > SMALL_BYTES_MAX {
                true => large_budget_bytes(),
                false => budget_bytes(),
            };
            let add = |used: usize| Some(used + after - before).filter(|used| *used <= limit);
            self.used
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, add)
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
            used: &USED_BYTES,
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
    fn large_reservations_leave_memory_for_small_ones() {
        static USED: AtomicUsize = AtomicUsize::new(0);
        let reserve = |bytes| {
            let used = &USED;
            let mut reservation = Reservation { bytes: 0, used };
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
