//! Keeps a table rebuild from hiding a violation of a deferred foreign key.
//!
//! SQLite only counts such violations. A DROP TABLE without foreign keys leaves orphans that it has
//! not counted, and it still subtracts each one that gets a parent again. The count of a
//! transaction that has both is therefore unreliable, and its commit checks the rows instead.

use ringlite_changes::tables::Queries as _;
use ringlite_syntax::literal::quoted;
use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::{Error, Value};
use rusqlite::ffi;

use super::connection::SessionConnection;
use crate::statement::{Control, Statement};
use crate::subject::Subject;

/// What the open transaction has done.
#[derive(Default)]
pub(super) struct DeferredViolations {
    began_with_savepoint: bool,
    /// Whether it has dropped a permanent table without foreign keys.
    may_have_orphans: bool,
    /// Whether SQLite has counted a violation at that time or later.
    is_count_unreliable: bool,
}

impl DeferredViolations {
    /// Precedes each statement. One that `is_exempt` runs without foreign keys.
    ///
    /// # Errors
    /// It would commit a violation. As with SQLite's own check, the transaction stays open.
    pub(super) fn before_statement(
        &mut self,
        connection: &SessionConnection,
        statement: &Statement,
        is_exempt: bool,
    ) -> Result<(), Error> {
        let is_savepoint = statement.control() == Some(Control::Savepoint);
        if !connection.in_transaction() {
            *self = Self {
                began_with_savepoint: is_savepoint,
                ..Self::default()
            };
            return Ok(());
        }
        self.may_have_orphans |= is_exempt
            && matches!(statement.subject(), Some(Subject::DropTable(it)) if it.schema != "temp");
        if self.may_have_orphans && are_counted(connection) {
            self.is_count_unreliable = true;
            return Ok(());
        }
        let releases =
            || (statement.text()).is_some_and(|text| is_one_of(first_keyword(&text), &["RELEASE"]));
        let needs_check = self.is_count_unreliable
            && (statement.control() == Some(Control::Commit)
                || self.began_with_savepoint && is_savepoint && releases());
        if needs_check {
            check_rows(connection)
        } else {
            Ok(())
        }
    }
}

/// Whether SQLite's count is above 0.
pub(super) fn are_counted(connection: &SessionConnection) -> bool {
    let (what, mut count, mut peak) = (ffi::SQLITE_DBSTATUS_DEFERRED_FKS, 0, 0);
    // SAFETY: the connection is open, and SQLite writes both numbers.
    unsafe {
        ffi::sqlite3_db_status(
            connection.sqlite().handle(),
            what,
            &raw mut count,
            &raw mut peak,
            0,
        )
    };
    count > 0
}

/// Fails if a row lacks its parent. The children of a table that was dropped for good may remain.
fn check_rows(connection: &SessionConnection) -> Result<(), Error> {
    let internal = connection.internal();
    for database in internal.texts("PRAGMA database_list")? {
        let schema = quoted(&database[1]);
        let tables = format!("SELECT name FROM {schema}.sqlite_schema WHERE type = 'table'");
        let tables = internal.texts(&tables)?.concat();
        let exists = |name: &str| tables.iter().any(|it| it.eq_ignore_ascii_case(name));
        let check = format!("PRAGMA {schema}.foreign_key_check");
        internal.for_each(&check, &[], &mut |row| match &row[2] {
            Value::Text(parent) if exists(parent) => Err(Error::Sqlite {
                code: ffi::SQLITE_CONSTRAINT_FOREIGNKEY,
                message: "FOREIGN KEY constraint failed: correct the rows that PRAGMA \
                          foreign_key_check lists"
                    .to_owned(),
            }),
            _ => Ok(()),
        })?;
    }
    Ok(())
}
