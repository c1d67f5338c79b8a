//! The expected behaviour of a session: that of its own connection of plain SQLite.

use std::path::{Path, PathBuf};

use ringlite_tests::reference::Reference;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, TransactionState};
use serde_json::json;

use super::response::{self, Response};
use super::statements::Statement;

/// The beginnings of the statements that create private state.
const PRIVATE: [&str; 3] = ["CREATE TEMP", "CREATE TABLE temp.", "ATTACH"];

pub(super) struct Model {
    directory: PathBuf,
    reference: Reference,
    /// All that it has run, in order.
    settings: Vec<Statement>,
    /// Whether the open transaction may have changed the statistics.
    has_analyzed: bool,
    /// Whether it has ever had a setting or tried to create private state.
    pub(super) may_have_state: bool,
}

impl Model {
    /// All sessions with this directory share a database.
    pub(super) fn open(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            reference: Reference::open(directory, "model"),
            settings: Vec::new(),
            has_analyzed: false,
            may_have_state: false,
        }
    }

    /// A new session with the settings of this one.
    pub(super) fn fork(&self) -> Self {
        let mut fork = Self::open(&self.directory);
        self.settings.iter().for_each(|it| drop(fork.run(it)));
        fork
    }

    pub(super) fn connection(&mut self) -> &Connection {
        self.reference.connection()
    }

    pub(super) fn in_transaction(&mut self) -> bool {
        !self.connection().is_autocommit()
    }

    pub(super) fn is_attached(&mut self) -> bool {
        self.connection().is_readonly("other").is_ok()
    }

    pub(super) fn has_private_state(&mut self) -> bool {
        self.is_attached() || !self.temporary_objects().is_empty()
    }

    pub(super) fn temporary_objects(&mut self) -> Vec<String> {
        let names = "SELECT type || ' ' || name FROM sqlite_temp_schema";
        let rows = self.reference.query(names, &[]).unwrap().rows;
        rows.iter().map(|row| format!("{row:?}")).collect()
    }

    pub(super) fn is_query_only(&mut self) -> bool {
        (self
            .connection()
            .pragma_query_value(None, "query_only", |row| row.get(0)))
        .unwrap()
    }

    pub(super) fn run(&mut self, statement: &Statement) -> Response {
        self.may_have_state |= statement.is_setting() || statement.starts_with(&PRIVATE);
        self.settings
            .extend(statement.is_setting().then(|| statement.clone()));
        // SQLite ignores this PRAGMA within a transaction, and Ringlite does not.
        if let Some(value) = statement.template.strip_prefix("PRAGMA foreign_keys = ") {
            let flag = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
            let connection = self.connection();
            connection.set_db_config(flag, value == "ON").unwrap();
        }
        let mut answer = None;
        for sql in statement.parts() {
            self.reload_outside_snapshot();
            if sql.contains("PRAGMA optimize") && self.is_attached() {
                return response::rejection("while databases are attached");
            }
            self.has_analyzed |= sql.contains("ANALYZE") || sql.contains("PRAGMA optimize");
            let optimize = if sql.contains("PRAGMA optimize") && self.is_query_only() {
                "PRAGMA nothing_at_all"
            } else {
                // The default mask, and the bit for all tables.
                "PRAGMA optimize(0x1fffe)"
            };
            let sql = sql.replace("PRAGMA optimize", optimize);
            let sql = sql.replace(
                "ATTACH '",
                &format!("ATTACH '{}/", self.directory.display()),
            );
            match self.reference.query(&sql, &statement.parameters) {
                Ok(last) => answer = Some(last),
                Err(failure) => {
                    // SQLite keeps such a table in its cached schema.
                    if failure.message.contains("generated column loop") {
                        self.reload();
                    }
                    return response::failure(failure.code, &failure.message);
                }
            }
        }
        if self.has_analyzed && statement.starts_with(&["ROLLBACK TO"]) {
            self.reload();
        }
        let (answer, connection) = (answer.unwrap(), self.connection());
        json!({
            "columns": answer.columns,
            "rows": response::json_rows(&answer.rows),
            "changes": connection.changes(),
            "rowid": connection.last_insert_rowid(),
        })
    }

    pub(super) fn describe(&mut self, statement: &Statement) -> Response {
        self.reload_outside_snapshot();
        match self.connection().prepare(&statement.sql) {
            Ok(prepared) => {
                let columns = Vec::from_iter(prepared.columns());
                let types = Vec::from_iter(columns.iter().map(|column| column.decl_type()));
                json!({"columns": Vec::from_iter(prepared.column_names()), "types": types})
            }
            Err(rusqlite::Error::SqlInputError { msg, .. }) => json!({"error": msg}),
            Err(error) => json!({"error": error.to_string()}),
        }
    }

    /// Plain SQLite can work from an old schema or old statistics, and a session must not.
    fn reload_outside_snapshot(&mut self) {
        let has_snapshot = |connection: &Connection| {
            connection.transaction_state(Some("main")) != Ok(TransactionState::None)
        };
        let connection = self.connection();
        // A failed write to an R-tree leaves its snapshot open until another statement ends.
        if connection.is_autocommit() && has_snapshot(connection) {
            connection
                .execute_batch("SELECT 1 FROM towns LIMIT 0")
                .unwrap();
            assert!(!has_snapshot(connection));
        }
        let writes = connection.transaction_state(None::<&str>) == Ok(TransactionState::Write);
        if !has_snapshot(connection) && !writes {
            self.has_analyzed = false;
            self.reload();
        }
    }

    fn reload(&mut self) {
        let reset = "PRAGMA writable_schema = RESET";
        self.connection().execute_batch(reset).unwrap();
    }
}
