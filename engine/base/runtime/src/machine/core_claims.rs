//! Lets the nodes of one machine find out which cores the others are pinned to.
//!
//! A claim is a lock on one byte of the file of the user namespace. Containers share that file with
//! their host unless they have their own user namespace, and they share no other. Any process can
//! open it, and the kernel releases the locks when the process ends.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

const SHARED_FILE: &str = "/proc/self/ns/user";
/// Each core has this many bytes, one for each claim. Further claims share the last one.
const SLOTS_PER_CORE: usize = 16;
/// How long a node waits for another that is choosing, in steps of a millisecond.
const WAITS_MAX: u32 = 100;

/// A node's claims, which end when it is dropped. Without the file, no core appears to be claimed.
#[derive(Debug)]
pub struct CoreClaims(Option<File>);

impl Default for CoreClaims {
    fn default() -> Self {
        Self(File::open(SHARED_FILE).ok())
    }
}

impl CoreClaims {
    /// Sorts `cores` by the number of other nodes on them, and claims the first `count`. `expected`
    /// is the core of a node that may not have started yet.
    pub fn claim_least_used(&self, cores: &mut [usize], count: usize, expected: Option<usize>) {
        let Some(file) = &self.0 else { return };
        // This lock of the whole file is independent of those on its bytes.
        for _ in 0..WAITS_MAX {
            match file.try_lock() {
                Err(std::fs::TryLockError::WouldBlock) => {
                    std::thread::sleep(Duration::from_millis(1));
                }
                _ => break,
            }
        }
        cores.sort_by_cached_key(|core| {
            let claims = slots(*core).filter(|slot| is_claimed(file, *slot));
            claims.count().max(usize::from(expected == Some(*core)))
        });
        self.claim(&cores[..count.min(cores.len())]);
        drop(file.unlock());
    }

    /// Claims these cores, whether or not other nodes have them.
    pub fn claim(&self, cores: &[usize]) {
        let Some(file) = &self.0 else { return };
        for core in cores.iter().filter(|core| **core < super::cores::CORES_MAX) {
            let free = slots(*core).find(|slot| !is_claimed(file, *slot));
            let slot = free.unwrap_or(slots(*core).end - 1);
            // The file is read-only, so it takes only read locks.
            lock(file, libc::F_OFD_SETLK, libc::F_RDLCK, slot);
        }
    }
}

fn slots(core: usize) -> std::ops::Range<usize> {
    core * SLOTS_PER_CORE..(core + 1) * SLOTS_PER_CORE
}

/// Whether another open file has a lock on this byte.
fn is_claimed(file: &File, slot: usize) -> bool {
    let conflict = lock(file, libc::F_OFD_GETLK, libc::F_WRLCK, slot);
    conflict.is_some_and(|kind| kind != libc::F_UNLCK)
}

/// Sets or tests a lock on one byte. Returns the kind of lock that the kernel has filled in.
fn lock(file: &File, command: libc::c_int, kind: libc::c_int, byte: usize) -> Option<libc::c_int> {
    // SAFETY: the struct has only integers.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind.try_into().ok()?;
    (lock.l_start, lock.l_len) = (byte.try_into().ok()?, 1);
    // SAFETY: both commands take a pointer to this struct, and use it only during the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) };
    (result == 0).then_some(lock.l_type.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_spread_over_the_cores_and_leave_them_when_they_end() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let start = |expected| {
            let (claims, mut cores) = (CoreClaims(File::open(&file).ok()), [2, 0, 1]);
            claims.claim_least_used(&mut cores, 1, expected);
            (cores[0], claims)
        };
        assert_eq!(start(Some(2)).0, 0);
        let mut nodes = Vec::from_iter((0..5).map(|_| start(None)));
        assert_eq!(Vec::from_iter(nodes.iter().map(|it| it.0)), [2, 0, 1, 2, 0]);
        nodes.retain(|(core, _)| *core != 0);
        assert_eq!(start(None).0, 0);
    }
}
