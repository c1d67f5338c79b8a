//! One link to one leader, from its handshake until that node no longer leads.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_lite::{AsyncReadExt as _, FutureExt as _, future};
use ringlite_os::transport::Transport;
use ringlite_protocol::link::{Link, Patience, Side};
use ringlite_protocol::{
    FRAME_HEADER_BYTES, FailureCode, FrameHeader, PROTOCOL_VERSION, Principal, Request, Response,
    SessionRequest,
};
use ringlite_raft::NodeId;
use ringlite_runtime::executor::{self, with_timeout};
use ringlite_runtime::stream;
use ringlite_runtime::stream::Stream;
use ringlite_types::{Error, NodeAddress};
use ringlite_wire::link::{LinkEnd, limit_silence};

use super::transport;
use crate::shard::leadership::{FORMER_LEADER_TIME_MAX, Leadership};
use crate::shard::positions::Positions;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
const HANDSHAKE_BYTES_MAX: u64 = 64 << 10;
/// How long a link outlives the knowledge of its leader, unless a successor is known.
const LEADERLESS_TIME_MAX: Duration = Duration::from_secs(2);

/// How this node introduces itself.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) node: NodeId,
    pub(super) shard: u32,
    pub(super) transport: Transport,
}

/// The leader's response to the handshake.
enum Verdict {
    Accepted,
    /// It has too many clients, or does not accept this node's certificate.
    Rejected(Error),
}

/// A link to a node that was the leader when the link began.
pub struct Connection {
    /// It queues calls until the handshake has succeeded.
    pub link: Link,
    pub(super) leader: NodeAddress,
    leadership: Arc<Leadership>,
    positions: Arc<Positions>,
    verdict: OnceLock<Verdict>,
    sessions: AtomicU64,
}

impl LinkEnd for Connection {
    fn link(&self) -> &Link {
        &self.link
    }

    fn new_session_number(&self) -> u64 {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    fn term(&self) -> u64 {
        self.leadership.term()
    }

    fn rejection(&self) -> Option<&Error> {
        match self.verdict.get()? {
            Verdict::Rejected(error) => Some(error),
            Verdict::Accepted => None,
        }
    }

    fn acknowledge(&self, index: u64) {
        self.positions.raise(index);
    }
}

impl Connection {
    pub(super) fn new(
        leader: NodeAddress,
        leadership: &Arc<Leadership>,
        positions: &Arc<Positions>,
    ) -> Self {
        Self {
            link: Link::new(Side::Follower),
            verdict: OnceLock::new(),
            sessions: AtomicU64::new(1),
            leader,
            leadership: Arc::clone(leadership),
            positions: Arc::clone(positions),
        }
    }

    /// Connects, and serves the link until it ends.
    pub(super) async fn run(&self, dialer: &Dialer) {
        let served = async {
            let stream = stream::connect(&dialer.transport, &self.leader.address, CONNECT_TIME_MAX);
            let stream = stream.await?;
            limit_silence(&stream)?;
            let verdict = with_timeout(CONNECT_TIME_MAX, handshake(&stream, dialer)).await?;
            match self.verdict.get_or_init(|| verdict) {
                Verdict::Accepted => transport::exchange(&self.link, &stream, &[], drop).await,
                Verdict::Rejected(_) => Ok(()),
            }
        };
        if let Err(error) = served.or(self.end_with_leadership()).await {
            debug!("the link to {} has ended: {error}", self.leader);
        }
    }

    /// Ends the calls that wait for a former leader. Completes only if the link is not connected.
    async fn end_with_leadership(&self) -> io::Result<()> {
        let deposed_at = self.until_deposed().await;
        if self.verdict.get().is_none() {
            return Ok(());
        }
        self.link.drain();
        executor::sleep(self.leadership.former_leader_grace()).await;
        self.link.fail_calls(Patience::Retryable);
        executor::sleep(FORMER_LEADER_TIME_MAX.saturating_sub(deposed_at.elapsed())).await;
        self.link.fail_calls(Patience::Unrepeatable);
        future::pending().await
    }

    /// Returns since when the node has not been known as the leader. A follower that misses some
    /// heartbeats often finds the same leader again, and its transactions should survive that.
    async fn until_deposed(&self) -> Instant {
        let mut unknown_since = None;
        loop {
            let changed = self.leadership.next_change();
            let leader = self.leadership.leader();
            if leader.as_ref() == Some(&self.leader) {
                unknown_since = None;
                changed.await;
                continue;
            }
            let since = *unknown_since.get_or_insert_with(Instant::now);
            match LEADERLESS_TIME_MAX.checked_sub(since.elapsed()) {
                Some(left) if leader.is_none() => changed.or(executor::sleep(left)).await,
                _ => return since,
            }
        }
    }
}

/// A link begins as a connection of dqlite's protocol.
async fn handshake(stream: &Stream, dialer: &Dialer) -> io::Result<Verdict> {
    let (shard, node) = (dialer.shard, dialer.node.0);
    let principal = Principal::Node;
    let introduction = stream
        .is_protected()
        .then_some(Request::ActFor { principal });
    let open = Request::Session(SessionRequest::OpenLink { shard, node });
    let mut bytes = PROTOCOL_VERSION.to_le_bytes().to_vec();
    for request in introduction.into_iter().chain([open]) {
        request.encode(&mut bytes).map_err(io::Error::other)?;
        stream.write_all(&std::mem::take(&mut bytes)).await?;
        let Response::Failure { code, message } = read_response(stream).await? else {
            continue;
        };
        if code == FailureCode::NotLeader as u64 {
            return Err(io::Error::other(message));
        }
        let code = i32::try_from(code).unwrap_or(1);
        return Ok(Verdict::Rejected(Error::of_untyped(code, message)));
    }
    Ok(Verdict::Accepted)
}

async fn read_response(mut stream: &Stream) -> io::Result<Response> {
    let mut header = [0; FRAME_HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let header = FrameHeader::parse(header);
    let bytes = header.body_bytes(HANDSHAKE_BYTES_MAX);
    let mut body = vec![0; bytes.map_err(io::Error::other)?];
    stream.read_exact(&mut body).await?;
    Response::decode(header.kind, header.schema, &body).map_err(io::Error::other)
}
