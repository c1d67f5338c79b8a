//! Decides whether a session may commit, and makes its commits in several databases atomic.

use std::ffi::CStr;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringlite_replica::Error;
use ringlite_vfs::JointCommit;
use rusqlite::{Connection, ffi};

use super::authorizer::{self, Call};
use super::schemas::SessionDatabase;
use super::statement::{Statement, Step};
use super::watch::Watch;

/// Shared by a session and its connection's commit hook.
///
/// With attached databases a commit takes place on the shard's core, wherever its run was: nothing
/// else runs there between the first database's commit and the last one's, and what they committed
/// is captured before anything else does.
pub(super) struct JointCommits {
    watch: Arc<Watch>,
    state: Mutex<JointState>,
    are_commits_forbidden: AtomicBool,
    is_vetoed: AtomicBool,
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
            are_commits_forbidden: AtomicBool::new(false),
            is_vetoed: AtomicBool::new(false),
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

    /// Turns every commit into a rollback, or no longer.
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
            let is_written = |schema: &CStr| {
                let handle = handle.load(Ordering::Relaxed);
                // SAFETY: the connection is open while its hook runs, and this only reads a state.
                unsafe { ffi::sqlite3_txn_state(handle, schema.as_ptr()) == ffi::SQLITE_TXN_WRITE }
            };
            joint.is_vetoed.swap(false, Ordering::Relaxed)
                || joint.are_commits_forbidden.load(Ordering::Relaxed)
                || joint.watch.has_failed_comparison()
                || !joint.begin(is_written)
        }))
    }

    /// SQLite is about to commit; false if it has to roll back instead, because the run was
    /// stopped.
    ///
    /// The commit covers only the databases whose write locks the connection holds. Other sessions
    /// may be committing in the rest, and an undo must not take that back.
    fn begin(&self, is_written: impl Fn(&CStr) -> bool) -> bool {
        if !self.has_attached() {
            return true;
        }
        let databases = self.databases();
        let written = databases.iter().filter(|at| is_written(&at.schema));
        let written: Vec<_> = written.map(|at| &at.database).collect();
        match written[..] {
            [] => return true,
            // It has outgrown its page cache and may have to be replicated ahead of the commit,
            // which it cannot wait for on the core. A single database need not commit there.
            [only] if only.uncommitted_bytes() > Some(0) => return true,
            _ => {}
        }
        if !self.watch.go_to_core() {
            return false;
        }
        self.lock().begun = Some(JointCommit::begin(written));
        self.watch.set_committing(true);
        true
    }

    /// Runs a statement of the session to its next row or its end, where it may commit.
    pub(super) fn step(
        &self,
        statement: &mut Statement,
        connection: &Connection,
    ) -> Result<Step, Error> {
        let stepped = statement.step();
        self.settle(&stepped);
        if self.watch.has_failed_comparison() {
            drop(statement.reset());
            return Err(self.roll_back_failed_comparison(connection));
        }
        stepped
    }

    /// Rolls back the transaction in which a collation has failed, and returns that error.
    pub(super) fn roll_back_failed_comparison(&self, connection: &Connection) -> Error {
        // It fails if no transaction is open. The commit hook has then rejected any write.
        drop(authorizer::observe(connection, Call::Own, || {
            connection.execute_batch("ROLLBACK")
        }));
        self.watch.take_failed_comparison()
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

#[cfg(test)]
mod tests {
    use ringlite_raft::LogIndex;
    use ringlite_replica::DatabaseId;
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
        joint.settle::<()>(&Err(Error::misuse(ffi::SQLITE_FULL, "the disk is full")));

        assert_eq!(other.commit_point(), committed);
    }
}
