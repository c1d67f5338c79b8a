//! Runs a session's writes with their changes captured, if its databases have change streams.
//!
//! The recorder can join only an open transaction, so an autocommit statement is wrapped in an
//! *implicit* one, which the rest of the session does not see.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_raft::FormatLevel;
use ringlite_replica::{Error, Result};
use ringlite_syntax::literal::quoted;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use rusqlite::ffi;

use super::super::capture::{OwnStatements, Recorder, Table};
use super::super::schemas::SessionDatabase;
use super::super::statement::{CapturePragma, Statement, Step, renew_schema};
use super::super::subject::Subject;
use super::exposure::error_of;
use super::rebuild::new_name;
use super::{SqlSession, Stop};
use crate::changes::configuration::Command;
use crate::changes::tables::Captured;
use crate::changes::{self, TABLE, TRANSACTION_TABLE};

const LEVEL_TIMEOUT: Duration = Duration::from_secs(1);
const LEVEL_POLL_INTERVAL: Duration = Duration::from_micros(500);

#[derive(Default)]
pub(super) struct ChangeCapture {
    recorder: OnceCell<Rc<Recorder>>,
    /// The period of leadership in which the current databases were checked for streams.
    checked_in: Cell<Option<u64>>,
    /// The statement whose implicit transaction is open.
    implicit: Cell<Option<usize>>,
    /// BEGIN, COMMIT and ROLLBACK.
    controls: RefCell<[Option<Statement>; 3]>,
}

#[derive(Clone, Copy)]
enum Control {
    Begin,
    Commit,
    RollBack,
}

impl ChangeCapture {
    pub(super) fn is_implicit(&self) -> bool {
        self.implicit.get().is_some()
    }

    /// A database was attached or detached.
    pub(super) fn forget_check(&self) {
        self.checked_in.set(None);
    }
}

impl SqlSession {
    /// Marks the databases that have a stream. This node marks one before it turns a stream on, so
    /// a connection has to look only once in each period of leadership.
    fn mark_databases(&self) -> Result<()> {
        let period = self.configuration.borrow().environment.leader_period();
        if self.capture.checked_in.get() == Some(period) {
            return Ok(());
        }
        // A query would take a snapshot, and end a `PRAGMA defer_foreign_keys`.
        renew_schema(&self.connection);
        for at in self.databases().iter() {
            let exists = (self.connection).table_exists(Some(&*at.schema.to_string_lossy()), TABLE);
            if exists.map_err(|error| error_of(&error, None))? {
                at.database.mark();
            }
        }
        self.capture.checked_in.set(Some(period));
        Ok(())
    }

    fn has_object(&self, schema: &str, name: &str) -> Result<bool> {
        let count = format!(
            "SELECT count(*) FROM {schema}.sqlite_schema WHERE name = '{name}' COLLATE NOCASE"
        );
        Ok(self.own_number(&count)? > 0)
    }

    /// The recorder, if any database may have a stream. The caller has the write lock.
    fn recorder(&self) -> Result<Option<&Recorder>> {
        let capture = &self.capture;
        self.mark_databases()?;
        let any_attached = || self.databases().iter().any(|at| at.database.is_marked());
        if !(self.database.is_marked() || self.joint.has_attached() && any_attached()) {
            return Ok(None);
        }
        if capture.recorder.get().is_none() {
            let (counts, joint) = (Arc::clone(&self.counts), Arc::clone(&self.joint));
            let recorder = Recorder::install(&self.connection, counts, joint, self.environment())?;
            capture.recorder.get_or_init(|| recorder);
        }
        Ok(capture.recorder.get().map(AsRef::as_ref))
    }

    /// Prepares for a statement's first step. Returns whether its changes are recorded. Then
    /// [`SqlSession::end_implicit`] has to follow its end.
    pub(super) fn begin_capture(&self, statement: &Statement) -> Result<bool> {
        if statement.is_readonly() {
            return Ok(false);
        }
        check_new_name(statement)?;
        let Some(recorder) = self.recorder()? else {
            return Ok(false);
        };
        if !statement.is_write_of_rows() || statement.explains() {
            let text = statement.text().unwrap_or_default();
            let mut words = tokens(&text).filter(|word| *word != ";");
            let first = words.next().unwrap_or_default();
            if is_one_of(first, &["VACUUM"]) {
                match Vec::from_iter(words)[..] {
                    [] => self.check_vacuum("main")?,
                    [schema] => self.check_vacuum(&unquoted(schema))?,
                    // It has INTO.
                    _ => {}
                }
            }
            if is_one_of(first, &["BEGIN", "EXPLAIN", "PRAGMA", "VACUUM"]) {
                return Ok(false);
            }
        }
        self.join(recorder, statement)?;
        if statement.counts_within() {
            recorder.restore_count()?;
        }
        require_hook(recorder).map(|()| true)
    }

    /// Prepares the open transaction for statements that bypass the session. Returns whether their
    /// changes are recorded.
    pub(super) fn begin_exposed_capture(&self) -> Result<bool> {
        if !self.has_write_lock() {
            return Ok(false);
        }
        let Some(recorder) = self.recorder()? else {
            return Ok(false);
        };
        recorder.begin()?;
        require_hook(recorder).map(|()| recorder.captures_anything())
    }

    fn join(&self, recorder: &Recorder, statement: &Statement) -> Result<()> {
        if !self.in_transaction() && !self.capture.is_implicit() {
            // Even a BEGIN that reports an interrupt may have taken effect.
            self.capture.implicit.set(Some(statement.id()));
            self.run_control(Control::Begin)?;
        }
        recorder.begin()
    }

    /// Follows the first step of a statement whose changes may be recorded.
    pub(super) fn note_captured_step(
        &self,
        statement: &mut Statement,
        stepped: std::result::Result<Step, Stop>,
    ) -> std::result::Result<Step, Stop> {
        let noted = stepped.and_then(|step| {
            self.note_schema_change(statement)?;
            if step == Step::Done {
                self.end_implicit(statement, None)?;
            }
            Ok(step)
        });
        if noted.is_err() && self.capture.is_implicit() {
            drop(self.reset(statement));
        }
        noted
    }

    fn note_schema_change(&self, statement: &Statement) -> Result<()> {
        match self.capture.recorder.get() {
            Some(recorder) if !statement.is_write_of_rows() => {
                recorder.note_schema_change(&statement.text().unwrap_or_default())
            }
            _ => Ok(()),
        }
    }

    /// Ends the implicit transaction of a statement that has ended, as autocommit would.
    pub(super) fn end_implicit(&self, statement: &Statement, error: Option<&Error>) -> Result<()> {
        if self.capture.implicit.get() != Some(statement.id()) {
            return Ok(());
        }
        self.capture.implicit.set(None);
        let commits = error.is_none_or(may_keep_changes);
        let ended = match commits && self.in_transaction() {
            true => self.run_control(Control::Commit),
            false => Ok(()),
        };
        if self.in_transaction() {
            // A connection that cannot do even this is ended, and so is its transaction.
            drop(self.run_control(Control::RollBack));
        }
        ended
    }

    fn run_control(&self, control: Control) -> Result<()> {
        let statement = &mut self.capture.controls.borrow_mut()[control as usize];
        let statement = match statement {
            Some(statement) => statement,
            empty => {
                let sql = ["BEGIN", "COMMIT", "ROLLBACK"][control as usize];
                empty.insert(self.own_statements().prepare(sql)?)
            }
        };
        let stepped = self.joint.step(statement, &self.connection);
        drop(statement.reset());
        stepped.map(drop)
    }

    fn own_statements(&self) -> OwnStatements {
        OwnStatements(Rc::clone(&self.connection))
    }

    /// VACUUM may renumber the rows of a table without a primary key, whose key is the rowid.
    fn check_vacuum(&self, schema: &str) -> Result<()> {
        let captured = Captured::load(&self.own_statements(), &quoted(schema), None)?;
        let mut tables = captured.iter().flat_map(|it| it.tables.values());
        match tables.find(|layout| layout.table.key.is_empty()) {
            Some(keyless) => Err(rejected(format!(
                "VACUUM could change the rowids that identify the captured rows of {:?}: give the \
                 table a primary key, or stop capturing it",
                keyless.table.name
            ))),
            None => Ok(()),
        }
    }

    /// Runs a PRAGMA about the stream of a schema, atomically.
    pub(super) fn configure_capture(
        &self,
        statement: &Statement,
        pragma: &CapturePragma,
    ) -> Result<Step> {
        let command = Command::parse(&pragma.name, pragma.value.as_deref());
        let command = command.map_err(rejected)?;
        if statement.explains() {
            return Ok(Step::Done);
        }
        let configured = self.run_capture_command(statement, &pragma.schema, &command);
        let ended = self.end_implicit(statement, configured.as_ref().err());
        configured.and(ended).map(|()| Step::Done)
    }

    fn run_capture_command(
        &self,
        statement: &Statement,
        schema: &str,
        command: &Command,
    ) -> Result<()> {
        let databases = self.databases();
        let is_meant =
            |at: &&SessionDatabase| at.schema.to_string_lossy().eq_ignore_ascii_case(schema);
        let at = databases.iter().find(is_meant);
        let at = at.ok_or_else(|| rejected("temporary tables cannot be captured"))?;
        let (own, schema) = (self.own_statements(), quoted(schema));
        let table = Table::new(&schema, at.id, self.environment());
        if !matches!(command, Command::Capture(_)) && !self.has_object(&schema, TABLE)? {
            // It changes nothing, so the database stays unmarked.
            return table.configure(&own, command);
        }
        if matches!(command, Command::Capture(_)) {
            self.check_capture_is_possible()?;
        }
        at.database.mark();
        let recorder = self.recorder()?.expect("a database is marked");
        recorder.follow_databases()?;
        self.join(recorder, statement)?;
        if recorder.has_orphans(&at.schema) {
            return Err(rejected(
                "this transaction has turned capture off: commit it first",
            ));
        }
        self.atomically(|| table.configure(&own, command))?;
        recorder.note_schema_change("")
    }

    fn check_capture_is_possible(&self) -> Result<()> {
        if !cfg!(capture) {
            return Err(lacks_hook());
        }
        if self.has_object("main", TRANSACTION_TABLE)? {
            return Err(rejected(format!(
                "capturing changes needs the name {TRANSACTION_TABLE}"
            )));
        }
        // An older leader would write without capturing. A new cluster reaches the level with its
        // first tick, for which this run leaves the core.
        let (environment, started) = (self.environment(), Instant::now());
        while environment.format_level() < FormatLevel::CHANGE_CAPTURE {
            if self.stopper.watch.must_stop() {
                return Err(Error::interrupted());
            }
            if started.elapsed() > LEVEL_TIMEOUT {
                return Err(rejected(format!(
                    "capturing changes needs format level {}: first run all members with this \
                     version, and without --format-level-max",
                    FormatLevel::CHANGE_CAPTURE
                )));
            }
            std::thread::sleep(LEVEL_POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Whether autocommit would keep what a statement has done before this error, as with `OR FAIL`. If
/// its conflict clause was another, SQLite has undone it already. A type error in a STRICT table
/// has no such clause, and within a transaction SQLite does not always undo it.
fn may_keep_changes(error: &Error) -> bool {
    let code = error.code();
    code & 0xff == ffi::SQLITE_CONSTRAINT && code != ffi::SQLITE_CONSTRAINT_DATATYPE
}

/// The authorizer does not learn the new name of a table.
fn check_new_name(statement: &Statement) -> Result<()> {
    let is_alter = matches!(statement.subject(), Some(Subject::AlterTable(_)));
    let name = is_alter.then(|| new_name(&statement.text()?)).flatten();
    match name.filter(|name| changes::is_reserved(name)) {
        Some(name) => Err(rejected(format!("the name {name} is reserved"))),
        None => Ok(()),
    }
}

fn rejected(what: impl Into<String>) -> Error {
    Error::misuse(ffi::SQLITE_ERROR, what)
}

/// A write that cannot be captured would leave a gap in the stream.
fn require_hook(recorder: &Recorder) -> Result<()> {
    match cfg!(capture) || !recorder.captures_anything() {
        true => Ok(()),
        false => Err(lacks_hook()),
    }
}

fn lacks_hook() -> Error {
    rejected(
        "the leader was built without change capture: build it with the Cargo feature `capture` or \
         with LIBSQLITE3_FLAGS=-DSQLITE_ENABLE_PREUPDATE_HOOK, or keep PRAGMA capture_changes OFF",
    )
}
