//! Decides whether a session may commit, and makes its commits in several databases atomic.

use std::ffi::{CStr, c_int, c_uint, c_void};
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use ringlite_os::lock;
use ringlite_types::Error;
use ringlite_vfs::JointCommit;
use rusqlite::{Connection, ffi};

use super::authorizer::{self, Call};
use super::schemas::SessionDatabase;
use super::statement::{Statement, Step};
use super::watch::Watch;

/// Shared by a session and its connection's commit hook.
///
/// With attached databases, a commit takes place on the event loop, or while the event loop waits
/// for a thread-bound run. Nothing else runs there between the commits of the first and the last
/// database, and all of them are captured before anything else runs.
pub(super) struct JointCommits {
    watch: Arc<Watch>,
    state: Mutex<JointState>,
    are_commits_forbidden: AtomicBool,
    is_vetoed: AtomicBool,
    has_extensions: bool,
    /// With extensions: the result of [`running_writers`] at the last commit hook.
    writers_at_commit: AtomicUsize,
    /// Whether the rollback hook has undone a commit in the current step.
    has_undone: AtomicBool,
}

struct JointState {
    databases: Arc<[SessionDatabase]>,
    /// Set from the commit hook until the end of the statement that invoked it.
    begun: Option<JointCommit>,
}

impl JointCommits {
    pub(super) fn new(watch: Arc<Watch>, own: SessionDatabase) -> Self {
        Self {
            watch,
            are_commits_forbidden: AtomicBool::new(false),
            is_vetoed: AtomicBool::new(false),
            has_extensions: own.database.has_extensions(),
            writers_at_commit: AtomicUsize::new(0),
            has_undone: AtomicBool::new(false),
            state: Mutex::new(JointState {
                databases: [own].into(),
                begun: None,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, JointState> {
        lock(&self.state)
    }

    pub(super) fn has_attached(&self) -> bool {
        self.watch.has_attached()
    }

    /// The session's databases, with the main one first.
    pub(super) fn databases(&self) -> Arc<[SessionDatabase]> {
        Arc::clone(&self.lock().databases)
    }

    /// Replaces the session's databases.
    pub(super) fn set_databases(&self, databases: Arc<[SessionDatabase]>) {
        let has_attached = databases.len() > 1;
        self.lock().databases = databases;
        self.watch.set_attached(has_attached);
    }

    /// Sets whether every commit turns into a rollback.
    pub(super) fn forbid_commits(&self, are_forbidden: bool) {
        (self.are_commits_forbidden).store(are_forbidden, Ordering::Relaxed);
    }

    /// Turns the next commit into a rollback.
    pub(super) fn veto_commit(&self) {
        self.is_vetoed.store(true, Ordering::Relaxed);
    }

    /// Sets the commit hook of the session's connection.
    pub(super) fn install(self: &Arc<Self>, connection: &mut Connection) -> rusqlite::Result<()> {
        let joint = Arc::clone(self);
        // SAFETY: only the connection's own hook uses the handle. The atomic makes it `Send`.
        let handle = AtomicPtr::new(unsafe { connection.handle() });
        connection.commit_hook(Some(move || {
            let handle = handle.load(Ordering::Relaxed);
            if joint.has_extensions {
                // SAFETY: the connection is open while its hook runs.
                let writers = unsafe { running_writers(handle, ptr::null_mut()) };
                joint.writers_at_commit.store(writers, Ordering::Relaxed);
            }
            let is_written = |schema: &CStr| {
                // SAFETY: the connection is open while its hook runs, and this only reads a state.
                unsafe { ffi::sqlite3_txn_state(handle, schema.as_ptr()) == ffi::SQLITE_TXN_WRITE }
            };
            joint.is_vetoed.swap(false, Ordering::Relaxed)
                || joint.are_commits_forbidden.load(Ordering::Relaxed)
                || joint.watch.has_failed_comparison()
                // SQLite makes no check between a statement's last function call and its commit.
                || joint.watch.is_stopped()
                || !joint.begin(is_written)
        }))
    }

    /// Called before SQLite commits. Returns false if it must roll back because the run was
    /// stopped.
    ///
    /// The commit covers only the databases whose write locks the connection holds. Other sessions
    /// may be committing to the rest, and an undo must not affect them.
    fn begin(&self, is_written: impl Fn(&CStr) -> bool) -> bool {
        if !self.has_attached() {
            return true;
        }
        let databases = self.databases();
        let written = databases.iter().filter(|at| is_written(&at.schema));
        let written: Vec<_> = written.map(|at| &at.database).collect();
        match written[..] {
            [] => return true,
            // The transaction has outgrown its page cache and may have to be replicated before the
            // commit. It cannot wait for that on the event loop, which a single database does not
            // need.
            [only] if only.uncommitted_bytes() > Some(0) => return true,
            _ => {}
        }
        if !self.watch.enter_event_loop() {
            return false;
        }
        self.lock().begun = Some(JointCommit::begin(written));
        self.watch.commits.set_committing(true);
        true
    }

    /// Steps a statement to its next row or its end, where it may commit.
    pub(super) fn step(
        &self,
        statement: &mut Statement,
        connection: &Connection,
    ) -> Result<Step, Error> {
        let stepped = if self.has_extensions && self.has_attached() {
            self.step_with_extensions(statement, connection)
        } else {
            statement.step()
        };
        let stepped = self.settle(stepped);
        if self.watch.has_failed_comparison() {
            drop(statement.reset());
            return Err(self.roll_back_failed_comparison(connection));
        }
        stepped
    }

    /// Rolls back the transaction in which a collation has failed, and returns that error.
    pub(super) fn roll_back_failed_comparison(&self, connection: &Connection) -> Error {
        // It fails if no transaction is open. The commit hook has then rejected any write.
        drop(authorizer::observe(connection, Call::Internal, || {
            connection.execute_batch("ROLLBACK")
        }));
        self.watch.take_failed_comparison()
    }

    /// Called after each SQLite call that may have committed. SQLite reports the rejected commit of
    /// a stopped run as a failed constraint, which this turns into an interrupt.
    pub(super) fn settle<T>(&self, ended: Result<T, Error>) -> Result<T, Error> {
        if self.has_attached() {
            self.end(ended.as_ref().is_err_and(has_lost_commit));
        }
        ended.map_err(|error| match error.code() {
            ffi::SQLITE_CONSTRAINT_COMMITHOOK if self.watch.is_stopped() => Error::interrupted(),
            _ => error,
        })
    }

    /// Completes or undoes the joint commit, if one has begun. Returns whether it has undone one.
    fn end(&self, has_failed: bool) -> bool {
        let begun = self.lock().begun.take();
        self.watch.commits.set_committing(false);
        begun
            .filter(|_| has_failed)
            .map(JointCommit::undo)
            .is_some()
    }

    /// Steps a statement, and settles the commits of those that an extension runs within it. Their
    /// results are not visible here. But SQLite calls the rollback hook if a commit fails, before
    /// it traces the end of that statement or the start of another.
    fn step_with_extensions(
        &self,
        statement: &mut Statement,
        connection: &Connection,
    ) -> Result<Step, Error> {
        unsafe extern "C" fn rolled_back(joint: *mut c_void) {
            // SAFETY: the argument is `self`.
            let joint = unsafe { &*joint.cast::<JointCommits>() };
            (joint.has_undone).fetch_or(joint.end(true), Ordering::Relaxed);
        }
        unsafe extern "C" fn traced(
            event: c_uint,
            joint: *mut c_void,
            statement: *mut c_void,
            _: *mut c_void,
        ) -> c_int {
            let started = match event {
                ffi::SQLITE_TRACE_STMT => statement.cast(),
                _ => ptr::null_mut(),
            };
            // SAFETY: the arguments are `self`, and a statement of the open connection.
            let (joint, writers) = unsafe {
                let writers = running_writers(ffi::sqlite3_db_handle(statement.cast()), started);
                (&*joint.cast::<JointCommits>(), writers)
            };
            // A virtual table may run SQL within the committing statement, which can still fail.
            if writers < joint.writers_at_commit.load(Ordering::Relaxed) {
                joint.end(false);
            }
            0
        }
        let events = ffi::SQLITE_TRACE_STMT | ffi::SQLITE_TRACE_PROFILE;
        let joint = ptr::from_ref(self).cast_mut().cast();
        // SAFETY: the connection is open, and the hooks are removed while `self` is borrowed.
        unsafe {
            ffi::sqlite3_rollback_hook(connection.handle(), Some(rolled_back), joint);
            ffi::sqlite3_trace_v2(connection.handle(), events, Some(traced), joint);
        }
        let stepped = statement.step();
        // SAFETY: the connection is open.
        unsafe {
            ffi::sqlite3_trace_v2(connection.handle(), 0, None, ptr::null_mut());
            ffi::sqlite3_rollback_hook(connection.handle(), None, ptr::null_mut());
        }
        // If the extension has ignored the failure, the statement would read the undone pages.
        if self.has_undone.swap(false, Ordering::Relaxed) && stepped.is_ok() {
            drop(statement.reset());
            let message = "a commit within an extension has failed, and was rolled back".into();
            let code = ffi::SQLITE_ABORT_ROLLBACK;
            return Err(Error::Sqlite { code, message });
        }
        stepped
    }
}

/// The number of running statements that can commit, other than `except`: writes, and those that
/// control the transaction. SQLite counts the latter as read-only, but they have no columns.
///
/// # Safety
/// The connection must be open, and in use by this thread.
unsafe fn running_writers(connection: *mut ffi::sqlite3, except: *mut ffi::sqlite3_stmt) -> usize {
    let (mut statement, mut count) = (ptr::null_mut(), 0);
    loop {
        // SAFETY: no statement of the connection is finalised during this loop.
        unsafe {
            statement = ffi::sqlite3_next_stmt(connection, statement);
            if statement.is_null() {
                return count;
            }
            let is_query = ffi::sqlite3_stmt_readonly(statement) != 0
                && ffi::sqlite3_column_count(statement) > 0;
            // The statement behind a BLOB handle has no text.
            let is_blob = ffi::sqlite3_sql(statement).is_null();
            let is_running = ffi::sqlite3_stmt_busy(statement) != 0;
            count += usize::from(is_running && !is_query && !is_blob && statement != except);
        }
    }
}

/// Whether this error means that a started commit has failed. A statement with `OR FAIL` commits
/// the changes that it made before a conflict, and then reports the conflict.
fn has_lost_commit(error: &Error) -> bool {
    !matches!(error, Error::Sqlite { code, .. } if code & 0xff == ffi::SQLITE_CONSTRAINT)
}

#[cfg(test)]
mod tests {
    use ringlite_types::{DatabaseId, LogIndex};
    use ringlite_vfs::{Database, PageSize, Vfs, VfsOptions, create_database_file, first_page};

    use super::*;

    #[test]
    fn a_failed_commit_of_temporary_tables_leaves_other_sessions_commits_alone() {
        let directory = tempfile::tempdir().unwrap();
        let vfs = Vfs::register(VfsOptions::new(directory.path(), directory.path())).unwrap();
        let [main, other] = ["one", "two"].map(|name| {
            create_database_file(directory.path(), name, &first_page(PageSize::DEFAULT)).unwrap();
            vfs.open(name).unwrap()
        });
        other.set_writable(true);
        let known = |schema: &CStr, database: &Database| SessionDatabase {
            schema: schema.into(),
            id: DatabaseId(LogIndex(1)),
            database: database.clone(),
        };
        let joint = Arc::new(JointCommits::new(Watch::new(), known(c"main", &main)));
        joint.set_databases([known(c"main", &main), known(c"other", &other)].into());
        let mut session = main.connect().unwrap();
        session.execute_batch("ATTACH 'two' AS other").unwrap();
        joint.install(&mut session).unwrap();

        // The neighbour commits between the session's commit hook and the end of its call.
        let neighbour = other.connect().unwrap();
        neighbour
            .execute_batch("BEGIN; CREATE TABLE t (a)")
            .unwrap();
        session.execute_batch("CREATE TEMP TABLE u (a)").unwrap();
        neighbour.execute_batch("COMMIT").unwrap();
        let committed = other.commit_point();
        drop(joint.settle::<()>(Err(Error::misuse(ffi::SQLITE_FULL, "the disk is full"))));

        assert_eq!(other.commit_point(), committed);
    }
}
