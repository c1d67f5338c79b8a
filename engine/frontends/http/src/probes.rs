//! Short requests to other nodes, for `/nodes`, `/readyz?sync` and the console.

use std::time::{Duration, Instant};

use ringlite_protocol::status::NodeStatus;
use ringlite_runtime::executor;
use ringlite_wire::{Client, ClientError, ClientOptions};

use super::Http;

/// The probe timeout, unless the request sets a shorter one.
pub(super) const PROBE_TIME_MAX: Duration = Duration::from_secs(2);

/// The status of the node at `address`, or `None` if the node responds but withholds it, for
/// example because it is starting.
///
/// # Errors
/// The reason why the node did not respond within `timeout`.
pub(super) async fn status_at(
    http: &Http,
    address: &str,
    timeout: Duration,
) -> Result<Option<NodeStatus>, String> {
    request_at(http, address, timeout, Client::node_status).await
}

/// Like [`status_at`], for any request.
pub(super) async fn request_at<T: Send + 'static>(
    http: &Http,
    address: &str,
    timeout: Duration,
    request: impl FnOnce(&mut Client) -> Result<T, ClientError> + Send + 'static,
) -> Result<Option<T>, String> {
    let deadline = Instant::now() + timeout;
    let slot = http
        .thread()
        .probes
        .take(timeout)
        .await
        .map_err(|error| error.to_string())?;
    let (address, transport) = (address.to_owned(), http.node.transport.clone());
    let request = executor::unblock(move || {
        let _slot = slot;
        let options = ClientOptions {
            connect_timeout: PROBE_TIME_MAX,
            request_timeout: PROBE_TIME_MAX,
            ..ClientOptions::default()
        };
        match Client::dial_to(&address, options, transport).and_then(|mut node| request(&mut node))
        {
            Err(ClientError::Failure { .. } | ClientError::Refused { .. }) => Ok(None),
            response => response.map(Some).map_err(|error| error.to_string()),
        }
    });
    let left = deadline.saturating_duration_since(Instant::now());
    let result = executor::with_timeout(left, async { Ok(request.await) }).await;
    result.unwrap_or_else(|_| Err(format!("no response within {timeout:?}")))
}
