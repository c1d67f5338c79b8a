//! Relays a whole request to the leader, and streams the response back.
//!
//! This is the transport of a [`Route`](ringlite_router::Route). The leader parses the request
//! itself, so a follower buffers no large result, and a Hrana baton is valid at every node.

mod attempts;
mod connections;
pub(super) mod link;

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

pub(super) use attempts::{Attempt, Attempts};
pub(super) use connections::ConnectionPool;
use data_encoding::HEXLOWER;
use futures_lite::FutureExt as _;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use ringlite_node::shard::leadership::FORMER_LEADER_TIME_MAX;
use ringlite_protocol::Principal;
use ringlite_router::ShardClient;
use ringlite_runtime::executor;
use ringlite_session::machine::{Attempted, Failure};
use ringlite_types::{Error, WriteTag};

use super::responses::{Body, Response};
use super::{Http, origins, positions};

/// A 503 response that starts with this means that the request was not executed, and belongs at
/// another node.
pub(super) const NO_LEADER: &str = "leader not found";
/// The same for a request with a write id that may have committed.
pub(super) const IN_DOUBT: &str = "leadership lost: retry with the same write id";
/// The write id of a relayed request. Version 0.4.0 sends one on a connection of its own only after
/// it has seen this header in a response.
pub(super) const WRITE_TAG: &str = "x-ringlite-write";
/// The header that names the user of a relayed request. It is trusted only from cluster members.
pub(super) const FORWARDED: &str = "x-ringlite-for";
/// Responses up to this size are read whole, and larger ones are streamed.
const BUFFERED_BYTES_MAX: u64 = 32 << 10;
/// The longest pause within a streamed response.
const STALL_TIME_MAX: Duration = Duration::from_secs(120);

/// A request extension: send the write only to a leader that has just responded to a probe. It
/// costs a round trip, and a leader that is already frozen cannot make the outcome unknown.
#[derive(Clone)]
pub(super) struct ProbeFirst;

/// A request extension: the request can be sent to the next leader, whatever has become of it.
#[derive(Clone)]
pub(super) struct CommitsNothing;

/// A request extension: its response has a position, whatever its path.
#[derive(Clone)]
pub(super) struct HasPosition;

/// A request extension for a body that is in a file: reads it again for each attempt.
#[derive(Clone)]
pub(super) struct StoredBody(pub(super) Arc<dyn Fn() -> Body + Send + Sync>);

/// A request that another node may have to serve.
#[derive(Clone)]
pub(super) struct Forwardable {
    pub(super) parts: Parts,
    pub(super) body: Bytes,
}

impl Forwardable {
    /// Whether it writes to a database, so that its response has a position.
    fn has_position(&self) -> bool {
        let path = self.parts.uri.path();
        let paths = ["/db/execute", "/db/request", "/db/load", "/boot"];
        paths.iter().any(|prefix| path.starts_with(prefix))
            || self.parts.extensions.get::<HasPosition>().is_some()
    }

    fn only_reads(&self) -> bool {
        self.parts.extensions.get::<CommitsNothing>().is_some()
            || self.parts.method == Method::GET
            || self.parts.uri.path().starts_with("/db/query")
    }
}

/// One attempt to have the leader serve a request.
pub(super) struct Relayed<'a> {
    pub(super) request: &'a Forwardable,
    pub(super) principal: &'a Principal,
    pub(super) tag: Option<WriteTag>,
    /// Whether an earlier attempt may have committed.
    pub(super) is_retry: bool,
}

impl Relayed<'_> {
    /// The head of the request to the leader at `address`.
    fn head(&self, address: &str) -> Attempted<Parts> {
        let (original, mut head) = (&self.request.parts, head_for(self.principal, address)?);
        (head.method, head.uri) = (original.method.clone(), original.uri.clone());
        for name in ["content-type", "x-namespace", origins::NO_CREATE] {
            if let Some(value) = original.headers.get(name) {
                head.headers.insert(name, value.clone());
            }
        }
        if let Some(attempts) = original.extensions.get::<Attempts>() {
            attempts.begin(&mut head.headers);
        }
        if let Some(tag) = self.tag {
            let hex = HeaderValue::from_str(&HEXLOWER.encode(&tag.to_bytes()));
            (head.headers).insert(WRITE_TAG, hex.expect("digits are valid in a header"));
        }
        Ok(head)
    }
}

/// A head with the headers that all relayed requests have.
fn head_for(principal: &Principal, address: &str) -> Attempted<Parts> {
    let request = Request::builder()
        // The leader need not accept the name by which the client knows this node.
        .header(header::HOST, address)
        .header(FORWARDED, encode_principal(principal));
    let request = request.body(()).map_err(|_| Failure::NotExecuted)?;
    Ok(request.into_parts().0)
}

/// Whether a request is no bulk transfer, which would share the link with all others.
pub(super) fn uses_link(request: &Forwardable) -> bool {
    let bulk_paths = ["/db/backup", "/db/load", "/boot"];
    !(bulk_paths.iter()).any(|prefix| request.parts.uri.path().starts_with(prefix))
}

/// Recognises the responses that leave the request to another node. `body` is the whole body.
fn check_executed(response: Response, body: &[u8]) -> Attempted<Response> {
    match response.status() {
        StatusCode::SERVICE_UNAVAILABLE if body.starts_with(NO_LEADER.as_bytes()) => {
            Err(Failure::NotExecuted)
        }
        StatusCode::SERVICE_UNAVAILABLE if body.starts_with(IN_DOUBT.as_bytes()) => {
            Err(Error::OutcomeUnknown.into())
        }
        _ => Ok(response),
    }
}

/// How much of a request has been sent. A leader runs none before it has the whole body.
#[derive(Default)]
struct Progress {
    is_started: Cell<bool>,
    unsent_bytes: Arc<AtomicUsize>,
}

impl Progress {
    fn is_sent(&self) -> bool {
        self.is_started.get() && self.unsent_bytes.load(Ordering::Relaxed) == 0
    }

    /// What a missing response means at this point.
    fn failure(&self, relayed: &Relayed<'_>) -> Failure {
        match self.is_sent() && !relayed.request.only_reads() {
            false => Failure::NotExecuted,
            true if relayed.tag.is_some() => Error::OutcomeUnknown.into(),
            true => Failure::Final(Error::OutcomeUnknown),
        }
    }
}

/// Sends a request to the leader at `address`. Gives up if that node is silent and no longer leads.
pub(super) async fn send(
    http: &Rc<Http>,
    shard: &ShardClient,
    address: &str,
    relayed: &Relayed<'_>,
) -> Attempted<Response> {
    let (progress, request) = (Progress::default(), relayed.request);
    let lost = async {
        let mut led_at = Instant::now();
        loop {
            executor::sleep(shard.leadership().former_leader_grace()).await;
            let leader = shard.leadership().leader();
            let can_retry = leader.is_some() && relayed.tag.is_some();
            if leader.is_some_and(|leader| leader.address == address) {
                led_at = Instant::now();
            } else if can_retry
                || matches!(progress.failure(relayed), Failure::NotExecuted)
                || led_at.elapsed() >= FORMER_LEADER_TIME_MAX
            {
                return Err(progress.failure(relayed));
            }
        }
    };
    let exchange = async {
        let link = shard.link().ok_or(Failure::NotExecuted)?;
        if uses_link(request) {
            link::exchange(&link, address, relayed, &progress).await
        } else {
            Box::pin(connections::exchange(http, address, relayed, &progress)).await
        }
    };
    let response = exchange.or(lost).await?;
    if request.has_position() {
        positions::note(&response, shard);
    }
    match response.status() {
        // A rejection of the retry says nothing about the earlier attempt.
        StatusCode::SERVICE_UNAVAILABLE if relayed.is_retry => Err(Failure::NotExecuted),
        status if relayed.is_retry && status != StatusCode::OK => {
            Err(Failure::Final(Error::OutcomeUnknown))
        }
        _ => Ok(response),
    }
}

/// The write id in a header.
pub(super) fn write_tag(value: &HeaderValue) -> Option<WriteTag> {
    WriteTag::from_bytes(&HEXLOWER.decode(value.as_bytes()).ok()?)
}

/// Encodes a principal for the header.
fn encode_principal(principal: &Principal) -> String {
    let (kind, id, name) = match principal {
        Principal::Node => ("node", 0, ""),
        Principal::Certificate { name } => ("certificate", 0, name.as_str()),
        Principal::User { name, id } => ("user", *id, name.as_str()),
        _ => ("stranger", 0, ""),
    };
    form_urlencoded::Serializer::new(String::new())
        .append_pair("kind", kind)
        .append_pair("id", &id.to_string())
        .append_pair("name", name)
        .finish()
}

/// Decodes the principal in the header.
pub(super) fn principal(value: &HeaderValue) -> Option<Principal> {
    let fields: HashMap<_, _> = form_urlencoded::parse(value.as_bytes())
        .into_owned()
        .collect();
    let name = fields.get("name")?.clone();
    match fields.get("kind")?.as_str() {
        "node" => Some(Principal::Node),
        "certificate" => Some(Principal::Certificate { name }),
        "user" => Some(Principal::User {
            name,
            id: fields.get("id")?.parse().ok()?,
        }),
        _ => Some(Principal::Stranger),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_principal_round_trips(name in ".*", id in any::<i64>()) {
            let certificate = Principal::Certificate { name: name.clone() };
            for principal in [Principal::User { name, id }, certificate, Principal::Stranger] {
                let value = HeaderValue::from_str(&encode_principal(&principal)).unwrap();
                prop_assert_eq!(super::principal(&value), Some(principal));
            }
        }
    }
}
