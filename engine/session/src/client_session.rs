//! A session over a network connection: tracks its transaction, restores its settings on a new
//! connection, and decides what a failed request means.
//!
//! | a request gets | in a transaction | outside one |
//! |---|---|---|
//! | an error of SQLite | failed, or rolled back | failed |
//! | "not leader" | rolled back | not executed |
//! | no response, or "outcome unknown" | rolled back | not executed |
//!
//! The last case is unknown instead if the request may have committed.

use std::sync::Arc;

use ringlite_client::interrupter::Interrupter;
use ringlite_client::{Client, ClientError, QueryEnd};
use ringlite_protocol::{CODE_EXPIRED, CODE_NOT_COMMITTED, Trailer};
use ringlite_replica::Error;
use ringlite_replica::request::{Reply, TransactionState, Work, WriteTag};
use ringlite_syntax::statement_text::{may_change_transaction, may_commit, may_return_written};

use crate::scope::{Scope, sql_of};

/// A connection that another thread can interrupt.
pub(crate) struct PooledConnection {
    pub(crate) client: Client,
    pub(crate) interrupter: Arc<Interrupter>,
}

/// Why a request has no result.
#[derive(Debug)]
pub enum RequestFailure {
    /// It had no effect, and can be sent to the next leader.
    NotExecuted(ClientError),
    /// The server rejected it.
    Failed(ClientError),
    /// The transaction that it was part of is gone.
    RolledBack(ClientError),
    /// It may have committed.
    Unknown(ClientError),
}

impl RequestFailure {
    /// Classifies the error of a request outside a transaction.
    pub(crate) fn of(error: ClientError, may_commit: bool) -> Self {
        if !error.ends_session() {
            return Self::Failed(error);
        }
        let is_rejected =
            error.is_not_leader() || matches!(error, ClientError::NotConnected { .. });
        match may_commit && !is_rejected {
            true => Self::Unknown(error),
            false => Self::NotExecuted(error),
        }
    }
}

/// What the client knows about its session on the server.
#[derive(Debug, Default)]
pub struct ClientSession {
    scope: Arc<Scope>,
    transaction: TransactionState,
    /// Whether the scope has been restored in the server's current session.
    is_set_up: bool,
}

impl ClientSession {
    pub(crate) fn new(scope: Arc<Scope>) -> Self {
        Self {
            scope,
            ..Self::default()
        }
    }

    /// Connects to the current leader. The session keeps its settings.
    ///
    /// # Errors
    /// Those of [`Client::reconnect`].
    pub fn reconnect(&mut self, client: &mut Client) -> Result<(), ClientError> {
        self.is_set_up = false;
        client.reconnect()
    }

    /// Checks the connection, and restores the scope if the server's session is new.
    pub(crate) fn set_up(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let not_connected = |client: &Client| ClientError::NotConnected {
            address: client.address().to_owned(),
        };
        if !client.has_unread_rows() && !client.is_connected() {
            return Err(not_connected(client));
        }
        if !self.is_set_up {
            for sql in self.scope.setup() {
                match client.uninterrupted(|client| client.query(&sql, &[])) {
                    // The caller's request was not sent.
                    Err(error) if error.ends_session() => return Err(not_connected(client)),
                    restored => drop(restored?),
                }
            }
            self.is_set_up = true;
        }
        Ok(())
    }

    /// Whether a transaction is open. A session for one transaction always counts as in it.
    pub fn in_transaction(&self) -> bool {
        self.scope.options.is_transaction || self.transaction != TransactionState::None
    }

    /// Whether the last request began the open transaction.
    pub(crate) fn has_just_begun(&self) -> bool {
        self.transaction == TransactionState::Begun
    }

    /// Calls `send`, which runs the statements `sql` on `client`.
    ///
    /// # Errors
    /// The error of `send`, with its meaning for the request.
    pub fn run<T>(
        &mut self,
        client: &mut Client,
        sql: &str,
        send: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, RequestFailure> {
        let was_open = self.in_transaction();
        let error = match self.set_up(client).and_then(|()| send(client)) {
            Ok(response) => {
                self.track_transaction(client, sql, false);
                self.scope.settings.note_success(sql);
                return Ok(response);
            }
            Err(error) => error,
        };
        if error.ends_session() {
            client.disconnect();
            self.transaction = TransactionState::None;
            self.is_set_up = false;
        } else {
            self.track_transaction(client, sql, true);
            if let Some(probe) = self.scope.settings.note_failure(sql)
                && let Ok(batch) = client.uninterrupted(|client| client.query(&probe.sql, &[]))
            {
                self.scope.settings.note_probed(&probe, &batch.rows);
            }
        }
        Err(match RequestFailure::of(error, may_commit(sql, was_open)) {
            RequestFailure::NotExecuted(error) if was_open => RequestFailure::RolledBack(error),
            RequestFailure::Failed(error) if was_open && !self.in_transaction() => {
                RequestFailure::RolledBack(error)
            }
            failure => failure,
        })
    }

    /// Runs work, and returns the leader's reply. The outer error ends the session. `note` gets the
    /// trailer of the response, and whether the request has succeeded.
    pub(crate) fn run_work(
        &mut self,
        connection: &mut PooledConnection,
        work: &Work,
        tag: Option<WriteTag>,
        note: impl FnOnce(Option<Trailer>, bool),
    ) -> Result<Result<Reply, Error>, RequestFailure> {
        let (sql, mut typed) = (sql_of(work), None);
        let ended = self.run(&mut connection.client, sql, |client| {
            let ended = client.run_work(work, tag, &connection.interrupter);
            note(client.take_trailer(), ended.is_ok());
            // Now, because the requests that follow a failure replace the client's last error.
            typed = (ended.as_ref().err()).and_then(|error| reply_of(client, error));
            ended
        });
        // A statement with RETURNING has committed when it ends between two rows.
        Ok(match (ended, typed) {
            (Ok(QueryEnd::Whole(reply)), _) => Ok(reply),
            (Ok(QueryEnd::Interrupted), _) if may_return_written(sql) => Err(Error::OutcomeUnknown),
            (Ok(QueryEnd::Interrupted), _) => Err(Error::interrupted()),
            (Ok(QueryEnd::TooLarge), _) if may_return_written(sql) => {
                Err(Error::returned_too_much())
            }
            (Ok(QueryEnd::TooLarge), _) => Err(Error::result_too_large()),
            (Err(_), Some(reply)) => reply,
            (Err(failure), None) => return Err(failure),
        })
    }

    /// Takes the transaction state from the last response. An older server does not report it, and
    /// is probed if the state may have changed.
    fn track_transaction(&mut self, client: &mut Client, sql: &str, has_failed: bool) {
        if self.scope.options.is_transaction {
            return;
        }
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

/// The leader's reply that an error stands for. `None` if the session has ended.
fn reply_of(client: &Client, error: &ClientError) -> Option<Result<Reply, Error>> {
    if error.ends_session() {
        return None;
    }
    Some(match error {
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
    })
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
