//! The HTTP APIs of rqlite and libSQL, with metrics and health checks. See [`serve`].
//!
//! It runs on its own threads, and reaches the shards through the session layer.

// | file | purpose |
// |---|---|
// | `connection.rs` | serving a connection; authentication |
// | `client_socket.rs`, `framing.rs` | half-closed and rejected connections; unencoded URLs |
// | `origins.rs` | accepted host names and origins, CORS |
// | `request_body.rs` | reading and decompressing a request's body |
// | `routes.rs` | dispatch by path and method |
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
// | `metrics.rs` | the node's metrics |
// | `exposition.rs` | Prometheus and JSON output of metrics |
// | `io.rs` | stream and timer adapters for hyper |
// | `relay.rs` | sending a request to the leader |
// | `shutdown.rs` | draining queues and connections at a clean stop |
// | `cluster.rs` | cluster status in rqlite's format |

#[macro_use]
extern crate ringlite_node;

mod backups;
mod bodies;
mod changes;
mod client_socket;
mod cluster;
mod connection;
#[cfg(feature = "console")]
mod console;
mod dumps;
mod exposition;
mod framing;
mod hrana;
mod io;
mod membership;
mod merging;
mod metrics;
mod operations;
mod origins;
mod parameters;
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
mod shutdown;
mod slots;
mod statements;
mod uploads;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use queues::Queues;
use relay::ConnectionPool;
use ringlite_api::Node;
use ringlite_node::executor::{self, Spin};
use ringlite_node::server::http::HttpCaller;
use ringlite_node::server::logins::Logins;
use ringlite_node::startup::NodeHandle;
use ringlite_replica::BusyReason;
use ringlite_session::{BatchRunner, Router};
use shutdown::Shutdown;
use slots::Slots;

/// Uploads and converted backups that run concurrently. Each has temporary files.
const TRANSFERS_MAX: usize = 8;
/// Concurrent requests for another node's status. Each blocks a thread.
const PROBES_MAX: usize = 64;
/// Consumers of changes that read for themselves at the same time. Each blocks a thread.
const CHANGE_READS_MAX: usize = 2;
/// Initial copies that are being sent to such consumers. Each has a temporary file.
const CHANGE_COPIES_MAX: usize = 16;

/// The state that all connections share.
struct Http {
    node: NodeHandle,
    router: Arc<Router>,
    batches: BatchRunner,
    pool: ConnectionPool,
    logins: Logins,
    queues: Queues,
    streams: Rc<hrana::Streams>,
    shutdown: Shutdown,
    transfers: Slots,
    probes: Slots,
    feeds: changes::Feeds,
    change_reads: Slots,
    change_copies: Slots,
    /// The number of responses by status code.
    status_counts: RefCell<BTreeMap<u16, u64>>,
}

/// Starts serving the HTTP API on the node's ports, on its own thread, until the node stops. Call
/// it once per node.
///
/// ```no_run
/// let node = ringlite::Node::builder("data").listen("127.0.0.1:9001").start()?;
/// ringlite::http::serve(&node)?;
/// node.wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// Fails if the thread cannot be started.
pub fn serve(node: &Node) -> std::io::Result<()> {
    let (node, router) = node.internals();
    let router = Arc::clone(router);
    let (node, callers, steps) = (node.handle().clone(), node.open_http(), node.stop_steps());
    let thread = std::thread::Builder::new().name("ringlite-http".into());
    thread.spawn(move || {
        let _logs = node.cores.settle();
        scratch::remove_leftovers(&node);
        let cores = node.cores.clone();
        let http = Rc::new(Http {
            batches: BatchRunner::new(Arc::clone(&router)),
            router,
            pool: ConnectionPool::new(node.tls.clone()),
            logins: Logins::new(Arc::clone(node.shards.users()), node.cores.clone()),
            queues: Queues::default(),
            streams: Rc::default(),
            shutdown: Shutdown::default(),
            transfers: Slots::new(TRANSFERS_MAX, BusyReason::Transfers),
            probes: Slots::new(PROBES_MAX, BusyReason::StatusRequests),
            feeds: changes::Feeds::default(),
            change_reads: Slots::new(CHANGE_READS_MAX, BusyReason::ChangeConsumers),
            change_copies: Slots::new(CHANGE_COPIES_MAX, BusyReason::ChangeConsumers),
            status_counts: RefCell::default(),
            node,
        });
        let server = async move {
            let sessions = Rc::clone(&http);
            executor::spawn(async move { sessions.batches.close_idle_sessions().await }).detach();
            futures_lite::future::or(accept(&http, callers), shutdown::run(&http, steps)).await;
        };
        if let Err(error) = executor::run(cores, Spin::default(), server) {
            error!("the HTTP server failed: {error}");
        }
    })?;
    Ok(())
}

async fn accept(http: &Rc<Http>, callers: flume::Receiver<HttpCaller>) {
    while let Ok(caller) = callers.recv_async().await {
        let served = connection::serve(Rc::clone(http), caller);
        let served = async {
            if let Err(error) = served.await {
                debug!("HTTP connection closed: {error}");
            }
        };
        executor::spawn(served).detach();
    }
}

/// Fuzz entry point for all parsers of requests.
#[cfg(fuzzing)]
pub fn fuzz_request(bytes: &[u8]) {
    drop(statements::read(bytes));
    hrana::parse_anything(bytes);
    drop(framing::pass_all(bytes, 7, 5));
    if let Ok(query) = std::str::from_utf8(bytes) {
        drop(parameters::Parameters::of(query));
        if let Ok(position) = query.parse::<ringlite_node::wire::position::Position>() {
            assert_eq!(position.to_string().parse(), Ok(position));
        }
    }
}
