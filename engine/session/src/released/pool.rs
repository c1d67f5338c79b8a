//! A follower's connections to the leader of one shard.
//!
//! A session borrows a connection for one request, or for one transaction. Its state stays on the
//! leader in between, and belongs to the pool's control connection: see
//! [`ringlite_protocol::PoolRequest`]. A leader of version 0.2 knows no pools, so each
//! session keeps a connection to it.

use std::sync::{Arc, Mutex};

use ring::rand::{SecureRandom as _, SystemRandom};
use ringlite_client::Client;
use ringlite_protocol::PoolId;
use ringlite_runtime::lock;

use crate::leader_connection::{LeaderDialer, unreachable_leader};
use crate::machine::Attempted;
use crate::wire_session::PooledConnection;

const IDLE_CONNECTIONS_MAX: usize = 64;

pub(crate) struct ConnectionPool {
    dialer: LeaderDialer,
    shard: u32,
    pool: Mutex<Option<Arc<Pool>>>,
}

/// The connections to one leader.
pub(crate) struct Pool {
    address: String,
    /// `None` if the leader knows neither pools nor write ids.
    pub(crate) id: Option<PoolId>,
    control: Mutex<Client>,
    idle: Mutex<Vec<PooledConnection>>,
}

impl ConnectionPool {
    pub(crate) fn new(dialer: LeaderDialer, shard: u32) -> Self {
        Self {
            dialer,
            shard,
            pool: Mutex::default(),
        }
    }

    /// The pool of the current leader.
    pub(crate) fn current(&self) -> Attempted<Arc<Pool>> {
        let address = self.dialer.leader_address()?;
        let usable = |pool: &Option<Arc<Pool>>| {
            let pool = pool.as_ref().filter(|pool| pool.address == address)?;
            lock(&pool.control).is_connected().then(|| Arc::clone(pool))
        };
        if let Some(pool) = usable(&lock(&self.pool)) {
            return Ok(pool);
        }
        // Without the lock, so that an unresponsive node does not delay calls to its successor.
        let mut control = self.dialer.dial(&address, true)?;
        let id = PoolId {
            shard: self.shard,
            secret: random_secret(),
        };
        let has_pools = control.open_pool(id).map_err(unreachable_leader)?;
        let mut current = lock(&self.pool);
        if let Some(pool) = usable(&current) {
            return Ok(pool);
        }
        let pool = Arc::new(Pool {
            address,
            id: has_pools.then_some(id),
            control: Mutex::new(control),
            idle: Mutex::default(),
        });
        *current = Some(Arc::clone(&pool));
        Ok(pool)
    }

    /// An idle connection of `pool`, or a new one.
    pub(crate) fn take(&self, pool: &Pool) -> Attempted<PooledConnection> {
        let mut idle = std::iter::from_fn(|| lock(&pool.idle).pop());
        if let Some(connection) = idle.find(|idle| idle.client.is_connected()) {
            return Ok(connection);
        }
        let mut client = self.dialer.dial(&pool.address, pool.id.is_some())?;
        let interrupter = client.interrupter();
        Ok(PooledConnection {
            client,
            interrupter,
        })
    }
}

impl Pool {
    pub(crate) fn put_back(&self, connection: PooledConnection) {
        let mut idle = lock(&self.idle);
        let is_reusable = self.id.is_some() && !connection.client.has_unread_rows();
        if is_reusable && idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    /// Ends a session on the leader, without waiting.
    pub(crate) fn close_session(&self, session: u64) {
        if self.id.is_some() {
            // If this fails, the control connection is lost, and with it all sessions.
            let _ = lock(&self.control).close_pooled_session(session);
        }
    }
}

fn random_secret() -> u128 {
    let mut bytes = [0; 16];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.expect("the kernel provides random bytes");
    u128::from_le_bytes(bytes)
}
