//! Runs a transaction as a batch or a procedure. Its outcome and its results must be known, unless
//! no leader is found in time.

use std::collections::btree_map::{BTreeMap, Entry};
use std::time::Instant;

use futures_lite::future::block_on;
use ringlite::{AsyncClient, Batch, BatchResult, CODE_CHANGES_DIFFER, Error, ProcedureError};
use ringlite_tests::procedures::{RUN, Texts, may_have_committed};

use super::protocols::{Failure, Plan};

/// One session for each database. They last through all faults.
pub(super) struct Sessions<'a> {
    addresses: &'a [String],
    clients: BTreeMap<&'static str, AsyncClient>,
}

impl<'a> Sessions<'a> {
    pub(super) fn new(addresses: &'a [String]) -> Self {
        let clients = BTreeMap::new();
        Self { addresses, clients }
    }

    fn client(&mut self, database: &'static str) -> Result<&mut AsyncClient, Failure> {
        Ok(match self.clients.entry(database) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let client = block_on(AsyncClient::connect(self.addresses, database));
                entry.insert(client.map_err(|error| Failure::Aborted(error.to_string()))?)
            }
        })
    }

    /// Unless it `commits`, it ends with a statement that lacks its required change.
    pub(super) fn batch(
        &mut self,
        plan: &Plan,
        commits: bool,
        texts: &mut Texts,
    ) -> Result<(), Failure> {
        let mut batch = Batch::new();
        for sql in &plan.statements {
            batch.push_changing(sql.starts_with("INSERT").into(), sql, ());
        }
        if !commits {
            batch.push_changing(1, "DELETE FROM lists WHERE key < 0", ());
        }
        let (client, started_at) = (self.client(plan.database)?, Instant::now());
        match block_on(client.batch(&batch)) {
            Ok(results) => {
                assert!(
                    commits && results.len() == plan.statements.len(),
                    "{plan:?}: {results:?}"
                );
                let text = |result: &BatchResult| result.rows()?.first()?.get(0).ok();
                texts.extend(results.iter().map(text));
                Ok(())
            }
            Err(failed) if failed.error.code() == CODE_CHANGES_DIFFER => {
                assert_eq!(
                    failed.index,
                    Some(plan.statements.len()),
                    "{plan:?}: {failed}"
                );
                Err(Failure::Aborted(failed.to_string()))
            }
            Err(failed) => Err(failure(&failed.error, started_at)),
        }
    }

    /// Unless it `commits`, the procedure returns its results as an error.
    pub(super) fn call(
        &mut self,
        plan: &Plan,
        commits: bool,
        texts: &mut Texts,
    ) -> Result<(), Failure> {
        let (client, started_at) = (self.client(plan.database)?, Instant::now());
        let (results, outcome) =
            match block_on(client.call(RUN, &(plan.statements.clone(), commits))) {
                Ok(results) => (results, Ok(())),
                Err(ProcedureError::Application(results)) => {
                    (results, Err(Failure::Aborted("rejected".into())))
                }
                Err(ProcedureError::Database(error)) => return Err(failure(&error, started_at)),
            };
        assert_eq!(
            (results.len(), outcome.is_ok()),
            (plan.statements.len(), commits)
        );
        *texts = results;
        outcome
    }
}

fn failure(error: &Error, started_at: Instant) -> Failure {
    Failure::new(may_have_committed(error, started_at), error.to_string())
}
