//! Reads the base images of page deltas.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_replica::Input;
use ringlite_replica::deltas::{Bases, Reader};

use super::replica_handle::ReplicaHandle;
use ringlite_peers::Peers;
use ringlite_runtime::executor;
use ringlite_sql::Sql;

/// The part of a file around a cold base that is read with it.
const WINDOW_BYTES: u64 = 512 << 10;
/// A follower warms its cache with a burst of this many windows, and then with one per interval.
const WINDOWS_MAX: u32 = 256;
const WINDOW_INTERVAL: Duration = Duration::from_millis(250);

/// A token bucket for warming the page cache.
///
/// A follower reads its files only for bases, so they are often not cached although they fit in
/// memory. Waiting for a few reads then saves bandwidth permanently. An empty bucket indicates that
/// the files do not fit.
struct Warming {
    /// When the bucket will be full again.
    full_at: Cell<Instant>,
}

impl Warming {
    fn new() -> Self {
        Self {
            full_at: Cell::new(Instant::now()),
        }
    }

    /// Takes up to `wanted` tokens, and returns how many.
    fn take(&self, wanted: usize, now: Instant) -> usize {
        let full_at = self.full_at.get().max(now);
        let used = (full_at - now).div_duration_f64(WINDOW_INTERVAL).ceil() as u32;
        let taken = wanted.min(WINDOWS_MAX.saturating_sub(used) as usize);
        self.full_at.set(full_at + WINDOW_INTERVAL * taken as u32);
        taken
    }
}

pub(super) struct BaseReader {
    warming: Warming,
    replica: ReplicaHandle,
    peers: Rc<Peers>,
}

impl BaseReader {
    pub(super) fn new(replica: &ReplicaHandle, peers: &Rc<Peers>) -> Self {
        Self {
            warming: Warming::new(),
            replica: replica.clone(),
            peers: Rc::clone(peers),
        }
    }

    /// Gives the replica the bases: immediately, unless the disk has to be read.
    pub(super) fn read(&self, sql: &Sql, bases: Bases) {
        let (reader, reach) = (bases.reader, bases.reader.reach());
        let Reader::ColdFollower {
            leader,
            whole_bytes,
        } = reader
        else {
            let read = sql.base_reader(bases, reach);
            return self.replica.step(Input::BasesRead(read()));
        };
        let started = Instant::now();
        let mut windows = sql.cold_windows(&bases, WINDOW_BYTES);
        windows.truncate(self.warming.take(windows.len(), started));
        let read = sql.base_reader(bases, reach);
        let (replica, peers) = (self.replica.clone(), Rc::clone(&self.peers));
        executor::spawn(async move {
            let mut bases = executor::unblock(read).await;
            let transfer_time = peers.transfer_time(leader, whole_bytes);
            bases.is_link_faster = windows.is_empty() && transfer_time < started.elapsed();
            replica.push(Input::BasesRead(bases));
            for (database, offset) in windows {
                let prefetch = move || {
                    database.prefetch(offset, WINDOW_BYTES as usize);
                    // This may be the last handle of a database that was dropped meanwhile.
                    database.free();
                };
                executor::unblock(prefetch).await;
            }
        })
        .detach();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warming_is_limited_to_a_burst_and_a_rate() {
        let warming = Warming::new();
        let start = Instant::now();
        assert_eq!(warming.take(200, start), 200);
        assert_eq!(warming.take(200, start), 56);
        assert_eq!(warming.take(1, start + WINDOW_INTERVAL / 2), 0);
        assert_eq!(warming.take(200, start + WINDOW_INTERVAL * 3), 3);
        assert_eq!(warming.take(999, start + WINDOW_INTERVAL * 999), 256);
    }
}
