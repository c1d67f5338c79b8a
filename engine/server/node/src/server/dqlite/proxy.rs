//! Proxies a client to the leader of another shard.
//!
//! A dqlite client knows one leader, that of the first shard. If another node leads the shard of
//! its database, its session runs there, over that shard's link. A DUMP, which needs no OPEN, is
//! relayed on a connection of its own. Ringlite's own clients connect to the shard's leader
//! themselves.

use std::time::Duration;

use futures_lite::AsyncReadExt as _;
use ringlite_protocol::{
    FRAME_HEADER_BYTES, FailureCode, FrameHeader, OPEN_NO_PROXY, PROTOCOL_LEGACY, PROTOCOL_VERSION,
    Request, Response,
};
use ringlite_runtime::executor::with_timeout;
use ringlite_runtime::stream;
use ringlite_runtime::stream::Stream;
use ringlite_types::{Error, NodeAddress};

use super::ClientConnection;
use super::forwarding::Forwarding;
use crate::server::admission;

/// How long the other node may take to accept the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The most bytes of a response that are relayed in one step, within the client's write timeout.
const RESPONSE_CHUNK_BYTES: usize = 256 << 10;
/// How long the other node may take for one chunk of a response.
const STALL_TIME_MAX: Duration = Duration::from_secs(30);

impl ClientConnection {
    /// Whether a request is for a shard that this node does not lead, from a client that takes this
    /// node for the leader. At any other node an OPEN fails and a DUMP returns the local copy.
    pub(super) fn is_for_other_leader(&self, request: &Request) -> bool {
        let leads_first = || {
            let first = self.gateway.shards.all().and_then(<[_]>::first);
            first.is_some_and(|first| first.readers.leadership().is_serving())
        };
        let node = || self.shard.peers().identity().node;
        self.shard.place().count > 1
            && match request {
                Request::Open { flags, .. } => {
                    !self.is_open && flags & OPEN_NO_PROXY == 0 && leads_first()
                }
                Request::Dump { .. } => self.home.is_some() || leads_first(),
                _ => false,
            }
            && self.shard.leader().is_none_or(|at| at.id.0 != node())
    }

    /// Serves such a request through the leader of the shard.
    pub(super) async fn proxy(&mut self, request: Request) -> std::io::Result<()> {
        if let Request::Open { .. } = request {
            // Without a link, the replica reports that this node is not the leader.
            let link = self.shard.handle().link.connection();
            self.forwarding = link.map(Forwarding::Opening);
            self.handle(request).await?;
            self.forwarding
                .take_if(|at| matches!(at, Forwarding::Opening(_)));
            return Ok(());
        }
        let _place = match self.gateway.handoff.admission.add_client() {
            Ok(place) => place,
            Err(reason) => {
                let rejection = Response::failure(FailureCode::Busy, reason);
                return self.write(rejection).await;
            }
        };
        if let Some(leader) = self.shard.leader() {
            match self.send_to_leader(&leader, &request).await {
                Ok(upstream) => return self.relay_response(&upstream).await,
                Err(error) => debug!("cannot proxy a client to {leader}: {error}"),
            }
        }
        self.write_not_leader().await
    }

    async fn write_not_leader(&mut self) -> std::io::Result<()> {
        let error = Error::NotLeader { leader: None };
        self.write(Response::of_reply(Err(error))).await
    }

    /// Relays one response, which is never in memory as a whole.
    async fn relay_response(&mut self, mut upstream: &Stream) -> std::io::Result<()> {
        let mut header = [0; FRAME_HEADER_BYTES];
        if with_timeout(STALL_TIME_MAX, upstream.read_exact(&mut header))
            .await
            .is_err()
        {
            return self.write_not_leader().await;
        }
        self.stream.write_all(&header).await?;
        let left = FrameHeader::parse(header).body_bytes(u64::MAX);
        let mut left = left.map_err(std::io::Error::other)?;
        while left > 0 {
            let mut chunk = vec![0; left.min(RESPONSE_CHUNK_BYTES)];
            with_timeout(STALL_TIME_MAX, upstream.read_exact(&mut chunk)).await?;
            left -= chunk.len();
            self.stream.send(chunk).await?;
        }
        Ok(())
    }

    /// The first word of a connection with the same protocol version.
    fn version(&self) -> u64 {
        if self.legacy {
            PROTOCOL_LEGACY
        } else {
            PROTOCOL_VERSION
        }
    }

    /// Connects to the leader and sends it a request.
    async fn send_to_leader(
        &self,
        leader: &NodeAddress,
        request: &Request,
    ) -> std::io::Result<Stream> {
        let version = self.version();
        let mut bytes = version.to_le_bytes().to_vec();
        request.encode(&mut bytes).map_err(std::io::Error::other)?;
        if self.incoming.has_typed_errors {
            FrameHeader::announce_typed_errors(&mut bytes[size_of_val(&version)..]);
        }
        let connecting = stream::connect(&self.gateway.transport, &leader.address, CONNECT_TIMEOUT);
        let mut upstream = Box::pin(connecting).await?;
        admission::enable_keepalive(&upstream)?;
        if upstream.is_protected() {
            with_timeout(CONNECT_TIMEOUT, self.act_for_client(&mut upstream)).await?;
            bytes.drain(..size_of_val(&version));
        }
        upstream.write_all(&bytes).await?;
        Ok(upstream)
    }

    /// Names the client's user to the other node.
    async fn act_for_client(&self, upstream: &mut Stream) -> std::io::Result<()> {
        let mut bytes = self.version().to_le_bytes().to_vec();
        let users = self.gateway.shards.users();
        let principal = users.forwarded_principal(self.caller.account);
        let request = Request::ActFor { principal };
        request.encode(&mut bytes).map_err(std::io::Error::other)?;
        upstream.write_all(&bytes).await?;
        let mut expected = Vec::new();
        let empty = Response::Empty.encode(&mut expected);
        empty.map_err(std::io::Error::other)?;
        let mut response = vec![0; expected.len()];
        upstream.read_exact(&mut response).await?;
        if response == expected {
            Ok(())
        } else {
            Err(std::io::Error::other("it rejected this node's credentials"))
        }
    }
}
