//! One link between two nodes. Each node dials every other one and sends on that connection; what
//! it receives comes on the connections that the others have dialled.
//!
//! A proxy may acknowledge bytes and then drop them, which TCP does not notice. So the dialler
//! sends a keepalive every second, and the peer acknowledges with a byte that data arrives.

use std::cell::{Cell, RefCell};
use std::os::fd::AsFd as _;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::AsyncReadExt as _;
use ringlite_raft::{FormatLevel, Message, NodeId};
use ringlite_replica::NodeAddress;
use rustix::net::sockopt;

use super::handshake::{HELLO_BYTES, Hello, Purpose, Verdict};
use super::inbox::{Inbox, KEEPALIVE, Measurements};
use super::outbox::Outbox;
use super::pacer::{Pacer, SocketState};
use super::priority::Priority;
use super::seeds::Seed;
use super::{Incoming, Peers};
use crate::executor::{self, Signal};
use crate::tls::{self, Stream, Tls};

/// Between two attempts to reach a peer.
const REDIAL_AFTER: Duration = Duration::from_millis(50);
/// How long a peer may take to accept a connection, and then to answer a hello.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1_000);
/// What was sent on a link and is not acknowledged for so long ends it. The kernel by itself would
/// send it again after pauses of up to two minutes, in which a peer that is back hears nothing. A
/// peer that stands still with a full buffer for as long loses the link, too, which costs a redial.
const UNACKNOWLEDGED_TIME_MAX: Duration = Duration::from_secs(3);
/// Peers that understand this format level understand keepalives.
const KEEPALIVE_LEVEL: FormatLevel = FormatLevel(4);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);
/// So many keepalives in a row without an acknowledgement end the connection. They are counted
/// instead of the time, so that a stall of this node is not blamed on the link.
const UNANSWERED_KEEPALIVES_MAX: u32 = 4;
/// Any data is acknowledged this often, as a keepalive may be queued behind megabytes.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_millis(500);
/// A standby that yields to the quorum still gets one allowance this often.
const STANDBY_PAUSE_MAX: Duration = Duration::from_millis(250);
const READ_BYTES: usize = 64 << 10;
/// A peer that only restarts, or misses one handshake, is back before that.
const OUTAGE_TOLD_AFTER: Duration = Duration::from_secs(2);

/// A time in which a peer cannot be reached.
struct Outage {
    begun: Instant,
    /// Whether the log of this process tells of it.
    is_told: bool,
}

impl Outage {
    fn begin() -> Self {
        Self {
            begun: Instant::now(),
            is_told: false,
        }
    }
}

/// The sending end of the link to one peer.
pub struct PeerLink {
    peer: NodeAddress,
    /// The shard that its messages are of.
    shard: u32,
    outbox: RefCell<Outbox>,
    priority: Cell<Priority>,
    written: Signal,
    connected: Cell<bool>,
    has_dialled: Cell<bool>,
    /// Raised when the peer connects to this node.
    called: Signal,
    closed: Signal,
}

impl PeerLink {
    pub fn new(peer: NodeAddress, shard: u32) -> Rc<Self> {
        Rc::new(Self {
            peer,
            shard,
            outbox: RefCell::default(),
            priority: Cell::new(Priority::Normal),
            written: Signal::default(),
            connected: Cell::new(false),
            has_dialled: Cell::new(false),
            called: Signal::default(),
            closed: Signal::default(),
        })
    }

    /// The node at the other end.
    pub(crate) fn peer(&self) -> &NodeAddress {
        &self.peer
    }

    /// Whether the first attempt to connect has ended.
    pub(crate) fn has_dialled(&self) -> bool {
        self.has_dialled.get()
    }

    /// Ends the pause before the next attempt to connect, because the peer has just called.
    pub(crate) fn redial_now(&self) {
        if !self.connected.get() {
            self.called.raise();
        }
    }

    /// Ends the link for good.
    pub fn close(&self) {
        self.connected.set(false);
        self.closed.raise();
    }

    /// Queues a message for the next flush. While there is no connection it is lost, as messages
    /// may be.
    pub fn send(&self, message: &Message) {
        if self.connected.get() {
            self.outbox.borrow_mut().push(self.shard, message);
        }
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

    /// Hands what was queued to the socket.
    pub fn flush(&self) {
        if !self.outbox.borrow().is_empty() {
            self.written.raise();
        }
    }

    /// Keeps the link up until it is closed.
    pub async fn run(self: Rc<Self>, peers: Rc<Peers>) {
        futures_lite::future::or(self.dial_for_ever(&peers), self.closed.wait()).await;
    }

    async fn dial_for_ever(&self, peers: &Peers) {
        let mut last_refusal = None;
        let mut outage = Outage::begin();
        loop {
            let asks = peers.hello(self.peer.id, Purpose::Link);
            let dialled = dial(&self.peer, &asks, peers.tls()).await;
            if let Ok((_, answer)) = &dialled {
                peers.recovered.note_response(&asks, answer);
            }
            self.has_dialled.set(true);
            match dialled {
                Ok((stream, answer)) if answer.verdict == Verdict::Welcome => {
                    last_refusal = None;
                    peers.note_home(&answer);
                    peers.note_capture(&answer);
                    if outage.is_told {
                        info!("{} is reachable again", self.peer);
                    }
                    let understood = answer.format_level_max();
                    self.outbox
                        .replace(Outbox::new(understood >= FormatLevel::COMPRESSION));
                    self.connected.set(true);
                    let (written, watched) = (
                        self.write_all(&stream, peers),
                        self.watch(&stream, understood),
                    );
                    let ended = futures_lite::future::or(written, watched).await;
                    self.connected.set(false);
                    self.outbox.take();
                    outage = Outage::begin();
                    debug!("the link to {} ended: {ended:?}", self.peer);
                }
                Ok((_, answer)) if answer.verdict == Verdict::NotFormed => {
                    self.tell_of(&mut outage, &answer.verdict);
                }
                Ok((_, answer)) => {
                    if last_refusal != Some(answer.verdict) {
                        last_refusal = Some(answer.verdict);
                        let reason = answer.reason(&asks);
                        warn!("{} refuses this node: {reason}", self.peer);
                    }
                }
                Err(error) => self.tell_of(&mut outage, &error),
            }
            futures_lite::future::or(executor::sleep(REDIAL_AFTER), self.called.wait()).await;
        }
    }

    /// Says once that the peer cannot be reached, if that lasts. One shard's link speaks for all.
    fn tell_of(&self, outage: &mut Outage, reason: &dyn std::fmt::Display) {
        if self.shard == 0 && !outage.is_told && outage.begun.elapsed() >= OUTAGE_TOLD_AFTER {
            outage.is_told = true;
            warn!("{} is unreachable: {reason}", self.peer);
        }
    }

    /// Sends what is queued, in the same system call as the log's write. So other nodes on the same
    /// machine, which are woken by it, do not take the core before that write.
    async fn write_all(&self, stream: &Stream, peers: &Peers) -> std::io::Result<()> {
        let mut buffer = Vec::new();
        let mut released_at = Instant::now();
        let mut pacer = Pacer::new(released_at);
        loop {
            if self.outbox.borrow().has_bulk() {
                self.release_bulk(stream, peers, &mut pacer, &mut released_at);
            }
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

    /// Waits until the peer has ended the connection, or it is dead. Without this, a node that has
    /// nothing to say to a peer would find out only with the first messages that get lost, such as
    /// those of an election.
    async fn watch(&self, mut stream: &Stream, understood: FormatLevel) -> std::io::Result<()> {
        let unanswered = Cell::new(0);
        let closed = async {
            while stream.read(&mut [0; 16]).await? > 0 {
                unanswered.set(0);
            }
            Ok(())
        };
        if understood < KEEPALIVE_LEVEL {
            return closed.await;
        }
        let dead = async {
            while unanswered.replace(unanswered.get() + 1) < UNANSWERED_KEEPALIVES_MAX {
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

/// Connects to `peer`, says hello and hears the answer.
pub(crate) async fn dial(
    peer: &NodeAddress,
    asks: &Hello,
    tls: Option<&Arc<Tls>>,
) -> std::io::Result<(Stream, Hello)> {
    dial_at(&Seed::at(&peer.address), asks, tls).await
}

/// The same with whoever is at a place.
pub(super) async fn dial_at(
    seed: &Seed,
    asks: &Hello,
    tls: Option<&Arc<Tls>>,
) -> std::io::Result<(Stream, Hello)> {
    let mut stream = tls::connect_as(&seed.address, &seed.host, HANDSHAKE_TIMEOUT, tls).await?;
    // A snapshot's receiver may take longer for a sync, and acknowledge nothing meanwhile.
    if asks.purpose == Purpose::Link {
        let time = UNACKNOWLEDGED_TIME_MAX.as_millis() as u32;
        sockopt::set_tcp_user_timeout(&stream, time)?;
    }
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT));
    stream.write_all(&asks.encode()).await?;
    let mut answer = [0; HELLO_BYTES];
    stream.read_exact(&mut answer).await?;
    stream.set_read_timeout(None);
    let answer = Hello::decode(&answer)
        .map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))?;
    Ok((stream, answer))
}

/// Gives each message of `from` to `take` until the connection ends, or must end.
pub(crate) async fn receive(
    mut stream: Stream,
    from: NodeId,
    incoming: &Incoming,
    take: impl FnMut(Message),
) {
    let received = receive_all(&mut stream, from, &incoming.measured, take);
    futures_lite::future::or(received, incoming.wait_until_cut()).await;
}

async fn receive_all(
    stream: &mut Stream,
    from: NodeId,
    measured: &Measurements,
    mut take: impl FnMut(Message),
) {
    let mut inbox = Inbox::new(READ_BYTES);
    let mut chunk = vec![0; READ_BYTES];
    let mut acknowledge_at = None;
    while let Ok(bytes @ 1..) = stream.read(&mut chunk).await {
        if let Err(error) = inbox.receive(&chunk[..bytes], measured, &mut take) {
            warn!("node {from} sent an invalid message, closing the link: {error}");
            break;
        }
        // An older dialler sends no keepalive, and would take an acknowledgement for the end.
        if acknowledge_at.is_none() && inbox.has_keepalive() {
            acknowledge_at = Some(Instant::now());
        }
        if acknowledge_at.is_some_and(|at| at <= Instant::now()) {
            acknowledge_at = Some(Instant::now() + ACKNOWLEDGE_EVERY);
            // After a failure, the next reads return what has arrived and then the end.
            drop(stream.write_all(&[0]).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;
    use crate::peers::hello;
    use crate::storage::Identity;

    /// To see it work takes a network that is cut for longer than a test may take.
    #[test]
    fn a_link_ends_when_nothing_is_acknowledged_on_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = NodeAddress {
            id: NodeId(2),
            address: listener.local_addr().unwrap().to_string(),
        };
        let identity = Identity::new(NodeId(1), 1, Vec::new());
        let asks = hello(&identity, peer.id, Purpose::Link);
        let answers = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut hello = [0; HELLO_BYTES];
            stream.read_exact(&mut hello).unwrap();
            stream.write_all(&hello).unwrap();
        });
        let time = executor::run_here(async move {
            let (stream, _) = dial(&peer, &asks, None).await.unwrap();
            sockopt::tcp_user_timeout(&stream).unwrap()
        });
        assert_eq!(u128::from(time), UNACKNOWLEDGED_TIME_MAX.as_millis());
        answers.join().unwrap();
    }
}
