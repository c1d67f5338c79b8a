//! A series of writes on the calling thread, in a transaction that a handle's session has open.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_lite::future::block_on;
use ringlite_replica::request::Executed;
use ringlite_replica::rows::Value;
use ringlite_replica::{Error, Result};
use ringlite_sql::borrowed_connection::BorrowedConnection;

use crate::local_session::PendingReply;
use crate::session::Session;

/// The session's SQLite connection. Its other requests wait until [`BorrowedTransaction::finish`].
/// Dropping it rolls the transaction back.
pub struct BorrowedTransaction {
    connection: BorrowedConnection,
    reply: PendingReply,
    session: Arc<Session>,
}

impl Session {
    /// Borrows the connection of the open transaction, if that is on this node.
    ///
    /// The transaction must have written. Its snapshot has then passed the gate, so the results of
    /// further statements reveal nothing speculative.
    ///
    /// # Errors
    /// The transaction has been rolled back.
    pub fn borrow_transaction(self: &Arc<Self>) -> Result<Option<BorrowedTransaction>> {
        if !self.local.in_transaction() {
            return Ok(None);
        }
        let borrowed = block_on(self.local.borrow_connection(None).wait());
        let (connection, reply) = borrowed.map_err(|error| self.lose_transaction(error))?;
        Ok(Some(BorrowedTransaction {
            connection,
            reply,
            session: Arc::clone(self),
        }))
    }

    /// The shard leaves the notes of a session that has ended as they are.
    fn lose_transaction(&self, error: Error) -> Error {
        if !matches!(error, Error::NotLeader { .. } | Error::NoDatabaseOpened) {
            return error;
        }
        (self.local.notes.in_transaction).store(false, Ordering::Relaxed);
        self.shard().leadership().not_leader()
    }
}

impl BorrowedTransaction {
    /// Runs one statement that returns no rows.
    ///
    /// # Errors
    /// SQLite's. Call [`BorrowedTransaction::finish`] afterwards, whose error takes precedence.
    pub fn execute(&self, sql: &str, values: Vec<Value>) -> Result<Executed> {
        self.connection.direct().execute(sql, |_| Ok(values))
    }

    /// Returns the connection to the shard, with its transaction.
    ///
    /// # Errors
    /// The shard has rolled the transaction back.
    pub fn finish(self) -> Result<()> {
        self.connection.return_open();
        let reply = block_on(self.reply.wait());
        reply
            .map(drop)
            .map_err(|error| self.session.lose_transaction(error))
    }
}

impl fmt::Debug for BorrowedTransaction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("BorrowedTransaction")
            .finish_non_exhaustive()
    }
}
