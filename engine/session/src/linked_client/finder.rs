//! Keeps a client's link connected to the leader of its database.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringlite_client::link::{LinkDialer, OpenedLink};
use ringlite_client::{ClientError, ClientOptions};
use ringlite_node::shard::link::LinkEnd as _;
use ringlite_raft::{LogIndex, Term};
use ringlite_replica::writes::{LogPosition, WriteIds};
use ringlite_replica::{Error, Result};
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_runtime::transport::Transport;

use super::connection::{ClientConnection, Probe};
use crate::network_session::connect_error;
use crate::route::LEADER_TIMEOUT;
use crate::{lock, workers};

/// A node that does not respond within this time is passed over, until the next round.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The state that the sessions of one client share. Dropping it ends the link.
pub(crate) struct LeaderFinder {
    shared: Arc<Shared>,
    pub(crate) cores: WorkerCores,
}

struct Shared {
    cluster: Arc<Cluster>,
    write_ids: WriteIds,
    current: Mutex<Option<Arc<ClientConnection>>>,
    /// Held during a search. It has the end and the error of the last one that failed.
    search: Arc<async_lock::Mutex<Option<(Instant, Error)>>>,
}

/// Where to look for the leader.
struct Cluster {
    /// The addresses that the user has given.
    given: Vec<String>,
    /// The members, as the last leader reported them, and that leader.
    known: Mutex<(Vec<String>, String)>,
    database: String,
    transport: Transport,
}

impl LeaderFinder {
    pub(super) fn new(given: Vec<String>, transport: Transport, database: &str) -> Self {
        let cluster = Cluster {
            given,
            known: Mutex::default(),
            database: database.to_owned(),
            transport,
        };
        let shared = Arc::new(Shared {
            cluster: Arc::new(cluster),
            // The hasher's keys are random numbers from the operating system.
            write_ids: WriteIds::new(RandomState::new().hash_one(())),
            current: Mutex::default(),
            search: Arc::default(),
        });
        let cores = WorkerCores::excluding(None, &[]);
        Self { shared, cores }
    }

    pub(super) fn write_ids(&self) -> &WriteIds {
        &self.shared.write_ids
    }

    /// The link, if it takes new calls.
    pub(crate) fn current(&self) -> Option<Arc<ClientConnection>> {
        let current = lock(&self.shared.current);
        current.clone().filter(|at| at.link().is_open())
    }

    /// Waits until there is a link. Concurrent callers share one search, and its failure.
    pub(super) async fn connect(&self) -> Result<()> {
        if self.current().is_some() {
            return Ok(());
        }
        let arrived = Instant::now();
        let mut failure = self.shared.search.lock_arc().await;
        match &*failure {
            _ if self.current().is_some() => return Ok(()),
            Some((at, error)) if *at > arrived => return Err(error.clone()),
            _ => {}
        }
        let shared = Arc::clone(&self.shared);
        // It continues if this future is dropped, for the other callers.
        let search = move || {
            let connected = shared.connect();
            *failure = connected.clone().err().map(|error| (Instant::now(), error));
            connected
        };
        workers::run(search).await?
    }
}

impl Shared {
    fn connect(&self) -> Result<()> {
        let opened = self.cluster.open_link().map_err(|error| match error {
            ClientError::Failure { .. } if error.is_not_leader() => {
                Error::NotLeader { leader: None }
            }
            error => connect_error(error),
        })?;
        self.write_ids.publish(LogPosition {
            term: Term(opened.term),
            committed: LogIndex(opened.committed),
            is_recorded: true,
        });
        *lock(&self.cluster.known) = (opened.members.clone(), opened.address.clone());
        let (cluster, leader) = (Arc::clone(&self.cluster), opened.address.clone());
        let probe = move || cluster.probe(&leader);
        let connection = ClientConnection::start(opened, self.write_ids.clone(), probe)?;
        *lock(&self.current) = Some(connection);
        Ok(())
    }
}

impl Drop for Shared {
    /// The link ends once the sessions' last messages are sent.
    fn drop(&mut self) {
        lock(&self.current).iter().for_each(|at| at.link().drain());
    }
}

impl Cluster {
    /// The last leader comes last, because it may not respond at all.
    fn addresses(&self) -> Vec<String> {
        let (members, leader) = lock(&self.known).clone();
        let mut addresses = self.given.clone();
        addresses.extend(members.into_iter().filter(|it| !self.given.contains(it)));
        addresses.sort_by_key(|address| *address == leader);
        addresses
    }

    fn dial<T>(&self, options: &ClientOptions, dial: impl FnOnce(LinkDialer<'_>) -> T) -> T {
        dial(LinkDialer {
            addresses: &self.addresses(),
            database: &self.database,
            options,
            transport: &self.transport,
        })
    }

    fn open_link(&self) -> std::result::Result<OpenedLink, ClientError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let options = ClientOptions {
                find_leader_timeout: deadline.saturating_duration_since(Instant::now()),
                connect_timeout: CONNECT_TIMEOUT,
                request_timeout: CONNECT_TIMEOUT,
            };
            match self.dial(&options, |dialer| dialer.open()) {
                Err(error) if error.ends_session() && Instant::now() < deadline => {
                    std::thread::sleep(RETRY_INTERVAL);
                }
                opened => return opened,
            }
        }
    }

    fn probe(&self, leader: &str) -> Probe {
        let options = ClientOptions {
            find_leader_timeout: 2 * PROBE_TIMEOUT,
            connect_timeout: PROBE_TIMEOUT,
            request_timeout: PROBE_TIMEOUT,
        };
        match self.dial(&options, |dialer| dialer.find_leader()) {
            Ok(found) if found == leader => Probe::Leads,
            Ok(_) => Probe::Replaced,
            Err(_) => Probe::NoLeader,
        }
    }
}
