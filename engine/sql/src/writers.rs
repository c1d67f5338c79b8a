//! The shared writer connection of each database.
//!
//! A connection must reread its pages and its schema after another one has written. Autocommit
//! statements that need no state of their session's connection therefore share one connection,
//! whose page cache stays warm. Counters such as `changes()` move with the session (`counts.rs`),
//! so SQL sees no difference.
//!
//! A query must not keep that connection from the writes. If it leaves the event loop, or has more
//! rows than one reply, another connection becomes the shared writer. Its session then runs all
//! further queries on its own.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use ringlite_replica::DatabaseId;
use ringlite_replica::request::{SessionId, SessionOptions, Source, Work};

use super::Sql;
use super::scouts::TimedScout;
use super::session::SqlSession;
use super::settings::Settings;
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

    /// If this is the stopper of a database's writer, lets a new one take its place.
    pub(super) fn detach(&mut self, id: DatabaseId, stopper: &Arc<Stopper>) -> bool {
        let writer = self.0.get_mut(&id);
        let writer = writer.filter(|it| std::ptr::eq(it.stopper.as_ptr(), Arc::as_ptr(stopper)));
        writer.map(|it| it.stopper = Weak::new()).is_some()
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

impl Sql {
    /// The shared writer of a database, unless it is in use.
    pub(super) fn writer_of(&mut self, database: DatabaseId) -> Option<Box<SqlSession>> {
        let connect = || {
            let handle = self.databases.get(&database)?;
            let options = SessionOptions::default();
            let check_steps = self.limits.check_steps;
            // A session may adopt the connection, so it has the same policy as theirs.
            let (directory, place) = (self.vacuum_directory.clone(), self.place);
            let writer =
                SqlSession::connect(database, handle, options, check_steps, directory, place)
                    .ok()?;
            let mut writer = Box::new(writer);
            writer.make_shared_writer();
            writer.set_environment(&self.environment).ok()?;
            Some(writer)
        };
        self.writers.take(database, connect)
    }

    /// Chooses the connection for a request. An autocommit statement runs on the shared writer.
    pub(super) fn choose_connection(
        &mut self,
        id: SessionId,
        session: Box<SqlSession>,
        work: Work,
    ) -> (Box<SqlSession>, Work) {
        let shareable = session.shareable_write(&work);
        let Some(shareable) = shareable.or_else(|| session.shareable_read(&work)) else {
            return (session, work);
        };
        let database = session.database_id;
        let Some(mut writer) = self.writer_of(database) else {
            return (session, work);
        };
        writer.stopper().watch.begin(&self.limits, false, false);
        writer.stopper().watch.forget_stop();
        writer.run_for(session.access.clone());
        // A transaction of the application may have left its settings behind.
        let is_ready = writer.set_settings(&Settings::NONE).is_ok();
        if !is_ready || !writer.accepts(&shareable, &self.limits) {
            self.writers.put_back(database, writer);
            return (session, work);
        }
        writer.stand_in_for(&session);
        let as_text = |(Source::Prepared { parameters, .. } | Source::Text { parameters, .. })| {
            Source::text(shareable.sql, parameters)
        };
        let work = match work {
            Work::Execute(source) => Work::Execute(as_text(source)),
            Work::Query { source, limit } => {
                let source = as_text(source);
                Work::Query { source, limit }
            }
            batch => batch,
        };
        self.sessions.insert(id, Some(session));
        (writer, work)
    }

    /// Completes a session's run on the shared writer.
    pub(super) fn return_writer(&mut self, id: SessionId, mut writer: Box<SqlSession>) {
        let database = writer.database_id;
        // State that the application's transaction has left there would affect other sessions.
        let mut is_reusable = !std::mem::take(&mut writer.was_borrowed) || writer.is_shareable();
        if writer.has_open_query() {
            self.writers.detach(database, writer.stopper());
            is_reusable = false;
        }
        if let Some(Some(session)) = self.sessions.get_mut(&id) {
            if writer.has_open_query() {
                writer.take_place_of(session);
                *session = writer;
                return;
            }
            (session.cached_since, session.waits_for_lock) = (writer.cached_since, false);
            session.rows_memory = writer.rows_memory.take();
            session.note_delegated(writer.session_counts());
        }
        if is_reusable {
            self.writers.put_back(database, writer);
        }
    }
}
