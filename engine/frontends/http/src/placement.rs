//! Decides which executor serves a request, and moves connections between executors.
//!
//! A small SQL request is served on its database's shard, so that it crosses no thread. The HTTP
//! thread serves whatever can take long, needs state of the whole node, or must work without a
//! shard. A connection goes to the executor of its current request, and stays there for the next.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard};

use hyper::header;
use hyper::http::request::Parts;
use ringlite_node::server::Place;
use ringlite_os::lock;
use ringlite_types::shard_of;

use super::admission::Caller;
use super::client_socket::DetachedSocket;
use super::requests::DEFAULT_DATABASE;
use super::responses::Response;
use super::{Http, hrana, routes};

/// The largest request that a shard parses, with its head. That takes up to about a millisecond.
pub(super) const SHARD_REQUEST_BYTES_MAX: u64 = 32 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Executor {
    Thread,
    Shard(u32),
}

/// What a connection keeps when it moves.
pub(super) struct Client {
    pub(super) caller: Caller,
    /// Counts towards the connection limit until the connection closes.
    pub(super) _place: Place,
    /// Whether it has carried a request of another node.
    pub(super) is_peer: bool,
    /// The response to its next request, which has already run on a shard.
    pub(super) response: Option<Response>,
}

/// A connection on its way to another executor.
pub(super) struct MovedConnection {
    pub(super) socket: DetachedSocket,
    pub(super) client: Client,
}

/// What one executor passes to another.
pub(super) enum Arrival {
    Connection(Box<MovedConnection>),
    Job(Job),
}

/// It is called on the receiving executor, and must not block.
type Job = Box<dyn FnOnce(&Rc<Http>) + Send>;

/// The channels to the executors that serve HTTP.
pub(super) struct Executors {
    thread: flume::Sender<Arrival>,
    /// The shards that have started and not stopped, by number.
    shards: Mutex<BTreeMap<u32, flume::Sender<Arrival>>>,
}

impl Executors {
    /// Also returns the HTTP thread's channel. The limits on connections and on relayed calls
    /// bound all channels.
    pub(super) fn new() -> (Self, flume::Receiver<Arrival>) {
        let (thread, arrivals) = flume::unbounded();
        let shards = Mutex::default();
        (Self { thread, shards }, arrivals)
    }

    pub(super) fn add_shard(&self, number: u32) -> flume::Receiver<Arrival> {
        let (sender, arrivals) = flume::unbounded();
        self.shards().insert(number, sender);
        arrivals
    }

    /// Closes a shard's channel. Connections that are in it can still be received.
    pub(super) fn remove_shard(&self, number: u32) {
        self.shards().remove(&number);
    }

    /// The HTTP thread takes the place of a shard that has stopped.
    pub(super) fn send(&self, to: Executor, arrival: Arrival) {
        let shards = self.shards();
        let shard = match to {
            Executor::Shard(number) => shards.get(&number),
            Executor::Thread => None,
        };
        // If the node has stopped, this closes the connection.
        drop(shard.unwrap_or(&self.thread).send(arrival));
    }

    fn shards(&self) -> MutexGuard<'_, BTreeMap<u32, flume::Sender<Arrival>>> {
        lock(&self.shards)
    }
}

/// The executor for a request. `bytes` is its size with its head, if that is known.
pub(super) fn executor_for(http: &Http, request: &Parts, bytes: Option<u64>) -> Executor {
    let count = http.router.shards().len().max(1) as u32;
    let Some(number) = shard_for(request, bytes, count) else {
        return Executor::Thread;
    };
    let is_serving = if http.executor == Executor::Shard(number) {
        !http.shutdown.is_closing()
    } else {
        http.shared.executors.shards().contains_key(&number)
    };
    if is_serving {
        Executor::Shard(number)
    } else {
        Executor::Thread
    }
}

/// The shard of a request's database, if the request is ordinary enough for an event loop.
fn shard_for(request: &Parts, bytes: Option<u64>, count: u32) -> Option<u32> {
    // A request that has been sent `100 Continue` could not be parsed again on another executor.
    if bytes? > SHARD_REQUEST_BYTES_MAX
        || request.headers.contains_key(header::CONTENT_ENCODING)
        || request.headers.contains_key(header::EXPECT)
    {
        return None;
    }
    let path = request.uri.path();
    if routes::usage_of(path).is_none() {
        return hrana::database_of(request).map(|database| shard_of(database, count));
    }
    let mut database = None;
    for (name, value) in form_urlencoded::parse(request.uri.query().unwrap_or("").as_bytes()) {
        match &*name {
            "queue" => return None,
            "database" if database.is_none() => database = Some(value),
            _ => {}
        }
    }
    let database = database.as_deref().unwrap_or(DEFAULT_DATABASE);
    Some(shard_of(database, count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_sql_requests_go_to_the_shard_of_their_database() {
        const SHARDS: u32 = 64;
        let shard = |uri: &str, header: &str, bytes| {
            let request = hyper::Request::post(uri).header(header, "x").body(());
            shard_for(&request.unwrap().into_parts().0, bytes, SHARDS)
        };
        for (uri, database) in [
            ("/db/execute", Some("main.db")),
            ("/db/query?level=none&database=%61&database=b", Some("a")),
            ("/db/request?database=b", Some("b")),
            ("/v2/pipeline?database=b", Some("main.db")),
            ("/hrana/a/v3/cursor", Some("a")),
            ("/db/execute?database=a&queue", None),
            ("/db/load", None),
            ("/db/backup", None),
            ("/db/changes", None),
            ("/livez", None),
            ("/v2", None),
        ] {
            let expected = database.map(|name| shard_of(name, SHARDS));
            assert_eq!(shard(uri, "host", Some(100)), expected, "{uri}");
        }
        for (header, bytes) in [
            ("host", None),
            ("host", Some(SHARD_REQUEST_BYTES_MAX + 1)),
            ("content-encoding", Some(100)),
            ("expect", Some(100)),
        ] {
            assert_eq!(shard("/db/execute", header, bytes), None, "{header}");
        }
    }
}
