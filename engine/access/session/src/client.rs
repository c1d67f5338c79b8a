//! A session of a process without a node. Its requests travel over a link to the leader, and its
//! writes have ids, as those of a follower do.
//!
//! The session does no IO. A [`Driver`] opens the links and moves their bytes: [`threads`] for
//! asynchronous callers, and [`blocking`] on the caller's own thread.

pub(crate) mod blocking;
mod cluster;
mod driver;
mod link;
mod silence;
mod threads;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_types::pragmas::Settings;
use ringlite_types::{Reply, Result, SessionOptions, Work, WriteIds};

pub use self::cluster::Cluster;
pub(crate) use self::driver::Driver;
use self::threads::ThreadedDriver;
use crate::calls::{Calls, Outgoing, Transport};
use crate::exclusive::{ExclusiveSession, Replying};
use crate::machine::{
    AfterLoss, Attempted, Call, Carryover, ClientMachine, Delivery, Destination, Environment,
    Failure, LEADER_TIMEOUT, Leadership, Retry, WriteId,
};
use crate::remote_session::RemoteSession;
use crate::scope::Scope;
use crate::side_session::SideSession;

/// The options of a client's session. Its plain `BEGIN` does not fail because of later writers.
pub(crate) const OPTIONS: SessionOptions = SessionOptions {
    repeats_reads: true,
    ..SessionOptions::HANDLE
};

/// A session that follows the leader over the network. It runs one request at a time, and dropping
/// it rolls back its transaction.
pub struct ClientSession<D = ThreadedDriver> {
    pub(crate) driver: Arc<D>,
    pub(crate) scope: Arc<Scope>,
    pub(crate) remote: Arc<RemoteSession>,
    pub(crate) calls: Calls,
    pub(crate) side: SideSession<Self>,
}

impl ClientSession {
    /// A session for asynchronous callers. It connects at [`ClientSession::open`], or at its first
    /// request.
    pub fn new(cluster: Cluster) -> Self {
        Self::with_driver(
            Arc::new(ThreadedDriver::new(cluster)),
            OPTIONS,
            Settings::NONE,
        )
    }
}

impl<D: Driver> ClientSession<D> {
    pub(crate) fn with_driver(driver: Arc<D>, options: SessionOptions, settings: Settings) -> Self {
        let scope = Arc::new(Scope::new(driver.cluster().database(), options));
        Self {
            remote: RemoteSession::new(Arc::<D>::clone(&driver), &scope),
            calls: Calls::new(settings, AfterLoss::Autocommit),
            side: SideSession::default(),
            driver,
            scope,
        }
    }

    /// Opens the database on the leader. With `create`, a missing one is created.
    ///
    /// # Errors
    /// The login is rejected, the database cannot be opened, or no leader is found in time.
    pub async fn open(&self, create: bool) -> Result<()> {
        let mut retry = Retry::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            self.driver.connect().await?;
            if let Some(opened) = retry.settle(self.remote.open(create).await) {
                return opened;
            }
            let time = retry.pause(Instant::now(), Leadership::default())?;
            self.driver.pause(time).await;
        }
    }

    /// A new session on the same link. It takes no round trip.
    #[must_use]
    pub fn fork(&self, options: SessionOptions, settings: Settings) -> Self {
        Self::with_driver(Arc::clone(&self.driver), options, settings)
    }

    /// Continues in a new session that has only the PRAGMAs of this one. That rolls back its
    /// transaction, and ends its failure after a loss of state.
    pub fn reset(&self) {
        self.side.forget();
        self.calls.reset(|| self.remote.close());
    }

    /// See [`ExclusiveSession::call`].
    ///
    /// # Errors
    /// Those of that method.
    pub async fn run(&self, work: &Work) -> Result<Reply> {
        let side = work.is_one_trip_transaction().then(|| self.side());
        let side = side.transpose()?;
        let (session, call) = (side.as_deref().unwrap_or(self), Call::new(work, false));
        session.calls.run(&mut OverLink(session), work, call).await
    }

    fn side(&self) -> Result<Arc<Self>> {
        self.side.get(self, |settings| {
            let side = self.fork(self.scope.options, settings);
            if self.remote.creates() {
                side.remote.create_on_first_use();
            }
            side
        })
    }

    /// Whether its private state is known to be lost.
    pub(crate) fn has_lost_state(&self) -> bool {
        let check = |it: &mut ClientMachine| it.check_private_state(&mut OverLink(self), true);
        self.calls.with(check).is_err()
    }
}

impl<D: Driver> ExclusiveSession for ClientSession<D> {
    fn calls(&self) -> &Calls {
        &self.calls
    }

    fn scope(&self) -> &Scope {
        &self.scope
    }

    fn fork_boxed(&self, options: SessionOptions, settings: Settings) -> Box<dyn ExclusiveSession> {
        Box::new(self.fork(options, settings))
    }

    fn call(&self, work: Work) -> Replying<'_> {
        Box::pin(async move { self.run(&work).await })
    }

    fn interrupt(&self) {
        self.calls.with(ClientMachine::interrupt);
        self.remote.interrupt();
        self.side.current().inspect(|side| side.interrupt());
    }

    fn in_transaction(&self) -> bool {
        self.calls.in_transaction(|| self.remote.in_transaction())
    }

    fn is_lost(&self) -> bool {
        (self.calls).with(|machine| machine.has_lost_session(&mut OverLink(self)))
    }
}

impl<D> Drop for ClientSession<D> {
    fn drop(&mut self) {
        self.remote.close();
    }
}

struct OverLink<'a, D>(&'a ClientSession<D>);

impl<D: Driver> Environment for OverLink<'_, D> {
    fn session(&mut self, carryover: &Carryover) -> Option<Destination> {
        self.0.remote.session(carryover)
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

impl<D: Driver> Transport for OverLink<'_, D> {
    fn write_ids(&self) -> Option<&WriteIds> {
        Some(self.0.driver.cluster().write_ids())
    }

    async fn connect(&mut self, _: &Carryover) -> Attempted<()> {
        self.0.driver.connect().await.map_err(Failure::OpenFailed)
    }

    async fn send(&mut self, request: Outgoing<'_>) -> Delivery {
        self.0.remote.send(request).await
    }

    async fn pause(&self, time: Duration) {
        self.0.driver.pause(time).await;
    }
}
