//! `VACUUM` and `VACUUM INTO`.

use std::fs::File;
use std::path::Path;

use ringlite_types::Error;
use ringlite_users::Permissions;
use rusqlite::ffi;

use super::{Statement, Step, explained};
use crate::authorizer::{self, Call};
use crate::schemas::schemas;

impl Statement {
    /// Adds the permissions for a statement that writes without reporting an action to the
    /// authorizer, as VACUUM does.
    pub(super) fn add_vacuum_needs(&mut self) -> Result<(), Error> {
        match self.copied_schema()? {
            Some(schema) => self.needs.add(Some(&schema), Permissions::BACKUP),
            None => self
                .needs
                .add(None, Permissions::READ | Permissions::SCHEMA),
        }
        Ok(())
    }

    /// The schema that it copies, if it is a `VACUUM INTO`.
    fn copied_schema(&mut self) -> Result<Option<String>, Error> {
        let program = self.program(Call::Prepare).map_err(explained)?;
        let Some(vacuum) = program.vacuum.filter(|vacuum| vacuum.is_into) else {
            return Ok(None);
        };
        let mut schemas = (0..).zip(schemas(&self.connection));
        let found = schemas.find(|(database, _)| *database == vacuum.database);
        Ok(found.map(|(_, schema)| schema.to_string_lossy().into_owned()))
    }

    /// Runs `VACUUM INTO` for the operator's directory. SQLite does not sync that file, because
    /// `synchronous` is off for the database.
    pub(super) fn vacuum_into(&mut self, path: &Path) -> Result<Step, Error> {
        let schema = self.copied_schema()?.ok_or_else(|| {
            Error::misuse(ffi::SQLITE_AUTH, "only VACUUM INTO may write to a file")
        })?;
        let sql = authorizer::vacuum_into(&schema, path);
        let (statement, _) = Self::prepare(&self.connection, &sql)?;
        let Some(mut statement) = statement else {
            unreachable!("the text is a statement");
        };
        let step = statement.step_as(Call::VacuumInto).map_err(explained)?;
        let synced = File::open(path)
            .and_then(|file| file.sync_all())
            .and_then(|()| File::open(path.parent().unwrap_or(path)))
            .and_then(|directory| directory.sync_all());
        synced.map_err(|error| Error::Sqlite {
            code: ffi::SQLITE_IOERR_FSYNC,
            message: format!("cannot sync {}: {error}", path.display()),
        })?;
        Ok(step)
    }
}
