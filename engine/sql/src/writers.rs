//! The shared writer connection of each database.
//!
//! A connection must reread its pages and its schema after another one has written. Autocommit
//! writes that need no state of their session's connection therefore share one connection, whose
//! page cache stays warm. Counters such as `changes()` move with the session (`counts.rs`), so SQL
//! sees no difference.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use ringlite_replica::DatabaseId;

use super::scouts::TimedScout;
use super::session::SqlSession;
use super::watch::Stopper;

/// Held by each session that may use a database's shared writer.
pub(super) type User = Arc<()>;

/// The shared writers, by database.
#[derive(Default)]
pub(super) struct Writers(HashMap<DatabaseId, SharedWriter>);

#[derive(Default)]
struct SharedWriter {
    users: User,
    /// `None` while it is in use, and before its first use.
    session: Option<Box<SqlSession>>,
    /// Alive as long as the writer exists, on any thread.
    stopper: Weak<Stopper>,
    scout: Option<TimedScout>,
}

impl Writers {
    /// Registers a new session of the database.
    pub(super) fn join(&mut self, id: DatabaseId) -> User {
        Arc::clone(&self.0.entry(id).or_default().users)
    }

    /// Drops the writer of a database that has no sessions left.
    pub(super) fn forget_if_unused(&mut self, id: DatabaseId) {
        if (self.0.get(&id)).is_some_and(|writer| Arc::strong_count(&writer.users) == 1) {
            self.0.remove(&id);
        }
    }

    /// Takes a database's writer, which `connect` opens if there is none. `None` if it is in use on
    /// another thread, or cannot be opened.
    pub(super) fn take(
        &mut self,
        id: DatabaseId,
        connect: impl FnOnce() -> Option<Box<SqlSession>>,
    ) -> Option<Box<SqlSession>> {
        let writer = self.0.get_mut(&id)?;
        if writer.session.is_none() && writer.stopper.strong_count() == 0 {
            writer.session = connect();
            let stopper = writer.session.as_ref().map(|session| session.stopper());
            writer.stopper = stopper.map(Arc::downgrade).unwrap_or_default();
        }
        writer.session.take()
    }

    /// A database's scout, which `connect` opens if there is none. It is dropped with the writer.
    pub(super) fn scout(
        &mut self,
        id: DatabaseId,
        connect: impl FnOnce() -> Option<TimedScout>,
    ) -> Option<&TimedScout> {
        let scout = &mut self.0.get_mut(&id)?.scout;
        *scout = scout.take().or_else(connect);
        scout.as_ref()
    }

    /// Returns a writer after its use. It is dropped if it has been forgotten meanwhile.
    pub(super) fn put_back(&mut self, id: DatabaseId, session: Box<SqlSession>) {
        if let Some(writer) = self.0.get_mut(&id)
            && std::ptr::eq(writer.stopper.as_ptr(), Arc::as_ptr(session.stopper()))
        {
            writer.session = Some(session);
        }
    }

    /// The writers that are open and not in use, with the time of their last use.
    pub(super) fn idle(&self) -> impl Iterator<Item = (Instant, DatabaseId)> {
        (self.0.iter()).filter_map(|(id, it)| Some((it.session.as_ref()?.cached_since?, *id)))
    }

    /// Closes an idle writer until the next write.
    pub(super) fn close(&mut self, id: DatabaseId) {
        if let Some(writer) = self.0.get_mut(&id) {
            (writer.session, writer.scout) = (None, None);
        }
    }

    /// Drops a database's writer, which has become unusable or would keep the database open.
    pub(super) fn forget(&mut self, id: DatabaseId) {
        self.0.remove(&id);
    }
}
