//! Keeps a client's link connected to the leader of its database.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use ringlite_os::lock;
use ringlite_os::transport::Transport;
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_types::{Error, LogIndex, LogPosition, Result, Term, WriteIds};
use ringlite_wire::link::{LinkDialer, LinkEnd as _, OpenedLink};
use ringlite_wire::{ClientError, ClientOptions};

use super::connection::{ClientConnection, Probe};
use crate::machine::LEADER_TIMEOUT;
use crate::network_session::connect_error;
use crate::workers;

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
    /// The search in progress. Its channel disconnects when it ends, which wakes all callers.
    search: Mutex<Option<Search>>,
}

#[derive(Clone)]
struct Search {
    has_ended: flume::Receiver<()>,
    result: Arc<OnceLock<Result<()>>>,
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
            search: Mutex::default(),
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
        let search = self.join_search();
        let _ = search.has_ended.recv_async().await;
        (search.result.get().cloned()).unwrap_or_else(|| Err(workers::no_thread()))
    }

    /// The search runs on a thread, so it does not depend on any caller's future.
    fn join_search(&self) -> Search {
        let mut running = lock(&self.shared.search);
        running.take_if(|search| search.has_ended.is_disconnected());
        let start = || {
            let (ends, has_ended) = flume::bounded(0);
            let (shared, result) = (Arc::clone(&self.shared), Arc::<OnceLock<_>>::default());
            let outcome = Arc::clone(&result);
            drop(workers::spawn(Box::new(move || {
                let _ends = ends;
                outcome.get_or_init(|| shared.connect());
            })));
            Search { has_ended, result }
        };
        running.get_or_insert_with(start).clone()
    }
}

impl Shared {
    fn connect(&self) -> Result<()> {
        // Another search may have ended since the caller looked.
        if (lock(&self.current).as_ref()).is_some_and(|at| at.link().is_open()) {
            return Ok(());
        }
        let opened = self.cluster.open_link().map_err(|error| match error {
            ClientError::Failure { .. } if error.is_not_leader() => {
                Error::NotLeader { leader: None }
            }
            error => connect_error(error),
        })?;
        self.write_ids.publish(LogPosition {
            term: Term(opened.term),
            committed: LogIndex(opened.committed),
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
            // Each node may be silent, or name a leader that is.
            find_leader_timeout: PROBE_TIMEOUT * (self.addresses().len() as u32 + 1),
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
