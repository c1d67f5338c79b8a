//! A follower's connections to the leader of one shard.
//!
//! A session borrows a connection for one request, or for one transaction. Its state stays on the
//! leader in between, and belongs to the pool's control connection: see
//! [`ringlite_node::wire::PoolRequest`]. A leader of an older version knows no pools, so each
//! session keeps a connection to it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ring::rand::{SecureRandom as _, SystemRandom};
use ringlite_node::client::interrupter::Interrupter;
use ringlite_node::client::{Client, ClientError, ClientOptions};
use ringlite_node::shard::readers::Readers;
use ringlite_node::tls::Tls;
use ringlite_node::wire::PoolId;

use crate::failure::{Attempted, Failure};

/// How long to wait for a response from a former leader. After a leadership transfer one comes.
const FORMER_LEADER_TIME_MAX: Duration = Duration::from_secs(2);
/// How often to check whether a silent node is still the leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a leader may be silent beyond the statement timeout.
const RESPONSE_GRACE: Duration = Duration::from_secs(10);
/// The same if there is no statement timeout.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(24 * 3_600);
const IDLE_CONNECTIONS_MAX: usize = 64;

pub(crate) struct ConnectionPool {
    readers: Arc<Readers>,
    shard: u32,
    tls: Option<Arc<Tls>>,
    link: Mutex<Option<Arc<Link>>>,
}

/// The connections to one leader.
pub(crate) struct Link {
    address: String,
    /// `None` if the leader knows neither pools nor write ids.
    pub(crate) pool: Option<PoolId>,
    control: Mutex<Client>,
    idle: Mutex<Vec<PooledConnection>>,
}

pub(crate) struct PooledConnection {
    pub(crate) client: Client,
    pub(crate) interrupter: Arc<Interrupter>,
}

impl ConnectionPool {
    pub(crate) fn new(readers: Arc<Readers>, shard: u32, tls: Option<Arc<Tls>>) -> Self {
        Self {
            readers,
            shard,
            tls,
            link: Mutex::default(),
        }
    }

    /// The leader's address, if that is another node.
    fn leader_address(&self) -> Attempted<String> {
        let leader = self.readers.leadership().leader();
        let leader = leader.filter(|_| !self.readers.leadership().is_serving());
        leader.map(|at| at.address).ok_or(Failure::NotExecuted)
    }

    /// The link to the current leader.
    pub(crate) fn link(&self) -> Attempted<Arc<Link>> {
        let address = self.leader_address()?;
        let usable = |link: &Option<Arc<Link>>| {
            let link = link.as_ref().filter(|link| link.address == address)?;
            lock(&link.control).is_connected().then(|| Arc::clone(link))
        };
        if let Some(link) = usable(&lock(&self.link)) {
            return Ok(link);
        }
        // Without the lock, so that an unresponsive node does not delay calls to its successor.
        let mut control = self.dial(&address, true)?;
        let pool = PoolId {
            shard: self.shard,
            secret: random_secret(),
        };
        let has_pools = control.open_pool(pool).map_err(unreachable_leader)?;
        let mut current = lock(&self.link);
        if let Some(link) = usable(&current) {
            return Ok(link);
        }
        let link = Arc::new(Link {
            address,
            pool: has_pools.then_some(pool),
            control: Mutex::new(control),
            idle: Mutex::default(),
        });
        *current = Some(Arc::clone(&link));
        Ok(link)
    }

    /// An idle connection of `link`, or a new one.
    pub(crate) fn take(&self, link: &Link) -> Attempted<PooledConnection> {
        let mut idle = std::iter::from_fn(|| lock(&link.idle).pop());
        if let Some(connection) = idle.find(|idle| idle.client.is_connected()) {
            return Ok(connection);
        }
        let mut client = self.dial(&link.address, link.pool.is_some())?;
        let interrupter = client.interrupter();
        Ok(PooledConnection {
            client,
            interrupter,
        })
    }

    /// A connection to the leader outside the pool, for a request that needs no session.
    pub(crate) fn dedicated(&self) -> Attempted<Client> {
        self.dial(&self.leader_address()?, false)
    }

    /// `has_ids`: all writes on the connection have ids, so they need not wait for a former leader.
    fn dial(&self, address: &str, has_ids: bool) -> Attempted<Client> {
        let options = ClientOptions {
            request_timeout: match self.readers.statement_time() {
                Duration::ZERO => RESPONSE_TIME_MAX,
                time => time.min(RESPONSE_TIME_MAX) + RESPONSE_GRACE,
            },
            ..ClientOptions::default()
        };
        let connected = Client::dial_to(address, options, self.tls.clone());
        let mut client = connected.map_err(unreachable_leader)?;
        let (readers, address) = (Arc::clone(&self.readers), address.to_owned());
        let mut deposed_at = None;
        let is_lost = move || {
            match readers.leadership().leader() {
                Some(leader) if leader.address == address => {
                    deposed_at = None;
                    return false;
                }
                Some(_) if has_ids && readers.write_ids().is_recorded() => return true,
                _ => {}
            }
            deposed_at.get_or_insert_with(Instant::now).elapsed() >= FORMER_LEADER_TIME_MAX
        };
        let watched = client.watch_server(LEADER_CHECK_INTERVAL, is_lost);
        watched.map_err(unreachable_leader)?;
        Ok(client)
    }
}

impl Link {
    pub(crate) fn put_back(&self, connection: PooledConnection) {
        let mut idle = lock(&self.idle);
        let is_reusable = self.pool.is_some() && !connection.client.has_unread_rows();
        if is_reusable && idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    /// Ends a session on the leader, without waiting.
    pub(crate) fn close_session(&self, session: u64) {
        if self.pool.is_some() {
            // If this fails, the control connection is lost, and with it all sessions.
            let _ = lock(&self.control).close_pooled_session(session);
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn unreachable_leader(error: ClientError) -> Failure {
    debug!("cannot reach the leader: {error}");
    Failure::NotExecuted
}

fn random_secret() -> u128 {
    let mut bytes = [0; 16];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.expect("the kernel provides random bytes");
    u128::from_le_bytes(bytes)
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
