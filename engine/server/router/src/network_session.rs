//! A session for a process without a node. It follows the leader over the network.
//!
//! It has no threads, and reconnects in the child of a fork. It uses dqlite's protocol, and gives
//! its writes ids.

mod idle;
mod socket;
mod target;
mod transport;

use std::sync::{Arc, Weak};

use futures_lite::future::block_on;
use ringlite_protocol::position::Position;
use ringlite_types::pragmas::Settings;
use ringlite_types::{Error, Reply, Result, SessionOptions, Work};
use rusqlite::ffi;

use self::socket::SocketInterrupter;
pub use self::target::Target;
pub(crate) use self::target::connect_error;
use self::transport::OverSocket;
use crate::calls::Calls;
use crate::machine::{
    AfterLoss, Call, Carryover, ClientMachine, LEADER_TIMEOUT, TransactionStatus, WriteId,
};
use crate::route::Route;
use crate::scope::Scope;

/// Cancels the running statement of a [`NetworkSession`], from any thread.
#[derive(Clone)]
pub struct NetworkInterrupter {
    calls: Weak<Calls>,
    socket: SocketInterrupter,
}

impl NetworkInterrupter {
    /// Does nothing if no statement is running.
    pub fn interrupt(&self) {
        if let Some(calls) = self.calls.upgrade() {
            calls.with(ClientMachine::interrupt);
        }
        self.socket.interrupt();
    }
}

/// A session that one thread uses at a time. Dropping it rolls back its transaction.
pub struct NetworkSession {
    calls: Arc<Calls>,
    transport: OverSocket,
}

impl NetworkSession {
    /// Opens the database, and creates it if it does not exist.
    ///
    /// # Errors
    /// The login is rejected, or no leader is found in time.
    pub fn connect(target: Target) -> Result<Self> {
        let scope = Scope::of_client(&target.database);
        let mut transport = OverSocket::new(Arc::new(target), scope);
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            match route.settle(transport.open(&Carryover::of(Settings::NONE))) {
                Some(opened) => return opened.map(|()| Self::new(transport, Settings::NONE)),
                None => std::thread::sleep(route.pause(None)?),
            }
        }
    }

    fn new(transport: OverSocket, settings: Settings) -> Self {
        let calls = Arc::new(Calls::new(settings, AfterLoss::Autocommit));
        Self { calls, transport }
    }

    /// See [`NodeSession::successor`](crate::NodeSession::successor).
    #[must_use]
    pub fn successor(&self, adjust: impl FnOnce(&mut SessionOptions)) -> Self {
        let next = Self::new(self.transport.fork_with(adjust), self.calls.settings());
        next.calls.succeed(&self.calls);
        next
    }

    /// See [`NodeSession::reset`](crate::NodeSession::reset).
    pub fn reset(&mut self) {
        self.calls.reset(|| drop(self.transport.disconnect()));
    }

    /// Whether its private state is known to be lost.
    pub fn has_lost_state(&mut self) -> bool {
        let check = |it: &mut ClientMachine| it.check_private_state(&mut self.transport, true);
        self.calls.with(check).is_err()
    }

    /// Whether its calls may have created temporary objects or attached databases.
    pub fn has_private_state(&self) -> bool {
        self.calls.has_private_state()
    }

    /// Its cluster and database.
    pub fn target(&self) -> &Arc<Target> {
        &self.transport.target
    }

    /// A handle that cancels its statements.
    pub fn interrupter(&self) -> NetworkInterrupter {
        NetworkInterrupter {
            calls: Arc::downgrade(&self.calls),
            socket: self.transport.interrupter.clone(),
        }
    }

    /// Whether the caller has a transaction to end.
    pub fn in_transaction(&self) -> bool {
        (self.calls).in_transaction(|| self.transport.in_transaction())
    }

    /// See [`NodeSession::fail_after_loss`](crate::NodeSession::fail_after_loss).
    pub fn fail_after_loss(&self, is_lost: bool) {
        self.calls.fail_until_end(is_lost);
    }

    /// Whether calls fail because their transaction has been lost.
    pub fn is_aborted(&self) -> bool {
        self.calls.transaction() == TransactionStatus::Aborted
    }

    /// A position that includes everything that the session has committed.
    ///
    /// # Errors
    /// No leader is found in time.
    pub fn position(&mut self) -> Result<Position> {
        if self.transport.position.is_none() {
            self.run(&Work::query("SELECT 1", Vec::new()))?;
        }
        let what = "the leader has reported no position: retry";
        (self.transport.position).ok_or_else(|| Error::misuse(ffi::SQLITE_MISUSE, what))
    }

    /// Runs SQL text on the leader, exactly once.
    ///
    /// # Errors
    /// SQLite's, `NotLeader` if nothing was committed, and `OutcomeUnknown`.
    pub fn run(&mut self, work: &Work) -> Result<Reply> {
        let call = Call::new(work, false);
        block_on(self.calls.run(&mut self.transport, work, call))
    }
}

impl Drop for NetworkSession {
    fn drop(&mut self) {
        (self.transport).close(self.calls.settings() == Settings::NONE);
    }
}
