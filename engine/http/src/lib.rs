//! The rqlite-compatible HTTP API, with metrics and health checks. See [`serve`].
//!
//! It runs on its own threads, and reaches the shards through the session layer.

// | file | owns |
// |---|---|
// | `connection.rs` | a client's connection, and each request's deadline and identity |
// | `client_socket.rs`, `framing.rs` | half-closed and rejected connections; unencoded URLs |
// | `origins.rs` | accepted host names and origins, CORS |
// | `request_body.rs` | reading and decompressing a request's body |
// | `routes.rs` | routing |
// | `queries.rs` | the endpoints that run SQL statements |
// | `requests.rs` | requests, and whether this node or the leader serves them |
// | `replies.rs` | responses |
// | `bodies.rs` | bodies in memory |
// | `parameters.rs` | query string parsing |
// | `statements.rs` | the statements of a body |
// | `answers.rs` | their results as JSON, streamed |
// | `queues.rs` | queued writes, their delivery and their losses |
// | `merging.rs` | several of them in one transaction |
// | `operations.rs` | what backups, loads and membership changes share |
// | `backups.rs`, `dumps.rs` | backups; converting them to SQL, vacuuming and compressing them |
// | `uploads.rs`, `scripts.rs` | loading files; running SQL scripts |
// | `scratch.rs`, `slots.rs` | temporary files for these; bounds on concurrent requests |
// | `membership.rs` | removing members and transferring leadership |
// | `readiness.rs`, `probes.rs` | `/readyz`; asking other nodes for their status |
// | `metrics.rs` | the node's metrics |
// | `exposition.rs` | their output formats |
// | `io.rs` | a connection and a clock, as hyper needs them |
// | `relay.rs` | sending a request to the leader |
// | `shutdown.rs` | draining queues and connections at a clean stop |
// | `cluster.rs` | cluster status in rqlite's format |

#[macro_use]
extern crate ringlite_node;

mod answers;
mod backups;
mod bodies;
mod client_socket;
mod cluster;
mod connection;
mod dumps;
mod exposition;
mod framing;
mod io;
mod membership;
mod merging;
mod metrics;
mod operations;
mod origins;
mod parameters;
mod probes;
mod queries;
mod queues;
mod readiness;
mod relay;
mod replies;
mod request_body;
mod requests;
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
use relay::Leaders;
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

/// What all connections share.
struct Http {
    node: NodeHandle,
    router: Arc<Router>,
    batches: BatchRunner,
    leaders: Leaders,
    logins: Logins,
    queues: Queues,
    shutdown: Shutdown,
    transfers: Slots,
    probes: Slots,
    /// How many answers had each status.
    answered: RefCell<BTreeMap<u16, u64>>,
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
            leaders: Leaders::new(node.tls.clone()),
            logins: Logins::new(Arc::clone(node.shards.users()), node.cores.clone()),
            queues: Queues::default(),
            shutdown: Shutdown::default(),
            transfers: Slots::new(TRANSFERS_MAX, BusyReason::Transfers),
            probes: Slots::new(PROBES_MAX, BusyReason::StatusRequests),
            answered: RefCell::default(),
            node,
        });
        let serves = async move {
            let sessions = Rc::clone(&http);
            executor::spawn(async move { sessions.batches.close_idle_sessions().await }).detach();
            futures_lite::future::or(accept(&http, callers), shutdown::run(&http, steps)).await;
        };
        if let Err(error) = executor::run(cores, Spin::default(), serves) {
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

/// Reads what a caller asks: the parameters of its URL, or its statements.
#[cfg(fuzzing)]
pub fn fuzz_request(bytes: &[u8]) {
    drop(statements::read(bytes));
    drop(framing::pass_all(bytes, 7, 5));
    if let Ok(query) = std::str::from_utf8(bytes) {
        drop(parameters::Parameters::of(query));
    }
}
