//! A session with one asynchronous caller, whose futures may be dropped at any point.
//!
//! The call after a dropped one first checks that the transaction is still open, for the reason
//! that [`crate::dropped_calls`] gives. Until then, the session reports it as open.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Waker};

use ringlite_replica::Result;
use ringlite_replica::request::{Reply, Work};
use ringlite_runtime::transport::Transport;

use crate::dropped_calls::{may_end_transaction, probe, rolled_back};
use crate::linked_client::LinkedClient;
use crate::scope::sql_of;
use crate::session::Session;
use crate::workers::Mode;

/// A session that runs one request at a time: on a node of this process, or over the network.
pub struct ExclusiveSession {
    inner: Inner,
    /// Whether a request in a transaction has been sent, and its reply has not been returned.
    has_unseen_reply: AtomicBool,
}

enum Inner {
    Embedded(Box<Session>),
    Remote(LinkedClient),
}

impl ExclusiveSession {
    fn new(inner: Inner) -> Self {
        let has_unseen_reply = AtomicBool::new(false);
        Self {
            inner,
            has_unseen_reply,
        }
    }

    /// A new session with the databases and PRAGMAs of `session`. As over the network, a plain
    /// `BEGIN` does not fail because of later writers.
    pub fn embedded(session: &Session) -> Self {
        let session = session.fork_with(|options| options.repeats_reads = true);
        Self::new(Inner::Embedded(Box::new(session)))
    }

    /// Connects to the leader of a database, and creates that if it does not exist.
    ///
    /// # Errors
    /// The login is rejected, the database cannot be opened, or no leader is found in time.
    pub async fn connect(addresses: Vec<String>, transport: Transport, name: &str) -> Result<Self> {
        let client = LinkedClient::connect(addresses, transport, name).await?;
        Ok(Self::new(Inner::Remote(client)))
    }

    /// A new session with this one's PRAGMAs. It takes no round trip.
    #[must_use]
    pub fn fork(&self) -> Self {
        match &self.inner {
            Inner::Embedded(session) => Self::embedded(session),
            Inner::Remote(client) => Self::new(Inner::Remote(client.fork())),
        }
    }

    /// The name of its database.
    pub fn database(&self) -> &str {
        match &self.inner {
            Inner::Embedded(session) => session.database(),
            Inner::Remote(client) => client.database(),
        }
    }

    /// Whether the last reply that was returned left a transaction open.
    pub fn in_transaction(&self) -> bool {
        self.has_unseen_reply.load(Relaxed) || self.is_reported_open()
    }

    fn is_reported_open(&self) -> bool {
        match &self.inner {
            Inner::Embedded(session) => session.in_transaction(),
            Inner::Remote(client) => client.in_transaction(),
        }
    }

    /// Runs SQL text on the leader, exactly once. Dropping the future cancels a read.
    ///
    /// # Errors
    /// SQLite's, `NotLeader` if nothing was committed, and `OutcomeUnknown`.
    pub async fn run(&self, work: Work) -> Result<Reply> {
        let rolls_back = || sql_of(&work).eq_ignore_ascii_case("ROLLBACK");
        if self.has_unseen_reply.load(Relaxed) && !rolls_back() {
            Box::pin(self.confirm_transaction()).await?;
        }
        let continues = self.is_reported_open() && !may_end_transaction(sql_of(&work));
        self.has_unseen_reply.store(continues, Relaxed);
        let reply = self.send(work).await;
        self.has_unseen_reply.store(false, Relaxed);
        reply
    }

    /// Ends a query with unread rows, so that it releases its snapshot.
    pub fn end_query(&self) {
        self.has_unseen_reply.store(self.in_transaction(), Relaxed);
        // The first poll sends the request.
        let end = pin!(self.send(Work::Interrupt));
        drop(end.poll(&mut Context::from_waker(Waker::noop())));
    }

    async fn confirm_transaction(&self) -> Result<()> {
        let probed = self.send(probe()).await;
        self.has_unseen_reply.store(false, Relaxed);
        if self.is_reported_open() {
            return Ok(());
        }
        Err(rolled_back(probed))
    }

    async fn send(&self, work: Work) -> Result<Reply> {
        match &self.inner {
            Inner::Embedded(session) => session.run(work, Mode::Async).await,
            Inner::Remote(client) => client.run(&work).await,
        }
    }
}
