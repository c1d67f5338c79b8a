//! What a session commits in several databases at once, and the databases it has.

use std::ffi::{CStr, CString};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringlite_replica::{DatabaseId, Error};
use ringlite_vfs::{Database, JointCommit};
use rusqlite::{Connection, ffi};

use super::watch::Watch;

/// A database that a session has: its own one, or one that it has attached.
pub(super) struct SessionDatabase {
    /// What SQL calls it.
    pub(super) schema: CString,
    pub(super) id: DatabaseId,
    pub(super) database: Database,
}

/// Shared by a session and its connection's commit hook.
///
/// With attached databases a commit takes place on the shard's core, wherever its run was: nothing
/// else runs there between the first database's commit and the last one's, and what they committed
/// is captured before anything else does.
pub(super) struct JointCommits {
    watch: Arc<Watch>,
    state: Mutex<JointState>,
}

struct JointState {
    databases: Arc<[SessionDatabase]>,
    /// From the commit hook to the end of the call of SQLite that it came from.
    begun: Option<JointCommit>,
}

impl JointCommits {
    pub(super) fn new(watch: Arc<Watch>, own: SessionDatabase) -> Self {
        Self {
            watch,
            state: Mutex::new(JointState {
                databases: [own].into(),
                begun: None,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, JointState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_attached(&self) -> bool {
        self.watch.has_attached()
    }

    /// The databases of the session, its own one first.
    pub(super) fn databases(&self) -> Arc<[SessionDatabase]> {
        Arc::clone(&self.lock().databases)
    }

    /// The session has these databases from now on.
    pub(super) fn set_databases(&self, databases: Arc<[SessionDatabase]>) {
        let has_attached = databases.len() > 1;
        self.lock().databases = databases;
        self.watch.set_attached(has_attached);
    }

    /// SQLite is about to commit; false if it has to roll back instead, because the run was
    /// stopped.
    pub(super) fn begin(&self) -> bool {
        if !self.has_attached() || self.is_large_in_one() {
            return true;
        }
        if !self.watch.go_to_core() {
            return false;
        }
        let mut state = self.lock();
        let databases = state.databases.iter().map(|at| &at.database);
        let begun = JointCommit::begin(databases);
        state.begun = Some(begun);
        self.watch.set_committing(true);
        true
    }

    /// Whether the transaction writes in one database only, and more than its cache holds. It may
    /// have to be sent ahead, which it cannot wait for on the core, and it need not commit there.
    fn is_large_in_one(&self) -> bool {
        let databases = self.databases();
        let all = databases.iter().map(|at| &at.database);
        let mut written = all.filter_map(Database::uncommitted_bytes);
        written.next() > Some(0) && written.next().is_none()
    }

    /// A call of SQLite that may have committed has ended.
    pub(super) fn settle<T>(&self, ended: &Result<T, Error>) {
        if !self.has_attached() {
            return;
        }
        let begun = self.lock().begun.take();
        self.watch.set_committing(false);
        if let Some(begun) = begun
            && ended.as_ref().is_err_and(has_lost_commit)
        {
            begun.undo();
        }
    }
}

/// Whether a commit that SQLite had begun has failed with this. A statement that is to keep what it
/// has done before a conflict (`OR FAIL`) commits that, and tells of the conflict.
fn has_lost_commit(error: &Error) -> bool {
    !matches!(error, Error::Sqlite { code, .. } if code & 0xff == ffi::SQLITE_CONSTRAINT)
}

/// The names of the connection's databases, its own one first.
pub(super) fn schemas(connection: &Connection) -> Vec<CString> {
    let names = (0..).map_while(|place| {
        // SAFETY: the connection is open; the name is valid until a database is attached or
        // detached, and is copied at once. It is null behind the last database.
        let name = unsafe { ffi::sqlite3_db_name(connection.handle(), place) };
        // SAFETY: as above; it is NUL-terminated.
        (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) }.to_owned())
    });
    names.collect()
}
