//! Client methods for the session layer.

use ringlite_protocol::{OPEN_EXISTING, Request, Response, SessionRequest, Trailer, flags_of};
use ringlite_types::{
    LogIndex, LogPosition, Reply, RowLimit, SessionOptions, SessionReport, Source, Term,
    TransactionState, Work, WriteTag,
};

use super::interrupter::Interrupter;
use super::{Client, ClientError, QueryEnd};

#[doc(hidden)]
impl Client {
    /// Opens a database in a session with these options.
    pub fn open_for(
        &mut self,
        options: SessionOptions,
        database: &str,
        create: bool,
    ) -> Result<(), ClientError> {
        let existing = if create { 0 } else { OPEN_EXISTING };
        self.open_with(database, flags_of(options) | existing)
    }

    /// The transaction state that the last response reported. dqlite reports none.
    pub fn reported_transaction(&self) -> Option<TransactionState> {
        self.transaction
    }

    /// The last trailer that the server has sent. dqlite sends none.
    pub fn trailer(&self) -> Option<Trailer> {
        self.connection.as_ref()?.trailer
    }

    /// The report in that trailer. Version 0.4.0 sends none.
    pub fn report(&self) -> Option<SessionReport> {
        self.trailer()?.report
    }

    /// Closes the connection.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// The leader's term and commit index, for write ids.
    pub fn log_position(&mut self) -> Result<LogPosition, ClientError> {
        match self.request(&Request::Session(SessionRequest::LogPosition))? {
            Response::Result {
                last_insert_rowid,
                changes,
            } => Ok(LogPosition {
                term: Term(last_insert_rowid.cast_unsigned()),
                committed: LogIndex(changes),
            }),
            other => Err(self.unexpected("RESULT", &other)),
        }
    }

    /// Runs SQL text, which `interrupter` can cancel.
    ///
    /// After an incomplete batch of rows, the next work must be [`Work::Continue`] or
    /// [`Work::Interrupt`].
    pub fn run_work(
        &mut self,
        work: &Work,
        tag: Option<WriteTag>,
        interrupter: &Interrupter,
    ) -> Result<QueryEnd<Reply>, ClientError> {
        if let Some(connection) = &mut self.connection {
            connection.trailer = None;
        }
        self.tag = tag;
        let ended = match work {
            Work::Query {
                source: Source::Text {
                    sql, parameters, ..
                },
                limit,
            } => match limit {
                RowLimit::Whole { bytes_max } => self.query_within(sql, parameters, *bytes_max),
                RowLimit::Batches { .. } => {
                    (self.send_query(sql, parameters)).and_then(|first| self.batch_of(first))
                }
            },
            Work::Continue => self.receive_success().and_then(|next| self.batch_of(next)),
            Work::Interrupt => self.interrupt().map(|()| QueryEnd::Whole(Reply::Done)),
            Work::Execute(Source::Text {
                sql, parameters, ..
            }) => {
                let executed = self.execute(sql, parameters);
                executed.map(|executed| QueryEnd::Whole(Reply::Executed(executed)))
            }
            other => unreachable!("a session runs SQL text, not {other:?}"),
        };
        self.tag = None;
        self.has_unread_rows =
            matches!(&ended, Ok(QueryEnd::Whole(Reply::Rows(batch))) if !batch.complete);
        if !self.has_unread_rows && interrupter.end() && !matches!(ended, Ok(QueryEnd::Interrupted))
        {
            // If this fails, the connection is lost, which the next request finds out.
            let _ = self.finish_interrupt();
        }
        ended
    }

    /// Whether [`Client::run_work`] has returned only a part of a query's rows.
    pub fn has_unread_rows(&self) -> bool {
        self.has_unread_rows
    }

    fn batch_of(&mut self, response: Response) -> Result<QueryEnd<Reply>, ClientError> {
        match response {
            Response::Rows(batch) => Ok(QueryEnd::Whole(Reply::Rows(batch))),
            Response::Empty => Ok(QueryEnd::Interrupted),
            other => Err(self.unexpected("ROWS", &other)),
        }
    }
}
