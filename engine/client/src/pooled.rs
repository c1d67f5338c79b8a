//! Client methods for the session layer, mainly for pools of sessions: see [`PoolRequest`].

use ringlite_raft::{LogIndex, Term};
use ringlite_replica::request::{
    Reply, RowLimit, SessionOptions, SessionReport, Source, TransactionState, Work, WriteTag,
};
use ringlite_replica::writes::LogPosition;

use super::interrupter::Interrupter;
use super::{Client, ClientError, QueryEnd};
use ringlite_protocol::{OPEN_EXISTING, PoolId, PoolRequest, Request, Response, Trailer, flags_of};

const UNKNOWN_REQUEST: u64 = ringlite_protocol::FailureCode::Parse as u64;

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

    /// The transaction state that the last response reported. Older servers report none.
    pub fn reported_transaction(&self) -> Option<TransactionState> {
        self.transaction
    }

    /// The last trailer that the server has sent. Older servers send none.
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

    /// Makes this the control connection of a pool. Returns false if the server knows no pools.
    pub fn open_pool(&mut self, pool: PoolId) -> Result<bool, ClientError> {
        match self.request_empty(&Request::Pool(PoolRequest::Open(pool))) {
            Err(ClientError::Failure { code, .. }) if code == UNKNOWN_REQUEST => Ok(false),
            opened => opened.map(|()| true),
        }
    }

    /// Ends a session of the pool whose control connection this is.
    pub fn close_pooled_session(&mut self, session: u64) -> Result<(), ClientError> {
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        let request = Request::Pool(PoolRequest::CloseSession(session));
        let sent = connection.send(|out| request.encode(out));
        self.keep_if_usable(sent)
    }

    /// Makes all further requests belong to a session of a pool.
    pub fn use_pooled_session(
        &mut self,
        pool: PoolId,
        session: u64,
        options: SessionOptions,
        database: &str,
    ) {
        self.prefix = Some(PoolRequest::UseSession {
            pool,
            session,
            flags: flags_of(options),
            tag: None,
        });
        if self.database.as_deref() != Some(database) {
            self.database = Some(database.to_owned());
            self.wait_for_long_work(database);
        }
    }

    /// The leader's term and commit index, for write ids. `None` if it takes no ids from clients.
    pub fn log_position(&mut self) -> Result<Option<LogPosition>, ClientError> {
        match self.request(&Request::Pool(PoolRequest::LogPosition)) {
            Ok(Response::Result {
                last_insert_rowid,
                changes,
            }) => Ok(Some(LogPosition {
                term: Term(last_insert_rowid.cast_unsigned()),
                committed: LogIndex(changes),
                is_recorded: true,
            })),
            Ok(other) => Err(self.unexpected("RESULT", &other)),
            Err(ClientError::Failure { code, .. }) if code == UNKNOWN_REQUEST => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Runs SQL text, which `interrupter` can cancel. The tag needs a pooled session, or a server
    /// that has reported its [`Client::log_position`].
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
        self.set_tag(tag);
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
            other => unreachable!("a follower forwards SQL text, not {other:?}"),
        };
        self.set_tag(None);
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

    fn set_tag(&mut self, new: Option<WriteTag>) {
        match &mut self.prefix {
            Some(PoolRequest::UseSession { tag, .. }) => *tag = new,
            prefix => *prefix = new.map(PoolRequest::Tag),
        }
    }
}
