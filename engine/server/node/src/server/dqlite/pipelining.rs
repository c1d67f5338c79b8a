//! Protects a client that sends requests without waiting for their responses.
//!
//! dqlite's protocol cannot mark a request as part of a transaction, and the leader reports a loss
//! only once. The requests that arrive before that report is sent were issued in the transaction,
//! and must not autocommit.
//!
//! A client that closes a query early sends an INTERRUPT, and discards all responses up to the one
//! for that. If the report was among them, its next statement gets the error instead.

use std::collections::HashMap;
use std::sync::Arc;

use ringlite_replica::request::Request;
use ringlite_syntax::nesting::Nesting;
use ringlite_syntax::statement_text::{controls_transaction, first_keyword};
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::{Error, Reply, Result, Source, StatementId, TransactionState, Work};

/// The transaction of a connection, as its client has seen it.
#[derive(Default)]
pub(super) struct Pipeline {
    /// Whether the last response has left a transaction open.
    is_open: bool,
    /// The transaction that the next request expects, even if it has failed.
    expected: Nesting,
    /// The prepared statements that begin or end a transaction or savepoint.
    controls: HashMap<StatementId, Arc<str>>,
    report: Report,
}

/// What has become of a report of the loss that was the last response to a query.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Report {
    #[default]
    None,
    Sent,
    Discarded,
}

/// A request whose response can report the loss of a transaction.
pub(super) enum Issued {
    /// It runs this text, or a prepared statement that does not control a transaction.
    Run(Option<Arc<str>>),
    Prepare(Arc<str>),
    NextRows,
}

impl Pipeline {
    /// Takes note of a request that is about to be submitted.
    pub(super) fn issue(&mut self, request: &Request) -> Option<Issued> {
        let Request::Sql(work) = request else {
            return None;
        };
        Some(match work {
            Work::Execute(source) | Work::Query { source, .. } => Issued::Run(match source {
                Source::Text { sql, .. } => Some(Arc::clone(sql)),
                Source::Prepared { statement, .. } => self.controls.get(statement).cloned(),
            }),
            Work::Prepare { sql, .. } => Issued::Prepare(Arc::clone(sql)),
            Work::Continue | Work::Interrupt => Issued::NextRows,
            Work::Finalize(statement) => return self.controls.remove(statement).and(None),
            _ => return None,
        })
    }

    /// The error that a request gets instead of running.
    pub(super) fn rejection(&mut self, issued: &Issued) -> Option<Error> {
        let Issued::Run(sql) = issued else {
            return None;
        };
        let sql = sql.as_deref().unwrap_or_default();
        // A client that begins a transaction does not rely on an earlier one.
        if std::mem::take(&mut self.report) == Report::Discarded
            && !is_one_of(first_keyword(sql), &["BEGIN"])
        {
            self.expected = Nesting::begun();
        }
        if !self.has_lost_transaction() {
            return None;
        }
        self.expected.follow(sql);
        Some(Error::rolled_back_earlier())
    }

    /// Takes the reply to a request, and the session's state after it.
    pub(super) fn replied(
        &mut self,
        issued: Issued,
        reply: &Result<Reply>,
        state: TransactionState,
    ) {
        self.is_open = state != TransactionState::None;
        match (issued, reply) {
            (Issued::Run(_) | Issued::NextRows, Ok(_)) if !self.is_open => self.forget_loss(),
            (Issued::Run(Some(sql)), _) => self.expected.follow(&sql),
            (
                Issued::Prepare(sql),
                Ok(Reply::Prepared {
                    statement, tail, ..
                }),
            ) => {
                match sql.get(..*tail).filter(|first| controls_transaction(first)) {
                    Some(first) => self.controls.insert(*statement, first.into()),
                    None => self.controls.remove(statement),
                };
            }
            _ => {}
        }
        if self.is_open && !self.expected.is_open() {
            self.expected = Nesting::begun();
        }
    }

    /// Whether the next statement fails, unless the client has waited for the current response.
    pub(super) fn has_lost_transaction(&self) -> bool {
        self.expected.is_open() && !self.is_open
    }

    /// Takes note that a query has failed.
    pub(super) fn query_failed(&mut self) {
        if self.has_lost_transaction() {
            self.report = Report::Sent;
        }
    }

    /// Takes note of an INTERRUPT.
    pub(super) fn interrupted(&mut self) {
        if self.report == Report::Sent {
            self.report = Report::Discarded;
        }
    }

    /// The client sends its next request only after it has seen the failure.
    pub(super) fn forget_loss(&mut self) {
        self.expected = Nesting::default();
    }
}
