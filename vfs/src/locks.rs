//! The eight lock slots of a wal-index (walformat.html, section 2.3), as atomics.

use std::time::{Duration, Instant};

use crate::sync::atomic::{AtomicI32, Ordering};
use crate::sync::{spin_loop, yield_now};

/// The number of slots (`SQLITE_SHM_NLOCK`).
pub(crate) const SLOTS: usize = 8;
/// The slot that writers hold.
pub(crate) const WRITE: usize = 0;
/// The slot that a checkpoint holds.
pub(crate) const CHECKPOINT: usize = 1;
/// The slot that recovery holds.
pub(crate) const RECOVER: usize = 2;
/// The first of the five read slots, READ(0). Its readers read only from the file.
pub(crate) const READ_FIRST: usize = 3;
/// The slots that readers hold.
pub(crate) const READ_SLOTS: std::ops::Range<usize> = READ_FIRST..SLOTS;

/// The slot is free. A positive value counts shared holders.
const FREE: i32 = 0;
/// One SQLite connection holds the slot exclusively.
const HELD_BY_SQL: i32 = -1;
/// The VFS itself holds the slot briefly.
const HELD_BY_VFS: i32 = -2;
/// A checkpoint holds the slot, possibly for a long time.
const HELD_BY_CHECKPOINT: i32 = -4;
/// A connection that begins a read holds WRITE briefly, to reread the header.
const HELD_FOR_HEADER: i32 = -3;

/// The number of spins before a waiter yields its CPU.
const SPINS_MAX: u32 = 64;

/// Why a connection requests WRITE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritePurpose {
    /// A write transaction. It has a read slot already (`sqlite3WalBeginWriteTransaction`).
    Transaction,
    /// To reread a header that was being changed during the first read. It holds no read slot yet
    /// (`walIndexReadHdr`).
    Header,
}

/// The lock slots of one view in one epoch.
pub(crate) struct LockTable {
    slots: [AtomicI32; SLOTS],
}

impl LockTable {
    /// A table in which every slot is free.
    pub(crate) fn new() -> LockTable {
        LockTable {
            slots: [const { AtomicI32::new(FREE) }; SLOTS],
        }
    }

    /// The table for the next epoch. All slots are free, except those of a checkpoint, which
    /// continues.
    pub(crate) fn succeed(&self) -> LockTable {
        let next = LockTable::new();
        for (old, new) in self.slots.iter().zip(&next.slots) {
            if old.load(Ordering::Acquire) == HELD_BY_CHECKPOINT {
                new.store(HELD_BY_CHECKPOINT, Ordering::Release);
            }
        }
        next
    }

    /// Takes a shared lock on a slot. Returns false if it is held exclusively, but waits while the
    /// VFS holds it briefly.
    pub(crate) fn take_shared(&self, slot: usize) -> bool {
        let slot = &self.slots[slot];
        let mut spins = 0;
        loop {
            let taken = slot.try_update(Ordering::AcqRel, Ordering::Acquire, |holders| {
                (holders >= FREE).then_some(holders + 1)
            });
            match taken {
                Ok(_) => return true,
                Err(HELD_BY_VFS) => back_off(&mut spins),
                Err(_) => return false,
            }
        }
    }

    /// Whether a slot has any shared holder.
    pub(crate) fn is_shared(&self, slot: usize) -> bool {
        self.slots[slot].load(Ordering::Acquire) > FREE
    }

    /// Whether an SQL transaction holds WRITE.
    pub(crate) fn is_written(&self) -> bool {
        self.slots[WRITE].load(Ordering::Acquire) == HELD_BY_SQL
    }

    /// Takes all of these slots for the VFS until the guard is dropped. Takes none and returns
    /// `None` if any is held.
    pub(crate) fn take_for_vfs(
        &self,
        slots: impl IntoIterator<Item = usize>,
    ) -> Option<SlotsGuard<'_>> {
        let mut guard = SlotsGuard {
            table: self,
            taken: 0,
        };
        for slot in slots {
            self.take(slot, HELD_BY_VFS).ok()?;
            guard.taken |= 1 << slot;
        }
        Some(guard)
    }

    /// Takes a slot for a checkpoint; false if it is held. It is released like any exclusive lock.
    pub(crate) fn take_for_checkpoint(&self, slot: usize) -> bool {
        self.take(slot, HELD_BY_CHECKPOINT).is_ok()
    }

    /// Releases a shared lock.
    pub(crate) fn release_shared(&self, slot: usize) {
        self.slots[slot].fetch_sub(1, Ordering::Release);
    }

    /// Takes a slot exclusively for one connection; false if it is held.
    pub(crate) fn take_exclusive(&self, slot: usize) -> bool {
        self.take(slot, HELD_BY_SQL).is_ok()
    }

    /// Releases an exclusive lock.
    pub(crate) fn release_exclusive(&self, slot: usize) {
        self.slots[slot].store(FREE, Ordering::Release);
    }

    /// Takes WRITE for one connection. Returns false if another transaction holds it, or if
    /// `may_write` returns false. It waits while the slot is held only briefly, by the VFS or by a
    /// reader that rereads the header, and takes it in the same atomic step that finds it free.
    /// Otherwise a sole writer would occasionally get "database is locked".
    pub(crate) fn take_write_for_sql(
        &self,
        may_write: impl Fn() -> bool,
        purpose: WritePurpose,
    ) -> bool {
        let holder = match purpose {
            WritePurpose::Transaction => HELD_BY_SQL,
            WritePurpose::Header => HELD_FOR_HEADER,
        };
        let mut spins = 0;
        loop {
            let found = if may_write() {
                match self.take(WRITE, holder) {
                    Ok(()) => return true,
                    Err(found) => found,
                }
            } else {
                // A reader that only wants to reread the header also gets here. It retries, and by
                // then the change is complete.
                self.slots[WRITE].load(Ordering::Acquire)
            };
            if found != HELD_BY_VFS && found != HELD_FOR_HEADER {
                return false;
            }
            back_off(&mut spins);
        }
    }

    /// Takes WRITE for the VFS until the guard is dropped. Waits up to `timeout` for a connection
    /// that holds it.
    pub(crate) fn take_write_for_vfs(&self, timeout: Duration) -> Option<SlotsGuard<'_>> {
        let mut spins = 0;
        let mut deadline = None;
        loop {
            if let Some(guard) = self.take_for_vfs([WRITE]) {
                return Some(guard);
            }
            // The clock is read only if there is something to wait for.
            let now = Instant::now();
            if now > *deadline.get_or_insert(now + timeout) {
                return None;
            }
            back_off(&mut spins);
        }
    }

    fn take(&self, slot: usize, holder: i32) -> Result<(), i32> {
        let slot = &self.slots[slot];
        slot.compare_exchange(FREE, holder, Ordering::AcqRel, Ordering::Acquire)
            .map(|_| ())
    }
}

/// Slots that the VFS holds.
pub(crate) struct SlotsGuard<'table> {
    table: &'table LockTable,
    /// One bit per slot.
    taken: u8,
}

impl Drop for SlotsGuard<'_> {
    fn drop(&mut self) {
        for slot in (0..SLOTS).filter(|slot| self.taken & 1 << slot != 0) {
            self.table.release_exclusive(slot);
        }
    }
}

fn back_off(spins: &mut u32) {
    *spins += 1;
    if *spins < SPINS_MAX {
        spin_loop();
    } else {
        // The holder may be waiting for this CPU.
        yield_now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_exclusive_holds_exclude_each_other() {
        let table = LockTable::new();
        assert!(table.take_shared(READ_FIRST) && table.take_shared(READ_FIRST));
        assert!(!table.take_exclusive(READ_FIRST));
        table.release_shared(READ_FIRST);
        assert!(!table.take_exclusive(READ_FIRST));
        table.release_shared(READ_FIRST);
        assert!(table.take_exclusive(READ_FIRST));
        assert!(!table.take_shared(READ_FIRST) && !table.take_exclusive(READ_FIRST));
        table.release_exclusive(READ_FIRST);
        assert!(table.take_shared(READ_FIRST));
    }

    /// Checks that a transaction waits for WRITE while it is held, and gets it when it is released.
    fn waits_until(table: &LockTable, release: impl FnOnce()) {
        std::thread::scope(|scope| {
            let waiter =
                scope.spawn(|| table.take_write_for_sql(|| true, WritePurpose::Transaction));
            std::thread::sleep(Duration::from_millis(5));
            assert!(!waiter.is_finished());
            release();
            assert!(waiter.join().unwrap());
        });
    }

    #[test]
    fn a_transaction_waits_while_write_is_held_briefly() {
        let table = LockTable::new();
        let guard = table.take_write_for_vfs(Duration::ZERO).unwrap();
        waits_until(&table, || drop(guard));
        let table = LockTable::new();
        assert!(table.take_write_for_sql(|| true, WritePurpose::Header));
        waits_until(&table, || table.release_exclusive(WRITE));
    }

    #[test]
    fn write_is_not_granted_while_a_transaction_holds_it() {
        let table = LockTable::new();
        assert!(table.take_write_for_sql(|| true, WritePurpose::Transaction));
        assert!(!table.take_write_for_sql(|| true, WritePurpose::Transaction));
        assert!(!table.take_write_for_sql(|| true, WritePurpose::Header));
        assert!(table.take_write_for_vfs(Duration::from_millis(1)).is_none());
    }

    #[test]
    fn sql_never_gets_the_write_lock_of_a_follower() {
        let table = LockTable::new();
        for purpose in [WritePurpose::Transaction, WritePurpose::Header] {
            assert!(!table.take_write_for_sql(|| false, purpose));
        }
        assert!(table.take_write_for_vfs(Duration::ZERO).is_some());
    }
}
