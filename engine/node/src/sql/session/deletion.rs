//! `PRAGMA delete_database`, by which clients of dqlite drop the database that they have open:
//! `BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT`.

use ringlite_replica::Error;
use rusqlite::ffi;

use super::super::statement::{Control, Statement};
use super::SqlSession;

/// How far the session has got with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Deletion {
    #[default]
    None,
    /// The open transaction does nothing else.
    Asked,
    /// That was committed in this run.
    Committed,
}

impl SqlSession {
    /// Whether a statement may run beside the deletion that the open transaction is for.
    pub(super) fn check_deletion(&self, statement: &Statement) -> Result<(), Error> {
        let ends = matches!(
            statement.control(),
            Some(Control::Commit | Control::RollBack)
        );
        match self.deletion.get() {
            Deletion::Asked if !ends => Err(must_be_alone()),
            _ => Ok(()),
        }
    }

    /// The database is to end with the open transaction.
    pub(super) fn ask_deletion(&self) -> Result<(), Error> {
        if !self.has_write_lock() || !self.in_transaction() {
            return Err(Error::misuse(
                ffi::SQLITE_ERROR,
                "PRAGMA delete_database must be run in a write transaction: begin it with BEGIN \
                 IMMEDIATE",
            ));
        }
        if self.reads.borrow().has_any() || self.joint.has_attached() {
            return Err(must_be_alone());
        }
        self.deletion.set(Deletion::Asked);
        Ok(())
    }

    /// Another run begins.
    pub(super) fn forget_deletion(&self) {
        if self.deletion.get() == Deletion::Committed {
            self.deletion.take();
        }
    }

    /// A statement has run that may have ended the transaction.
    pub(super) fn note_deletion(&self, control: Option<Control>) {
        if self.deletion.get() == Deletion::Asked && !self.in_transaction() {
            self.deletion.set(match control {
                Some(Control::Commit) => Deletion::Committed,
                _ => Deletion::None,
            });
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
