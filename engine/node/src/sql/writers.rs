//! The shared writer connection of each database.
//!
//! A connection must reread its pages and its schema after another one has written. Autocommit
//! writes that need no state of their session's connection therefore share one connection, whose
//! page cache stays warm. Counters such as `changes()` move with the session (`counts.rs`), so SQL
//! sees no difference.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use ringlite_replica::DatabaseId;

use super::session::SqlSession;
use super::watch::Stopper;

/// Held by each session that a writer is there for.
pub(super) type User = Arc<()>;

/// The writers that there are.
#[derive(Default)]
pub(super) struct Writers(HashMap<DatabaseId, SharedWriter>);

#[derive(Default)]
struct SharedWriter {
    users: User,
    /// None while it runs something, and before there is a need for it.
    session: Option<Box<SqlSession>>,
    /// There is one as long as the session is somewhere.
    stopper: Weak<Stopper>,
}

impl Writers {
    /// A session of the database begins.
    pub(super) fn join(&mut self, id: DatabaseId) -> User {
        Arc::clone(&self.0.entry(id).or_default().users)
    }

    /// Sessions have ended.
    pub(super) fn forget_unused(&mut self) {
        self.0
            .retain(|_, writer| Arc::strong_count(&writer.users) > 1);
    }

    /// The writer of a database, which `connect` makes if there is none. None if it runs something
    /// long, or cannot be made.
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

    /// Takes a writer back, unless it was forgotten meanwhile.
    pub(super) fn put_back(&mut self, id: DatabaseId, session: Box<SqlSession>) {
        if let Some(writer) = self.0.get_mut(&id)
            && std::ptr::eq(writer.stopper.as_ptr(), Arc::as_ptr(session.stopper()))
        {
            writer.session = Some(session);
        }
    }

    /// The connections to a database are of no use any more, or in the way.
    pub(super) fn forget(&mut self, id: DatabaseId) {
        self.0.remove(&id);
    }
}
