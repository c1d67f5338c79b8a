//! A session with one asynchronous caller, with or without a node.

use std::pin::pin;
use std::task::{Context, Waker};

use ringlite_os::transport::Transport;
use ringlite_types::pragmas::Settings;
use ringlite_types::{Reply, Result, SessionOptions, Work};

use crate::calls::Calls;
use crate::linked_client::LinkedClient;
use crate::machine::{AfterLoss, ClientMachine, TransactionStatus};
use crate::session::NodeSession;
use crate::session::transport::ViaNode;
use crate::workers::Mode;

/// A session that runs one request at a time: on a node of this process, or over the network.
pub struct ExclusiveSession(Inner);

enum Inner {
    Embedded(Box<NodeSession>),
    Remote(Box<LinkedClient>),
}

impl ExclusiveSession {
    /// A new session with the databases and PRAGMAs of `session`. As over the network, a plain
    /// `BEGIN` does not fail because of later writers.
    pub fn embedded(session: &NodeSession) -> Self {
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

    /// A session that connects at its first request, and does not create its database.
    pub fn remote(addresses: Vec<String>, transport: Transport, name: &str) -> Self {
        Self(Inner::Remote(
            LinkedClient::lazy(addresses, transport, name).into(),
        ))
    }

    /// A new session with this one's PRAGMAs. It takes no round trip.
    #[must_use]
    pub fn fork(&self) -> Self {
        self.fork_with(self.settings(), |_| {})
    }

    /// A new session with these PRAGMAs, and this one's options, which `adjust` may change.
    #[must_use]
    pub fn fork_with(&self, settings: Settings, adjust: impl FnOnce(&mut SessionOptions)) -> Self {
        Self(match &self.0 {
            Inner::Embedded(session) => {
                let mut options = session.scope.options;
                adjust(&mut options);
                Inner::Embedded(session.derive(options, settings, &[]).into())
            }
            Inner::Remote(client) => Inner::Remote(client.fork(settings, adjust).into()),
        })
    }

    /// The PRAGMAs that its calls have set.
    pub fn settings(&self) -> Settings {
        self.calls().settings()
    }

    /// Whether its calls may have created temporary objects or attached databases.
    pub fn has_private_state(&self) -> bool {
        self.calls().has_private_state()
    }

    /// See [`NodeSession::reset`].
    pub fn reset(&self) {
        match &self.0 {
            Inner::Embedded(session) => session.reset(),
            Inner::Remote(client) => client.reset(),
        }
    }

    /// Whether a session that has run its calls has ended, as far as is known without a request.
    pub fn is_lost(&self) -> bool {
        match &self.0 {
            Inner::Embedded(session) => {
                let mut node = ViaNode {
                    session,
                    mode: Mode::Async,
                };
                (self.calls()).with(|machine| machine.has_lost_session(&mut node))
            }
            Inner::Remote(client) => client.is_lost(),
        }
    }

    /// Makes a round trip to the leader.
    ///
    /// # Errors
    /// The database cannot be opened, or no leader is found in time.
    pub async fn probe(&self) -> Result<()> {
        self.run(Work::query("SELECT 1", Vec::new()))
            .await
            .map(drop)
    }

    /// Cancels the running statement.
    pub fn interrupt(&self) {
        match &self.0 {
            Inner::Embedded(session) => session.interrupt_handle().interrupt(),
            Inner::Remote(client) => client.interrupt(),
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
