//! Limits client connections to the memory for them, and to the available file descriptors, minus a
//! reserve for databases, other files and peer links.

use std::cell::Cell;
use std::io::Result;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ringlite_os::transport::ignore_unless_tcp;
use ringlite_runtime::executor;
use ringlite_runtime::machine::requirements;
use ringlite_sql::memory::{Charge, Reservation};
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};

use crate::shard::handles::Shards;

/// The node reserves at least this many descriptors, or three eighths of all.
const OWN_DESCRIPTORS_MIN: usize = 96;
/// The log, the backup, the executors and outgoing connections get this many, or an eighth of all.
const UNCOUNTED_DESCRIPTORS_MIN: usize = 56;
const DATABASE_FILES_MIN: usize = 8;
/// The memory of an idle connection with TLS.
const CONNECTION_BYTES: usize = 20 << 10;
/// A connection is closed if it has not identified its protocol within this time.
pub(super) const GREETING_TIME_MAX: Duration = Duration::from_secs(10);
/// A connection that has sent nothing for this long is closed if others wait to be accepted. Later
/// checks are rarer.
const SILENCE_CHECK_MIN: Duration = Duration::from_millis(50);
const SILENCE_CHECK_MAX: Duration = Duration::from_millis(800);
/// The time for a TLS handshake or an anonymous health check while others wait to be accepted.
const UNCOUNTED_TIME_MIN: Duration = Duration::from_secs(2);
/// How often a node that has warned of its limit checks whether that is over.
const WARNING_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// TCP keepalive: a connection that has been silent for this long is probed, and closed if it does
/// not respond.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(60);
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const PROBES_MAX: u32 = 3;

/// Enables TCP keepalive, which detects that the other end's machine has failed.
pub(super) fn enable_keepalive(stream: &impl AsFd) -> Result<()> {
    let socket = stream.as_fd();
    let enable = || {
        sockopt::set_tcp_keepidle(socket, SILENCE_TIME_MAX)?;
        sockopt::set_tcp_keepintvl(socket, PROBE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(socket, PROBES_MAX)?;
        sockopt::set_socket_keepalive(socket, true)
    };
    ignore_unless_tcp(enable())
}

fn descriptors_of_process() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// How many files of databases the process may keep open: those that all other uses leave.
pub(crate) fn database_files_max() -> usize {
    let all = descriptors_of_process();
    let temporary = usize::try_from(ringlite_vfs::temporary_files_max()).unwrap_or(all / 16);
    let others = Limits::of(all).connections_max + UNCOUNTED_DESCRIPTORS_MIN.max(all / 8);
    all.saturating_sub(others)
        .saturating_sub(temporary)
        .max(DATABASE_FILES_MIN)
}

struct Limits {
    descriptors: usize,
    clients_max: usize,
    connections_max: usize,
}

impl Limits {
    fn of(descriptors: usize) -> Self {
        let own = OWN_DESCRIPTORS_MIN.max(descriptors / 8 * 3);
        Self {
            descriptors,
            clients_max: descriptors.saturating_sub(own).max(1),
            // The difference is for other nodes, for health checks, and for connections that have
            // not identified themselves.
            connections_max: descriptors.saturating_sub(own / 6 * 5).max(2),
        }
    }
}

/// Counts and limits the connections of all shards of a node.
pub struct Admission {
    of_process: usize,
    clients: AtomicUsize,
    connections: AtomicUsize,
    /// How often accepting has had to wait.
    waits: AtomicUsize,
    /// Signals that a connection has ended.
    ended: flume::Sender<()>,
    has_ended: flume::Receiver<()>,
}

/// Admits as many connections as the process's limit of descriptors allows.
impl Default for Admission {
    fn default() -> Self {
        Self::of(descriptors_of_process())
    }
}

impl Admission {
    fn of(of_process: usize) -> Self {
        // The waiting task checks the counts itself, so one signal covers any number of ended
        // connections.
        let (ended, has_ended) = flume::bounded(1);
        Self {
            of_process,
            clients: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
            waits: AtomicUsize::new(0),
            ended,
            has_ended,
        }
    }

    /// They change if an executor has to start without io_uring.
    fn limits(&self) -> Limits {
        // A connection then has a duplicate descriptor for each of its two watched events.
        Limits::of(self.of_process / requirements::io_uring_problem().map_or(1, |_| 3))
    }

    /// Whether no more connections are accepted until one ends.
    fn is_full(&self) -> bool {
        self.connections.load(Ordering::SeqCst) >= self.limits().connections_max
    }

    /// How many connections clients have.
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    /// Waits until one more connection may be accepted. Only one task may wait.
    pub(super) async fn until_capacity(&self) {
        while self.is_full() {
            self.waits.fetch_add(1, Ordering::Relaxed);
            // The channel never closes: both of its ends are here.
            let _ = self.has_ended.recv_async().await;
        }
    }

    /// Returns when a silent connection should be closed, because it keeps others from being
    /// accepted.
    pub(super) async fn until_crowded(&self) {
        let mut pause = SILENCE_CHECK_MIN;
        loop {
            let waits = self.waits.load(Ordering::Relaxed);
            executor::sleep(pause).await;
            if self.is_full() || self.waits.load(Ordering::Relaxed) != waits {
                return;
            }
            pause = (2 * pause).min(SILENCE_CHECK_MAX);
        }
    }

    /// Whether the descriptors allow no further client.
    pub(super) fn has_all_clients(&self) -> bool {
        self.clients() >= self.limits().clients_max
    }

    /// Keeps a warning in the status until a tenth of the clients' places is free again.
    pub(super) async fn warn_while_full(&self, shards: &Shards) {
        let clients_max = self.limits().clients_max;
        let warning = format!(
            "a node has {clients_max} clients, the maximum that its file descriptors allow, and \
             rejects more: close some, or start it with a higher limit (ulimit -n)"
        );
        shards.set_warnings("clients", vec![warning]);
        while self.clients() >= clients_max - clients_max / 10 {
            executor::sleep(WARNING_CHECK_INTERVAL).await;
        }
        shards.set_warnings("clients", Vec::new());
    }

    /// Counts a client that has no accepted connection of its own: a follower's session, or a
    /// connection to another node on a client's behalf.
    ///
    /// # Errors
    /// Those of [`Place::count_as_client`].
    pub(super) fn add_client(self: &Arc<Self>) -> std::result::Result<Place, String> {
        let place = self.accepted();
        place.count_as_client().map(|()| place)
    }

    /// Counts an accepted connection.
    pub(super) fn accepted(self: &Arc<Self>) -> Place {
        self.connections.fetch_add(1, Ordering::SeqCst);
        Place {
            admission: Arc::clone(self),
            is_client: AtomicBool::new(false),
            memory: Cell::default(),
            request: Cell::default(),
        }
    }
}

/// Counts one connection until it is dropped. It moves with the connection to another shard.
pub struct Place {
    admission: Arc<Admission>,
    is_client: AtomicBool,
    memory: Cell<Option<Charge>>,
    /// The memory of the request that is being served, if that is large.
    request: Cell<Reservation>,
}

impl Place {
    /// Counts the connection as a client's.
    ///
    /// # Errors
    /// The message for a client beyond the limit.
    pub(super) fn count_as_client(&self) -> std::result::Result<(), String> {
        let admission = &self.admission;
        let memory = Charge::for_connection(CONNECTION_BYTES).map_err(|_| {
            format!(
                "this node has {} clients, the maximum that its memory allows: close some, drop \
                 databases, or start it with a higher --memory",
                admission.clients()
            )
        })?;
        let clients = admission.clients.fetch_add(1, Ordering::SeqCst);
        let limits = admission.limits();
        if clients >= limits.clients_max {
            admission.clients.fetch_sub(1, Ordering::SeqCst);
            return Err(format!(
                "this node has {} clients, the maximum that its {} file descriptors allow: close \
                 some, or start it with a higher limit (ulimit -n)",
                limits.clients_max, limits.descriptors
            ));
        }
        self.memory.set(Some(memory));
        self.is_client.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Fails once a connection that is not counted as a client has had its time, if it keeps others
    /// from being accepted.
    pub async fn until_in_the_way<T>(&self) -> Result<T> {
        executor::sleep(UNCOUNTED_TIME_MIN).await;
        self.admission.until_crowded().await;
        Err(std::io::ErrorKind::TimedOut.into())
    }

    /// Keeps the reservation of a request until it is answered.
    pub(super) fn hold(&self, reservation: Reservation) {
        self.request.set(reservation);
    }

    /// The request has been answered.
    pub(super) fn release_request(&self) {
        self.request.take();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let admission = &self.admission;
        admission.connections.fetch_sub(1, Ordering::SeqCst);
        if self.is_client.load(Ordering::SeqCst) {
            admission.clients.fetch_sub(1, Ordering::SeqCst);
        }
        // If the channel is full, the task will wake as well.
        let _ = admission.ended.try_send(());
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn clients_leave_descriptors_to_the_node_and_free_their_own() {
        let admission = Arc::new(Admission::of(200));
        let clients: Vec<_> = (0..104).map(|_| admission.accepted()).collect();
        assert!(clients.iter().all(|place| place.count_as_client().is_ok()));
        let mut others: Vec<_> = (0..16).map(|_| admission.accepted()).collect();
        let refusal = others[0].count_as_client().unwrap_err();
        assert!(refusal.contains("104 clients") && refusal.contains("200 file"));
        block_on(async {
            assert!(poll_once(admission.until_capacity()).await.is_none());
            others.pop();
            assert!(poll_once(admission.until_capacity()).await.is_some());
        });
        drop(clients);
        assert!(others[0].count_as_client().is_ok());
    }

    #[test]
    fn a_process_with_few_descriptors_admits_one_client() {
        let admission = Arc::new(Admission::of(20));
        assert!(admission.accepted().count_as_client().is_ok());
    }
}
