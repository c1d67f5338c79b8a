//! The HTTP APIs of rqlite and libSQL, with metrics and health checks. See [`serve`].
//!
//! Small SQL requests are served on the event loop of their database's shard, and all others on the
//! HTTP thread. Both run the same code, and a connection moves between them: start with
//! `placement.rs` and `connection.rs`.
//!
//! Applications use the `ringlite` crate.

// | file | purpose |
// |---|---|
// | `placement.rs` | which executor serves a request; moving connections |
// | `shard_service.rs` | serving on a shard's event loop |
// | `time_budget.rs`, `pacer.rs` | yielding to its other tasks |
// | `connection.rs` | serving a connection on one executor |
// | `single_request.rs` | connections without a certificate, or beyond the limit |
// | `link_service.rs`, `detached.rs` | serving a request from a follower's link |
// | `admission.rs` | authentication; the headers of all responses |
// | `client_socket.rs`, `framing.rs` | half-closed and rejected connections; unencoded URLs |
// | `origins.rs` | accepted host names and origins, CORS |
// | `request_body.rs` | reading and decompressing a request's body |
// | `routes.rs` | dispatch by path and method |
// | `openapi.rs` | the OpenAPI description of the endpoints |
// | `queries.rs` | the endpoints that run SQL statements |
// | `changes.rs` | change streams as Server-Sent Events; waiting for a change |
// | `console.rs` | the web console: its files and its endpoints |
// | `hrana.rs` | the protocol of libSQL's clients |
// | `requests.rs` | the request context; routing to the leader; status codes of errors |
// | `responses.rs` | response types and constructors |
// | `bodies.rs` | in-memory bodies |
// | `parameters.rs` | query string parsing |
// | `statements.rs` | parsing the statements of a body |
// | `results.rs` | statement results as JSON, streamed |
// | `positions.rs` | the header with the position of a write |
// | `queues.rs` | queued writes, their delivery and their losses |
// | `merging.rs` | merging queued writes into one transaction |
// | `operations.rs` | helpers for backups, loads and membership changes |
// | `backups.rs`, `dumps.rs` | backups; converting them to SQL, vacuuming and compressing them |
// | `uploads.rs`, `scripts.rs` | loading files; running SQL scripts |
// | `scratch.rs`, `slots.rs` | temporary files for these; bounds on concurrent requests |
// | `membership.rs` | removing members and transferring leadership |
// | `readiness.rs`, `probes.rs` | `/readyz`; requesting the status of other nodes |
// | `metrics.rs`, `status_counts.rs` | the node's metrics |
// | `exposition.rs` | Prometheus and JSON output of metrics |
// | `io.rs` | stream adapters for hyper |
// | `relay.rs` | sending a request to the leader |
// | `shutdown.rs` | draining queues and connections at a clean stop |
// | `cluster.rs` | cluster status in rqlite's format |

#![forbid(unsafe_code)]

#[macro_use]
extern crate ringlite_os;

mod admission;
mod backups;
mod bodies;
mod changes;
mod client_socket;
mod cluster;
mod connection;
#[cfg(feature = "console")]
mod console;
mod detached;
mod dumps;
mod exposition;
mod framing;
mod hrana;
mod io;
mod link_service;
mod membership;
mod merging;
mod metrics;
mod openapi;
mod operations;
mod origins;
mod pacer;
mod parameters;
mod placement;
mod positions;
mod probes;
mod queries;
mod queues;
mod readiness;
mod relay;
mod request_body;
mod requests;
mod responses;
mod results;
mod routes;
mod scratch;
mod scripts;
mod shard_service;
mod shutdown;
mod single_request;
mod slots;
mod statements;
mod status_counts;
mod time_budget;
mod uploads;

use std::rc::Rc;
use std::sync::Arc;

use hyper::header::HeaderValue;
use placement::{Arrival, Executor, Executors};
use queues::Queues;
pub use readiness::NotReady;
use relay::ConnectionPool;
use ringlite_node::server::logins::{Logins, Passwords};
use ringlite_node::shard::Shard;
use ringlite_node::startup::NodeHandle;
use ringlite_node::startup::RunningNode;
use ringlite_router::{BatchAdmission, BatchRunner, Router};
use ringlite_runtime::executor::{self, Spin};
use ringlite_types::{Account, BusyReason};
use shard_service::ShardService;
use shutdown::Shutdown;
use slots::Slots;
use status_counts::{StatusCounter, StatusCounts};
use time_budget::TimeBudget;

/// Uploads and converted backups that run concurrently. Each has temporary files.
const TRANSFERS_MAX: usize = 8;
/// Concurrent requests for another node's status. Each blocks a thread.
const PROBES_MAX: usize = 64;
/// Consumers of changes that read for themselves at the same time. Each blocks a thread.
const CHANGE_READS_MAX: usize = 2;
/// Initial copies that are being sent to such consumers. Each has a temporary file.
const CHANGE_COPIES_MAX: usize = 16;

/// The state that all executors of a node share.
struct Shared {
    router: Arc<Router>,
    executors: Executors,
    batches: Arc<BatchAdmission>,
    passwords: Arc<Passwords>,
    streams: Arc<hrana::Streams>,
    status_counts: StatusCounts,
}

/// The state that the connections of one executor share.
struct Http {
    shared: Arc<Shared>,
    executor: Executor,
    node: NodeHandle,
    /// The node's address, if it is valid in a header.
    address: Option<HeaderValue>,
    router: Arc<Router>,
    batches: BatchRunner,
    pool: ConnectionPool,
    logins: Logins,
    shutdown: Shutdown,
    budget: TimeBudget,
    status_counter: Arc<StatusCounter>,
    /// `None` on a shard.
    thread: Option<ThreadState>,
}

/// The state of the endpoints that only the HTTP thread serves.
struct ThreadState {
    queues: Queues,
    transfers: Slots,
    probes: Slots,
    feeds: changes::Feeds,
    change_reads: Slots,
    change_copies: Slots,
}

impl Http {
    /// Creates it on the executor of `shard`, or on that of the HTTP thread.
    fn new(shared: Arc<Shared>, shard: Option<&Rc<Shard>>) -> Rc<Self> {
        let (router, node) = (&shared.router, shared.router.node());
        let (users, admission) = (node.shards.users(), Arc::clone(&shared.batches));
        let http = Rc::new(Self {
            executor: shard.map_or(Executor::Thread, |at| Executor::Shard(at.place().number)),
            node: node.clone(),
            address: HeaderValue::from_str(&node.address).ok(),
            router: Arc::clone(router),
            batches: BatchRunner::new(Arc::clone(router), admission, shard.cloned()),
            pool: ConnectionPool::new(node.transport.clone()),
            logins: Logins::sharing(Arc::clone(users), Arc::clone(&shared.passwords)),
            shutdown: Shutdown::default(),
            budget: TimeBudget::start(),
            status_counter: shared.status_counts.new_counter(),
            thread: shard.is_none().then(|| ThreadState {
                queues: Queues::default(),
                transfers: Slots::new(TRANSFERS_MAX, BusyReason::Transfers),
                probes: Slots::new(PROBES_MAX, BusyReason::StatusRequests),
                feeds: changes::Feeds::default(),
                change_reads: Slots::new(CHANGE_READS_MAX, BusyReason::ChangeConsumers),
                change_copies: Slots::new(CHANGE_COPIES_MAX, BusyReason::ChangeConsumers),
            }),
            shared,
        });
        let sessions = Rc::clone(&http);
        executor::spawn(async move { sessions.batches.close_idle_sessions().await }).detach();
        http
    }

    fn thread(&self) -> &ThreadState {
        let state = self.thread.as_ref();
        state.expect("this endpoint is served on the HTTP thread")
    }

    /// Serves the connections that move to this executor, until no more can come.
    async fn accept(self: &Rc<Self>, arrivals: &flume::Receiver<Arrival>) {
        while let Ok(arrival) = arrivals.recv_async().await {
            connection::receive(self, arrival);
        }
    }
}

/// Starts serving the HTTP API on the node's ports, until the node stops. Call it once per node.
///
/// # Errors
/// Fails if the thread cannot be started.
pub fn serve(node: &RunningNode, router: &Arc<Router>) -> std::io::Result<()> {
    let (executors, arrivals) = Executors::new();
    let cores = node.handle().cores.clone();
    let shared = Arc::new(Shared {
        router: Arc::clone(router),
        executors,
        batches: Arc::default(),
        passwords: Arc::new(Passwords::new(cores.clone())),
        streams: Arc::default(),
        status_counts: StatusCounts::default(),
    });
    let (for_shards, steps) = (Arc::clone(&shared), node.stop_steps());
    let thread = std::thread::Builder::new().name("ringlite-http".into());
    thread.spawn(move || {
        let _logs = cores.move_thread();
        scratch::remove_leftovers(shared.router.node());
        let server = async move {
            let http = Http::new(shared, None);
            let stops = shutdown::run(&http, steps, &arrivals);
            futures_lite::future::or(http.accept(&arrivals), stops).await;
        };
        if let Err(error) = executor::run(cores, Spin::default(), server) {
            error!("the HTTP server failed: {error}");
        }
    })?;
    node.open_http(Box::new(move || {
        Rc::new(ShardService::new(Arc::clone(&for_shards)))
    }));
    Ok(())
}

/// The node's metrics in Prometheus's text format. It needs no [`serve`], and runs on any executor.
pub async fn metrics(node: &NodeHandle) -> String {
    metrics::of_node(node, Account::NODE).await.to_text()
}

/// The check of `/readyz`. It needs no [`serve`], and runs on any executor.
///
/// # Errors
/// The node does not serve requests.
pub async fn readiness(node: &NodeHandle) -> Result<(), NotReady> {
    readiness::check(node, node.shard_status(0).await.as_ref())
}

/// Fuzz entry point for all parsers of requests.
#[cfg(feature = "fuzzing")]
pub fn fuzz_request(bytes: &[u8]) {
    drop(statements::read(bytes));
    hrana::parse_anything(bytes);
    drop(framing::pass_all(bytes, 7, 5));
    if let Ok(query) = std::str::from_utf8(bytes) {
        drop(parameters::Parameters::of(query));
        if let Ok(position) = query.parse::<ringlite_protocol::position::Position>() {
            assert_eq!(position.to_string().parse(), Ok(position));
        }
    }
}
