//! dqlite's protocol, through the Rust client.

use std::collections::BTreeMap;

use ringlite::{Client, ClientError};

use super::{FrontEnd, Statement, two_integers};
use crate::soak::ledger::Failure;

/// The connection to each database.
#[derive(Default)]
pub(super) struct Dqlite(BTreeMap<&'static str, Client>);

impl Dqlite {
    /// An error closes the connection, which rolls its transaction back.
    fn with_client<T>(
        &mut self,
        statement: &Statement<'_>,
        work: impl FnOnce(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let open = || statement.world.access.open("app", statement.database);
        let client = self.0.remove(statement.database).map_or_else(open, Ok);
        let mut client = client.map_err(|error| uncommitted(&error))?;
        let result = work(&mut client)?;
        self.0.insert(statement.database, client);
        Ok(result)
    }
}

impl FrontEnd for Dqlite {
    fn insert(&mut self, statement: &mut Statement<'_>) -> Result<u64, Failure> {
        let is_interactive = statement.random.bool();
        let executed = self.with_client(statement, |client| {
            let mut run = |sql, failure: fn(&ClientError) -> Failure| {
                client.execute(sql, &[]).map_err(|error| failure(&error))
            };
            if !is_interactive {
                return run(statement.sql, failed_commit);
            }
            run("BEGIN", uncommitted)?;
            let executed = run(statement.sql, uncommitted)?;
            run("COMMIT", failed_commit).map(|_| executed)
        });
        Ok(executed?.last_insert_rowid.cast_unsigned())
    }

    fn query(&mut self, statement: &mut Statement<'_>) -> Option<(u64, u64)> {
        let batch = self.with_client(statement, |client| {
            let batch = client.query(statement.sql, &[]);
            batch.map_err(|error| uncommitted(&error))
        });
        Some(two_integers(&batch.ok()?.rows[0]))
    }
}

fn uncommitted(error: &ClientError) -> Failure {
    Failure::Rejected(error.to_string())
}

fn failed_commit(error: &ClientError) -> Failure {
    if error.is_outcome_unknown() || error.is_connection_lost() {
        Failure::Unknown(error.to_string())
    } else {
        uncommitted(error)
    }
}
