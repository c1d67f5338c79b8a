//! `PRAGMA delete_database`, with which dqlite clients drop the database that they have open:
//! `BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT`.

use ringlite_types::Error;
use rusqlite::ffi;

use super::connection::SessionConnection;
use crate::statement::{Control, Statement};

/// The progress of a session's request to delete its database.
#[derive(Default)]
pub(super) struct Deletion(State);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    None,
    /// The open transaction has run the PRAGMA, and may do nothing else.
    Requested,
    /// That transaction has committed in this run.
    Committed,
}

impl Deletion {
    pub(super) fn begin_run(&mut self) {
        if self.is_committed() {
            self.0 = State::None;
        }
    }

    /// Whether the deletion has committed in this run.
    pub(super) fn is_committed(&self) -> bool {
        self.0 == State::Committed
    }

    /// After the PRAGMA, rejects every statement that does not end the transaction.
    pub(super) fn check(&self, statement: &Statement) -> Result<(), Error> {
        let ends = matches!(
            statement.control(),
            Some(Control::Commit | Control::RollBack)
        );
        match self.0 {
            State::Requested if !ends => Err(must_be_alone()),
            _ => Ok(()),
        }
    }

    /// Runs the PRAGMA. `is_first`: the transaction has run no other statement.
    pub(super) fn request(
        &mut self,
        connection: &SessionConnection,
        is_first: bool,
    ) -> Result<(), Error> {
        if !connection.has_write_lock() || !connection.in_transaction() {
            return Err(Error::misuse(
                ffi::SQLITE_ERROR,
                "PRAGMA delete_database must be run in a write transaction: begin it with BEGIN \
                 IMMEDIATE",
            ));
        }
        if !is_first || connection.has_attached() {
            return Err(must_be_alone());
        }
        self.0 = State::Requested;
        Ok(())
    }

    /// Records a statement that may have ended the transaction.
    pub(super) fn note_statement(&mut self, connection: &SessionConnection, statement: &Statement) {
        if self.0 == State::Requested && !connection.in_transaction() {
            self.0 = match statement.control() {
                Some(Control::Commit) => State::Committed,
                _ => State::None,
            };
        }
    }
}

fn must_be_alone() -> Error {
    Error::misuse(
        ffi::SQLITE_ERROR,
        "PRAGMA delete_database must be the only statement of its transaction, and no other \
         database may be attached",
    )
}
