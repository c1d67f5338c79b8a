//! The shell's session. Its caller makes each request itself, so that it can stream the rows, and
//! reconnects after [`RequestFailure::NotExecuted`].

use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_client::{Client, ClientError};
use ringlite_replica::Error;
use ringlite_replica::request::{Reply, Work};
use ringlite_replica::rows::Value;
use ringlite_replica::writes::WriteIds;
use ringlite_sql::settings::Settings;

use crate::calls::{Calls, Outgoing, Transport};
use crate::machine::{
    AfterLoss, Attempted, Call, ClientMachine, Delivery, Destination, Environment, Failure, Retry,
    WriteId, reads_counts,
};
use crate::scope::{Scope, sql_of};
use crate::wire_session::{WireSession, set_up};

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

/// A session that keeps its PRAGMAs when its client reconnects.
pub struct ClientSession {
    calls: Calls,
    wire: WireSession,
    /// Counts the client's connections.
    generation: u64,
    /// Whether the PRAGMAs have been restored on the current one.
    is_set_up: bool,
    /// Whether `last_insert_rowid()` was lost, and has not been read since.
    doubts_rowid: bool,
}

impl Default for ClientSession {
    fn default() -> Self {
        Self {
            calls: Calls::new(Settings::NONE, AfterLoss::Autocommit),
            wire: WireSession::default(),
            generation: 0,
            is_set_up: false,
            doubts_rowid: false,
        }
    }
}

impl ClientSession {
    /// Connects to the current leader.
    ///
    /// # Errors
    /// Those of [`Client::reconnect`].
    pub fn reconnect(&mut self, client: &mut Client) -> Result<(), ClientError> {
        (self.wire, self.is_set_up) = (WireSession::default(), false);
        self.generation += 1;
        self.doubts_rowid = (self.calls).with(|machine| machine.lacks_rowid(self.session()));
        client.reconnect()
    }

    /// Whether a transaction is open.
    pub fn in_transaction(&self) -> bool {
        self.calls.in_transaction(|| self.wire.in_transaction())
    }

    /// Announces writes that the next [`ClientSession::run`] sends without naming them.
    ///
    /// # Errors
    /// They need a temporary table or a count of an earlier connection, or the connection fails.
    pub fn declare_writes(&mut self, client: &mut Client, sql: &str) -> Result<(), RequestFailure> {
        self.check_rowid(client, sql)?;
        let declared = (self.calls).with(|machine| machine.declare_writes(self.session(), sql));
        declared.map_err(|error| RequestFailure::Failed(rejection(&error)))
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
        self.check_rowid(client, sql)?;
        self.attempt(client, sql, send)
    }

    /// Whether a statement may use a `last_insert_rowid()` that was lost. It then needs its own
    /// request, because the INSERTs before it in a script would seem to set the value.
    pub fn may_use_lost_rowid(&self, sql: &str) -> bool {
        self.doubts_rowid && reads_counts(sql)
    }

    fn session(&self) -> Destination {
        Destination::Remote(self.generation)
    }

    /// Not every INSERT sets the rowid, and the response to a query does not tell. So after a loss,
    /// this asks for the value before the first statement that may use it.
    fn check_rowid(&mut self, client: &mut Client, sql: &str) -> Result<(), RequestFailure> {
        const QUERY: &str = "SELECT last_insert_rowid()";
        let is_lost = |machine: &mut ClientMachine| machine.lacks_rowid(self.session());
        if !self.may_use_lost_rowid(sql) || self.calls.with(is_lost) {
            return Ok(());
        }
        let found = self.attempt(client, QUERY, |client| client.query(QUERY, &[]))?;
        self.doubts_rowid = found.rows == [[Value::Integer(0)]];
        if self.doubts_rowid {
            self.calls.with(ClientMachine::lose_rowid);
        }
        Ok(())
    }

    fn attempt<T>(
        &mut self,
        client: &mut Client,
        sql: &str,
        send: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, RequestFailure> {
        let (was_open, work) = (self.in_transaction(), Work::execute(sql, Vec::new()));
        let mut attempt = OneAttempt {
            client,
            session: self.session(),
            wire: &mut self.wire,
            is_set_up: &mut self.is_set_up,
            send: Some(send),
            response: None,
        };
        let call = Call::new(&work, false).with_retry(Retry::new(Duration::ZERO, WriteId::None));
        let result = block_on(self.calls.run(&mut attempt, &work, call));
        let error = match (attempt.response, &result) {
            (Some(Ok(response)), _) => return Ok(response),
            (Some(Err(error)), _) => error,
            (None, Err(error @ Error::Misuse { .. })) => rejection(error),
            (None, _) => ClientError::NotConnected {
                address: client.address().to_owned(),
            },
        };
        Err(match result {
            Err(Error::OutcomeUnknown) => RequestFailure::Unknown(error),
            _ if was_open && !self.in_transaction() => RequestFailure::RolledBack(error),
            Err(Error::NotLeader { .. }) => RequestFailure::NotExecuted(error),
            _ => RequestFailure::Failed(error),
        })
    }
}

/// An error of the machine itself.
fn rejection(error: &Error) -> ClientError {
    ClientError::Failure {
        code: error.code().unsigned_abs().into(),
        message: error.to_string(),
    }
}

/// The transport of one request.
struct OneAttempt<'a, Send, T> {
    client: &'a mut Client,
    wire: &'a mut WireSession,
    session: Destination,
    is_set_up: &'a mut bool,
    send: Option<Send>,
    response: Option<Result<T, ClientError>>,
}

impl<Send, T> Environment for OneAttempt<'_, Send, T> {
    fn session(&mut self, _: &Settings) -> Option<Destination> {
        (*self.is_set_up && self.send.is_some()).then_some(self.session)
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

impl<Send, T> Transport for OneAttempt<'_, Send, T>
where
    Send: FnOnce(&mut Client) -> Result<T, ClientError>,
{
    fn write_ids(&self) -> Option<&WriteIds> {
        None
    }

    async fn connect(&mut self, settings: &Settings) -> Attempted<()> {
        if self.send.is_none() {
            return Err(Failure::NotExecuted);
        }
        match set_up(self.client, &Scope::default().setup(settings)) {
            Ok(()) => *self.is_set_up = true,
            Err(error) if error.ends_session() => return Err(Failure::NotExecuted),
            Err(error) => {
                let failure = Error::misuse(rusqlite::ffi::SQLITE_ERROR, error.to_string());
                self.response = Some(Err(error));
                return Err(Failure::OpenFailed(failure));
            }
        }
        Ok(())
    }

    async fn send(&mut self, request: Outgoing<'_>) -> Delivery {
        let (client, sql) = (&mut *self.client, sql_of(request.work));
        if request.dispatch.instead.is_some() {
            return match client.uninterrupted(|client| client.query(sql, &[])) {
                Ok(rows) => self.wire.replied(client, sql, Ok(Reply::Rows(rows))),
                Err(error) => self.wire.failed(client, sql, &error, false),
            };
        }
        let is_usable = request.dispatch.to == self.session && client.is_connected();
        let Some(send) = self.send.take().filter(|_| is_usable) else {
            return Delivery::Unsent;
        };
        match self.response.insert(send(client)) {
            Ok(_) => self.wire.replied(client, sql, Ok(Reply::Done)),
            Err(error) => self.wire.failed(client, sql, error, false),
        }
    }

    async fn pause(&self, _: Duration) {}
}
