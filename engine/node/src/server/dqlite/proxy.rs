//! Proxies a client to the leader of another shard.
//!
//! A dqlite client knows one leader, that of the first shard. If another node leads the shard of
//! its database, its session runs there, over that shard's link. A DUMP, which needs no OPEN, is
//! relayed on a connection of its own. So is a whole session, byte by byte, if that node runs a
//! release without links. Ringlite's own clients connect to the shard's leader themselves.

use std::time::Duration;

use futures_lite::{AsyncReadExt as _, future};
use ringlite_replica::{Error, NodeAddress};

use super::forwarding::Forwarding;
use super::{ClientConnection, Ended};
use crate::server::admission;
use crate::shard::link::Path;
use ringlite_protocol::{
    FRAME_HEADER_BYTES, FailureCode, FrameHeader, OPEN_NO_PROXY, PROTOCOL_LEGACY, PROTOCOL_VERSION,
    Request, Response,
};
use ringlite_runtime::executor::with_timeout;
use ringlite_runtime::tls::Stream;

/// How long the other node may take to accept the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The most bytes that are relayed in one step.
const RELAYED_BYTES: usize = 16 << 10;
/// The same for a single response. The client's write timeout applies to each chunk.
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
    pub(super) async fn proxy(&mut self, request: Request) -> std::io::Result<Option<Ended>> {
        if let Request::Open { .. } = request
            && let Path::Link(connection) = self.shard.handle().link.connected().await
        {
            self.forwarding = Some(Forwarding::Opening(connection));
            self.handle(request).await?;
            self.forwarding
                .take_if(|at| matches!(at, Forwarding::Opening(_)));
            return Ok(None);
        }
        let _place = match self.gateway.handoff.admission.add_client() {
            Ok(place) => place,
            Err(reason) => {
                let rejection = Response::failure(FailureCode::Busy, reason);
                return self.write(rejection).await.map(|()| None);
            }
        };
        let mut upstream = None;
        if let Some(leader) = self.shard.leader() {
            match self.send_to_leader(&leader, &request).await {
                Ok(stream) => upstream = Some(stream),
                Err(error) => debug!("cannot proxy a client to {leader}: {error}"),
            }
        }
        match (upstream, &request) {
            (Some(upstream), Request::Open { .. }) => {
                let requests = copy(&self.stream, &upstream, || self.has_current_password());
                future::or(requests, copy(&upstream, &self.stream, || true)).await?;
                return Ok(Some(Ended::Left));
            }
            (Some(upstream), _) => self.relay_response(&upstream).await?,
            // The replica reports that this node is not the leader.
            (None, Request::Open { .. }) => self.handle(request).await?,
            (None, _) => self.write_not_leader().await?,
        }
        Ok(None)
    }

    /// The leader ties the connection to the password that it knows, which can be a newer one than
    /// this node has checked. So this node ends the connection once it learns of the change.
    fn has_current_password(&self) -> bool {
        (self.gateway.shards.users()).has_current_password(self.caller.account)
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
        match self.legacy {
            true => PROTOCOL_LEGACY,
            false => PROTOCOL_VERSION,
        }
    }

    /// Connects to the leader and sends it a request; after an OPEN, also what has arrived since.
    async fn send_to_leader(
        &self,
        leader: &NodeAddress,
        request: &Request,
    ) -> std::io::Result<Stream> {
        let version = self.version();
        let mut bytes = version.to_le_bytes().to_vec();
        if let Request::Open { name, flags, vfs } = request {
            // With this flag the other node does not proxy again, even if the leader has changed.
            let open = Request::Open {
                name: name.clone(),
                flags: flags | OPEN_NO_PROXY,
                vfs: vfs.clone(),
            };
            open.encode(&mut bytes).map_err(std::io::Error::other)?;
            bytes.extend_from_slice(self.incoming.rest());
        } else {
            request.encode(&mut bytes).map_err(std::io::Error::other)?;
        }
        if self.incoming.has_typed_errors {
            FrameHeader::announce_typed_errors(&mut bytes[size_of_val(&version)..]);
        }
        let connecting = self
            .gateway
            .transport
            .connect(&leader.address, CONNECT_TIMEOUT);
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
        match response == expected {
            true => Ok(()),
            false => Err(std::io::Error::other("it rejected this node's credentials")),
        }
    }
}

/// Copies from one connection to the other, until the input ends or that is no longer allowed.
async fn copy(
    mut from: &Stream,
    to: &Stream,
    is_allowed: impl Fn() -> bool,
) -> std::io::Result<()> {
    let mut bytes = vec![0; RELAYED_BYTES];
    loop {
        match from.read(&mut bytes).await? {
            read if read > 0 && is_allowed() => to.write_all(&bytes[..read]).await?,
            _ => return Ok(()),
        }
    }
}
