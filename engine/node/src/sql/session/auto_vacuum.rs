//! `PRAGMA auto_vacuum` in a new database.
//!
//! SQLite applies the setting only while a database has no pages. Ringlite creates the first page
//! with the database, so a VACUUM of the empty database applies it.

use super::super::statement::Statement;
use super::{SqlSession, Stop};

impl SqlSession {
    /// Has what a statement has asked for take effect, if its database never had a table.
    pub(super) fn take_auto_vacuum(&self, statement: &Statement) -> Result<(), Stop> {
        let schema = statement.switches_auto_vacuum_on();
        let Some(schema) = schema.filter(|_| !self.in_transaction()) else {
            return Ok(());
        };
        let schema = schema.replace('"', "\"\"");
        let number = |pragma| self.own_number(&format!("PRAGMA \"{schema}\".{pragma}"));
        if number("page_count")? > 1 || number("auto_vacuum")? != 0 {
            return Ok(());
        }
        // Who may not change the schema does not decide this either.
        let vacuum = Statement::prepare(&self.connection, &format!("VACUUM \"{schema}\""));
        match vacuum {
            Ok((Some(mut vacuum), _)) => self.start(&mut vacuum, &[]).map(drop),
            _ => Ok(()),
        }
    }
}
