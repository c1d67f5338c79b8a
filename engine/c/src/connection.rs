//! A connection to a database: statements, transactions and backups.

use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringlite_bindings::{
    Error, Interrupter, Losses, OfProcess, ReadLevel, Result, Value as Stored, Waiting,
};
use ringlite_syntax::statement_kind::StatementText;

use crate::boundary::{self, call, items, make, non_null, text};
use crate::node::Node;
use crate::rows::Rows;
use crate::value::Value;

/// Read level: sees every write that was acknowledged before the read started.
pub const RINGLITE_READ_LINEARIZABLE: c_int = 0;
/// Read level: the leader responds without confirming its leadership. May be stale after a
/// failover.
pub const RINGLITE_READ_LEADER: c_int = 1;
/// Read level: this node responds from its own copy, even without a leader. May be stale.
pub const RINGLITE_READ_LOCAL: c_int = 2;

/// The size of a buffer for a position, including the terminating NUL.
pub const RINGLITE_POSITION_SIZE: usize = 64;

/// A session in one database. Concurrent calls are serialised. Threads that share a connection also
/// share its transaction, so each thread usually has its own.
#[derive(Debug)]
pub struct Connection {
    pub(crate) session: Arc<Session>,
    interrupter: OfProcess<Interrupter>,
}

/// SQLite's counters for a connection.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Changes {
    /// The number of rows changed by the last INSERT, UPDATE or DELETE.
    pub count: u64,
    /// The last inserted rowid.
    pub last_insert_rowid: i64,
}

/// The state that a connection shares with its statements, which may outlive it.
#[derive(Debug)]
pub(crate) struct Session {
    connection: OfProcess<Mutex<Option<ringlite_bindings::Connection>>>,
    losses: Losses,
}

impl Session {
    fn lock(&self) -> Result<MutexGuard<'_, Option<ringlite_bindings::Connection>>> {
        Ok(self
            .connection
            .get()?
            .lock()
            .unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn with<T>(
        &self,
        work: impl FnOnce(&mut ringlite_bindings::Connection, &mut Waiting) -> Result<T>,
    ) -> Result<T> {
        match &mut *self.lock()? {
            Some(connection) => work(connection, &mut Waiting::blindly()),
            None => Err(Error::misuse(
                "the connection of this statement is closed: prepare it on an open one",
            )),
        }
    }

    /// Like [`Session::with`], for work that belongs to the transaction that is open now, if any.
    pub(crate) fn run<T>(
        &self,
        work: impl FnOnce(&mut ringlite_bindings::Connection, &mut Waiting) -> Result<T>,
    ) -> Result<T> {
        let losses = self.losses.count();
        self.with(|session, waiting| {
            self.losses.check(losses)?;
            work(session, waiting)
        })
    }

    pub(crate) fn execute(
        &self,
        text: &StatementText,
        values: Vec<Stored>,
        changes: Option<&mut MaybeUninit<Changes>>,
    ) -> Result<()> {
        let executed = self.run(|session, waiting| session.execute(text, values, waiting))?;
        if let Some(changes) = changes {
            changes.write(Changes {
                count: executed.changes,
                last_insert_rowid: executed.last_insert_rowid,
            });
        }
        Ok(())
    }

    pub(crate) fn query(&self, text: &StatementText, values: Vec<Stored>) -> Result<Rows> {
        let rows = self.run(|session, waiting| session.query(text, values, waiting))?;
        Ok(rows.into())
    }
}

pub(crate) fn session(connection: Option<&Connection>) -> Result<&Session> {
    Ok(&non_null(connection, "connection")?.session)
}

/// # Safety
/// The pointers must be NULL, or valid as the header requires.
pub(crate) unsafe fn read_statement(
    sql: *const c_char,
    values: *const Value,
    count: usize,
) -> Result<(StatementText, Vec<Stored>)> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let text = StatementText::new(text(sql, "sql")?)?;
        let values = items(values, count, "values")?.iter();
        let values = values.map(|value| value.copy());
        Ok((text, values.collect::<Result<_>>()?))
    }
}

/// Opens a database, and creates it if it does not exist. The node need not be the leader:
/// statements are forwarded automatically, and wait up to 10 s for a leader. Free the connection
/// with ringlite_close.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_open(
    node: Option<&Node>,
    database: *const c_char,
    connection: Option<&mut MaybeUninit<Option<Box<Connection>>>>,
) -> c_int {
    make(connection, || {
        // SAFETY: the header requires a valid string.
        let database = unsafe { text(database, "database") }?;
        let opened = ringlite_bindings::Connection::open(&non_null(node, "node")?.node, database)?;
        Ok(Connection {
            interrupter: OfProcess::new(opened.interrupter()),
            session: Arc::new(Session {
                losses: opened.losses(),
                connection: OfProcess::new(Mutex::new(Some(opened))),
            }),
        })
    })
}

/// Rolls back any open transaction and frees the connection. Its statements then return
/// RINGLITE_MISUSE, and must still be freed.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_close(connection: Option<Box<Connection>>) {
    call(|| {
        if let Some(connection) = connection {
            connection.session.lock()?.take();
        }
        Ok(())
    });
}

/// Runs one statement that returns no rows, binding `count` values, one per parameter. Outside a
/// transaction, RINGLITE_OK means that the write is durable on a quorum. `values` may be NULL if
/// `count` is 0, and `changes` may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_execute(
    connection: Option<&Connection>,
    sql: *const c_char,
    values: *const Value,
    count: usize,
    changes: Option<&mut MaybeUninit<Changes>>,
) -> c_int {
    call(|| {
        // SAFETY: the header requires valid pointers.
        let (text, values) = unsafe { read_statement(sql, values, count) }?;
        session(connection)?.execute(&text, values, changes)
    })
}

/// Runs one statement of any kind, binding values as ringlite_execute does, and returns all its
/// rows, up to 64 MiB. Free them with ringlite_rows_free.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_query(
    connection: Option<&Connection>,
    sql: *const c_char,
    values: *const Value,
    count: usize,
    rows: Option<&mut MaybeUninit<Option<Box<Rows>>>>,
) -> c_int {
    make(rows, || {
        // SAFETY: the header requires valid pointers.
        let (text, values) = unsafe { read_statement(sql, values, count) }?;
        session(connection)?.query(&text, values)
    })
}

/// Runs statements without parameters until one fails, and discards their rows. Earlier commits
/// remain. If the script fails, a transaction that it started is rolled back.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_execute_script(
    connection: Option<&Connection>,
    sql: *const c_char,
) -> c_int {
    call(|| {
        // SAFETY: the header requires a valid string.
        let sql = unsafe { text(sql, "sql") }?;
        session(connection)?.run(|session, waiting| session.execute_script(sql, waiting))
    })
}

/// Waits for the database's write lock and starts a transaction. If an error aborts the
/// transaction, as a leader change does, all its later statements and its commit return
/// RINGLITE_RETRY, so that it is never partly committed.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_begin(connection: Option<&Connection>) -> c_int {
    call(|| session(connection)?.with(|session, waiting| session.begin(waiting)))
}

/// Commits the transaction. RINGLITE_OK means that it is durable on a quorum. After
/// RINGLITE_CONSTRAINT, for a deferred foreign key, it is still open. Otherwise it has ended.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_commit(connection: Option<&Connection>) -> c_int {
    call(|| session(connection)?.run(|session, waiting| session.commit(waiting)))
}

/// Rolls back the transaction. Does nothing if there is none.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_rollback(connection: Option<&Connection>) -> c_int {
    call(|| {
        session(connection)?.with(|session, waiting| {
            session.rollback(waiting);
            Ok(())
        })
    })
}

/// Rolls back any transaction, and starts a new session that has only the PRAGMAs of this one.
/// Call it after RINGLITE_ERROR with the SQLite code RINGLITE_CODE_STATE_LOST, and then create the
/// temporary objects and attach the databases again. It does nothing unless they are lost.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_reset_session(connection: Option<&Connection>) -> c_int {
    call(|| {
        session(connection)?.with(|session, waiting| {
            session.reset_session(waiting);
            Ok(())
        })
    })
}

/// Returns whether a transaction still needs a commit or rollback; false for NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_in_transaction(connection: Option<&Connection>) -> bool {
    let mut is_open = false;
    call(|| {
        is_open = session(connection)?.with(|session, _| Ok(session.in_transaction()))?;
        Ok(())
    });
    is_open
}

/// Sets the consistency level for SELECT statements outside a transaction. The default is
/// RINGLITE_READ_LINEARIZABLE.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_set_read_level(connection: Option<&Connection>, level: c_int) -> c_int {
    call(|| {
        session(connection)?.with(|session, _| {
            session.set_read_level(match level {
                RINGLITE_READ_LINEARIZABLE => ReadLevel::Linearizable,
                RINGLITE_READ_LEADER => ReadLevel::Leader,
                RINGLITE_READ_LOCAL => ReadLevel::LOCAL,
                _ => Err(Error::misuse(format!(
                    "{level} is not a read level: pass one of RINGLITE_READ_LINEARIZABLE to \
                     RINGLITE_READ_LOCAL"
                )))?,
            });
            Ok(())
        })
    })
}

/// Stores a position that includes everything that the connection has committed, as a string, in a
/// buffer of RINGLITE_POSITION_SIZE bytes. Pass it to ringlite_read_after, on any node.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_position(
    connection: Option<&Connection>,
    position: *mut c_char,
) -> c_int {
    call(|| {
        let buffer = non_null(NonNull::new(position), "position")?;
        let newest = session(connection)?.with(|session, _| session.position())?;
        let text = format!("{newest}\0");
        assert!(text.len() <= RINGLITE_POSITION_SIZE);
        // SAFETY: the header requires a buffer of that size.
        unsafe { std::ptr::copy_nonoverlapping(text.as_ptr(), buffer.as_ptr().cast(), text.len()) };
        Ok(())
    })
}

/// Replaces the read level: SELECT statements outside a transaction see every write up to a
/// position from ringlite_position, and need no leader once this node has applied it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_read_after(
    connection: Option<&Connection>,
    position: *const c_char,
) -> c_int {
    call(|| {
        // SAFETY: the header requires a valid string.
        let position = unsafe { text(position, "position") }?.parse()?;
        session(connection)?.with(|session, _| {
            session.set_read_level(ReadLevel::After(position));
            Ok(())
        })
    })
}

/// Cancels the statement or script that another thread is running on the connection, if any, and
/// returns immediately. Cancelling a write rolls back its transaction. A statement that is waiting
/// for a leader election keeps waiting.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_interrupt(connection: Option<&Connection>) -> c_int {
    call(|| {
        let connection = non_null(connection, "connection")?;
        connection.interrupter.get().map(Interrupter::interrupt)
    })
}

/// Writes a backup to `path` as a SQLite file, without blocking writers. It includes everything
/// committed before the call, and atomically replaces any existing file.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_backup(
    connection: Option<&Connection>,
    path: *const c_char,
) -> c_int {
    call(|| {
        // SAFETY: the header requires a valid path.
        let path = unsafe { boundary::path(path, "path") }?;
        session(connection)?.with(|session, _| Ok(session.backup(path.into())))?()
    })
}
