//! The shell's session. Its caller makes each request itself, so that it can stream the rows, and
//! reconnects after [`RequestFailure::NotExecuted`].

use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_types::pragmas::Settings;
use ringlite_types::{CODE_STATE_LOST, Error, Reply, Work, WriteIds};
use ringlite_wire::{Client, ClientError};

use crate::calls::{Calls, Outgoing, Transport};
use crate::machine::{
    AfterLoss, Attempted, Call, Carryover, Delivery, Destination, Environment, Failure, Retry,
    WriteId,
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

/// A session that keeps its PRAGMAs and counts when its client reconnects.
pub struct ClientSession {
    calls: Calls,
    wire: WireSession,
    /// Counts the client's connections.
    generation: u64,
    /// Whether they have been restored on the current one.
    is_set_up: bool,
    /// Whether its requests are reads at a weak level, which run in no session on the server.
    is_stateless: bool,
}

impl Default for ClientSession {
    fn default() -> Self {
        Self {
            calls: Calls::new(Settings::NONE, AfterLoss::Autocommit),
            wire: WireSession::default(),
            generation: 0,
            is_set_up: false,
            is_stateless: false,
        }
    }
}

impl ClientSession {
    /// For reads at a level below `linearizable`.
    pub fn stateless() -> Self {
        Self {
            is_stateless: true,
            ..Self::default()
        }
    }

    /// Connects to the current leader.
    ///
    /// # Errors
    /// Those of [`Client::reconnect`].
    pub fn reconnect(&mut self, client: &mut Client) -> Result<(), ClientError> {
        (self.wire, self.is_set_up) = (WireSession::default(), false);
        self.generation += 1;
        client.reconnect()
    }

    /// Whether a transaction is open.
    pub fn in_transaction(&self) -> bool {
        self.calls.in_transaction(|| self.wire.in_transaction())
    }

    /// See [`NodeSession::reset`](crate::NodeSession::reset).
    pub fn reset(&mut self, client: &mut Client) {
        self.calls.reset(|| client.disconnect());
        self.wire = WireSession::default();
    }

    /// Whether a statement reads counts that the session may not have. [`ClientSession::run`] then
    /// needs its text.
    pub fn doubts_counts(&self, sql: &str) -> bool {
        self.calls.with(|machine| machine.doubts_counts(sql))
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
        if self.is_stateless {
            return send(client).map_err(|error| match error.ends_session() {
                true => RequestFailure::NotExecuted(error),
                false => RequestFailure::Failed(error),
            });
        }
        let (was_open, work) = (self.in_transaction(), Work::execute(sql, Vec::new()));
        let mut attempt = OneAttempt {
            client,
            session: Destination::Remote(self.generation),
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
    let advice = match error.code() {
        CODE_STATE_LOST => " (.reset resets the session)",
        _ => "",
    };
    ClientError::Failure {
        code: error.code().unsigned_abs().into(),
        message: format!("{error}{advice}"),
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
    fn session(&mut self, _: &Carryover) -> Option<Destination> {
        (*self.is_set_up && self.send.is_some()).then_some(self.session)
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn can_mark(&self) -> bool {
        false
    }
}

impl<Send, T> Transport for OneAttempt<'_, Send, T>
where
    Send: FnOnce(&mut Client) -> Result<T, ClientError>,
{
    fn write_ids(&self) -> Option<&WriteIds> {
        None
    }

    async fn connect(&mut self, carryover: &Carryover) -> Attempted<()> {
        if self.send.is_none() {
            return Err(Failure::NotExecuted);
        }
        match set_up(self.client, &Scope::default().setup(carryover)) {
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
                Err(error) => self.wire.failed(client, sql, &error),
            };
        }
        let is_usable = request.dispatch.to == self.session && client.is_connected();
        let Some(send) = self.send.take().filter(|_| is_usable) else {
            return Delivery::Unsent;
        };
        match self.response.insert(send(client)) {
            Ok(_) => self.wire.replied(client, sql, Ok(Reply::Done)),
            Err(error) => self.wire.failed(client, sql, error),
        }
    }

    async fn pause(&self, _: Duration) {}
}
