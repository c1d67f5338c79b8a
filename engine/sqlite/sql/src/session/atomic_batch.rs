//! The checks that an atomic batch adds to each of its statements.

use ringlite_types::{Batch, BatchStatement, CODE_CHANGES_DIFFER, Error, StatementResult};
use rusqlite::ffi;

use super::SqlSession;
use crate::statement::{Control, Statement};

/// Rejects a statement that would commit only a part of the batch.
pub(super) fn check_control(batch: &Batch, statement: &Statement) -> Result<(), Error> {
    match statement.control() {
        Some(Control::Begin | Control::Commit | Control::RollBack) if batch.is_atomic => {
            let what = "a batch is one transaction: remove its BEGIN, COMMIT and ROLLBACK";
            Err(Error::misuse(ffi::SQLITE_MISUSE, what))
        }
        _ => Ok(()),
    }
}

impl SqlSession {
    /// The result of a statement, unless it has changed too few or too many rows.
    pub(super) fn require_changes(
        &self,
        statement: &BatchStatement,
        result: StatementResult,
    ) -> StatementResult {
        let Some(required) = statement.required_changes else {
            return result;
        };
        let changes = match &result {
            StatementResult::Executed(executed) => executed.changes,
            StatementResult::Rows(rows) if !rows.is_readonly => {
                self.connection.executed_counts().changes
            }
            _ => 0,
        };
        if changes == required {
            return result;
        }
        StatementResult::Failed(Error::Sqlite {
            code: CODE_CHANGES_DIFFER,
            message: format!("the number of changed rows is {changes}, and must be {required}"),
        })
    }
}
