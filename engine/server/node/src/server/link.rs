//! The leader's end of a follower's or a client's link; see [`ringlite_protocol::link`].

mod session;
mod silence;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::FutureExt as _;
use ringlite_protocol::Principal;
use ringlite_protocol::link::messages::{Header, HttpResponse, Kind};
use ringlite_protocol::link::{CALLS_MAX, Call, Link, Side};
use ringlite_raft::{NodeId, Term};
use ringlite_runtime::executor;
use ringlite_runtime::stream::Stream;
use ringlite_sql::memory::{Exhausted, Reservation};
use ringlite_types::{Account, Error};
use ringlite_wire::link::limit_silence;
use session::SessionQueue;

use super::Gateway;
use super::large_messages::convert;
use crate::shard::Shard;
use crate::shard::link::transport;

/// The links that a shard serves.
#[derive(Default)]
pub(crate) struct Links {
    open: RefCell<HashMap<u64, (Link, Rc<Follower>)>>,
    next_key: Cell<u64>,
    is_draining: Cell<bool>,
}

/// The other end of a link, and the shard that serves it.
pub(super) struct Follower {
    pub(super) gateway: Rc<Gateway>,
    pub(super) shard: Rc<Shard>,
    pub(super) address: IpAddr,
    /// The id that it claims, or `None` for a client. A false one could make only its own reads
    /// stale.
    pub(super) id: Option<NodeId>,
    /// The term in which the link was opened, which a client's write ids name.
    pub(super) term: Term,
    /// Its own account, unless it has a member's certificate.
    pub(super) account: Option<Account>,
    /// When a client's link was last known to have a call.
    pub(super) active_at: Cell<Instant>,
    /// Cloned by the session that shares the place of a client's connection.
    pub(super) own_place: Rc<()>,
}

impl Links {
    /// Whether the node is stopping, and accepts no more links.
    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.get()
    }

    /// Has the followers close their links. A request that crossed the end of the connection would
    /// have an unknown outcome; one that a follower has not sent is known not to have run.
    pub(crate) async fn drain(&self) {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);
        /// A frozen follower never closes its link.
        const TIME_MAX: Duration = Duration::from_secs(2);
        let started = Instant::now();
        self.is_draining.set(true);
        (self.open.borrow().values()).for_each(|(link, _)| link.drain());
        let is_awaited = |(link, follower): &(Link, Rc<Follower>)| !follower.is_idle_client(link);
        while self.open.borrow().values().any(is_awaited) && started.elapsed() < TIME_MAX {
            executor::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Follower {
    /// A blocking client reads nothing between its calls, so it cannot close a link that drains.
    fn is_idle_client(&self, link: &Link) -> bool {
        /// A client under load sends its next call within this time, and then sees the drain.
        const IDLE_AFTER: Duration = Duration::from_millis(100);
        if link.has_calls() {
            self.active_at.set(Instant::now());
        }
        self.id.is_none() && self.active_at.get().elapsed() >= IDLE_AFTER
    }

    /// Whether it may act as a follower: relay HTTP, and send the write ids of idempotency keys.
    /// Those reveal the results of other users' writes, so only members may once there are users.
    /// Other write ids are random, and never disclosed.
    fn is_trusted(&self) -> bool {
        self.account.is_none() || !self.gateway.shards.users().has_any()
    }

    fn may_send(&self, kind: Kind) -> bool {
        self.is_trusted() || self.id.is_none() && kind != Kind::Http
    }

    /// The account of a request that names `principal`.
    fn account_of(&self, principal: &Principal) -> Account {
        let named = || self.gateway.shards.users().account(principal);
        self.account.unwrap_or_else(named)
    }
}

/// Serves a link until it ends. `unread` has arrived after its handshake.
pub(super) async fn serve(
    follower: Follower,
    stream: &Stream,
    unread: &[u8],
) -> std::io::Result<()> {
    if follower.id.is_some() {
        limit_silence(stream)?;
    }
    let (follower, link) = (Rc::new(follower), Link::new(Side::Leader));
    let links = &follower.gateway.links;
    let key = links.next_key.replace(links.next_key.get() + 1);
    links
        .open
        .borrow_mut()
        .insert(key, (link.clone(), Rc::clone(&follower)));
    if links.is_draining() {
        link.drain();
    }
    let sessions = RefCell::new(HashMap::new());
    let admission = &follower.gateway.handoff.admission;
    let accept = |call: Call| match call.peek(Header::decode).flatten() {
        // Sessions that are not open do not count as clients, and last only for some calls.
        Some(_) if sessions.borrow().len() > admission.clients() + CALLS_MAX => link.close(),
        Some(header) if follower.may_send(header.kind) => {
            if dispatch(
                (&follower, stream),
                &mut sessions.borrow_mut(),
                header,
                call,
            )
            .is_err()
            {
                link.close();
            }
        }
        _ => link.close(),
    };
    let exchange = transport::exchange(&link, stream, unread, accept);
    let ended = exchange
        .or(silence::end_sessions(&follower, &sessions))
        .await;
    link.close();
    links.open.borrow_mut().remove(&key);
    ended
}

fn dispatch(
    (follower, stream): (&Rc<Follower>, &Stream),
    sessions: &mut HashMap<u64, SessionQueue>,
    header: Header,
    call: Call,
) -> Result<(), Exhausted> {
    let number = header.session;
    if follower.id.is_none() {
        follower.active_at.set(Instant::now());
    }
    match header.kind {
        Kind::Run => {
            let session = sessions.entry(number);
            let session = session.or_insert_with(|| SessionQueue::start(follower));
            session.run(header.serial, call)?;
        }
        Kind::Interrupt => sessions
            .get(&number)
            .into_iter()
            .for_each(SessionQueue::interrupt),
        Kind::Abandon => {
            (sessions.get(&number).iter()).try_for_each(|at| at.abandon(header.serial))?;
        }
        Kind::Close => drop(sessions.remove(&number)),
        Kind::Http => serve_http(follower, stream, call),
    }
    Ok(())
}

fn serve_http(follower: &Follower, stream: &Stream, call: Call) {
    /// Followers take a 503 that starts like this to mean that nothing was executed.
    const NOT_SERVED: &[u8] = b"leader not found: the leader does not serve HTTP";
    let unserved = match follower.gateway.http.get() {
        Some(service) => service.serve_call(stream, follower.address, call),
        None => Err(call),
    };
    if let Err(call) = unserved {
        let head = HttpResponse {
            status: 503,
            body_bytes: Some(NOT_SERVED.len() as u64),
            headers: Vec::new(),
        };
        call.send([&head.encode(), NOT_SERVED].concat().into(), true);
    }
}

/// Receives a whole request, within the node's memory budget. `None`: the call was cancelled.
pub async fn receive(call: &Call) -> Option<Result<Bytes, Error>> {
    let first = call.next_chunk().await.ok()??;
    let Some(second) = call.next_chunk().await.ok()? else {
        return Some(Ok(first));
    };
    let (mut bytes, mut chunks) = (first.len() + second.len(), vec![first, second]);
    let (mut reservation, started) = (Reservation::default(), Instant::now());
    loop {
        if let Err(exhausted) = reserve(&mut reservation, bytes, started).await {
            return Some(Err(exhausted.into()));
        }
        let Some(chunk) = call.next_chunk().await.ok()? else {
            return Some(Ok(convert(bytes, move || {
                reservation.attach(chunks.concat())
            })
            .await));
        };
        bytes += chunk.len();
        chunks.push(chunk);
    }
}

/// Waits a while for other requests to release their memory. Flow control holds the sender back.
async fn reserve(
    reservation: &mut Reservation,
    bytes: usize,
    started: Instant,
) -> Result<(), Exhausted> {
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    const TIME_MAX: Duration = Duration::from_secs(3);
    loop {
        match reservation.resize(bytes) {
            Err(Exhausted::ForNow) if started.elapsed() < TIME_MAX => {
                executor::sleep(POLL_INTERVAL).await;
            }
            reserved => return reserved,
        }
    }
}
