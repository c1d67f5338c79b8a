//! The Rust API of an embedded read replica.

use std::collections::BTreeMap;

use ringlite::{Database, Error, ErrorKind, Statements as _};

use super::{FrontEnd, Statement, two_integers};
use crate::soak::ledger::Failure;

#[derive(Default)]
pub(super) struct Embedded(BTreeMap<&'static str, Database>);

impl Embedded {
    fn database(&mut self, statement: &Statement<'_>) -> Result<&Database, Error> {
        let name = statement.database;
        if !self.0.contains_key(name) {
            let node = statement.world.embedded.read().unwrap();
            let node = node.as_ref().ok_or(Error::Stopped)?;
            self.0.insert(name, node.database(name)?);
        }
        Ok(&self.0[name])
    }
}

impl FrontEnd for Embedded {
    fn insert(&mut self, statement: &mut Statement<'_>) -> Result<u64, Failure> {
        let database = self.database(statement);
        let database = database.map_err(|error| Failure::Rejected(error.to_string()))?;
        let executed = match statement.random.bool() {
            true => database.execute(statement.sql, ()),
            false => database.write(|transaction| transaction.execute(statement.sql, ())),
        };
        let executed = executed.map_err(|error| match error.kind() {
            ErrorKind::OutcomeUnknown | ErrorKind::ResultLost => {
                Failure::Unknown(error.to_string())
            }
            _ => Failure::Rejected(error.to_string()),
        });
        Ok(executed?.last_insert_rowid.cast_unsigned())
    }

    fn query(&mut self, statement: &mut Statement<'_>) -> Option<(u64, u64)> {
        let rows = self.database(statement).ok()?.query(statement.sql, ());
        Some(two_integers(&rows.ok()?.into_values()[0]))
    }
}
