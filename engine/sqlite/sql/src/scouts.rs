//! Finds the pages that a waiting write will need from the disk, so that they can be read while
//! another write holds the lock.
//!
//! The write runs on a [`Scout`], which discards its changes. That connection has no virtual
//! tables and no functions of the application, so a statement that needs one is not scouted.

use std::ffi::CString;
use std::sync::Arc;

use ringlite_syntax::statement_text::looks_like_lone_write;
use ringlite_types::{DatabaseId, SessionId, Source, Value, Work};
use ringlite_vfs::{ColdRange, Database, Scout};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::{Connection, ffi};

use super::depth::{self, GuardedDrop};
use super::functions::Defined;
use super::watch::offload::value_bytes;
use super::watch::{RunLimits, Watch};
use super::{Sql, limits, text_functions};

/// A longer text probably contains its values, and would be compiled for a single use.
const TEXT_BYTES_MAX: usize = 1 << 10;
/// A write with more bytes of parameters is not scouted, because they are copied for that.
const PARAMETER_BYTES_MAX: usize = 4 << 10;
/// A scout cannot leave the event loop. These limits keep each of its instructions short.
const VALUE_BYTES_MAX: i32 = 16 << 10;
const PATTERN_BYTES_MAX: i32 = 16;
const PAGES_MAX: u32 = 128;
/// The number of instructions between two clock checks.
const CHECK_STEPS: i32 = 100;

/// A copy of an autocommit write that waits for the write lock.
pub struct WaitingWrite {
    database: DatabaseId,
    sql: Arc<str>,
    positional: Vec<Value>,
    named: Vec<(String, Value)>,
}

impl WaitingWrite {
    #[cfg(test)]
    pub(super) fn of(database: DatabaseId, sql: &str) -> Self {
        Self {
            database,
            sql: sql.into(),
            positional: Vec::new(),
            named: Vec::new(),
        }
    }

    fn execute(&self, connection: &Connection) -> rusqlite::Result<usize> {
        let mut statement = connection.prepare_cached(&self.sql)?;
        let mut positional = self.positional.iter();
        for position in 1..=statement.parameter_count() {
            let name = statement.parameter_name(position).map(|name| &name[1..]);
            let named = self.named.iter().find(|(known, _)| Some(&**known) == name);
            let value = named.map(|(_, value)| value).or_else(|| positional.next());
            statement.raw_bind_parameter(position, value.unwrap_or(&Value::Null))?;
        }
        statement.raw_execute()
    }
}

/// A database's scout, and the clock that stops it.
pub(super) struct TimedScout {
    scout: GuardedDrop<Scout>,
    watch: Arc<Watch>,
}

impl TimedScout {
    pub(super) fn connect(database: &Database) -> Option<Self> {
        let (mut scout, watch) = (database.connect_scout().ok()?, Watch::new());
        restrict(scout.connection(), &watch).ok()?;
        let scout = scout.into();
        Some(Self { scout, watch })
    }

    fn run(&self, write: &WaitingWrite, limits: &RunLimits) -> Option<ColdRange> {
        // The schema is loaded without limits, or a large one would be loaded again and again.
        let cold_schema = self.scout.run(u32::MAX, |connection| {
            self.watch.forget_stop();
            self.watch.begin(&RunLimits::default(), false, false);
            let _ = connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, limits::LENGTH_MAX);
            let _ = connection.table_exists(Some(c"main"), c"sqlite_schema");
            let _ = connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX);
        });
        let limits = RunLimits {
            statement_time: limits.event_loop_time,
            ..*limits
        };
        cold_schema.or_else(|| {
            self.watch.begin(&limits, false, false);
            // It always fails: at a cold page, at a limit, or at its commit.
            let execute = |it: &Connection| drop(self.watch.trial(|| write.execute(it)));
            self.scout.run(PAGES_MAX, execute)
        })
    }
}

/// Removes what an automatic extension of the application has added to a connection. Only its
/// replacements of SQLite's own collations stay.
pub(crate) fn remove_foreign_code(connection: &Connection) -> rusqlite::Result<()> {
    let functions = Defined::of(connection)?.into_signatures();
    let mut collations: Vec<String> = Vec::new();
    connection.pragma_query(None, "collation_list", |row| {
        row.get("name").map(|name| collations.push(name))
    })?;
    collations.retain(|name| !["BINARY", "NOCASE", "RTRIM"].contains(&&**name));
    #[cfg(capture)]
    super::capture::hook::remove(connection);
    let none = std::ptr::null_mut();
    // SAFETY: the connection is open, and the names are NUL-terminated. Null removes each callback,
    // and keeps no module.
    unsafe {
        let handle = connection.handle();
        for encoding in [ffi::SQLITE_UTF8, ffi::SQLITE_UTF16LE, ffi::SQLITE_UTF16BE] {
            for (name, arguments) in &functions {
                let name = CString::new(&**name)?;
                ffi::sqlite3_create_function_v2(
                    handle,
                    name.as_ptr(),
                    *arguments,
                    encoding,
                    none,
                    None,
                    None,
                    None,
                    None,
                );
            }
            for name in &collations {
                let name = CString::new(&**name)?;
                ffi::sqlite3_create_collation_v2(handle, name.as_ptr(), encoding, none, None, None);
            }
        }
        ffi::sqlite3_drop_modules(handle, std::ptr::null_mut());
        ffi::sqlite3_collation_needed(handle, none, None);
        ffi::sqlite3_update_hook(handle, None, none);
        ffi::sqlite3_rollback_hook(handle, None, none);
        ffi::sqlite3_trace_v2(handle, 0, None, none);
    }
    Ok(())
}

/// Lets a connection run only writes of rows, and no code of the application.
fn restrict(connection: &mut Connection, watch: &Arc<Watch>) -> rusqlite::Result<()> {
    remove_foreign_code(connection)?;
    limits::set(connection)?;
    connection.set_limit(Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, PATTERN_BYTES_MAX)?;
    text_functions::add(connection, &Defined::default())?;
    watch.watch_progress(connection, CHECK_STEPS)?;
    let watch = Arc::clone(watch);
    connection.authorizer(Some(move |context: AuthContext<'_>| {
        let is_allowed = matches!(
            context.action,
            AuthAction::Insert { .. }
                | AuthAction::Update { .. }
                | AuthAction::Delete { .. }
                | AuthAction::Read { .. }
                | AuthAction::Function { .. }
                | AuthAction::Select
                | AuthAction::Recursive
        );
        if is_allowed && !depth::is_exceeded() && !watch.must_stop() {
            Authorization::Allow
        } else {
            Authorization::Deny
        }
    }))
}

impl Sql {
    /// A copy of work that has to wait for the write lock, if the holder of that lock has missed
    /// the page cache, and the work is one statement that any connection could run.
    pub fn write_to_scout(&self, session: SessionId, work: &Work) -> Option<WaitingWrite> {
        let idle = self.idle_session(session)?;
        let (session, database) = (idle.value(), idle.value().pool.database().id);
        let mut cold = self.off_loop.values().filter(|it| it.writes && it.is_cold);
        cold.find(|run| run.databases.iter().any(|at| at.id == database))?;
        let work = match work {
            Work::Recorded(recorded) => &recorded.work,
            work => work,
        };
        let (sql, positional, named) = match work {
            Work::Execute(Source::Prepared {
                statement,
                parameters,
            }) => (session.prepared.get(*statement).ok()?, parameters, &[][..]),
            Work::Execute(Source::Text {
                sql, parameters, ..
            }) => (sql, parameters, &[][..]),
            Work::Batch(batch) => match &*batch.statements {
                [one] => (&one.sql, &one.parameters, &one.named[..]),
                _ => return None,
            },
            _ => return None,
        };
        if idle.has_state() || sql.len() > TEXT_BYTES_MAX || !looks_like_lone_write(sql) {
            return None;
        }
        let named_bytes = named.iter().map(|(name, it)| name.len() + value_bytes(it));
        let bytes: usize = positional.iter().map(value_bytes).chain(named_bytes).sum();
        (bytes <= PARAMETER_BYTES_MAX).then(|| WaitingWrite {
            database,
            sql: Arc::clone(sql),
            positional: positional.clone(),
            named: named.to_vec(),
        })
    }

    /// Runs a write without any effect, up to the first page that is not cached, and returns the
    /// place of that page. It takes at most a run's time on the event loop.
    pub fn scout(&mut self, write: &WaitingWrite) -> Option<ColdRange> {
        let pool = self.pools.get(&write.database)?.upgrade()?;
        depth::guarded(|| pool.with_scout(|scout| scout.run(write, &self.limits)))
    }
}
