//! Serves the clients of a managed node that has not joined its cluster yet. Applications consider
//! a node offline unless it describes itself, and then never promote it.

use ringlite_protocol::{FailureCode, Request, Response};
use ringlite_runtime::stream::Stream;

use super::inbox::Inbox;
use super::{HEARTBEAT_TIMEOUT_MS, REQUEST_TIME_PER_MIB};
use crate::server::managed::ManagedNode;
use crate::server::{Gateway, Place};

/// Responds to requests until the shard has started, and returns the first one for the shard.
/// Returns `None` if the client has left, or has sent an invalid request.
pub(super) async fn serve(
    (stream, incoming, place): (&Stream, &mut Inbox, &Place),
    is_legacy: bool,
    gateway: &Gateway,
    node: &ManagedNode,
) -> std::io::Result<Option<Request>> {
    while let Some(Ok(request)) =
        (incoming.next_request(stream, place, REQUEST_TIME_PER_MIB)).await?
    {
        if gateway.shard.borrow().is_some() {
            return Ok(Some(request));
        }
        place.release_request();
        let address = String::new();
        let response = node.respond(&request).unwrap_or(match request {
            Request::Leader if is_legacy => Response::LegacyServer { address },
            Request::Leader => Response::Server { id: 0, address },
            Request::Client { .. } => Response::Welcome {
                heartbeat_timeout_ms: HEARTBEAT_TIMEOUT_MS,
            },
            Request::Cluster { format } => Response::Servers {
                format,
                servers: Vec::new(),
            },
            _ => Response::failure(FailureCode::NotLeader, gateway.not_started()),
        });
        let mut bytes = Vec::new();
        response.encode(&mut bytes).map_err(std::io::Error::other)?;
        stream.write_all(&bytes).await?;
    }
    Ok(None)
}
