//! Sessions that a client keeps over several requests, for interactive transactions.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use ringlite_replica::Error;
use ringlite_replica::request::{
    Account, Batch, BatchAnswer, BatchUse, Nanoseconds, Reply, Request, Work,
};

use super::{BatchRunner, Pool, PoolKey, PooledSession};
use crate::failure::{Attempted, Failure};

/// A session on this node's shard. It does not follow the leader. Dropping it rolls back its
/// transaction.
pub struct StreamSession {
    key: PoolKey,
    /// `None` before the first statement.
    open: Option<(PooledSession, Rc<Pool>)>,
    has_state: bool,
}

impl StreamSession {
    /// A session that opens its database, or creates it, with its first statement.
    pub fn new(account: Account, database: &str) -> Self {
        Self {
            key: PoolKey {
                is_interactive: true,
                ..PoolKey::new(account, database)
            },
            open: None,
            has_state: false,
        }
    }

    /// Whether a transaction is open.
    pub fn in_transaction(&self) -> bool {
        (self.open.as_ref()).is_some_and(|((session, _), _)| session.in_transaction())
    }

    /// Whether a new session could replace it: it has no transaction, PRAGMA or temporary table.
    pub fn is_replaceable(&self) -> bool {
        !self.has_state && !self.in_transaction()
    }

    /// Runs a batch of one statement or script, which may leave a transaction open. A failed
    /// statement may have rolled back the transaction, so the caller has to check that.
    ///
    /// # Errors
    /// The session has ended, and its transaction with it. Nothing more may run in it.
    pub async fn run(
        &mut self,
        runner: &BatchRunner,
        mut batch: Batch,
    ) -> Attempted<(BatchAnswer, Nanoseconds)> {
        let _running = match batch.usage {
            BatchUse::Query | BatchUse::Check => None,
            _ => Some(runner.begin_write(&self.key.database)?),
        };
        batch.keeps_transaction = true;
        let was_replaceable = self.is_replaceable();
        loop {
            batch.resets_counts = self.open.is_none();
            let is_new = self.open(runner).await?;
            let Some(((session, _), _)) = &self.open else {
                unreachable!("it was just opened");
            };
            runner.shard(&self.key.database)?;
            let request = Request::Sql(Work::Batch(batch.clone()));
            let reply = session.send_tracked(session.new_request_id(), request);
            let error = match reply.wait().await {
                Ok(Reply::Batch {
                    mut answers,
                    has_state,
                }) => {
                    self.has_state = has_state;
                    return Ok(answers.swap_remove(0));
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
                    (self.open, self.has_state) = (None, false);
                }
                Error::NoDatabaseOpened => return Err(Failure::NotExecuted),
                Error::Sqlite { .. } | Error::Misuse { .. } | Error::Busy { .. } => {
                    return Ok((BatchAnswer::Failed(error), 0));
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
        let pool = runner.pool(self.key.clone());
        let idle = pool.next.try_recv().ok();
        let is_new = idle.is_none();
        let session = match idle {
            Some((session, _)) => session,
            None => {
                let has_created = Cell::default();
                let grown = Box::pin(runner.grow(&pool, &self.key, &has_created));
                grown.await.map_err(Failure::of_open)?
            }
        };
        self.open = Some((session, pool));
        Ok(is_new)
    }

    /// Ends the session between two statements, and lets a later one reuse its connection.
    pub fn close(mut self) {
        if self.is_replaceable()
            && let Some((session, pool)) = self.open.take()
        {
            pool.put_back(session, Instant::now());
        }
    }
}
