//! A session on this node's shard. Any thread can send its requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringlite_node::shard::Shard;
use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::shard::lending::{Borrower, Job};
use ringlite_node::shard::pending_requests::{Requester, SessionNotes};
use ringlite_replica::request::{Replied, Request};
use ringlite_sql::borrowed_connection::BorrowedConnection;
use ringlite_types::{
    Error, Reply, RequestId, Result, SessionId, SessionOptions, TransactionState, Work,
};

use crate::shard_client::ShardClient;

/// Dropping it closes the session, which cancels its statement and rolls back its transaction.
pub(crate) struct LocalSession {
    pub(crate) shard: Arc<ShardClient>,
    pub(crate) id: SessionId,
    options: SessionOptions,
    requests: AtomicU64,
    /// The state that the last reply left. The shard updates it, in the order of its replies.
    pub(crate) notes: Arc<SessionNotes>,
}

/// A reply that has not been received yet.
pub(crate) struct PendingReply(pub(crate) flume::Receiver<Replied>);

impl PendingReply {
    /// Waits for the reply. A shard that has stopped drops its requests.
    pub(crate) async fn wait(&self) -> Result<Reply> {
        self.wait_with_state().await.reply
    }

    pub(crate) async fn wait_with_state(&self) -> Replied {
        let replied = self.0.recv_async().await;
        replied.unwrap_or_else(|_| Replied::without_session(Err(Error::Stopped)))
    }
}

/// A connection that has been requested. If this is dropped, the shard takes it back.
pub(crate) struct PendingConnection {
    connection: flume::Receiver<BorrowedConnection>,
    reply: PendingReply,
}

impl PendingConnection {
    pub(crate) async fn wait(self) -> Result<(BorrowedConnection, PendingReply)> {
        let borrowed = self.wait_with_state().await;
        borrowed.map_err(|replied| replied.reply.err().unwrap_or(Error::Stopped))
    }

    /// The error is the reply that has come instead of the connection.
    pub(crate) async fn wait_with_state(
        self,
    ) -> std::result::Result<(BorrowedConnection, PendingReply), Replied> {
        match self.connection.recv_async().await {
            Ok(connection) => Ok((connection, self.reply)),
            Err(_) => Err(self.reply.wait_with_state().await),
        }
    }
}

impl LocalSession {
    pub(crate) fn new(shard: &Arc<ShardClient>, options: SessionOptions) -> Self {
        Self {
            shard: Arc::clone(shard),
            id: shard.new_session_id(),
            options,
            requests: AtomicU64::new(0),
            notes: Arc::default(),
        }
    }

    pub(crate) fn new_request_id(&self) -> RequestId {
        RequestId {
            session: self.id,
            serial: self.requests.fetch_add(1, Ordering::Relaxed),
        }
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.notes.in_transaction.load(Ordering::Relaxed)
    }

    /// Sends a request whose reply does not update the notes.
    pub(crate) fn send(&self, request: Request) -> PendingReply {
        self.submit(self.new_request_id(), request, |_| {})
    }

    /// Sends a request whose reply updates the notes.
    pub(crate) fn send_tracked(&self, id: RequestId, request: Request) -> PendingReply {
        self.submit(id, request, |requester| {
            requester.session = Some(Arc::clone(&self.notes));
        })
    }

    /// Runs a request, and records whether it leaves a transaction open. `here` is the session's
    /// shard if the caller runs on its executor: the request then crosses no thread.
    pub(crate) async fn call(&self, here: Option<&Shard>, request: Request) -> Result<Reply> {
        let id = self.new_request_id();
        let Some(shard) = here else {
            return self.send_tracked(id, request).wait().await;
        };
        let pending = shard.submit_with_id(id, self.options, request);
        let reply = pending.reply().await;
        // These errors end the session, and the caller needs to know what was open in it.
        if !matches!(
            reply,
            Err(Error::NotLeader { .. } | Error::NoDatabaseOpened)
        ) {
            let is_open = pending.transaction() != TransactionState::None;
            self.notes.in_transaction.store(is_open, Ordering::Relaxed);
        }
        reply
    }

    pub(crate) fn open(&self, database: &str, create: bool) -> PendingReply {
        let database = database.to_owned();
        self.send(Request::Open { database, create })
    }

    /// Borrows the session's SQLite connection for the calling thread. The reply comes when the
    /// connection is back and its commits are durable, or instead of the connection.
    pub(crate) fn borrow_connection(&self, work: Work) -> PendingConnection {
        let (borrower, connection) = flume::bounded(1);
        let reply = self.submit(self.new_request_id(), Request::Sql(work), |requester| {
            requester.borrower = Some(Borrower::Caller(borrower));
            requester.session = Some(Arc::clone(&self.notes));
        });
        PendingConnection { connection, reply }
    }

    /// The same for a closure that one of the shard's threads runs.
    pub(crate) fn run_closure(&self, id: RequestId, job: Job) -> PendingReply {
        self.submit(id, Request::Sql(Work::Closure), |requester| {
            requester.borrower = Some(Borrower::Job(job));
        })
    }

    fn submit(
        &self,
        id: RequestId,
        request: Request,
        adapt: impl FnOnce(&mut Requester),
    ) -> PendingReply {
        let (reply, pending) = flume::bounded(1);
        let mut requester = Requester::of(reply);
        adapt(&mut requester);
        self.shard.notify(ShardCommand::Request {
            id,
            options: self.options,
            request,
            requester,
        });
        PendingReply(pending)
    }

    pub(crate) fn interrupt(&self) {
        self.shard.notify(ShardCommand::Interrupt(self.id));
    }

    /// Ends the session. Another `open` starts a new one.
    pub(crate) fn close(&self) {
        self.shard.notify(ShardCommand::CloseSession(self.id));
    }
}

impl Drop for LocalSession {
    fn drop(&mut self) {
        self.close();
    }
}
