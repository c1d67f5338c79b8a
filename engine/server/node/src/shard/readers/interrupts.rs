//! Recent interrupts, for reads that had no connection yet when they were interrupted.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ringlite_os::lock;
use ringlite_types::{RequestId, SessionId};

/// Sessions whose last interrupt is remembered. Fewer reads than this can wait to start.
const SESSIONS_MAX: usize = 4_096;

/// Numbers the reads. An interrupt applies to those of its session that were numbered before it.
#[derive(Default)]
pub(super) struct Interrupts {
    next_serial: AtomicU64,
    /// The highest serial in `recent`, so that most reads need no lock.
    newest: AtomicU64,
    /// Sessions, each with the first serial that its interrupt does not apply to.
    recent: Mutex<VecDeque<RequestId>>,
}

impl Interrupts {
    pub(super) fn new_read(&self, session: SessionId) -> RequestId {
        let serial = self.next_serial.fetch_add(1, Ordering::SeqCst);
        RequestId { session, serial }
    }

    /// Call this before stopping the session's registered reads. A read checks [`Self::covers`]
    /// after it has registered, so one of the two notices the other.
    pub(super) fn record(&self, session: SessionId) {
        let mut recent = lock(&self.recent);
        recent.retain(|interrupt| interrupt.session != session);
        if recent.len() >= SESSIONS_MAX {
            recent.pop_front();
        }
        let serial = self.next_serial.load(Ordering::SeqCst);
        recent.push_back(RequestId { session, serial });
        self.newest.store(serial, Ordering::SeqCst);
    }

    /// Whether a read was interrupted.
    pub(super) fn covers(&self, read: RequestId) -> bool {
        let applies = |at: &RequestId| at.session == read.session && read.serial < at.serial;
        read.serial < self.newest.load(Ordering::SeqCst) && {
            let recent = lock(&self.recent);
            recent.iter().any(applies)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupt_applies_to_earlier_reads_of_its_session() {
        let interrupts = Interrupts::default();
        let before = interrupts.new_read(SessionId(1));
        let other = interrupts.new_read(SessionId(2));
        assert!(!interrupts.covers(before));
        interrupts.record(SessionId(1));
        let after = interrupts.new_read(SessionId(1));
        interrupts.record(SessionId(3));
        let covered = [before, other, after].map(|read| interrupts.covers(read));
        assert_eq!(covered, [true, false, false]);
    }
}
