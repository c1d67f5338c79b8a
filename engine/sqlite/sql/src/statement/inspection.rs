//! Permission checks against the program of a statement, in addition to the authorizer's.
//!
//! The program is inspected once for each compilation, and only if there are users. SQLite would
//! recompile an outdated statement within a step and run the new program immediately, so the
//! authorizer rejects that, and the statement is recompiled and inspected here instead.

use ringlite_types::Error;
use ringlite_users::Permissions;
use rusqlite::ffi;

use super::{Failure, Statement, Step};
use crate::access::Needs;
use crate::authorizer::{self, Call, Denial};
use crate::last_error::last_error;
use crate::program::Program;
use crate::schemas::schemas;

/// How often a statement is recompiled for one step. SQLite has the same limit.
pub(super) const RECOMPILATIONS_MAX: usize = 50;

/// The result of inspecting a program. Its needs have been added to those of its statement.
#[derive(Clone, Copy)]
pub(super) struct Inspection {
    uses_virtual_table: bool,
}

impl Statement {
    /// Steps, after checking that the session may run the program.
    pub(super) fn step_checked(&mut self, call: Call) -> Result<Step, Failure> {
        // SAFETY: the statement is live.
        let starts = call != Call::Internal && unsafe { ffi::sqlite3_stmt_busy(self.raw) } == 0;
        for _ in 0..RECOMPILATIONS_MAX {
            let inspected = if starts { self.inspect(call) } else { Ok(()) };
            let stepped = inspected.and_then(|()| {
                if let Some(inspection) = self.inspection {
                    authorizer::guard(&self.connection, self.raw, inspection.uses_virtual_table);
                }
                self.step_as(call)
            });
            match stepped {
                Err((_, Some(Denial::Recompilation))) => {}
                // As in `compile`. The schema cannot change while a write runs.
                Err((Error::Sqlite { code, .. }, None))
                    if code == ffi::SQLITE_SCHEMA && starts && self.is_readonly() => {}
                stepped => return stepped,
            }
        }
        let error = Error::Sqlite {
            code: ffi::SQLITE_SCHEMA,
            message: "database schema has changed".into(),
        };
        Err((error, None))
    }

    /// Adds the permissions that the program needs, and checks them. The program does not matter if
    /// there are no users, or if the statement needs `read` everywhere anyway.
    pub(super) fn inspect(&mut self, call: Call) -> Result<(), Failure> {
        if !authorizer::must_inspect(&self.connection, &self.needs) {
            // SQLite may recompile it unnoticed.
            self.inspection = None;
        } else if self.inspection.is_none() || self.is_expired() {
            self.inspection = None;
            let program = self.program(call)?;
            let needs = self.needs_of(&program);
            self.needs.add_all(&needs);
            if needs != Needs::default() {
                let checked = authorizer::check(&self.connection, &mut self.needs);
                checked.map_err(|error| (error, None))?;
            }
            self.inspection = Some(Inspection {
                uses_virtual_table: program.uses_virtual_table(),
            });
        }
        Ok(())
    }

    fn needs_of(&self, program: &Program) -> Needs {
        let mut needs = Needs::default();
        if program.reads_everywhere() {
            needs.add(None, Permissions::READ);
        }
        for (database, schema) in (0..).zip(schemas(&self.connection)) {
            let schema = schema.to_string_lossy();
            if program.uses(database) {
                needs.add(Some(&schema), Permissions::SEE_SCHEMA);
            }
            // Without a SELECT, only the search for the rows to update or delete reads there.
            let is_own_scan = self.modified.reads(&schema) && !self.selects;
            if program.reads_btree(database) && !is_own_scan
                || program.reads_virtual_table(database)
            {
                needs.add(Some(&schema), Permissions::READ);
            }
        }
        needs
    }

    /// Lists the program. The statement keeps its bindings.
    pub(super) fn program(&mut self, call: Call) -> Result<Program, Failure> {
        let (raw, connection) = (self.raw, &self.connection);
        let must_stop = || authorizer::must_stop(connection);
        // SAFETY: the statement is live. It is reset before and after the listing, and gets its
        // mode back.
        let (program, observed) = authorizer::observe(connection, call, || unsafe {
            let mode = ffi::sqlite3_stmt_isexplain(raw);
            ffi::sqlite3_reset(raw);
            let program = Program::list(raw, must_stop).map_err(|code| match code {
                ffi::SQLITE_INTERRUPT => Error::interrupted(),
                code => last_error(connection, code),
            });
            ffi::sqlite3_reset(raw);
            match ffi::sqlite3_stmt_explain(raw, mode) {
                ffi::SQLITE_OK => program,
                code => program.and_then(|_| Err(last_error(connection, code))),
            }
        });
        self.note_recompiled(&observed);
        program.map_err(|error| (error, observed.denial))
    }
}
