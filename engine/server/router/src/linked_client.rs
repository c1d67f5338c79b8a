//! Asynchronous sessions for a process without a node. They share one link to the leader, and their
//! writes have ids, as those of a follower do.

mod connection;
mod finder;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_os::transport;
use ringlite_types::pragmas::Settings;
use ringlite_types::{Reply, Result, SessionOptions, Work, WriteIds};

pub(crate) use self::finder::LeaderFinder;
use crate::calls::{Calls, Outgoing, Transport};
use crate::machine::{
    AfterLoss, Attempted, Call, Carryover, ClientMachine, Delivery, Destination, Environment,
    Failure, LEADER_TIMEOUT, WriteId,
};
use crate::remote_session::{RemoteSession, Upstream};
use crate::route::Route;
use crate::scope::Scope;
use crate::workers;

/// A session that follows the leader over the network. It runs one request at a time, and dropping
/// it rolls back its transaction.
pub(crate) struct LinkedClient {
    finder: Arc<LeaderFinder>,
    scope: Arc<Scope>,
    remote: Arc<RemoteSession>,
    pub(crate) calls: Calls,
}

impl LinkedClient {
    /// Connects to the leader of a database, and creates that if it does not exist.
    pub(crate) async fn connect(
        addresses: Vec<String>,
        transport: transport::Transport,
        database: &str,
    ) -> Result<Self> {
        let client = Self::lazy(addresses, transport, database);
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            client.finder.connect().await?;
            match route.settle(client.remote.create().await) {
                Some(opened) => return opened.map(|()| client),
                None => pause(route.pause(None)?).await,
            }
        }
    }

    /// A session that connects at its first request, and does not create its database.
    pub(crate) fn lazy(
        addresses: Vec<String>,
        transport: transport::Transport,
        database: &str,
    ) -> Self {
        let finder = Arc::new(LeaderFinder::new(addresses, transport, database));
        Self::new(finder, Arc::new(Scope::of_client(database)), Settings::NONE)
    }

    fn new(finder: Arc<LeaderFinder>, scope: Arc<Scope>, settings: Settings) -> Self {
        Self {
            remote: RemoteSession::new(Upstream::Network(Arc::clone(&finder)), &scope),
            calls: Calls::new(settings, AfterLoss::Autocommit),
            finder,
            scope,
        }
    }

    /// A new session on the same link. It takes no round trip.
    pub(crate) fn fork(
        &self,
        settings: Settings,
        adjust: impl FnOnce(&mut SessionOptions),
    ) -> Self {
        let mut scope = Scope::clone(&self.scope);
        adjust(&mut scope.options);
        Self::new(Arc::clone(&self.finder), Arc::new(scope), settings)
    }

    pub(crate) fn is_lost(&self) -> bool {
        (self.calls).with(|machine| machine.has_lost_session(&mut OverLink(self)))
    }

    pub(crate) fn reset(&self) {
        self.calls.reset(|| self.remote.close());
    }

    pub(crate) fn interrupt(&self) {
        self.calls.with(ClientMachine::interrupt);
        self.remote.interrupt();
    }

    /// The name of its database.
    pub(crate) fn database(&self) -> &str {
        &self.scope.database
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.calls.in_transaction(|| self.remote.in_transaction())
    }

    /// Runs SQL text on the leader, exactly once. Dropping the future cancels a read.
    pub(crate) async fn run(&self, work: &Work) -> Result<Reply> {
        let call = Call::new(work, false);
        self.calls.run(&mut OverLink(self), work, call).await
    }
}

impl Drop for LinkedClient {
    fn drop(&mut self) {
        self.remote.close();
    }
}

struct OverLink<'a>(&'a LinkedClient);

impl Environment for OverLink<'_> {
    fn session(&mut self, carryover: &Carryover) -> Option<Destination> {
        self.0.remote.session(carryover)
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

impl Transport for OverLink<'_> {
    fn write_ids(&self) -> Option<&WriteIds> {
        Some(self.0.finder.write_ids())
    }

    async fn connect(&mut self, _: &Carryover) -> Attempted<()> {
        self.0.finder.connect().await.map_err(Failure::OpenFailed)
    }

    async fn send(&mut self, request: Outgoing<'_>) -> Delivery {
        self.0.remote.send(request).await
    }

    async fn pause(&self, time: Duration) {
        pause(time).await;
    }
}

/// A timer that needs no runtime. Only retries use it.
async fn pause(time: Duration) {
    drop(workers::run(move || std::thread::sleep(time)).await);
}
