//! The idle links of this process, so that a new blocking session needs no handshake. Each keeps
//! its write ids, so that short sessions do not fill the leader's table of writes.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::client::blocking::BlockingDriver;
use crate::target::Target;

const IDLE_MAX: usize = 32;
const LOCK_ATTEMPTS_MAX: usize = 100;

type Idle = Vec<(Arc<Target>, Arc<BlockingDriver>)>;

/// Oldest first.
static IDLE: Mutex<Idle> = Mutex::new(Vec::new());

/// It never blocks: in the child of a fork, the thread that holds the lock no longer exists.
fn lock() -> Option<MutexGuard<'static, Idle>> {
    let attempt = |_| {
        IDLE.try_lock()
            .inspect_err(|_| std::thread::yield_now())
            .ok()
    };
    (0..LOCK_ATTEMPTS_MAX).find_map(attempt)
}

pub(super) fn take(target: &Target) -> Option<Arc<BlockingDriver>> {
    loop {
        let mut all = lock()?;
        let place = all.iter().rposition(|(known, _)| **known == *target)?;
        let (_, driver) = all.remove(place);
        drop(all);
        if driver.is_connected() {
            return Some(driver);
        }
        if driver.is_inherited() {
            // A daemon may have closed the descriptor, and reused its number.
            std::mem::forget(driver);
        }
    }
}

pub(super) fn keep(target: &Arc<Target>, driver: &Arc<BlockingDriver>) {
    let Some(mut all) = lock() else {
        return;
    };
    if all.len() == IDLE_MAX {
        all.remove(0);
    }
    all.push((Arc::clone(target), Arc::clone(driver)));
}
