//! One link between two nodes. Each node connects to every other one and sends on that connection.
//! It receives on the connections that the others have opened.
//!
//! A proxy may acknowledge bytes and then drop them, which TCP does not detect. So the connecting
//! node sends a keepalive every second, and the peer acknowledges arriving data with one byte.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::{AsyncRead as _, AsyncReadExt as _};
use ringlite_os::transport::{Transport, ignore_unless_tcp};
use ringlite_raft::{Message, NodeId};
use ringlite_runtime::executor::{self, Signal};
use ringlite_runtime::stream;
use ringlite_runtime::stream::Stream;
use ringlite_types::NodeAddress;
use rustix::net::sockopt;

use super::handshake::{HELLO_BYTES, Hello, Purpose, Verdict};
use super::inbox::{Inbox, KEEPALIVE, Measurements};
use super::outbox::Outbox;
use super::pacer::{Pacer, SocketState};
use super::priority::Priority;
use super::probe::{self, Prober, Reply};
use super::seeds::Seed;
use super::{Incoming, Peers};

/// The delay between two attempts to connect to a peer.
const REDIAL_AFTER: Duration = Duration::from_millis(50);
/// The delay doubles up to this with an application's dialer, for which an attempt may cost a TLS
/// handshake.
const DIALER_REDIAL_AFTER_MAX: Duration = Duration::from_secs(1);
/// The timeout for a peer to accept a connection, and then to respond to a hello.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1_000);
/// A link ends if sent data stays unacknowledged for this long. The kernel would otherwise
/// retransmit at intervals of up to two minutes, during which a peer that has returned receives
/// nothing. A peer that stalls this long with a full buffer also loses the link, which costs a
/// reconnect.
const UNACKNOWLEDGED_TIME_MAX: Duration = Duration::from_secs(3);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);
/// This many consecutive keepalives without an acknowledgement end the connection. Counting them
/// instead of measuring time avoids blaming the link for a stall of this node.
const UNACKNOWLEDGED_KEEPALIVES_MAX: u32 = 4;
/// Any data is acknowledged this often, as a keepalive may be queued behind megabytes.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_millis(500);
/// A standby that yields to the quorum still gets one allowance this often.
const STANDBY_PAUSE_MAX: Duration = Duration::from_millis(250);
const READ_BYTES: usize = 64 << 10;
/// An outage is logged after this long. A restart or one failed handshake takes less.
const LOG_OUTAGE_AFTER: Duration = Duration::from_secs(2);

/// A period in which a peer is unreachable.
struct Outage {
    since: Instant,
    is_logged: bool,
}

impl Outage {
    fn begin() -> Self {
        Self {
            since: Instant::now(),
            is_logged: false,
        }
    }
}

/// The sending end of the link to one peer.
pub struct PeerLink {
    peer: NodeAddress,
    /// The shard whose messages the link carries.
    shard: u32,
    outbox: RefCell<Outbox>,
    prober: RefCell<Prober>,
    priority: Cell<Priority>,
    written: Signal,
    connected: Cell<bool>,
    has_dialled: Cell<bool>,
    /// Raised when the peer connects to this node.
    peer_connected: Signal,
    closed: Signal,
}

impl PeerLink {
    pub(crate) fn new(peer: NodeAddress, shard: u32) -> Rc<Self> {
        Rc::new(Self {
            prober: RefCell::new(Prober::new(&peer.address)),
            peer,
            shard,
            outbox: RefCell::default(),
            priority: Cell::new(Priority::Normal),
            written: Signal::default(),
            connected: Cell::new(false),
            has_dialled: Cell::new(false),
            peer_connected: Signal::default(),
            closed: Signal::default(),
        })
    }

    /// The node at the other end.
    pub fn peer(&self) -> &NodeAddress {
        &self.peer
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connected.get()
    }

    /// Whether the first attempt to connect has ended.
    pub fn has_dialled(&self) -> bool {
        self.has_dialled.get()
    }

    /// Skips the delay before the next attempt to connect, because the peer has just connected to
    /// this node.
    pub(crate) fn redial_now(&self) {
        if !self.connected.get() {
            self.peer_connected.raise();
        }
    }

    /// Closes the link permanently.
    pub(crate) fn close(&self) {
        self.connected.set(false);
        self.closed.raise();
    }

    /// Queues a message for the next flush. Without a connection it is dropped, which Raft
    /// tolerates.
    pub(crate) fn send(&self, message: &Message) {
        if self.connected.get() {
            self.outbox.borrow_mut().push(self.shard, message);
        }
    }

    fn send_probe(&self, bytes: Option<usize>) {
        if let Some(bytes) = bytes {
            self.outbox.borrow_mut().push_raw(&probe::encode(bytes));
            self.flush();
        }
    }

    /// Whether it is [fast](probe). An untested link counts as slow while it is up. Otherwise it
    /// does not, or a new leader would make deltas only for its failed predecessor.
    pub(super) fn is_fast(&self) -> bool {
        (self.prober.borrow().is_fast()).unwrap_or(!self.connected.get())
    }

    /// Drops the appends that are queued.
    pub(super) fn discard_appends(&self) {
        self.outbox.borrow_mut().discard_bulk();
    }

    pub(super) fn set_priority(&self, priority: Priority) {
        self.priority.set(priority);
    }

    /// Whether appends wait for the network; `None` unless commits may depend on this link.
    pub(super) fn delays_commits(&self) -> Option<bool> {
        let counts = self.connected.get() && self.priority.get() == Priority::Normal;
        counts.then(|| self.outbox.borrow().has_bulk())
    }

    /// Wakes the task that writes the queued messages to the socket.
    pub(crate) fn flush(&self) {
        if !self.outbox.borrow().is_empty() {
            self.written.raise();
        }
    }

    /// Keeps the link up until it is closed.
    pub async fn run(self: Rc<Self>, peers: Rc<Peers>) {
        futures_lite::future::or(self.keep_connected(&peers), self.closed.wait()).await;
    }

    async fn keep_connected(&self, peers: &Peers) {
        let mut last_rejection = None;
        let mut outage = Outage::begin();
        let mut delay = REDIAL_AFTER;
        loop {
            let request = peers.hello(self.peer.id, Purpose::Link);
            let started = Instant::now();
            let dialled = dial(&self.peer, &request, peers.transport()).await;
            if peers.transport().has_dialer() {
                // A dialer may serve one call at a time, as go-dqlite's does. An unreachable peer
                // must leave time for the others.
                let doubled = (delay * 2).clamp(REDIAL_AFTER, DIALER_REDIAL_AFTER_MAX);
                delay = doubled.max(started.elapsed());
            }
            if let Ok((_, response)) = &dialled
                && response.incarnation == request.target_incarnation
            {
                peers.recovered.observe(request.cluster, response);
                peers.follow_branch(request.cluster, response).await;
            }
            self.has_dialled.set(true);
            match dialled {
                Ok((stream, response)) if response.verdict == Verdict::Accepted => {
                    last_rejection = None;
                    peers.record_home(&response);
                    peers.record_capture(&response);
                    if outage.is_logged {
                        info!("{} is reachable again", self.peer);
                    }
                    self.outbox.take();
                    self.prober.borrow_mut().connected(!peers.is_metered.get());
                    self.connected.set(true);
                    let (written, watched) = (self.write_all(&stream, peers), self.watch(&stream));
                    let ended = futures_lite::future::or(written, watched).await;
                    self.connected.set(false);
                    self.outbox.take();
                    debug!("the link to {} ended: {ended:?}", self.peer);
                    (outage, delay) = (Outage::begin(), self.first_redial_delay(peers).await);
                }
                Ok((_, response)) if response.verdict == Verdict::NotFormed => {
                    self.log_outage(&mut outage, &response.verdict);
                    // It is about to join, and may be waiting for the next hello. A slow response
                    // shows that it needs its CPU for that.
                    delay = REDIAL_AFTER.max(started.elapsed());
                }
                Ok((_, response)) => {
                    if last_rejection != Some(response.verdict) {
                        last_rejection = Some(response.verdict);
                        let reason = response.reason(&request);
                        warn!("{} refuses this node: {reason}", self.peer);
                    }
                }
                Err(error) => self.log_outage(&mut outage, &error),
            }
            futures_lite::future::or(executor::sleep(delay), self.peer_connected.wait()).await;
        }
    }

    /// The delay after the link has ended. An application may fail if it gets a connection for a
    /// node that it has just stopped, as go-dqlite does. A peer that restarts ends the delay.
    async fn first_redial_delay(&self, peers: &Peers) -> Duration {
        if !peers.transport().has_dialer() {
            return REDIAL_AFTER;
        }
        // By then, the connection from a peer that has stopped has ended too.
        executor::sleep(REDIAL_AFTER).await;
        if peers.incoming.borrow().contains_key(&self.peer.id) {
            Duration::ZERO
        } else {
            DIALER_REDIAL_AFTER_MAX
        }
    }

    /// Logs once that the peer is unreachable, if the outage lasts. Only the first shard's link
    /// does so.
    fn log_outage(&self, outage: &mut Outage, reason: &dyn std::fmt::Display) {
        if self.shard == 0 && !outage.is_logged && outage.since.elapsed() >= LOG_OUTAGE_AFTER {
            outage.is_logged = true;
            warn!("{} is unreachable: {reason}", self.peer);
        }
    }

    /// Sends the queued data, in the same system call as the log write. So other nodes on this
    /// machine, which the data wakes, cannot deliver the CPU before that write is submitted.
    async fn write_all(&self, stream: &Stream, peers: &Peers) -> std::io::Result<()> {
        let mut buffer = Vec::new();
        let mut released_at = Instant::now();
        let mut pacer = Pacer::new(released_at);
        loop {
            if self.outbox.borrow().has_bulk() {
                self.release_bulk(stream, peers, &mut pacer, &mut released_at);
            }
            let carried = self.outbox.borrow_mut().take_carried_bytes();
            self.send_probe(self.prober.borrow_mut().carried(carried));
            buffer = self.outbox.borrow_mut().take_ready(buffer);
            if !buffer.is_empty() {
                buffer = stream.send(buffer).await?;
                buffer.clear();
                if !self.outbox.borrow().is_empty() {
                    continue;
                }
            }
            if self.outbox.borrow().has_bulk() {
                // The kernel has no event for the acknowledgement of data.
                let pause = executor::sleep(pacer.pause());
                futures_lite::future::or(self.written.wait(), pause).await;
            } else {
                self.written.wait().await;
            }
        }
    }

    /// Adds as much bulk data to the next write as the socket and the priority allow.
    fn release_bulk(
        &self,
        stream: &Stream,
        peers: &Peers,
        pacer: &mut Pacer,
        released_at: &mut Instant,
    ) {
        // Without the kernel's statistics, the link works unpaced.
        let socket = SocketState::of(stream.as_fd()).unwrap_or_default();
        let now = Instant::now();
        let is_background = self.priority.get() == Priority::Standby;
        let yields = is_background && peers.quorum_has_backlog();
        let allowance = pacer.allowance(&socket, is_background, now);
        if allowance == 0 || (yields && now - *released_at < STANDBY_PAUSE_MAX) {
            return;
        }
        *released_at = now;
        let mut outbox = self.outbox.borrow_mut();
        outbox.release(allowance, socket.is_slow(), now);
        if outbox.has_bulk() {
            pacer.filled(now);
        }
    }

    /// Waits until the peer closes the connection, or it is dead. Otherwise a node that has nothing
    /// to send to a peer would notice only by losing its next messages, such as those of an
    /// election.
    async fn watch(&self, mut stream: &Stream) -> std::io::Result<()> {
        let unacknowledged = Cell::new(0);
        let closed = async {
            let mut replies = [0; 16];
            while let count @ 1.. = stream.read(&mut replies).await? {
                unacknowledged.set(0);
                for byte in &replies[..count] {
                    self.send_probe(self.prober.borrow_mut().replied(Reply::of(*byte)));
                }
            }
            Ok(())
        };
        let dead = async {
            while unacknowledged.replace(unacknowledged.get() + 1) < UNACKNOWLEDGED_KEEPALIVES_MAX {
                self.outbox.borrow_mut().push_raw(&KEEPALIVE);
                self.flush();
                executor::sleep(KEEPALIVE_EVERY).await;
            }
            if self.shard == 0 {
                warn!(
                    "{} does not acknowledge keepalives: reconnecting",
                    self.peer
                );
            }
            Err(std::io::ErrorKind::TimedOut.into())
        };
        futures_lite::future::or(closed, dead).await
    }
}

/// Connects to `peer`, sends a hello, and returns the response.
pub(crate) async fn dial(
    peer: &NodeAddress,
    request: &Hello,
    transport: &Transport,
) -> std::io::Result<(Stream, Hello)> {
    dial_at(&Seed::at(&peer.address), request, transport).await
}

/// As [`dial`], for an address whose node may be unknown.
pub(super) async fn dial_at(
    seed: &Seed,
    request: &Hello,
    transport: &Transport,
) -> std::io::Result<(Stream, Hello)> {
    let mut stream =
        stream::connect_as(transport, &seed.address, &seed.host, HANDSHAKE_TIMEOUT).await?;
    // A snapshot's receiver may need longer for a sync, and acknowledge nothing during it.
    if request.purpose == Purpose::Link {
        let time = UNACKNOWLEDGED_TIME_MAX.as_millis() as u32;
        ignore_unless_tcp(sockopt::set_tcp_user_timeout(&stream, time))?;
    }
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT));
    stream.write_all(&request.encode()).await?;
    let mut response = [0; HELLO_BYTES];
    stream.read_exact(&mut response).await?;
    stream.set_read_timeout(None);
    let response = Hello::decode(&response)
        .map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))?;
    Ok((stream, response))
}

/// Passes each message of `from` to `deliver`, until the connection ends or is superseded.
pub async fn receive(
    mut stream: Stream,
    from: NodeId,
    incoming: &Incoming,
    deliver: impl FnMut(Message),
) {
    let is_metered = incoming.is_metered;
    let received = receive_all(&mut stream, from, &incoming.measured, is_metered, deliver);
    futures_lite::future::or(received, incoming.superseded()).await;
}

async fn receive_all(
    stream: &mut Stream,
    from: NodeId,
    measured: &Measurements,
    is_metered: bool,
    mut deliver: impl FnMut(Message),
) {
    let mut inbox = Inbox::new(READ_BYTES);
    let mut chunk = vec![0; READ_BYTES];
    let mut acknowledge_at = Instant::now();
    while let Ok(bytes @ 1..) = read(stream, &mut chunk, &mut inbox).await {
        if let Err(error) = inbox.receive(&chunk[..bytes], measured, &mut deliver) {
            warn!("node {from} sent an invalid message, closing the link: {error}");
            break;
        }
        let verdict = inbox.take_verdict();
        if verdict.is_some() || acknowledge_at <= Instant::now() {
            acknowledge_at = Instant::now() + ACKNOWLEDGE_EVERY;
            let reply = is_metered.then_some(Reply::Metered).or(verdict);
            // After a failure, the next reads return what has arrived and then the end.
            drop((stream.write_all(&[reply.unwrap_or(Reply::Alive) as u8])).await);
        }
    }
}

/// Reads from a link, and tells the inbox whenever that has to wait.
async fn read(stream: &mut Stream, into: &mut [u8], inbox: &mut Inbox) -> std::io::Result<usize> {
    poll_fn(|context| {
        let read = Pin::new(&mut *stream).poll_read(context, into);
        if read.is_pending() {
            inbox.note_waiting();
        }
        read
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use ringlite_log::Identity;

    use super::*;
    use crate::hello;

    /// Checks only the socket option: observing its effect needs a longer partition than a test
    /// allows.
    #[test]
    fn a_link_ends_when_nothing_is_acknowledged_on_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = NodeAddress {
            id: NodeId(2),
            address: listener.local_addr().unwrap().to_string(),
        };
        let identity = Identity::new(NodeId(1), 1, Vec::new());
        let request = hello(&identity, peer.id, Purpose::Link);
        let responder = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut hello = [0; HELLO_BYTES];
            stream.read_exact(&mut hello).unwrap();
            stream.write_all(&hello).unwrap();
        });
        let time = executor::run_for_test(async move {
            let (stream, _) = dial(&peer, &request, &Transport::default()).await.unwrap();
            sockopt::tcp_user_timeout(&stream).unwrap()
        });
        assert_eq!(u128::from(time), UNACKNOWLEDGED_TIME_MAX.as_millis());
        responder.join().unwrap();
    }
}
