//! The owner of a database's connections. Sessions, readers, borrowers and read validation all get
//! theirs from [`Session::connect`], and return them with [`SqlSession::release`].
//!
//! A connection must reread its pages after another one has written, so the most recently used one
//! is taken first. Taking it applies the session's value. Returning it asks SQLite whether anything
//! of the session is left in it. If so, it stays with that session, or is closed.
//!
//! A connection serves only sessions with equal settings. Changing a setting would make SQLite
//! recompile all statements, and `case_sensitive_like` even replaces a function for good.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ringlite_os::lock;
use ringlite_replica::request::ConnectionState;
use ringlite_types::Error;
use ringlite_types::pragmas::Settings;

use super::change_capture::ChangeCapture;
use super::connection::SessionConnection;
use super::key_table::KeyTable;
use super::statement_cache::Statements;
use super::value::Session;
use super::{SqlSession, configuration};
use crate::Environment;
use crate::authorizer::{self, Policy};
use crate::depth::guarded;
use crate::schemas::SessionDatabase;
use crate::scouts::TimedScout;

/// A pool keeps one spare connection for each of its sessions, or this many if that is more.
const SPARES_MIN: usize = 16;
/// The same for readers, whose sessions last for one read. It covers all of a shard's threads.
const READER_SPARES_MIN: usize = 48;

/// The connections of a database that no session has. Each of its sessions holds a reference.
pub(crate) struct Pool {
    database: SessionDatabase,
    policy: Policy,
    check_steps: i32,
    environment: Environment,
    /// The least recently used first.
    spares: Mutex<VecDeque<Spare>>,
    /// It runs no session's statements for a result, and cannot commit.
    scout: Mutex<Option<TimedScout>>,
}

/// An open connection, with the caches that belong to it.
pub(super) struct Cached {
    pub(super) statements: Statements,
    pub(super) capture: ChangeCapture,
    pub(super) keys: KeyTable,
    // After the parts that hold statements, so that it is dropped last.
    pub(super) connection: Box<SessionConnection>,
}

/// A clean connection. Dropping it closes it.
pub struct Spare {
    cached: Cached,
    variant: Variant,
    since: Instant,
}

// SAFETY: all clones of the connection's `Rc`s are inside it, and SQLite does not tie a connection
// without mutexes to a thread (see `Paused`).
unsafe impl Send for Spare {}

/// The settings that are in effect for a session, and its `cache_size`.
type Variant = (Settings, Option<i64>);

/// A session between two runs.
pub(crate) enum IdleSession {
    Bare(Box<Session>),
    /// It has a transaction, a running query or other state that cannot leave its connection.
    Connected(Box<SqlSession>),
}

impl Pool {
    /// Its connections see only committed data if the policy allows no ATTACH.
    pub(crate) fn new(
        database: SessionDatabase,
        policy: Policy,
        check_steps: i32,
        environment: Environment,
    ) -> Arc<Self> {
        Arc::new(Self {
            database,
            policy,
            check_steps,
            environment,
            spares: Mutex::default(),
            scout: Mutex::default(),
        })
    }

    pub(crate) fn database(&self) -> &SessionDatabase {
        &self.database
    }

    pub(crate) fn environment(&self) -> &Environment {
        &self.environment
    }

    /// An extension may keep state of a session in its connection, about which SQLite knows
    /// nothing. A single read has no later statements that could depend on it.
    fn is_shared(&self) -> bool {
        !self.database.database.has_extensions() || self.policy.attaches_in.is_none()
    }

    /// Takes the most recently used spare of a variant, or opens a connection.
    fn take(&self, variant: &Variant) -> Result<Cached, Error> {
        while let Some(Spare { cached, .. }) = self.take_spare(variant) {
            // SQLite cannot load an index that uses LIKE once a PRAGMA has replaced that function.
            let cannot_reload = variant.0.replaces_like()
                && ringlite_vfs::schema_may_have_changed(cached.connection.sqlite(), "main");
            if !cannot_reload && !cached.connection.is_ended() {
                return Ok(cached);
            }
        }
        let policy = self.policy.clone();
        let connection = guarded(|| {
            SessionConnection::open(&self.database, policy, self.check_steps, &self.environment)
        })?;
        configuration::apply(&connection, &variant.0)?;
        if let Some(size) = variant.1 {
            configuration::set_cache_size(&connection, size)?;
        }
        Ok(Cached {
            statements: Statements::default(),
            capture: ChangeCapture::default(),
            keys: KeyTable::default(),
            connection: Box::new(connection),
        })
    }

    pub(crate) fn has_default_spare(&self) -> bool {
        let variant = (self.with_defaults(Settings::NONE), None);
        lock(&self.spares).iter().any(|it| it.variant == variant)
    }

    fn with_defaults(&self, settings: Settings) -> Settings {
        let default = || self.environment.foreign_keys.get();
        settings.with_foreign_keys(Some(settings.foreign_keys().unwrap_or_else(default)))
    }

    fn take_spare(&self, variant: &Variant) -> Option<Spare> {
        let mut spares = lock(&self.spares);
        let newest = spares.iter().rposition(|it| it.variant == *variant)?;
        spares.remove(newest)
    }

    /// Whether a connection whose session has changed its settings should return to the former
    /// ones, because a spare has the new ones. A new session starts with the defaults, so each one
    /// that runs a PRAGMA would otherwise open a connection.
    fn prefers_former(&self, former: &Variant, new: &Variant) -> bool {
        former.0 != new.0
            && former.1 == new.1
            && self.policy.attaches_in.is_some()
            && !former.0.replaces_like()
            && !new.0.replaces_like()
            && lock(&self.spares).iter().any(|it| it.variant == *new)
    }

    fn put_back(self: &Arc<Self>, spare: Spare) {
        let mut spares = lock(&self.spares);
        spares.push_back(spare);
        let kept = (self.policy.attaches_in).map_or(READER_SPARES_MIN, |_| SPARES_MIN);
        let is_full = spares.len() > kept.max(Arc::strong_count(self));
        let oldest = is_full.then(|| spares.pop_front());
        drop((spares, oldest));
    }

    /// The times at which its spares were last used.
    pub(crate) fn spares_since(&self) -> Vec<Instant> {
        lock(&self.spares).iter().map(|it| it.since).collect()
    }

    /// Removes up to `count` of the least recently used spares, and closes the scout.
    pub(crate) fn remove_spares(&self, count: usize) -> Vec<Spare> {
        lock(&self.scout).take();
        let mut spares = lock(&self.spares);
        let count = count.min(spares.len());
        spares.drain(..count).collect()
    }

    /// Calls `run` with the scout, unless that cannot be opened.
    pub(crate) fn with_scout<T>(&self, run: impl FnOnce(&TimedScout) -> Option<T>) -> Option<T> {
        let mut scout = lock(&self.scout);
        *scout = (scout.take()).or_else(|| TimedScout::connect(&self.database.database));
        run(scout.as_ref()?)
    }
}

impl Session {
    fn variant(&self) -> Variant {
        (self.pool.with_defaults(self.settings), self.cache_size)
    }

    /// Takes a connection, and applies the session to it. A failure leaves the session unchanged.
    pub(crate) fn connect(mut self: Box<Self>) -> Result<Box<SqlSession>, (Box<Self>, Error)> {
        let cached = match self.pool.take(&self.variant()) {
            Ok(cached) => cached,
            Err(error) => return Err((self, error)),
        };
        let connection = &cached.connection;
        // Otherwise its replies would wait for the commits that others have read.
        ringlite_vfs::forget_reads(connection.sqlite(), "main");
        connection.watch().forget_stop();
        connection.set_counts(self.counts);
        authorizer::set_settings(connection.sqlite(), self.settings);
        self.permissions.apply(connection, self.access.as_ref());
        Ok(Box::new(SqlSession::new(self, cached)))
    }
}

impl SqlSession {
    /// Ends a run. The connection returns to the pool if it is provably clean.
    pub(crate) fn release(mut self: Box<Self>) -> IdleSession {
        let (connection, session) = (&self.connection, &mut self.session);
        let former = session.variant();
        session.counts = connection.counts();
        let settings = authorizer::settings(connection.sqlite());
        let cache_size = authorizer::cache_size(connection.sqlite());
        if !self.is_isolated {
            (session.settings, session.cache_size) = (settings, cache_size);
        }
        let is_configured = (settings, cache_size) == (session.settings, session.cache_size);
        session.postponed = connection.stopper().tracker.take_postponed();
        let was_borrowed = std::mem::take(&mut self.was_borrowed);
        let now = Instant::now();
        self.cached_since = Some(now);
        if self.in_transaction() || self.cursor.is_some() {
            return IdleSession::Connected(self);
        }
        // What a closure has left is not for the next one. A session with attached databases or
        // deferred foreign keys runs only one batch, and each attempt of that needs them.
        let is_shared_by_calls = self.is_isolated
            && !self.connection.has_attached()
            && (was_borrowed || configuration::defers_foreign_keys(&self.connection) != Ok(true));
        if self.was_exposed || is_shared_by_calls && !(is_configured && self.is_reusable()) {
            return IdleSession::Bare(self.session);
        }
        if !self.session.pool.is_shared() || self.connection.has_own_state() {
            return IdleSession::Connected(self);
        }
        let (session, cached) = self.into_parts();
        let (connection, mut variant) = (&cached.connection, session.variant());
        if session.pool.prefers_former(&former, &variant) {
            if configuration::apply(connection, &former.0).is_err() || connection.has_own_state() {
                return IdleSession::Bare(session);
            }
            variant = former;
        }
        if connection.is_at_rest() {
            session.pool.put_back(Spare {
                cached,
                variant,
                since: now,
            });
        }
        IdleSession::Bare(session)
    }
}

impl IdleSession {
    pub(crate) fn value(&self) -> &Session {
        match self {
            Self::Bare(session) => session,
            Self::Connected(connected) => &connected.session,
        }
    }

    pub(crate) fn value_mut(&mut self) -> &mut Session {
        match self {
            Self::Bare(session) => session,
            Self::Connected(connected) => &mut connected.session,
        }
    }

    pub(crate) fn connected(&self) -> Option<&SqlSession> {
        match self {
            Self::Bare(_) => None,
            Self::Connected(connected) => Some(connected),
        }
    }

    /// Its state after a request that has run nothing.
    pub(crate) fn connection_state(&self) -> ConnectionState {
        let connected = self.connected().map(SqlSession::connection_state);
        connected.unwrap_or_default()
    }

    /// Whether it may differ from a new session by more than its counts.
    pub(crate) fn has_state(&self) -> bool {
        let has_state = |it: &SqlSession| it.in_transaction() || it.connection.has_own_state();
        self.connected().is_some_and(has_state) || !self.value().has_initial_settings()
    }

    /// A session without state is reused for other clients. They must not inherit what its last one
    /// could do without: a `cache_size`, or an empty temporary database.
    pub(crate) fn for_new_client(self) -> Self {
        let is_marked =
            |it: &SqlSession| it.connection.has_own_state() || it.connection.has_unsure_memory();
        let mut session = if self.connected().is_some_and(is_marked) {
            self.trim()
        } else {
            self
        };
        session.value_mut().cache_size = None;
        session
    }

    /// Drops the caches of its own connection, and closes that if the session would not notice.
    pub(crate) fn trim(self) -> Self {
        let Self::Connected(mut own) = self else {
            return self;
        };
        own.statements.clear();
        own.cached_since = None;
        own.connection.release_memory();
        if own.in_transaction() || own.cursor.is_some() || own.connection.is_irreplaceable() {
            Self::Connected(own)
        } else {
            Self::Bare(own.session)
        }
    }
}
