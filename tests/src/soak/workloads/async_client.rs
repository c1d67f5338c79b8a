//! The asynchronous network client.

use std::collections::BTreeMap;

use futures_lite::future::block_on;
use ringlite::{AsyncClient, Error};

use super::embedded::failure_of;
use super::{FrontEnd, Statement, two_integers};
use crate::soak::ledger::Failure;

#[derive(Default)]
pub(super) struct Async(BTreeMap<&'static str, AsyncClient>);

impl Async {
    fn session(&mut self, statement: &Statement<'_>) -> Result<AsyncClient, Error> {
        let (name, access) = (statement.database, &statement.world.access);
        if !self.0.contains_key(name) {
            let files = access.files("app");
            let client = AsyncClient::connect_with_tls(&access.addresses, name, &files);
            self.0.insert(name, block_on(client)?);
        }
        Ok(self.0[name].new_session())
    }
}

impl FrontEnd for Async {
    fn insert(&mut self, statement: &mut Statement<'_>) -> Result<u64, Failure> {
        let mut session = self
            .session(statement)
            .map_err(|error| failure_of(&error))?;
        let insert = async {
            if statement.random.bool() {
                return session.execute(statement.sql, ()).await;
            }
            session.execute("BEGIN", ()).await?;
            let executed = session.execute(statement.sql, ()).await?;
            session.execute("COMMIT", ()).await.map(|_| executed)
        };
        let executed = block_on(insert).map_err(|error| failure_of(&error))?;
        Ok(executed.last_insert_rowid.cast_unsigned())
    }

    fn query(&mut self, statement: &mut Statement<'_>) -> Option<(u64, u64)> {
        let rows = block_on(self.session(statement).ok()?.query(statement.sql, ()));
        Some(two_integers(&rows.ok()?.into_values()[0]))
    }
}
