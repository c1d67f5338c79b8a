//! Runs a session's writes with their changes captured, if its databases have change streams.
//!
//! The recorder can join only an open transaction, so an autocommit statement is wrapped in an
//! *implicit* one (see [`SessionConnection`]), which the rest of the session does not see.

use std::rc::Rc;
use std::sync::Arc;

use ringlite_changes::configuration::Command;
use ringlite_changes::tables::Captured;
use ringlite_changes::{TABLE, TRANSACTION_TABLE};
use ringlite_syntax::literal::quoted;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use ringlite_types::{Error, Result};
use rusqlite::ffi;

use super::configuration::Configuration;
use super::connection::SessionConnection;
use super::exposure::error_of;
use super::savepoint::atomically;
use crate::authorizer;
use crate::capture::{Recorder, Table};
use crate::schemas::SessionDatabase;
use crate::statement::{CapturePragma, Statement, Step, renew_schema};
use crate::subject::Subject;

/// The change capture of a session.
#[derive(Default)]
pub(super) struct ChangeCapture {
    recorder: Option<Rc<Recorder>>,
    /// The leadership period in which the current databases were checked for streams.
    checked_in: Option<u64>,
}

impl ChangeCapture {
    /// Must be called after a database was attached or detached.
    pub(super) fn forget_check(&mut self) {
        self.checked_in = None;
    }

    /// Marks the databases that have a stream. This node marks a database before it turns a stream
    /// on, so a connection has to check only once in each leadership period.
    fn mark_databases(&mut self, connection: &SessionConnection) -> Result<()> {
        let period = connection.environment().leader_period();
        if self.checked_in == Some(period) {
            return Ok(());
        }
        // A query would take a snapshot, and end a `PRAGMA defer_foreign_keys`.
        renew_schema(connection.sqlite());
        for at in connection.databases().iter() {
            let exists = crate::depth::guarded(|| {
                connection
                    .sqlite()
                    .table_exists(Some(&*at.schema.to_string_lossy()), TABLE)
            });
            if exists.map_err(|error| error_of(&error, None))? {
                at.database.mark();
            }
        }
        self.checked_in = Some(period);
        Ok(())
    }

    /// The recorder, if any database may have a stream. The caller has the write lock.
    fn recorder(&mut self, connection: &SessionConnection) -> Result<Option<&Recorder>> {
        self.mark_databases(connection)?;
        let any_attached = || {
            connection
                .databases()
                .iter()
                .any(|at| at.database.is_marked())
        };
        if !(connection.database().is_marked() || connection.has_attached() && any_attached()) {
            return Ok(None);
        }
        if self.recorder.is_none() {
            self.recorder = Some(Recorder::install(
                connection.internal().clone(),
                Arc::clone(connection.change_counts()),
                Arc::clone(connection.joint()),
                connection.environment().clone(),
            )?);
        }
        Ok(self.recorder.as_deref())
    }

    /// Prepares for a statement's first step. Returns whether its changes are recorded. Then
    /// [`SessionConnection::end_implicit`] has to follow its end.
    pub(super) fn before_step(
        &mut self,
        connection: &SessionConnection,
        statement: &Statement,
    ) -> Result<bool> {
        if statement.is_readonly() {
            return Ok(false);
        }
        check_new_name(statement)?;
        let Some(recorder) = self.recorder(connection)? else {
            return Ok(false);
        };
        if !statement.is_write_of_rows() || statement.explains() {
            let text = statement.text().unwrap_or_default();
            let mut words = tokens(&text).filter(|word| *word != ";");
            let first = words.next().unwrap_or_default();
            if is_one_of(first, &["VACUUM"]) {
                match Vec::from_iter(words)[..] {
                    [] => check_vacuum(connection, "main")?,
                    [schema] => check_vacuum(connection, &unquoted(schema))?,
                    // It has INTO.
                    _ => {}
                }
            }
            if is_one_of(first, &["BEGIN", "EXPLAIN", "PRAGMA", "VACUUM"]) {
                return Ok(false);
            }
            // The recorder could not begin, and a statement that changes nothing must succeed.
            if authorizer::settings(connection.sqlite()).is_query_only()
                && connection.internal().number("PRAGMA query_only")? != 0
            {
                return Ok(false);
            }
        }
        connection.begin_implicit(statement)?;
        recorder.begin()?;
        require_hook(recorder).map(|()| true)
    }

    /// Prepares the open transaction for statements that bypass the session. Returns whether their
    /// changes are recorded.
    pub(super) fn before_exposure(&mut self, connection: &SessionConnection) -> Result<bool> {
        if !connection.has_write_lock() {
            return Ok(false);
        }
        let Some(recorder) = self.recorder(connection)? else {
            return Ok(false);
        };
        recorder.begin()?;
        require_hook(recorder).map(|()| recorder.captures_anything())
    }

    /// Must follow the successful first step of a statement whose changes are recorded.
    pub(super) fn after_step(&self, statement: &Statement) -> Result<()> {
        match &self.recorder {
            Some(recorder) if !statement.is_write_of_rows() => {
                recorder.note_schema_change(&statement.text().unwrap_or_default())
            }
            _ => Ok(()),
        }
    }

    /// Runs a PRAGMA about the stream of a schema, atomically.
    pub(super) fn configure(
        &mut self,
        connection: &SessionConnection,
        configuration: &mut Configuration,
        statement: &Statement,
        pragma: &CapturePragma,
    ) -> Result<Step> {
        let command = Command::parse(&pragma.name, pragma.value.as_deref());
        let command = command.map_err(rejected)?;
        if statement.explains() {
            return Ok(Step::Done);
        }
        let configured = self.run_command(
            connection,
            configuration,
            statement,
            &pragma.schema,
            &command,
        );
        let ended = connection.end_implicit(statement, configured.as_ref().err());
        configured.and(ended).map(|()| Step::Done)
    }

    fn run_command(
        &mut self,
        connection: &SessionConnection,
        configuration: &mut Configuration,
        statement: &Statement,
        schema: &str,
        command: &Command,
    ) -> Result<()> {
        let databases = connection.databases();
        let is_meant =
            |at: &&SessionDatabase| at.schema.to_string_lossy().eq_ignore_ascii_case(schema);
        let at = databases.iter().find(is_meant);
        let at = at.ok_or_else(|| rejected("temporary tables cannot be captured"))?;
        let (internal, schema) = (connection.internal(), quoted(schema));
        let table = Table::new(&schema, at.id, connection.environment().clone());
        if !matches!(command, Command::Capture(_)) && !has_object(connection, &schema, TABLE)? {
            // It changes nothing, so the database stays unmarked.
            return table.configure(internal, command);
        }
        if matches!(command, Command::Capture(_)) {
            check_capture_is_possible(connection)?;
        }
        at.database.mark();
        let recorder = self.recorder(connection)?.expect("a database is marked");
        recorder.follow_databases()?;
        connection.begin_implicit(statement)?;
        recorder.begin()?;
        if recorder.has_orphans(&at.schema) {
            return Err(rejected(
                "this transaction has turned capture off: commit it first",
            ));
        }
        atomically(connection, configuration, || {
            table.configure(internal, command)
        })?;
        recorder.note_schema_change("")
    }
}

fn has_object(connection: &SessionConnection, schema: &str, name: &str) -> Result<bool> {
    let count =
        format!("SELECT count(*) FROM {schema}.sqlite_schema WHERE name = '{name}' COLLATE NOCASE");
    Ok(connection.internal().number(&count)? > 0)
}

/// VACUUM may renumber the rows of a table without a primary key, whose key is the rowid.
fn check_vacuum(connection: &SessionConnection, schema: &str) -> Result<()> {
    let captured = Captured::load(connection.internal(), &quoted(schema), None)?;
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

fn check_capture_is_possible(connection: &SessionConnection) -> Result<()> {
    if !cfg!(capture) {
        return Err(lacks_hook());
    }
    if has_object(connection, "main", TRANSACTION_TABLE)? {
        return Err(rejected(format!(
            "capturing changes needs the name {TRANSACTION_TABLE}"
        )));
    }
    Ok(())
}

/// Rejects a rename to a reserved name. SQLite does not pass the new name to the authorizer.
fn check_new_name(statement: &Statement) -> Result<()> {
    let is_alter = matches!(statement.subject(), Some(Subject::AlterTable));
    let name = is_alter.then(|| new_name(&statement.text()?)).flatten();
    match name.filter(|name| ringlite_changes::is_reserved(name)) {
        Some(name) => Err(rejected(format!("the name {name} is reserved"))),
        None => Ok(()),
    }
}

fn rejected(what: impl Into<String>) -> Error {
    Error::misuse(ffi::SQLITE_ERROR, what)
}

/// A write that cannot be captured would leave a gap in the stream.
fn require_hook(recorder: &Recorder) -> Result<()> {
    if cfg!(capture) || !recorder.captures_anything() {
        Ok(())
    } else {
        Err(lacks_hook())
    }
}

fn lacks_hook() -> Error {
    rejected(
        "the leader was built without change capture: build it with the Cargo feature `capture` or \
         with LIBSQLITE3_FLAGS=-DSQLITE_ENABLE_PREUPDATE_HOOK, or keep PRAGMA capture_changes OFF",
    )
}

/// The name that an ALTER TABLE gives its table, if it renames it.
fn new_name(alter: &str) -> Option<String> {
    let mut rest = tokens(alter).skip_while(|token| !token.eq_ignore_ascii_case("RENAME"));
    rest.nth(1).filter(|word| word.eq_ignore_ascii_case("TO"))?;
    rest.next().map(unquoted)
}
