//! Statements on a connection that follows the leader.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringlite_protocol::read_level::ReadLevel;
use ringlite_router::{ClientSession, RequestFailure};
use ringlite_syntax::statement_text::may_return_written;
use ringlite_types::{CODE_STATE_LOST, RowBatch, Value};
use ringlite_wire::interrupter::Interrupter;
use ringlite_wire::{Client, ClientError};
use signal_hook::consts::SIGINT;
use signal_hook::iterator::Signals;

use crate::INTERRUPTED_STATUS;
use crate::output::Format;
use crate::results::{ResultPrinter, Style};

/// How often a statement that surely did not run is sent to the next leader.
const ATTEMPTS_MAX: usize = 4;

/// Why a statement has not done what it should.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StatementError {
    /// The statement failed. It has changed nothing.
    #[error(transparent)]
    Failed(ClientError),
    /// The transaction that it was in is gone.
    #[error("the transaction was rolled back{advice} ({0})", advice = advice_after_rollback(.0))]
    RolledBack(#[source] ClientError),
    /// The statement may have been committed, or not.
    #[error(
        "the connection was lost while the statement ran: its outcome is unknown, check the data \
         before running it again ({0})"
    )]
    OutcomeUnknown(#[source] ClientError),
    /// Rows had been printed when the connection was lost.
    #[error("the connection was lost while receiving the result: it is incomplete ({0})")]
    Incomplete(#[source] ClientError),
    /// A statement that writes and returns rows was interrupted when it had written everything.
    #[error("interrupted while receiving the result: the statement's changes remain in effect")]
    InterruptedWithinRows,
    /// Ctrl-c has come between two statements.
    #[error("interrupted")]
    Stopped,
    /// The result cannot be printed.
    #[error("cannot write the result: {0}")]
    Output(#[source] io::Error),
}

impl From<RequestFailure> for StatementError {
    fn from(failure: RequestFailure) -> Self {
        match failure {
            RequestFailure::NotExecuted(error) | RequestFailure::Failed(error) => {
                Self::Failed(error)
            }
            RequestFailure::RolledBack(error) => Self::RolledBack(error),
            RequestFailure::Unknown(error) => Self::OutcomeUnknown(error),
        }
    }
}

/// What a statement has printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Printed {
    /// Whether it has columns.
    pub(super) has_columns: bool,
    /// How many rows there were.
    pub(super) row_count: u64,
}

/// Whether ctrl-c has come since the last line was typed.
#[derive(Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Returns whether it was asked before.
    pub(super) fn set(&self, is_asked: bool) -> bool {
        self.0.swap(is_asked, Ordering::Relaxed)
    }

    pub(crate) fn check(&self) -> Result<(), StatementError> {
        match self.0.load(Ordering::Relaxed) {
            true => Err(StatementError::Stopped),
            false => Ok(()),
        }
    }

    /// Returns a test for a Ctrl-C after this call. An earlier one must not cancel the cleanup.
    fn watch(&self) -> impl Fn() -> bool + Send + use<> {
        let (stop, was_set) = (self.clone(), self.check().is_err());
        move || !was_set && stop.check().is_err()
    }
}

/// A session at the leader, and how it prints.
pub(crate) struct Session {
    client: Client,
    state: ClientSession,
    /// Stops the statement that runs, from another thread.
    pub(super) interrupter: Arc<Interrupter>,
    /// How results are printed.
    pub(super) style: Style,
    /// Ends work of many statements before its next one.
    pub(crate) stop: Stop,
    /// At a level below `linearizable`: the level and the database.
    reads: Option<(ReadLevel, String)>,
}

impl Session {
    pub(crate) fn new(client: Client, format: Format) -> Self {
        Self {
            client,
            state: ClientSession::default(),
            interrupter: Arc::default(),
            style: format.into(),
            stop: Stop::default(),
            reads: None,
        }
    }

    /// A session that only reads, at a level below `linearizable`.
    pub(super) fn reading(
        client: Client,
        format: Format,
        level: ReadLevel,
        database: &str,
    ) -> Self {
        Self {
            reads: Some((level, database.to_owned())),
            state: ClientSession::stateless(),
            ..Self::new(client, format)
        }
    }

    /// From now on ctrl-c stops the statement or the command that runs. If that does not stop, the
    /// next one ends the program.
    pub(crate) fn stop_on_interrupt(&self) -> io::Result<()> {
        let (interrupter, stop) = (Arc::clone(&self.interrupter), self.stop.clone());
        let mut signals = Signals::new([SIGINT])?;
        std::thread::spawn(move || {
            for _ in signals.forever() {
                let was_asked = stop.set(true);
                if !interrupter.interrupt() && was_asked {
                    std::process::exit(INTERRUPTED_STATUS);
                }
            }
        });
        Ok(())
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.state.in_transaction()
    }

    pub(super) fn address(&self) -> &str {
        self.client.address()
    }

    /// Runs a statement and prints its rows. If nothing of it was done, it goes to the next leader.
    pub(crate) fn run(
        &mut self,
        sql: &str,
        out: &mut impl Write,
    ) -> Result<Printed, StatementError> {
        self.run_with(sql, &[], out)
    }

    /// [`Session::run`] with parameters, which reads below `linearizable` do not take.
    pub(super) fn run_with(
        &mut self,
        sql: &str,
        parameters: &[Value],
        out: &mut impl Write,
    ) -> Result<Printed, StatementError> {
        let mut attempts_left = ATTEMPTS_MAX;
        loop {
            let mut printer = ResultPrinter::new(&mut *out, &self.style);
            let mut written = Ok(());
            let (reads, interrupter) = (&self.reads, &self.interrupter);
            let is_stopped = self.stop.watch();
            let ran = self.state.run(&mut self.client, sql, |client| match reads {
                Some((level, database)) => {
                    let read = |client: &mut Client| client.query_at(*level, database, sql);
                    written = printer.print(&client.cancellable(interrupter, is_stopped, read)?);
                    Ok(())
                }
                None => {
                    client.query_each_until(interrupter, is_stopped, sql, parameters, |batch| {
                        written = printer.print(&batch);
                        match written {
                            Ok(()) => ControlFlow::Continue(()),
                            Err(_) => ControlFlow::Break(()),
                        }
                    })
                }
            });
            if !matches!(ran, Err(RequestFailure::RolledBack(_))) {
                written.map_err(StatementError::Output)?;
            }
            let has_columns = printer.has_started();
            let row_count = printer.row_count();
            let error = match ran {
                Ok(()) => {
                    return Ok(Printed {
                        has_columns,
                        row_count,
                    });
                }
                Err(RequestFailure::NotExecuted(error)) => error,
                Err(RequestFailure::Failed(error))
                    if has_columns && is_interrupt(&error) && may_return_written(sql) =>
                {
                    return Err(StatementError::InterruptedWithinRows);
                }
                Err(failure) => return Err(failure.into()),
            };
            if has_columns {
                return Err(StatementError::Incomplete(error));
            }
            attempts_left -= 1;
            // At this level it is about this node, and no other one is asked.
            let is_local = matches!(self.reads, Some((ReadLevel::Local { .. }, _)));
            let was_asked = !matches!(error, ClientError::NotConnected { .. });
            if attempts_left == 0 || (is_local && was_asked) {
                return Err(StatementError::Failed(error));
            }
            self.reconnect()?;
        }
    }

    /// Runs a statement whose rows nobody wants.
    pub(crate) fn execute(&mut self, sql: &str) -> Result<(), StatementError> {
        self.run(sql, &mut io::sink()).map(drop)
    }

    /// Ends the open transaction after a failure, which is what is told. If this fails too, the
    /// session is lost, and the transaction with it.
    pub(crate) fn roll_back(&mut self) {
        if self.in_transaction() {
            drop(self.execute("ROLLBACK"));
        }
    }

    pub(super) fn reconnect(&mut self) -> Result<(), StatementError> {
        let reconnected = self.state.reconnect(&mut self.client);
        reconnected.map_err(StatementError::Failed)
    }

    /// Whether statements can only read, each by itself.
    pub(super) fn only_reads(&self) -> bool {
        self.reads.is_some()
    }

    /// The rows of a query that changes nothing, as fresh as the session reads.
    pub(crate) fn rows(&mut self, sql: &str) -> Result<RowBatch, StatementError> {
        match self.reads.clone() {
            Some((level, database)) => self.ask(|client| client.query_at(level, &database, sql)),
            None => self.ask_with_text(sql, |client| client.query(sql, &[])),
        }
    }

    /// Asks something that changes nothing, again if the session was lost.
    pub(super) fn ask<T>(
        &mut self,
        question: impl Fn(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, StatementError> {
        self.ask_with_text("", question)
    }

    fn ask_with_text<T>(
        &mut self,
        sql: &str,
        question: impl Fn(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, StatementError> {
        match self.state.run(&mut self.client, sql, &question) {
            Err(RequestFailure::NotExecuted(_)) => {
                self.reconnect()?;
                Ok(self.state.run(&mut self.client, sql, question)?)
            }
            answer => answer.map_err(StatementError::from),
        }
    }

    /// See [`ClientSession::doubts_counts`].
    pub(super) fn doubts_counts(&self, sql: &str) -> bool {
        self.state.doubts_counts(sql)
    }

    /// Starts a new session with the same PRAGMAs.
    pub(super) fn reset(&mut self) -> Result<(), StatementError> {
        self.state.reset(&mut self.client);
        self.reconnect()
    }

    /// Asks something that is part of a transaction: if the session is lost, so is that.
    pub(crate) fn ask_once<T>(
        &mut self,
        question: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, StatementError> {
        self.state
            .run(&mut self.client, "", question)
            .map_err(StatementError::from)
    }

    /// [`Session::ask_once`] for a write of a longer operation, which Ctrl-C cancels or prevents.
    pub(crate) fn ask_until_stopped<T>(
        &mut self,
        request: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, StatementError> {
        let (interrupter, is_stopped) = (Arc::clone(&self.interrupter), self.stop.watch());
        self.stop.check()?;
        self.ask_once(|client| client.cancellable(&interrupter, is_stopped, request))
    }
}

impl StatementError {
    /// Whether SQLite has refused a statement, and its transaction goes on.
    pub(crate) fn is_of_statement(&self) -> bool {
        matches!(self, Self::Failed(error) if !is_interrupt(error) && !is_loss(error))
    }
}

/// For a request whose failure does not matter, unless it reports the loss of the transaction. That
/// is reported only once, and the user's next statement would autocommit.
pub(crate) fn unless_rolled_back<T>(
    result: Result<T, StatementError>,
) -> Result<Option<T>, StatementError> {
    match result {
        Err(loss @ StatementError::RolledBack(_)) => Err(loss),
        result => Ok(result.ok()),
    }
}

/// A transaction that has violated a constraint would do so again.
fn advice_after_rollback(cause: &ClientError) -> &'static str {
    let constraint = rusqlite::ffi::SQLITE_CONSTRAINT as u64;
    match cause {
        ClientError::Failure { code, .. } if code & 0xff == constraint => "",
        _ => ", start it again",
    }
}

/// Whether the statement has not run, because state of an earlier session is lost.
fn is_loss(error: &ClientError) -> bool {
    let codes = [rusqlite::ffi::SQLITE_ABORT, CODE_STATE_LOST].map(|code| code as u64);
    matches!(error, ClientError::Failure { code, .. } if codes.contains(code))
}

fn is_interrupt(error: &ClientError) -> bool {
    let interrupted = rusqlite::ffi::SQLITE_INTERRUPT as u64;
    matches!(error, ClientError::Failure { code, .. } if *code == interrupted)
}

#[cfg(test)]
mod tests;
