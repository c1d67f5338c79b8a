//! The shell's statements, in a session that follows the leader.

use std::io::{self, Write};
use std::sync::Arc;

use ringlite_session::{BlockingSession, Cluster, batched_query};
use ringlite_types::{Error, Executed, Reply, RowBatch, SessionOptions, Source, Value, Work};
use ringlite_wire::interrupter::Interrupter;
use ringlite_wire::{Client, ClientError};
use signal_hook::consts::SIGINT;
use signal_hook::iterator::Signals;

use super::statement_error::{StatementError, failure};
use super::stop::Stop;
use super::weak_reader::WeakReader;
use crate::INTERRUPTED_STATUS;
use crate::output::Format;
use crate::results::{ResultPrinter, Style};

const BATCHES_AHEAD_MAX: usize = 64;

/// What a statement has printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Printed {
    /// Whether it has columns.
    pub(super) has_columns: bool,
    /// How many rows there were.
    pub(super) row_count: u64,
}

/// Where statements run, and how their results are printed.
pub(crate) struct Session {
    server: Server,
    /// Stops a weak read, from another thread. A session on the leader polls `stop` instead.
    interrupter: Arc<Interrupter>,
    /// How results are printed.
    pub(super) style: Style,
    /// Ends work of many statements before its next one.
    pub(crate) stop: Stop,
}

enum Server {
    Leader(BlockingSession),
    Reader(Box<WeakReader>),
}

impl Session {
    /// A session on the leader. It connects at [`Session::open`].
    pub(super) fn new(cluster: Cluster, format: Format) -> Self {
        let options = SessionOptions {
            repeats_reads: true,
            ..SessionOptions::default()
        };
        let stop = Stop::default();
        let polled = stop.clone();
        let session = BlockingSession::new(cluster, options, move || polled.cancels_request());
        Self::with_server(Server::Leader(session), format, stop)
    }

    /// A session that only reads, at a level below `linearizable`.
    pub(super) fn reading(reader: WeakReader, format: Format) -> Self {
        Self::with_server(Server::Reader(reader.into()), format, Stop::default())
    }

    fn with_server(server: Server, format: Format, stop: Stop) -> Self {
        Self {
            server,
            interrupter: Arc::default(),
            style: format.into(),
            stop,
        }
    }

    /// Opens its database. With `create`, a missing one is created.
    pub(super) fn open(&mut self, create: bool) -> Result<(), Error> {
        match &mut self.server {
            Server::Leader(session) => session.open(create),
            Server::Reader(_) => Ok(()),
        }
    }

    /// From now on ctrl-c stops the statement or the command that runs. If that does not stop, the
    /// next one ends the program.
    pub(crate) fn stop_on_interrupt(&self) -> io::Result<()> {
        let (interrupter, stop) = (Arc::clone(&self.interrupter), self.stop.clone());
        let mut signals = Signals::new([SIGINT])?;
        std::thread::spawn(move || {
            for _ in signals.forever() {
                if stop.set(true) {
                    std::process::exit(INTERRUPTED_STATUS);
                }
                interrupter.interrupt();
            }
        });
        Ok(())
    }

    pub(crate) fn in_transaction(&self) -> bool {
        matches!(&self.server, Server::Leader(session) if session.in_transaction())
    }

    /// Whether it only runs independent reads.
    pub(super) fn only_reads(&self) -> bool {
        matches!(self.server, Server::Reader(_))
    }

    /// Whether a statement reads counts that the session may not have.
    pub(super) fn doubts_counts(&self, sql: &str) -> bool {
        matches!(&self.server, Server::Leader(session)
            if session.calls().with(|machine| machine.doubts_counts(sql)))
    }

    /// The node that has last run its statements.
    pub(super) fn address(&self) -> String {
        match &self.server {
            Server::Leader(session) => session.cluster().leader().unwrap_or_default(),
            Server::Reader(reader) => reader.client.address().to_owned(),
        }
    }

    /// Runs a statement and prints its rows. Reads below `linearizable` take no parameters.
    pub(super) fn run(
        &mut self,
        sql: &str,
        parameters: &[Value],
        out: &mut impl Write,
    ) -> Result<Printed, StatementError> {
        let style = self.style.clone();
        let mut printer = ResultPrinter::new(out, &style);
        self.query_each(sql, parameters, |batch| Ok(printer.print(&batch)?))?;
        Ok(Printed {
            has_columns: printer.has_started(),
            row_count: printer.row_count(),
        })
    }

    /// Runs a statement whose rows nobody wants.
    pub(crate) fn execute(&mut self, sql: &str) -> Result<(), StatementError> {
        self.query_each(sql, &[], |_| Ok(()))
    }

    /// All rows of a query, as fresh as the session reads.
    pub(crate) fn rows(&mut self, sql: &str) -> Result<RowBatch, StatementError> {
        let mut all: Option<RowBatch> = None;
        self.query_each(sql, &[], |batch| {
            match &mut all {
                Some(all) => {
                    all.rows.extend(batch.rows);
                    all.complete = batch.complete;
                }
                None => all = Some(batch),
            }
            Ok(())
        })?;
        Ok(all.expect("a result has at least one batch"))
    }

    /// Runs a statement, and gives `take` its rows in batches.
    pub(super) fn query_each(
        &mut self,
        sql: &str,
        parameters: &[Value],
        mut take: impl FnMut(RowBatch) -> Result<(), StatementError>,
    ) -> Result<(), StatementError> {
        self.stop.begin_request();
        if let Server::Reader(reader) = &mut self.server {
            let rows = reader.query(sql, &self.interrupter, &self.stop);
            return take(rows.map_err(StatementError::Failed)?);
        }
        let first = self
            .call(&batched_query(sql, parameters.to_vec()))?
            .into_rows();
        if first.complete {
            return take(first);
        }
        let taken = self.take_batches(first, take);
        if taken.is_err() {
            // If this fails, the query has ended already.
            drop(self.call(&Work::Interrupt));
        }
        taken
    }

    /// Another thread fetches the batches ahead, so that a result of a few megabytes releases its
    /// snapshot while a pager holds up the output.
    fn take_batches(
        &mut self,
        first: RowBatch,
        mut take: impl FnMut(RowBatch) -> Result<(), StatementError>,
    ) -> Result<(), StatementError> {
        let Server::Leader(session) = &mut self.server else {
            unreachable!("a weak read has one batch");
        };
        let (interrupter, stop) = (session.interrupter(), &self.stop);
        let (fetched, batches) = flume::bounded(BATCHES_AHEAD_MAX);
        std::thread::scope(|threads| {
            let fetching = threads.spawn(move || {
                loop {
                    let batch = call(session, &Work::Continue)?.into_rows();
                    let is_last = batch.complete;
                    if fetched.send(batch).is_err() || is_last {
                        return Ok(());
                    }
                }
            });
            let taken = std::iter::once(first).chain(batches).try_for_each(|batch| {
                if stop.cancels_request() {
                    return Err(StatementError::Failed(failure(&Error::interrupted())));
                }
                take(batch)
            });
            if taken.is_err() && !fetching.is_finished() {
                interrupter.interrupt();
            }
            match fetching.join().expect("it does not panic") {
                Err(loss @ StatementError::RolledBack(_)) => Err(loss),
                fetched => taken.and(fetched),
            }
        })
    }

    /// Runs statements that return no rows, as a step of a longer operation. Ctrl-C cancels or
    /// prevents it.
    pub(crate) fn write_until_stopped(
        &mut self,
        sql: impl Into<Arc<str>>,
        parameters: Vec<Value>,
    ) -> Result<Executed, StatementError> {
        self.stop.begin_request_unless_asked()?;
        let work = Work::Execute(Source::text(sql, parameters));
        self.call(&work).map(Reply::into_executed)
    }

    fn call(&mut self, work: &Work) -> Result<Reply, StatementError> {
        match &mut self.server {
            Server::Leader(session) => call(session, work),
            Server::Reader(_) => Err(StatementError::Failed(failure(&Error::LeaderRequired))),
        }
    }

    /// Ends the open transaction after a failure. If this fails too, the session is lost, and the
    /// transaction with it.
    pub(crate) fn roll_back(&mut self) {
        if self.in_transaction() {
            drop(self.execute("ROLLBACK"));
        }
    }

    /// Asks the cluster something that changes nothing, outside the session.
    pub(super) fn ask<T>(
        &mut self,
        question: impl Fn(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, StatementError> {
        let answer = match &mut self.server {
            Server::Leader(session) => session.cluster().ask(question),
            Server::Reader(reader) => reader.ask(question),
        };
        answer.map_err(StatementError::Failed)
    }

    /// Continues in a new session, after its database has been replaced.
    pub(super) fn reopen(&mut self) {
        if let Server::Leader(session) = &mut self.server {
            session.close();
        }
    }

    /// Starts a new session with the same PRAGMAs.
    pub(super) fn reset(&mut self) {
        if let Server::Leader(session) = &mut self.server {
            session.reset();
        }
    }
}

/// Runs work, and says what an error means for the statement and its transaction.
fn call(session: &mut BlockingSession, work: &Work) -> Result<Reply, StatementError> {
    let was_open = session.in_transaction();
    session.run(work).map_err(|error| {
        let cause = failure(&error);
        match error {
            Error::OutcomeUnknown => StatementError::OutcomeUnknown(cause),
            _ if was_open && !session.in_transaction() => StatementError::RolledBack(cause),
            Error::NotLeader { .. } if *work == Work::Continue => StatementError::Incomplete(cause),
            _ => StatementError::Failed(cause),
        }
    })
}

#[cfg(test)]
mod tests;
