//! A session's attached databases, and read snapshots across them.

use ringlite_raft::LogIndex;
use ringlite_replica::{DatabaseId, Error, rows::Value};
use ringlite_syntax::tokens::tokens;
use rusqlite::ffi;

use super::super::schemas::{SessionDatabase, schemas};
use super::super::statement::{Special, Statement, Step};
use super::SqlSession;

impl SqlSession {
    /// Runs a statement that SQLite does not carry out by itself.
    pub(super) fn step_special(
        &self,
        statement: &mut Statement,
        parameters: &[Value],
    ) -> Result<Step, Error> {
        statement.bind(parameters)?;
        let (what, name) = match statement.special() {
            Some(Special::DeleteDatabase) => return self.ask_deletion().map(|()| Step::Done),
            Some(Special::AdoptVirtualTable(value)) => {
                return self.adopt_virtual_table(value).map(|()| Step::Done);
            }
            Some(Special::Capture(pragma)) => return self.configure_capture(statement, pragma),
            Some(Special::Attach(name)) => ("ATTACH", Some(name.clone())),
            _ => ("DETACH", None),
        };
        if self.in_transaction() {
            return Err(Error::misuse(
                ffi::SQLITE_ERROR,
                format!("cannot {what} a database within a transaction"),
            ));
        }
        if !self.stopper.watch.go_to_core() {
            return Err(Error::interrupted());
        }
        if let Some(name) = name {
            if let Some(access) = &self.access {
                access.check_any(&name)?;
            }
            self.require_attachable(&name)?;
            require_plain_schema_name(&statement.text().unwrap_or_default(), parameters)?;
        }
        let before = self.databases();
        // The answer depends on it as before.
        self.note_snapshots(&mut self.detached.borrow_mut());
        let stepped = self.step(statement);
        self.find_databases();
        // The locks that it may take are those of the databases that it had.
        self.stopper.watch.forbid_writing();
        let now = self.databases();
        let is_new = |at: &&SessionDatabase| before.iter().all(|had| had.schema != at.schema);
        let Some(new) = now.iter().find(is_new) else {
            return stepped;
        };
        let schema = new.schema.to_string_lossy().replace('"', "\"\"");
        let attached = stepped.and_then(|step| {
            self.run_own(&format!("PRAGMA \"{schema}\".synchronous=OFF"))?;
            Ok(step)
        });
        if attached.is_err() {
            // An ATTACH that fails attaches nothing. Should this fail too, it is known what there
            // is.
            let _ = self.run_own(&format!("DETACH \"{schema}\""));
            self.find_databases();
        }
        attached
    }

    fn require_attachable(&self, name: &str) -> Result<(), Error> {
        let databases = self.databases();
        let same = databases.iter().find(|at| at.database.name() == name);
        if let Some(same) = same {
            let schema = same.schema.to_string_lossy();
            return Err(Error::misuse(
                ffi::SQLITE_ERROR,
                format!("cannot ATTACH {name:?}: it is already open in this session, as {schema}"),
            ));
        }
        if self.database.sibling(name).is_none() {
            return Err(Error::misuse(
                ffi::SQLITE_CANTOPEN,
                format!(
                    "cannot ATTACH {name:?}: there is no database of this name; it is created when \
                     a client opens it"
                ),
            ));
        }
        Ok(())
    }

    /// Finds what is attached now.
    fn find_databases(&self) {
        let mut databases = Vec::new();
        for schema in schemas(&self.connection) {
            let text = schema.to_str().unwrap_or_default();
            // There is none behind the schema of temporary tables.
            let Some(database) = ringlite_vfs::schema_database(&self.connection, text) else {
                continue;
            };
            ringlite_vfs::accompany(&self.connection, text, self.stopper.watch.clone());
            databases.push(SessionDatabase {
                id: DatabaseId(LogIndex(database.label())),
                schema,
                database,
            });
        }
        self.joint.set_databases(databases.into());
        self.capture.forget_check();
        self.allow_now();
    }

    /// Where there is no snapshot yet, sees to it that those of all databases are of one moment: no
    /// other transaction is seen in one of them and not in another. They are taken on the core,
    /// where several are committed at once: in a transaction here, and else by the statement that
    /// comes, when it begins. Returns whether that has to.
    pub(super) fn take_snapshots(&self) -> Result<bool, Error> {
        if !self.joint.has_attached() {
            return Ok(false);
        }
        let databases = self.databases();
        let has_snapshot =
            |at: &SessionDatabase| self.transaction_state(&at.schema) != ffi::SQLITE_TXN_NONE;
        if databases.iter().any(has_snapshot) {
            return Ok(false);
        }
        if !self.stopper.watch.go_to_core() {
            return Err(Error::interrupted());
        }
        if !self.in_transaction() {
            return Ok(true);
        }
        for at in databases.iter() {
            let quoted = at.schema.to_string_lossy().replace('"', "\"\"");
            self.run_own(&format!("PRAGMA \"{quoted}\".user_version"))?;
        }
        Ok(false)
    }
}

/// An expression or a BLOB could give an attached database a schema name that is not UTF-8. The
/// session could not find it by that name, and would check neither its locks nor its permissions.
fn require_plain_schema_name(attach: &str, parameters: &[Value]) -> Result<(), Error> {
    let mut rest = tokens(attach).skip_while(|token| !token.eq_ignore_ascii_case("AS"));
    let is_last = |next: &str| next == ";" || next.eq_ignore_ascii_case("KEY");
    let is_blob = |name: &str| matches!(name.as_bytes(), [b'x' | b'X', b'\'', ..]);
    let is_plain = !rest.nth(1).is_some_and(is_blob) && rest.next().is_none_or(is_last);
    if is_plain && !parameters.iter().any(|at| matches!(at, Value::Blob(_))) {
        return Ok(());
    }
    let what = "the schema name of an ATTACH must be a name, a string or a TEXT parameter";
    Err(Error::misuse(ffi::SQLITE_ERROR, what))
}
