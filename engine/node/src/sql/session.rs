//! One session's SQLite connection: its statements, its running query, its open transaction.

mod adoption;
mod attached;
mod auto_vacuum;
mod batch;
mod change_capture;
mod configuration;
mod connection_setup;
mod cursor;
mod deletion;
mod drop_guard;
mod exposure;
mod first_step;
mod internal_statements;
mod marks;
mod permissions;
mod prepared;
mod read_validation;
mod rebuild;
mod recording;
mod replay;
mod script;
mod shared_writer;
mod slow_query_log;
mod statement_cache;

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_int};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use change_capture::ChangeCapture;
use configuration::Configuration;
use connection_setup::{cannot_open, configure, connection_to, damaged};
pub use cursor::Wanted;
pub use cursor::ends_with_its_call;
pub(super) use cursor::{Running, rolled_back, too_many_parameters};
use deletion::Deletion;
use prepared::PreparedStatements;
use read_validation::{ReadSet, RecordedRead};
use rebuild::Rebuilds;
use recording::Recording;
use ringlite_replica::{
    DatabaseId, Error, Positions, ShardPlace,
    request::{Executed, Outcome, Reply, RowLimit, SessionOptions, Source, Standing, Work},
    rows::{Column, RowBatch, Value},
};
use ringlite_vfs::Database;
use rusqlite::{Connection, ffi};
use slow_query_log::Asked;
use statement_cache::{Home, Ready, StatementCache, TEXT_CACHE_STATEMENTS};

use super::access::{Access, Allowed, Needs};
use super::authorizer::Permissions;
use super::counts::Counts;
use super::joint_commit::JointCommits;
use super::schemas::SessionDatabase;
use super::statement::{Statement, Step};
use super::watch::{RunLimits, Stopper, Watch};
use super::writers::User;

/// How many rows, and bytes of rows, are read between two looks at the clock.
const PAUSE_ROWS: usize = 64;
const PAUSE_BYTES: usize = 64 << 10;

/// A running query.
struct Cursor {
    statement: Statement,
    /// Where the statement goes back to when the query ends.
    home: Home,
    columns: Arc<[Column]>,
    limit: RowLimit,
    /// What it has given, if it may have to be repeated.
    read: Option<RecordedRead>,
}

/// Why a run stops early.
pub(super) enum Stop {
    NeedsWriteLock,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// A session with its connection. Dropping it rolls its transaction back.
pub(super) struct SqlSession {
    // Statements hold shares of the connection; it closes when the last one is gone.
    cursor: Option<Cursor>,
    /// Whether no transaction was open after one of the run's statements.
    was_outside: bool,
    /// What the run has read in databases that it has detached since.
    detached: RefCell<Positions>,
    /// What the open transaction has read.
    reads: RefCell<ReadSet>,
    /// Whether the transaction has moved on to the newest state in this run.
    is_renewed: Cell<bool>,
    deletion: Cell<Deletion>,
    /// The tagged write that it runs.
    recording: Option<Recording>,
    /// Whether that has used state that only this session has.
    has_changed: Cell<bool>,
    configuration: RefCell<Configuration>,
    capture: ChangeCapture,
    rebuilds: RefCell<Rebuilds>,
    /// Numbers the temporary tables of rebuilds.
    keys_saved: Cell<u64>,
    prepared: PreparedStatements,
    texts: StatementCache,
    /// What begins and ends a transaction that only reads.
    holds: [Option<Statement>; 2],
    counts: Arc<Counts>,
    /// The session's counts while the shared writer runs its statements. Its own connection then
    /// has no state, and is not touched: with many sessions, each access would be a cache miss.
    delegated: Option<shared_writer::SessionCounts>,
    /// Whether it writes for all sessions; else there is one that does as long as this is held.
    pub(super) is_writer: bool,
    /// Whether a thread of the program has had it last.
    pub(super) was_lent: bool,
    was_exposed: bool,
    pub(super) user: Option<User>,
    /// For whom it runs, if not for the node itself.
    pub(super) access: Option<Access>,
    /// What that one may do now.
    allowed: RefCell<Option<Arc<Allowed>>>,
    /// The rights that the open transaction, or the running query, has used.
    used: RefCell<Needs>,
    stopper: Arc<Stopper>,
    connection: Rc<Connection>,
    joint: Arc<JointCommits>,
    pub(super) database: Database,
    pub(super) database_id: DatabaseId,
    options: SessionOptions,
}

impl SqlSession {
    pub(super) fn connect(
        id: DatabaseId,
        database: &Database,
        options: SessionOptions,
        look_steps: i32,
        vacuum_directory: Option<Arc<Path>>,
        place: ShardPlace,
    ) -> Result<Self, Error> {
        let place = Some(place);
        Self::connect_as(id, database, options, look_steps, vacuum_directory, place)
    }

    /// A session in which nothing can be written, and nothing is seen that is not committed.
    pub(super) fn connect_reader(id: DatabaseId, database: &Database) -> Result<Self, Error> {
        let look_steps = RunLimits::default().look_steps;
        Self::connect_as(
            id,
            database,
            SessionOptions::default(),
            look_steps,
            None,
            None,
        )
    }

    fn connect_as(
        id: DatabaseId,
        database: &Database,
        options: SessionOptions,
        look_steps: i32,
        vacuum_directory: Option<Arc<Path>>,
        writes_in: Option<ShardPlace>,
    ) -> Result<Self, Error> {
        let only_reads = writes_in.is_none();
        let failed = |error: &dyn std::fmt::Display| cannot_open(database, error);
        let mut connection = connection_to(database, only_reads)?;
        let permissions = Permissions {
            page_bytes: database.page_size().bytes(),
            vacuum_directory,
            attaches_in: writes_in,
        };
        let counts = Arc::new(Counts::default());
        let watch = Watch::new();
        configure(&mut connection, database, permissions, &watch)
            .and_then(|()| counts.install(&connection))
            .map_err(|error| failed(&error))?;
        ringlite_vfs::accompany(&connection, "main", watch.clone());
        let own = SessionDatabase {
            schema: c"main".into(),
            id,
            database: database.clone(),
        };
        let joint = Arc::new(JointCommits::new(Arc::clone(&watch), own));
        watch
            .watch_progress(&connection, look_steps)
            .and_then(|()| joint.install(&mut connection))
            .map_err(|error| failed(&error))?;
        Ok(Self {
            cursor: None,
            was_outside: false,
            detached: RefCell::default(),
            reads: RefCell::default(),
            is_renewed: Cell::default(),
            deletion: Cell::default(),
            recording: None,
            has_changed: Cell::default(),
            configuration: RefCell::default(),
            capture: ChangeCapture::default(),
            rebuilds: RefCell::default(),
            keys_saved: Cell::default(),
            prepared: PreparedStatements::default(),
            texts: StatementCache::new(TEXT_CACHE_STATEMENTS),
            holds: [None, None],
            counts,
            delegated: None,
            is_writer: false,
            was_lent: false,
            was_exposed: false,
            user: None,
            access: None,
            allowed: RefCell::default(),
            used: RefCell::default(),
            stopper: Arc::new(Stopper {
                watch,
                interrupt: connection.get_interrupt_handle(),
            }),
            connection: Rc::new(connection),
            joint,
            database: database.clone(),
            database_id: id,
            options,
        })
    }

    /// Stops its runs from elsewhere, with what they look at.
    pub(super) fn stopper(&self) -> &Arc<Stopper> {
        &self.stopper
    }

    /// Runs one piece of work, within what [`Watch::begin`] was told.
    pub(super) fn run(&mut self, work: Work) -> Outcome {
        if work != Work::Continue {
            self.stopper.watch.forget_stop();
        }
        self.begin_run();
        let (begun, asked) = (Instant::now(), Asked::of(&work));
        let outcome = self.run_work(work);
        self.note_time(&asked, begun.elapsed());
        let outcome = match outcome {
            Outcome::Failed(error) => Outcome::Failed(self.told(error)),
            outcome => outcome,
        };
        self.end_recording(outcome)
    }

    fn begin_run(&mut self) {
        self.was_outside = false;
        self.detached.take();
        self.is_renewed.set(false);
        self.forget_deletion();
        self.look_at_rights();
    }

    /// An error with its cause, where SQLite does not say it.
    fn told(&self, error: Error) -> Error {
        match error {
            // SQLite says only that it was interrupted, or that its commit was vetoed.
            Error::Sqlite {
                code: ffi::SQLITE_INTERRUPT | ffi::SQLITE_CONSTRAINT_COMMITHOOK,
                ..
            } => self.stopper.watch.stop_error().unwrap_or(error),
            // SQLite says only "disk I/O error".
            Error::Sqlite {
                code: ffi::SQLITE_IOERR_DATA,
                ..
            } => {
                let databases = self.databases();
                let of_it = databases.iter().find(|at| at.database.damage().is_some());
                damaged(of_it.map_or(&self.database, |at| &at.database))
            }
            error => error,
        }
    }

    fn run_work(&mut self, mut work: Work) -> Outcome {
        if let Work::Batch(batch) = &mut work
            && std::mem::take(&mut batch.resets_counts)
        {
            self.set_counts(shared_writer::SessionCounts::default());
        }
        if let Work::Execute(_) | Work::Query { .. } | Work::Batch(_) = work {
            if let Err(error) = self.end_query() {
                return Outcome::Failed(error);
            }
            if let Some(outcome) = self.begin_recording(&mut work) {
                return outcome;
            }
        }
        let result = match work {
            Work::Connect { .. } => unreachable!("a connected session is not connected again"),
            Work::Lend => unreachable!("a session that is lent runs nothing here"),
            Work::Recorded(_) => unreachable!("the recording was set up before the run"),
            Work::Prepare { sql, allow_tail } => self.prepare(&sql, allow_tail),
            Work::Finalize(id) => self.finalize(id),
            Work::Continue => self.fetch(),
            Work::Interrupt => self.end_query().map(|()| Reply::Done),
            Work::Abort | Work::Abandon(_) => self.abort(),
            Work::Execute(source) => return self.execute(source),
            Work::Query { source, limit } => return self.query(source, limit),
            Work::Batch(batch) => return self.batch(batch),
        };
        match result {
            Ok(reply) => Outcome::Reply(reply),
            Err(error) => Outcome::Failed(error),
        }
    }

    /// Its databases, its own one first.
    pub(super) fn databases(&self) -> Arc<[SessionDatabase]> {
        self.joint.databases()
    }

    fn transaction_state(&self, schema: &CStr) -> c_int {
        // SAFETY: the connection is open, and the schema name is a NUL-terminated text.
        unsafe { ffi::sqlite3_txn_state(self.connection.handle(), schema.as_ptr()) }
    }

    /// Whether the write lock of any of its databases is held.
    pub(super) fn has_write_lock(&self) -> bool {
        self.databases()
            .iter()
            .any(|at| self.transaction_state(&at.schema) == ffi::SQLITE_TXN_WRITE)
    }

    pub(super) fn in_transaction(&self) -> bool {
        // SAFETY: the connection is open.
        let is_open = unsafe { ffi::sqlite3_get_autocommit(self.connection.handle()) == 0 };
        is_open && !self.capture.is_implicit()
    }

    /// Whether a roll-back, or the end of the database, has made its connection useless.
    pub(super) fn is_ended(&self) -> bool {
        ringlite_vfs::is_ended(&self.connection, "main")
    }

    /// Where the connection stands.
    pub(super) fn standing(&self) -> Standing {
        let databases = self.databases();
        let mut snapshots = self.detached.borrow().clone();
        self.note_snapshots(&mut snapshots);
        let states = databases
            .iter()
            .map(|at| self.transaction_state(&at.schema));
        let state = states.max().unwrap_or(ffi::SQLITE_TXN_NONE);
        Standing {
            in_transaction: self.in_transaction(),
            was_outside: self.was_outside,
            has_snapshot: state != ffi::SQLITE_TXN_NONE,
            has_write_lock: state == ffi::SQLITE_TXN_WRITE,
            is_renewed: self.is_renewed.get(),
            ends_database: self.deletion.get() == Deletion::Committed,
            snapshots,
            attached: databases[1..].iter().map(|at| at.id).collect(),
        }
    }

    /// Adds what was read last in each of its databases.
    fn note_snapshots(&self, snapshots: &mut Positions) {
        for at in self.databases().iter() {
            let schema = at.schema.to_str().unwrap_or_default();
            if let Some(position) = ringlite_vfs::read_position(&self.connection, schema) {
                snapshots.raise(at.id, position);
            }
        }
    }

    /// Runs a statement to its next row or its end.
    fn step(&self, statement: &mut Statement) -> Result<Step, Error> {
        let stepped = self.joint.step(statement, &self.connection);
        if stepped != Ok(Step::Row) {
            self.end_implicit(statement, stepped.as_ref().err())?;
        }
        stepped
    }

    /// Ends a statement, which commits if it is one that writes, has not come to its end, and is a
    /// transaction of its own.
    ///
    /// # Errors
    /// Those of [`Statement::reset`].
    fn reset(&self, statement: &mut Statement) -> Result<(), Error> {
        let ended = statement.reset();
        self.joint.settle(&ended);
        self.end_implicit(statement, ended.as_ref().err())
            .and(ended)
    }

    fn abort(&mut self) -> Result<Reply, Error> {
        // Whether its end has failed or not, nothing is to stay.
        let _ = self.end_query();
        if self.in_transaction() {
            let (statement, _) = Statement::prepare(&self.connection, "ROLLBACK")?;
            self.step(&mut statement.ok_or_else(empty_statement)?)?;
        }
        Ok(Reply::Done)
    }

    fn execute_one(&mut self, mut ready: Ready, parameters: &[Value]) -> Result<(), Stop> {
        let yields_rows = || {
            Stop::Failed(Error::Misuse {
                what: "rows yielded when none expected for EXEC request".into(),
                code: ffi::SQLITE_ERROR,
            })
        };
        // It would have written before its first row.
        let result = match !ready.statement.is_readonly() && ready.statement.returns_rows() {
            true => Err(yields_rows()),
            false => self
                .start(&mut ready.statement, parameters)
                .and_then(|step| self.skip_empty_rows(&mut ready.statement, step))
                .and_then(|step| match step {
                    Step::Done => Ok(()),
                    Step::Row => Err(yields_rows()),
                }),
        };
        self.put_back(ready.statement, ready.home);
        result
    }

    /// SQLite gives a row without columns for each page that `PRAGMA incremental_vacuum` frees.
    fn skip_empty_rows(&self, statement: &mut Statement, mut step: Step) -> Result<Step, Stop> {
        while step == Step::Row && !statement.has_columns() {
            step = self.step(statement)?;
        }
        Ok(step)
    }

    fn query(&mut self, source: Source, limit: RowLimit) -> Outcome {
        match self.start_query(&source, limit) {
            Ok(reply) => Outcome::Reply(reply),
            Err(Stop::NeedsWriteLock) => Outcome::NeedsWriteLock(Work::Query { source, limit }),
            Err(Stop::Failed(error)) => Outcome::Failed(error),
        }
    }

    fn start_query(&mut self, source: &Source, limit: RowLimit) -> Result<Reply, Stop> {
        let (mut ready, parameters) = match source {
            Source::Prepared {
                statement,
                parameters,
            } => (self.take_prepared(*statement)?, parameters),
            Source::Text {
                sql, parameters, ..
            } => {
                let ready = self.take_text(sql, 0)?.ok_or_else(empty_statement)?;
                if let Err(error) = self.refuse_tail(&sql[ready.end..]) {
                    self.put_back(ready.statement, ready.home);
                    return Err(error.into());
                }
                (ready, parameters)
            }
        };
        if parameters.len() > ready.statement.parameters() as usize {
            let takes = ready.statement.parameters() as usize;
            self.put_back(ready.statement, ready.home);
            return Err(too_many_parameters(takes, parameters.len()).into());
        }
        let first = match self.start(&mut ready.statement, parameters) {
            Ok(step) => step,
            Err(stop) => {
                self.put_back(ready.statement, ready.home);
                return Err(stop);
            }
        };
        self.cursor = Some(Cursor {
            read: self.note_read(&ready.statement, parameters),
            columns: ready.statement.columns(),
            limit: self.limit_of(&ready.statement, limit),
            statement: ready.statement,
            home: ready.home,
        });
        Ok(self.fetch_from(first)?)
    }

    fn fetch(&mut self) -> Result<Reply, Error> {
        // One that writes has done so.
        let reads = |cursor: &Cursor| cursor.statement.is_readonly();
        if self.cursor.as_ref().is_some_and(reads)
            && let Err(refused) = self.check_used()
        {
            drop(self.end_query());
            return Err(refused);
        }
        let Some(cursor) = &mut self.cursor else {
            return Err(Error::misuse(ffi::SQLITE_MISUSE, "no query is running"));
        };
        let step = self.joint.step(&mut cursor.statement, &self.connection);
        let step = step.inspect_err(|_| drop(self.end_query()))?;
        self.fetch_from(step)
    }

    /// Reads a batch, of which `step` is the first step.
    fn fetch_from(&mut self, mut step: Step) -> Result<Reply, Error> {
        let Some(cursor) = &mut self.cursor else {
            unreachable!("the query is running")
        };
        // A statement that writes has written before its first row, and left between two of them it
        // stays so. SQLite itself, if it finds that it shall stop, rolls it back.
        let writes = !cursor.statement.is_readonly();
        let returns = cursor.statement.is_write_of_rows();
        self.stopper.watch.set_returning(returns);
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut failed = None;
        let mut is_cut = false;
        let mut looked_at = 0;
        while step == Step::Row {
            let (row, row_bytes) = match cursor.statement.row() {
                Ok(row) => row,
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            };
            cursor.read.iter_mut().for_each(|read| read.add(&row));
            rows.push(row);
            bytes += row_bytes;
            if matches!(cursor.limit, RowLimit::Batches { bytes: limit } if bytes >= limit) {
                // Without a pause, in which the run would hold a huge row that no budget counts.
                break;
            }
            if rows.len() % PAUSE_ROWS == 0 || bytes >= looked_at + PAUSE_BYTES {
                looked_at = bytes;
                if self.stopper.watch.must_stop() && !writes {
                    failed = Some(Error::interrupted());
                    break;
                }
            }
            if matches!(cursor.limit, RowLimit::Whole { bytes_max } if bytes > bytes_max) {
                is_cut = true;
                failed = Some(too_many_rows(writes));
                break;
            }
            match self.joint.step(&mut cursor.statement, &self.connection) {
                Ok(next) => step = next,
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        if let (Step::Done, Some(read)) = (step, &mut cursor.read) {
            read.came_to_its_end();
        }
        let batch = RowBatch {
            columns: Arc::clone(&cursor.columns),
            rows,
            complete: step == Step::Done,
        };
        if batch.complete || failed.is_some() {
            let ended = self.end_query();
            if (is_cut || batch.complete) && writes {
                // It commits now, and not if that fails.
                ended?;
            }
        }
        failed.map_or(Ok(Reply::Rows(batch)), Err)
    }

    /// Ends the query that runs, if one does.
    ///
    /// # Errors
    /// Those of [`Statement::reset`].
    fn end_query(&mut self) -> Result<(), Error> {
        let Some(mut cursor) = self.cursor.take() else {
            return Ok(());
        };
        self.keep_read(cursor.read.take(), &cursor.statement);
        let ended = self.reset(&mut cursor.statement);
        self.stopper.watch.set_returning(false);
        self.keep(cursor.statement, cursor.home);
        ended
    }

    fn executed_counts(&self) -> Executed {
        // SAFETY: the connection is open, and the counts are its own.
        let (changes, _) = unsafe { self.counts.get(self.connection.handle()) };
        Executed {
            last_insert_rowid: self.connection.last_insert_rowid(),
            changes: changes.cast_unsigned(),
        }
    }
}

/// What to tell of more rows than may be given at once.
fn too_many_rows(writes: bool) -> Error {
    match writes {
        true => Error::returned_too_much(),
        false => Error::result_too_large(),
    }
}

/// The peer reports it with code 0, after which Go's driver takes the connection for broken, three
/// times over.
fn empty_statement() -> Error {
    Error::misuse(ffi::SQLITE_ERROR, "empty statement")
}
