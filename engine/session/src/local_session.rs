//! A session on this node's shard. Every request from another thread reaches a shard through it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::shard::pending_requests::{Asker, SessionNotes, SharedAnswer};
use ringlite_node::sql::borrowed_connection::Lent;
use ringlite_replica::request::{
    Reply, Request, RequestId, SessionId, SessionOptions, Work, WriteTag,
};
use ringlite_replica::{Error, Result};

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
pub(crate) struct PendingReply(pub(crate) flume::Receiver<Result<Reply>>);

impl PendingReply {
    /// Waits for the reply. A shard that has stopped drops its requests.
    pub(crate) async fn wait(&self) -> Result<Reply> {
        self.0.recv_async().await.unwrap_or(Err(Error::Stopped))
    }
}

/// The request that runs `work`, at most once if it has a tag.
pub(crate) fn sql_request(work: Work, tag: Option<WriteTag>) -> Request {
    match tag {
        Some(tag) => Request::Write { work, tag },
        None => Request::Sql(work),
    }
}

/// A connection that has been requested. If this is dropped, the shard takes it back.
pub(crate) struct PendingConnection {
    connection: flume::Receiver<Lent>,
    reply: PendingReply,
}

impl PendingConnection {
    pub(crate) async fn wait(self) -> Result<(Lent, PendingReply)> {
        match self.connection.recv_async().await {
            Ok(connection) => Ok((connection, self.reply)),
            Err(_) => Err(self.reply.wait().await.err().unwrap_or(Error::Stopped)),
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
        self.submit(id, request, |asker| {
            asker.session = Some(Arc::clone(&self.notes));
        })
    }

    pub(crate) fn open(&self, database: &str, create: bool) -> PendingReply {
        let database = database.to_owned();
        self.send(Request::Open { database, create })
    }

    /// Borrows the session's SQLite connection for the calling thread. The reply comes when the
    /// connection is back and its commits are durable, or instead of the connection. `shared` gets
    /// a copy of it.
    pub(crate) fn borrow_connection(&self, shared: Option<Arc<SharedAnswer>>) -> PendingConnection {
        let (borrower, connection) = flume::bounded(1);
        let request = Request::Sql(Work::Lend);
        let reply = self.submit(self.new_request_id(), request, |asker| {
            (asker.borrower, asker.shared) = (Some(borrower), shared);
            asker.session = Some(Arc::clone(&self.notes));
        });
        PendingConnection { connection, reply }
    }

    fn submit(
        &self,
        id: RequestId,
        request: Request,
        adapt: impl FnOnce(&mut Asker),
    ) -> PendingReply {
        let (reply, pending) = flume::bounded(1);
        let mut asker = Asker::of(reply);
        adapt(&mut asker);
        self.shard.notify(ShardCommand::Ask {
            id,
            options: self.options,
            request,
            asker,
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
