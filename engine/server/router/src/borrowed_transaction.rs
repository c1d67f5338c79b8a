//! A series of writes on the calling thread, in a transaction that a handle's session has open.

use std::fmt;
use std::sync::Arc;

use futures_lite::future::block_on;
use ringlite_replica::request::Replied;
use ringlite_session::machine::{ClientMachine, Destination};
use ringlite_sql::borrowed_connection::BorrowedConnection;
use ringlite_types::{Error, Executed, Result, TransactionState, Value, Work};

use crate::local_session::PendingReply;
use crate::session::NodeSession;

/// The session's SQLite connection. Its other requests wait until [`BorrowedTransaction::finish`].
/// Dropping it rolls the transaction back.
pub struct BorrowedTransaction {
    connection: BorrowedConnection,
    reply: PendingReply,
    session: Arc<NodeSession>,
}

impl NodeSession {
    /// Borrows the connection of the open transaction, if that is on this node.
    ///
    /// The transaction must have written. Its snapshot has then passed the gate, so the results of
    /// further statements reveal nothing speculative.
    ///
    /// # Errors
    /// The transaction has been rolled back.
    pub fn borrow_transaction(self: &Arc<Self>) -> Result<Option<BorrowedTransaction>> {
        let place = self.calls.with(|machine| machine.session_of_transaction());
        if !matches!(place, Some(Destination::Local(_))) {
            return Ok(None);
        }
        let borrowed = block_on(self.local.borrow_connection(Work::Borrow).wait_with_state());
        let (connection, reply) =
            borrowed.map_err(|replied| self.take_back(replied).err().unwrap_or(Error::Stopped))?;
        Ok(Some(BorrowedTransaction {
            connection,
            reply,
            session: Arc::clone(self),
        }))
    }

    /// Takes the reply to the request for the connection. Nothing that may run on it ends the
    /// transaction, so a transaction that is over has been lost.
    fn take_back(&self, replied: Replied) -> Result<()> {
        let has_ended = replied.reply.as_ref().is_err_and(Error::ends_session);
        if has_ended || replied.transaction == TransactionState::None {
            self.calls.with(ClientMachine::lose_transaction);
        }
        match replied.reply {
            Err(Error::NoDatabaseOpened) => Err(self.shard().leadership().not_leader()),
            reply => reply.map(drop),
        }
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
        self.session
            .take_back(block_on(self.reply.wait_with_state()))
    }
}

impl fmt::Debug for BorrowedTransaction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("BorrowedTransaction")
            .finish_non_exhaustive()
    }
}
