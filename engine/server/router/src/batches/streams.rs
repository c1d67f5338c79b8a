//! Sessions that a client keeps over several requests, for interactive transactions.

use std::cell::Cell;
use std::sync::Arc;

use ringlite_replica::request::Request;
use ringlite_session::machine::{Attempted, Failure};
use ringlite_types::{Account, Batch, BatchUse, Error, Reply, SessionCounts, Work};

use super::{BatchResults, BatchRunner, Pool, PoolKey};
use crate::local_session::LocalSession;

/// A session on this node's shard. It does not follow the leader. Dropping it rolls back its
/// transaction.
pub struct StreamSession {
    key: PoolKey,
    /// `None` before the first statement.
    open: Option<(LocalSession, Arc<Pool>)>,
    has_state: bool,
    /// As of the last batch that has returned its results.
    counts: SessionCounts,
    /// Whether the open session has taken them over. Until then it has those of another client.
    has_sent_counts: bool,
}

impl StreamSession {
    /// A session that opens its database, or creates it, with its first statement. It continues
    /// from the `counts` of the session that it replaces.
    pub fn new(account: Account, database: &str, counts: SessionCounts) -> Self {
        Self {
            key: PoolKey {
                is_interactive: true,
                ..PoolKey::new(account, database)
            },
            open: None,
            has_state: false,
            counts,
            has_sent_counts: false,
        }
    }

    /// Whether a transaction is open.
    pub fn in_transaction(&self) -> bool {
        (self.open.as_ref()).is_some_and(|(session, _)| session.in_transaction())
    }

    /// Its `last_insert_rowid()`, `changes()` and `total_changes()`.
    pub fn counts(&self) -> SessionCounts {
        self.counts
    }

    /// Whether a new session with its counts could replace it: it has no transaction, PRAGMA or
    /// temporary table.
    pub fn is_replaceable(&self) -> bool {
        !self.has_state && !self.in_transaction()
    }

    /// Runs a batch, which may leave a transaction open. The inner error is one that has ended the
    /// whole batch, such as a timeout. Any error may have rolled back the transaction, so the
    /// caller has to check that.
    ///
    /// # Errors
    /// The session has ended, and its transaction with it. Nothing more may run in it.
    pub async fn run(
        &mut self,
        runner: &BatchRunner,
        mut batch: Batch,
    ) -> Attempted<Result<BatchResults, Error>> {
        let _running = match batch.usage {
            BatchUse::Query | BatchUse::Check => None,
            _ => Some(runner.begin_write(&self.key.database)?),
        };
        batch.keeps_transaction = true;
        let was_replaceable = self.is_replaceable();
        loop {
            batch.counts = (!self.has_sent_counts).then(|| Box::new(self.counts));
            let is_new = self.open(runner).await?;
            let Some((session, _)) = &self.open else {
                unreachable!("it was just opened");
            };
            runner.shard(&self.key.database)?;
            let request = Request::Sql(Work::Batch(batch.clone()));
            let error = match runner.call(session, &self.key.database, request).await {
                Ok(Reply::Batch {
                    answers,
                    has_state,
                    counts,
                }) => {
                    (self.has_state, self.counts, self.has_sent_counts) = (has_state, counts, true);
                    return Ok(Ok(answers));
                }
                Ok(other) => unreachable!("a batch has the reply {other:?}"),
                Err(error) => error,
            };
            // The reply does not say what a failed batch has left.
            self.has_state |= !matches!(error, Error::Busy { .. });
            match error {
                // The node has lost and regained leadership, or the database was replaced.
                Error::NoDatabaseOpened | Error::DatabaseGone { .. }
                    if was_replaceable && !is_new =>
                {
                    (self.open, self.has_state, self.has_sent_counts) = (None, false, false);
                }
                Error::NoDatabaseOpened => return Err(Failure::NotExecuted),
                Error::Sqlite { .. } | Error::Misuse { .. } | Error::Busy { .. } => {
                    return Ok(Err(error));
                }
                error => return Err(error.into()),
            }
        }
    }

    /// Takes a session from the pool if it has none. Returns whether it has opened a new one.
    async fn open(&mut self, runner: &BatchRunner) -> Attempted<bool> {
        if self.open.is_some() {
            return Ok(false);
        }
        let taken = runner.take_session(&self.key, &Cell::default()).await;
        let (session, pool, is_new) = taken.map_err(Failure::of_open)?;
        self.open = Some((session, pool));
        Ok(is_new)
    }

    /// Ends the session between two statements, and lets a later one reuse it.
    pub fn close(mut self) {
        if self.is_replaceable()
            && let Some((session, pool)) = self.open.take()
        {
            pool.put_back(session);
        }
    }
}
