//! A session over dqlite's protocol: turns its responses and failures into a [`Delivery`].

#[cfg(test)]
mod tests;

use std::sync::Arc;

use ringlite_protocol::{CODE_EXPIRED, CODE_NOT_COMMITTED, Trailer};
use ringlite_syntax::statement_text::{may_change_transaction, may_return_written};
use ringlite_types::{Error, Reply, Result, RowLimit, TransactionState, Work, WriteTag};
use ringlite_wire::interrupter::Interrupter;
use ringlite_wire::{Client, ClientError, QueryEnd};

use crate::machine::Delivery;
use crate::scope::sql_of;

/// A connection that another thread can interrupt.
pub(crate) struct WireConnection {
    pub(crate) client: Client,
    pub(crate) interrupter: Arc<Interrupter>,
}

/// What the server has reported about one session.
#[derive(Debug, Default)]
pub(crate) struct WireSession {
    transaction: TransactionState,
    has_ended: bool,
}

impl WireSession {
    pub(crate) fn in_transaction(&self) -> bool {
        self.transaction != TransactionState::None
    }

    /// Whether its connection has been closed.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Runs work. `note` gets the trailer of the response.
    pub(crate) fn run(
        &mut self,
        connection: &mut WireConnection,
        (work, tag): (&Work, Option<WriteTag>),
        note: impl FnOnce(Option<Trailer>),
    ) -> Delivery {
        let (client, sql) = (&mut connection.client, sql_of(work));
        if !client.has_unread_rows() && !client.is_connected() {
            return self.end(client, Delivery::Unsent);
        }
        let unlimited = write_without_row_limit(work);
        let work = unlimited.as_ref().unwrap_or(work);
        let ended = client.run_work(work, tag, &connection.interrupter);
        note(client.trailer());
        // A statement with RETURNING has taken effect when it ends between two rows.
        let reply = match ended {
            Ok(QueryEnd::Whole(reply)) => Ok(reply),
            Ok(QueryEnd::Interrupted) if may_return_written(sql) => match self.in_transaction() {
                // As in SQLite, an interrupted write rolls back its transaction.
                true => return self.end(client, rolled_back(Error::interrupted())),
                false => Err(Error::OutcomeUnknown),
            },
            Ok(QueryEnd::Interrupted) => Err(Error::interrupted()),
            Ok(QueryEnd::TooLarge) => Err(Error::result_too_large()),
            Err(error) => return self.failed(client, sql, &error),
        };
        self.replied(client, sql, reply)
    }

    /// Takes the error of a request that ran the statements `sql`.
    pub(crate) fn failed(
        &mut self,
        client: &mut Client,
        sql: &str,
        error: &ClientError,
    ) -> Delivery {
        if error.ends_session() {
            let delivery = match has_not_run(error) {
                true => Delivery::Unsent,
                false => Delivery::Lost,
            };
            return self.end(client, delivery);
        }
        match reply_of(client, error) {
            // After some rows, these have another code on the wire.
            Err(Error::NotLeader { .. } | Error::NoDatabaseOpened) => {
                self.end(client, Delivery::Unsent)
            }
            reply => self.replied(client, sql, reply),
        }
    }

    /// Takes the result of a request that ran the statements `sql`.
    pub(crate) fn replied(
        &mut self,
        client: &mut Client,
        sql: &str,
        reply: Result<Reply>,
    ) -> Delivery {
        self.track_transaction(client, sql, reply.is_err());
        // The caller takes its transaction to be over.
        if reply == Err(Error::OutcomeUnknown) && self.in_transaction() {
            self.end(client, Delivery::Unsent);
        }
        Delivery::Replied {
            reply,
            transaction: Some(self.transaction),
            report: client.report(),
        }
    }

    fn end(&mut self, client: &mut Client, delivery: Delivery) -> Delivery {
        client.disconnect();
        (self.transaction, self.has_ended) = (TransactionState::None, true);
        delivery
    }

    /// Takes the transaction state from the last response. A dqlite server does not report it, and
    /// is probed if the state may have changed.
    fn track_transaction(&mut self, client: &mut Client, sql: &str, has_failed: bool) {
        let was_open = self.in_transaction();
        self.transaction = match client.reported_transaction() {
            Some(state) => state,
            None if has_failed || may_change_transaction(sql) => {
                match (has_transaction(client), was_open && has_failed) {
                    (false, _) => TransactionState::None,
                    (true, true) => TransactionState::Open,
                    (true, false) => TransactionState::Begun,
                }
            }
            None if was_open => TransactionState::Open,
            None => TransactionState::None,
        };
    }
}

/// The reply to a request whose transaction ends with its connection.
pub(crate) fn rolled_back(error: Error) -> Delivery {
    Delivery::Replied {
        reply: Err(error),
        transaction: Some(TransactionState::None),
        report: None,
    }
}

/// Runs the statements that a new session needs.
pub(crate) fn set_up(
    client: &mut Client,
    statements: &[String],
) -> std::result::Result<(), ClientError> {
    let run = |sql: &String| client.uninterrupted(|client| client.query(sql, &[]).map(drop));
    statements.iter().try_for_each(run)
}

/// Whether an error that ends the session shows that the request had no effect.
pub(crate) fn has_not_run(error: &ClientError) -> bool {
    error.is_not_leader() || matches!(error, ClientError::NotConnected { .. })
}

/// The leader's reply that an error stands for.
fn reply_of(client: &Client, error: &ClientError) -> Result<Reply> {
    match error {
        ClientError::Failure { code, .. } if *code == CODE_NOT_COMMITTED => Ok(Reply::NotCommitted),
        ClientError::Failure { code, .. } if *code == CODE_EXPIRED => Ok(Reply::Expired),
        ClientError::Failure { code, message } => {
            let (code, message) = (*code, message.clone());
            Err(client.typed_error(ClientError::Failure { code, message }))
        }
        error => Err(Error::misuse(
            rusqlite::ffi::SQLITE_ERROR,
            error.to_string(),
        )),
    }
}

/// Probes for an open transaction: SQLite rejects a second BEGIN.
fn has_transaction(client: &mut Client) -> bool {
    client.uninterrupted(|client| match client.execute("BEGIN DEFERRED", &[]) {
        Ok(_) => {
            // If this fails, the connection is lost, and the transaction with it.
            let _ = client.execute("ROLLBACK", &[]);
            false
        }
        Err(error) => !error.ends_session(),
    })
}

/// A write with `RETURNING`, if it has a limit. Only this client would enforce that, and the leader
/// would keep the changes of a statement that is reported as failed.
fn write_without_row_limit(work: &Work) -> Option<Work> {
    match work {
        Work::Query {
            source,
            limit: RowLimit::Whole { .. },
        } if may_return_written(sql_of(work)) => Some(Work::Query {
            source: source.clone(),
            limit: RowLimit::Whole {
                bytes_max: usize::MAX,
            },
        }),
        _ => None,
    }
}
