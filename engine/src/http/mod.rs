//! rqlite's API: SQL as JSON over HTTP, on threads of its own.
//!
//! | file | owns |
//! |---|---|
//! | `connection.rs` | a caller's connection, and what holds for each request: its time, who asks |
//! | `client_socket.rs`, `framing.rs` | half-closed and rejected connections; unencoded URLs |
//! | `origins.rs` | accepted host names and origins, CORS |
//! | `request_body.rs` | reading and decompressing a request's body |
//! | `routes.rs` | which path does what |
//! | `queries.rs` | the endpoints that run SQL statements |
//! | `requests.rs` | what a caller asks, and who answers it: this node or the leader |
//! | `replies.rs` | answers |
//! | `bodies.rs` | bodies in memory |
//! | `parameters.rs` | what stands behind the `?` |
//! | `statements.rs` | the statements of a body |
//! | `answers.rs` | their results as JSON, streamed |
//! | `sessions.rs` | sessions of the node that run them |
//! | `queues.rs` | queued writes, their delivery and their losses |
//! | `merging.rs` | several of them in one transaction |
//! | `operations.rs` | what backups, loads and membership changes share |
//! | `backups.rs`, `dumps.rs` | backups; converting them to SQL, vacuuming and compressing them |
//! | `uploads.rs`, `scripts.rs` | loading files; running SQL scripts |
//! | `scratch.rs`, `slots.rs` | temporary files for these; bounds on concurrent requests |
//! | `membership.rs` | removing members and transferring leadership |
//! | `readiness.rs`, `probes.rs` | `/readyz`; asking other nodes for their status |
//! | `metrics.rs` | what the node tells of itself in numbers |
//! | `exposition.rs` | in which forms |
//! | `io.rs` | a connection and a clock, as hyper needs them |
//! | `forwarding.rs` | requests that another node has to answer |
//! | `shutdown.rs` | draining queues and connections at a clean stop |
//! | `cluster.rs` | the cluster, as rqlite's clients want to know it |
//!
//! It uses the node as any other part of the program does.

mod answers;
mod backups;
mod bodies;
mod client_socket;
mod cluster;
mod connection;
mod dumps;
mod exposition;
mod forwarding;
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
mod replies;
mod request_body;
mod requests;
mod routes;
mod scratch;
mod scripts;
mod sessions;
mod shutdown;
mod slots;
mod statements;
mod uploads;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use crate::api::{Node, Remote};
use crate::executor::{self, Spin};
use crate::server::http::HttpCaller;
use crate::server::logins::Logins;
use forwarding::Leaders;
use queues::Queues;
use sessions::Sessions;
use shutdown::Shutdown;
use slots::Slots;

/// Uploads and converted backups that run concurrently. Each has temporary files.
const TRANSFERS_MAX: usize = 8;
/// Concurrent requests for another node's status. Each blocks a thread.
const PROBES_MAX: usize = 64;

/// What all connections share.
struct Http {
    node: Remote,
    sessions: Sessions,
    leaders: Leaders,
    logins: Logins,
    queues: Queues,
    shutdown: Shutdown,
    transfers: Slots,
    probes: Slots,
    /// How many answers had each status.
    answered: RefCell<BTreeMap<u16, u64>>,
}

/// Serves callers of HTTP at the node's port on a thread of its own, until the node has stopped. To
/// be called once.
///
/// # Errors
/// If there is no thread for it.
pub fn serve(node: &Node) -> std::io::Result<()> {
    let (node, callers, steps) = (node.remote(), node.open_http(), node.stop_steps());
    let thread = std::thread::Builder::new().name("ringlite-http".into());
    thread.spawn(move || {
        let _logs = node.cores.settle();
        scratch::remove_leftovers(&node);
        let cores = node.cores.clone();
        let http = Rc::new(Http {
            sessions: Sessions::new(node.clone()),
            leaders: Leaders::new(node.tls.clone()),
            logins: Logins::new(Arc::clone(node.shards.users()), node.cores.clone()),
            queues: Queues::default(),
            shutdown: Shutdown::default(),
            transfers: Slots::new(TRANSFERS_MAX, "too many loads and backups are running"),
            probes: Slots::new(
                PROBES_MAX,
                "too many status requests to other nodes are running",
            ),
            answered: RefCell::default(),
            node,
        });
        let serves = async move {
            executor::spawn(sessions::expire(Rc::clone(&http))).detach();
            futures_lite::future::or(accept(&http, callers), shutdown::run(&http, steps)).await;
        };
        if let Err(error) = executor::run(cores, Spin::default(), serves) {
            error!("HTTP is not served: {error}");
        }
    })?;
    Ok(())
}

async fn accept(http: &Rc<Http>, callers: flume::Receiver<HttpCaller>) {
    while let Ok(caller) = callers.recv_async().await {
        let served = connection::serve(Rc::clone(http), caller);
        let served = async {
            if let Err(error) = served.await {
                debug!("a connection with HTTP ended: {error}");
            }
        };
        executor::spawn(served).detach();
    }
}

/// Reads what a caller asks: the parameters of its URL, or its statements.
#[cfg(fuzzing)]
pub(crate) fn fuzz_request(bytes: &[u8]) {
    drop(statements::read(bytes));
    drop(framing::pass_all(bytes, 7, 5));
    if let Ok(query) = std::str::from_utf8(bytes) {
        drop(parameters::Parameters::of(query));
    }
}
