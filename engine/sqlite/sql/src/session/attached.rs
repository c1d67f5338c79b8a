//! A session's attached databases, and read snapshots across them.

use ringlite_replica::Positions;
use ringlite_syntax::literal::quoted;
use ringlite_syntax::tokens::tokens;
use ringlite_types::{DatabaseId, Error, LogIndex, Value};
use rusqlite::ffi;

use super::connection::SessionConnection;
use crate::access::Access;
use crate::schemas::{SessionDatabase, schemas};
use crate::statement::{Special, Statement, Step};

/// Runs ATTACH and DETACH.
#[derive(Default)]
pub(super) struct Attachments {
    /// The snapshots that the run has read in databases that it may have detached since.
    detached: Positions,
}

impl Attachments {
    pub(super) fn begin_run(&mut self) {
        self.detached = Positions::default();
    }

    pub(super) fn detached_snapshots(&self) -> &Positions {
        &self.detached
    }

    /// Runs an ATTACH or DETACH that has passed [`admit`]. Even if it fails, the connection's
    /// databases may have changed.
    pub(super) fn step(
        &mut self,
        connection: &SessionConnection,
        statement: &mut Statement,
    ) -> Result<Step, Error> {
        let before = connection.databases();
        // The response still depends on these snapshots.
        connection.add_snapshots(&mut self.detached);
        let stepped = connection.step(statement);
        find_databases(connection);
        // The run was granted only the write locks of the databases with which it began.
        connection.watch().write_state.forbid_writing();
        let now = connection.databases();
        let is_new =
            |database: &&SessionDatabase| before.iter().all(|old| old.schema != database.schema);
        let Some(new) = now.iter().find(is_new) else {
            return stepped;
        };
        let schema = quoted(&new.schema.to_string_lossy());
        let attached = stepped.and_then(|step| {
            connection
                .internal()
                .run(&format!("PRAGMA {schema}.synchronous=OFF"))?;
            Ok(step)
        });
        if attached.is_err() {
            // A failed ATTACH must attach nothing. If the DETACH fails too, the list of databases
            // is still correct.
            let _ = connection.internal().run(&format!("DETACH {schema}"));
            find_databases(connection);
        }
        attached
    }
}

/// Checks that an ATTACH or DETACH may run, and moves the run to the event loop for it.
pub(super) fn admit(
    connection: &SessionConnection,
    access: Option<&Access>,
    statement: &Statement,
    parameters: &[Value],
) -> Result<(), Error> {
    let (what, name) = match statement.special() {
        Some(Special::Attach(name)) => ("ATTACH", Some(name)),
        _ => ("DETACH", None),
    };
    if connection.in_transaction() {
        return Err(Error::misuse(
            ffi::SQLITE_ERROR,
            format!("cannot {what} a database within a transaction"),
        ));
    }
    if !connection.watch().enter_event_loop() {
        return Err(Error::interrupted());
    }
    if let Some(name) = name {
        if let Some(access) = access {
            access.check_any(name)?;
        }
        require_attachable(connection, name)?;
        require_plain_schema_name(&statement.text().unwrap_or_default(), parameters)?;
    }
    Ok(())
}

fn require_attachable(connection: &SessionConnection, name: &str) -> Result<(), Error> {
    let databases = connection.databases();
    let same = databases
        .iter()
        .find(|attached| attached.database.name() == name);
    if let Some(same) = same {
        let schema = same.schema.to_string_lossy();
        return Err(Error::misuse(
            ffi::SQLITE_ERROR,
            format!("cannot ATTACH {name:?}: it is already open in this session, as {schema}"),
        ));
    }
    if connection.database().sibling(name).is_none() {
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

/// Updates the connection's list of databases from SQLite's.
fn find_databases(connection: &SessionConnection) {
    let mut databases = Vec::new();
    for schema in schemas(connection.sqlite()) {
        let text = schema.to_str().unwrap_or_default();
        // The `temp` schema has no replicated database.
        let Some(database) = ringlite_vfs::schema_database(connection.sqlite(), text) else {
            continue;
        };
        ringlite_vfs::accompany(connection.sqlite(), text, connection.watch().clone());
        databases.push(SessionDatabase {
            id: DatabaseId(LogIndex(database.label())),
            schema,
            database,
        });
    }
    connection.joint().set_databases(databases.into());
}

/// If there is no snapshot yet, ensures that those of all databases are taken at the same moment,
/// so that no other transaction is visible in only some of them. They are taken on the event loop,
/// where commits in several databases happen. In a transaction, this function takes them. Otherwise
/// the next statement does in its first step, and the result is true.
pub(super) fn take_snapshots(connection: &SessionConnection) -> Result<bool, Error> {
    if !connection.has_attached() {
        return Ok(false);
    }
    let databases = connection.databases();
    let has_snapshot = |database: &SessionDatabase| {
        connection.transaction_state(&database.schema) != ffi::SQLITE_TXN_NONE
    };
    if databases.iter().any(has_snapshot) {
        return Ok(false);
    }
    if !connection.watch().enter_event_loop() {
        return Err(Error::interrupted());
    }
    if !connection.in_transaction() {
        return Ok(true);
    }
    for database in databases.iter() {
        let schema = quoted(&database.schema.to_string_lossy());
        connection
            .internal()
            .run(&format!("PRAGMA {schema}.user_version"))?;
    }
    Ok(false)
}

/// SQLite rejects a write only if the snapshot of the written database is outdated. The write may
/// depend on a read of any other, so one outdated snapshot makes all of them outdated. The run must
/// have been granted the write locks. Writes to temporary tables are not affected.
pub(super) fn share_conflicts(connection: &SessionConnection) {
    if !connection.has_attached() || connection.has_write_lock() {
        return;
    }
    let (sqlite, databases) = (connection.sqlite(), connection.databases());
    let is_outdated = |attached: &SessionDatabase| {
        let held = ringlite_vfs::held_snapshot(sqlite, &attached.schema.to_string_lossy());
        held.is_some_and(|held| held < attached.database.commit_point().position)
    };
    if databases.iter().any(is_outdated) {
        for database in databases.iter() {
            ringlite_vfs::outdate_snapshot(sqlite, &database.schema.to_string_lossy());
        }
    }
}

/// An expression or a BLOB could give an attached database a schema name that is not UTF-8. The
/// session could not find it by that name, and would check neither its locks nor its permissions.
fn require_plain_schema_name(attach: &str, parameters: &[Value]) -> Result<(), Error> {
    let mut rest = tokens(attach).skip_while(|token| !token.eq_ignore_ascii_case("AS"));
    let is_last = |next: &str| next == ";" || next.eq_ignore_ascii_case("KEY");
    let is_blob = |name: &str| matches!(name.as_bytes(), [b'x' | b'X', b'\'', ..]);
    let is_plain = !rest.nth(1).is_some_and(is_blob) && rest.next().is_none_or(is_last);
    if is_plain
        && !parameters
            .iter()
            .any(|value| matches!(value, Value::Blob(_)))
    {
        return Ok(());
    }
    let what = "the schema name of an ATTACH must be a name, a string or a TEXT parameter";
    Err(Error::misuse(ffi::SQLITE_ERROR, what))
}
