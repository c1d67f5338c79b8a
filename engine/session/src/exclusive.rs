//! A session with one asynchronous caller, with or without a node.

use std::pin::pin;
use std::task::{Context, Waker};

use ringlite_replica::Result;
use ringlite_replica::request::{Reply, Work};
use ringlite_runtime::transport::Transport;

use crate::calls::Calls;
use crate::linked_client::LinkedClient;
use crate::machine::{AfterLoss, ClientMachine, TransactionStatus};
use crate::session::Session;
use crate::workers::Mode;

/// A session that runs one request at a time: on a node of this process, or over the network.
pub struct ExclusiveSession(Inner);

enum Inner {
    Embedded(Box<Session>),
    Remote(Box<LinkedClient>),
}

impl ExclusiveSession {
    /// A new session with the databases and PRAGMAs of `session`. As over the network, a plain
    /// `BEGIN` does not fail because of later writers.
    pub fn embedded(session: &Session) -> Self {
        let session = session.fork_with(|options| options.repeats_reads = true);
        Self(Inner::Embedded(session.into()))
    }

    /// Connects to the leader of a database, and creates that if it does not exist.
    ///
    /// # Errors
    /// The login is rejected, the database cannot be opened, or no leader is found in time.
    pub async fn connect(addresses: Vec<String>, transport: Transport, name: &str) -> Result<Self> {
        let client = LinkedClient::connect(addresses, transport, name).await?;
        Ok(Self(Inner::Remote(client.into())))
    }

    /// A new session with this one's PRAGMAs. It takes no round trip.
    #[must_use]
    pub fn fork(&self) -> Self {
        match &self.0 {
            Inner::Embedded(session) => Self::embedded(session),
            Inner::Remote(client) => Self(Inner::Remote(client.fork().into())),
        }
    }

    /// The name of its database.
    pub fn database(&self) -> &str {
        match &self.0 {
            Inner::Embedded(session) => session.database(),
            Inner::Remote(client) => client.database(),
        }
    }

    fn calls(&self) -> &Calls {
        match &self.0 {
            Inner::Embedded(session) => &session.calls,
            Inner::Remote(client) => &client.calls,
        }
    }

    /// Whether a transaction is open, as far as the returned results show.
    pub fn in_transaction(&self) -> bool {
        let in_transaction = match &self.0 {
            Inner::Embedded(session) => session.in_transaction(),
            Inner::Remote(client) => client.in_transaction(),
        };
        in_transaction && !self.is_aborted()
    }

    /// Makes all calls fail after the loss of a transaction, until
    /// [`ExclusiveSession::forget_loss`].
    pub fn fail_after_loss(&self) {
        (self.calls()).with(|machine| machine.set_after_loss(AfterLoss::Fail));
    }

    /// Whether calls fail for that reason.
    pub fn is_aborted(&self) -> bool {
        self.calls().transaction() == TransactionStatus::Aborted
    }

    /// Lets calls run again.
    pub fn forget_loss(&self) {
        self.calls().with(ClientMachine::forget_loss);
    }

    /// Runs SQL text on the leader, exactly once. Dropping the future cancels a read.
    ///
    /// # Errors
    /// SQLite's, `NotLeader` if nothing was committed, and `OutcomeUnknown`.
    pub async fn run(&self, work: Work) -> Result<Reply> {
        match &self.0 {
            Inner::Embedded(session) => session.run(work, Mode::Async).await,
            Inner::Remote(client) => client.run(&work).await,
        }
    }

    /// Ends a query with unread rows, so that it releases its snapshot.
    pub fn end_query(&self) {
        // The first poll sends the request.
        let end = pin!(self.run(Work::Interrupt));
        drop(end.poll(&mut Context::from_waker(Waker::noop())));
    }
}
