//! Takes memory from idle connections when it runs short, and from idle databases when many are
//! open.
//!
//! Spare connections are closed. One that a session cannot do without only drops its caches.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ringlite_types::{DatabaseId, SessionId};

use crate::Sql;
use crate::memory::{Charge, Consumer, Pressure};
use crate::session::{IdleSession, Pool};

/// How long a connection keeps its memory after its last use, by how short memory is. Closing a
/// busy one would only cost time, since its next request opens it again.
const GRACE_WHILE_FILLING: Duration = Duration::from_secs(1);
const GRACE_WHILE_HIGH: Duration = Duration::from_millis(20);
/// The most connections that are closed in one step, so that it does not delay commits.
const RELEASES_MAX: usize = 64;
/// So many databases keep their WAL indexes although they are not in use.
const AWAKE_KEPT: usize = 16;
/// If more databases than this are awake, connections that are [long idle](LONG_IDLE_TIME) are
/// closed, so that their databases can rest.
const AWAKE_MANY: usize = 64;
/// After so many were awake at once, their pages are freed instead of kept for reuse.
const AWAKE_PEAK: usize = 512;
/// See [`Sql::has_many_awake_databases`].
pub const LONG_IDLE_TIME: Duration = Duration::from_secs(10);
/// The pause after a search for idle databases that has found nothing to do.
const REST_INTERVAL: Duration = Duration::from_millis(200);
/// The memory of an idle database, with that of its backup.
const DATABASE_BYTES: usize = 4 << 10;
/// The memory of a session outside SQLite.
const SESSION_BYTES: usize = 2 << 10;

/// Keeps the pools in which sessions were last opened, the newest first. A transaction often has a
/// session of its own, and would otherwise open a connection and read the schema.
#[derive(Default)]
pub(crate) struct RecentPools(VecDeque<Arc<Pool>>);

impl RecentPools {
    pub(crate) fn add(&mut self, pool: &Arc<Pool>) {
        self.remove(pool.database().id);
        self.0.push_front(Arc::clone(pool));
        self.0.truncate(AWAKE_MANY);
    }

    pub(crate) fn remove(&mut self, database: DatabaseId) {
        self.0.retain(|pool| pool.database().id != database);
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Closes the connections of pools without sessions that have been unused for `idle_time`. The
    /// [newest](AWAKE_KEPT) pools keep one.
    pub(crate) fn trim(&self, idle_time: Duration) {
        let pools = self.0.iter().enumerate();
        for (rank, pool) in pools.filter(|(_, pool)| Arc::strong_count(pool) == 1) {
            let since = pool.spares_since();
            let idle = since.iter().filter(|it| it.elapsed() >= idle_time).count();
            let count = idle.min(since.len().saturating_sub(usize::from(rank < AWAKE_KEPT)));
            if count > 0 {
                pool.remove_spares(count.min(RELEASES_MAX));
            }
        }
    }
}

/// The state of the searches for idle databases.
#[derive(Default)]
pub(crate) struct Resting {
    next_at: Option<Instant>,
    /// The most that were awake since they were last few.
    awake_max: usize,
}

/// What a shard's databases and sessions count in the account.
pub(crate) struct Charges {
    databases: Charge,
    sessions: Charge,
}

impl Charges {
    pub(crate) fn new() -> Self {
        Self {
            databases: Charge::new(Consumer::Databases, 0),
            sessions: Charge::new(Consumer::Sessions, 0),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Idle {
    Session(SessionId),
    Spare(DatabaseId),
}

impl Sql {
    /// Updates the account. Call it on each tick.
    pub fn count_memory(&mut self) {
        (self.charges.sessions).set(self.sessions.len() * SESSION_BYTES);
        (self.charges.databases).set(self.databases.len() * DATABASE_BYTES);
    }

    /// Whether connections should be closed once they have been idle for [`LONG_IDLE_TIME`].
    pub fn has_many_awake_databases(&self) -> bool {
        self.vfs.awake_databases() > AWAKE_MANY
    }

    /// Frees the memory of databases that are not in use. Call it on each tick.
    pub fn rest_idle_databases(&mut self) {
        self.recent_pools.trim(LONG_IDLE_TIME);
        if self.vfs.awake_databases() <= AWAKE_KEPT || Some(Instant::now()) < self.resting.next_at {
            return;
        }
        let mut released = 0;
        if self.has_many_awake_databases() {
            let idle = self.idle_connections().take(RELEASES_MAX);
            for (_, idle) in idle.take_while(|(since, _)| since.elapsed() >= LONG_IDLE_TIME) {
                self.release(idle);
                released += 1;
            }
        }
        let awake = self.vfs.awake_databases();
        self.resting.awake_max = self.resting.awake_max.max(awake);
        if self.vfs.rest_idle_databases(AWAKE_KEPT) + released == 0 {
            self.resting.next_at = Some(Instant::now() + REST_INTERVAL);
        } else if !self.has_many_awake_databases()
            && std::mem::take(&mut self.resting.awake_max) >= AWAKE_PEAK
        {
            self.vfs.free_spare_pages();
        }
    }

    /// Frees the memory of all databases that are not in use, and returns their number.
    pub fn rest_all_idle_databases(&self) -> usize {
        self.vfs.rest_idle_databases(0)
    }

    /// Releases the memory of idle connections as far as necessary. Call it on each tick.
    pub fn trim_idle_connections(&mut self) {
        if Pressure::now() == Pressure::Low {
            return;
        }
        for (since, idle) in self.idle_connections().take(RELEASES_MAX) {
            match Pressure::now() {
                Pressure::Filling if since.elapsed() >= GRACE_WHILE_FILLING => self.release(idle),
                Pressure::High if since.elapsed() >= GRACE_WHILE_HIGH => self.release(idle),
                _ => break,
            }
        }
    }

    /// Releases the memory of all idle connections, which their clients must not notice. Returns
    /// their number.
    pub fn release_idle_connections(&mut self) -> usize {
        (self.idle_connections().map(|(_, idle)| self.release(idle))).count()
    }

    /// Precedes each request that may open a connection.
    pub(crate) fn make_room(&mut self) {
        if Pressure::now() == Pressure::High {
            self.trim_idle_connections();
        }
    }

    /// The connections that have memory to release, the least recently used first. An extension
    /// may keep state in any connection, and its code must not run on the event loop.
    fn idle_connections(&self) -> impl Iterator<Item = (Instant, Idle)> + use<> {
        let own = self.connected_sessions().filter(|_| !self.has_extensions);
        let own = own.filter_map(|(id, it)| Some((it.cached_since?, Idle::Session(id))));
        let pools = self.pools.values().filter_map(Weak::upgrade);
        let spares = pools.flat_map(|pool| {
            let spare = Idle::Spare(pool.database().id);
            pool.spares_since().into_iter().map(move |at| (at, spare))
        });
        let mut all = Vec::from_iter(own.chain(spares));
        all.sort_unstable();
        all.into_iter()
    }

    fn release(&mut self, idle: Idle) {
        match idle {
            Idle::Session(id) => {
                if let Some(slot) = self.sessions.get_mut(&id) {
                    *slot = slot.take().map(IdleSession::trim);
                }
            }
            Idle::Spare(database) => self.close_spares(database, 1),
        }
    }
}
