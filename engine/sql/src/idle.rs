//! Takes memory from idle connections when SQLite's heap runs short.
//!
//! An idle session drops its caches. If a new connection could take its place, it is also
//! suspended: its connection is closed until its next request. A shared writer is just closed.

use std::time::{Duration, Instant};

use ringlite_replica::request::SessionId;
use ringlite_replica::{DatabaseId, Error};

use crate::Sql;
use crate::limits::HeapUse;

/// How long a connection keeps its memory after its last use, by how full the heap is. Closing a
/// busy one would only cost time, since its next request opens it again.
const GRACE_WHILE_FILLING: Duration = Duration::from_secs(1);
const GRACE_WHILE_HIGH: Duration = Duration::from_millis(20);
/// The most connections that are closed in one step, so that it does not delay commits.
const RELEASES_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Idle {
    Session(SessionId),
    Writer(DatabaseId),
}

impl Sql {
    /// Releases the memory of idle connections as far as necessary. Call it on each tick.
    pub fn trim_idle_connections(&mut self) {
        if HeapUse::now() == HeapUse::Low {
            return;
        }
        for (since, idle) in self.idle_connections().take(RELEASES_MAX) {
            match HeapUse::now() {
                HeapUse::Filling if since.elapsed() >= GRACE_WHILE_FILLING => self.release(idle),
                HeapUse::High if since.elapsed() >= GRACE_WHILE_HIGH => self.release(idle),
                _ => break,
            }
        }
    }

    /// Releases the memory of all idle connections, which their clients must not notice. Returns
    /// how many sessions it has suspended.
    pub fn release_idle_connections(&mut self) -> usize {
        let before = self.suspended.len();
        self.idle_connections()
            .for_each(|(_, idle)| self.release(idle));
        self.suspended.len() - before
    }

    /// Before a request of a session: makes room for it, and resumes the session if necessary.
    pub(crate) fn wake(&mut self, id: SessionId) -> Result<(), Error> {
        if HeapUse::now() == HeapUse::High {
            self.trim_idle_connections();
        }
        let Some(mut suspended) = self.suspended.remove(&id) else {
            return Ok(());
        };
        let opened = self.open_session(suspended.database_id, suspended.options);
        match opened.and_then(|mut session| session.resume(&mut suspended).map(|()| session)) {
            Ok(session) => {
                self.sessions.insert(id, Some(session));
                Ok(())
            }
            Err(error) => {
                self.suspended.insert(id, suspended);
                Err(error)
            }
        }
    }

    /// The connections that have memory to release, the least recently used first. An extension
    /// may keep state in any connection, and its code must not run on the event loop.
    fn idle_connections(&self) -> impl Iterator<Item = (Instant, Idle)> + use<> {
        let sessions = self.sessions.iter().filter_map(|(id, session)| {
            let is_idle = !self.has_extensions && !self.off_loop.contains_key(id);
            let since = session.as_ref().filter(|_| is_idle)?.cached_since?;
            Some((since, Idle::Session(*id)))
        });
        let writers = (self.writers.idle()).map(|(since, id)| (since, Idle::Writer(id)));
        let mut all = Vec::from_iter(sessions.chain(writers));
        all.sort_unstable();
        all.into_iter()
    }

    fn release(&mut self, idle: Idle) {
        let id = match idle {
            Idle::Session(id) => id,
            Idle::Writer(database) => return self.writers.close(database),
        };
        let Some(Some(session)) = self.sessions.get_mut(&id) else {
            return;
        };
        session.drop_caches();
        session.cached_since = None;
        if session.can_suspend()
            && let Some(Some(session)) = self.sessions.remove(&id)
        {
            self.suspended.insert(id, Box::new(session.suspend()));
        }
    }
}
