//! The remaining validity of a node's certificate.

use std::sync::Arc;
use std::time::SystemTime;

use ringlite_os::tls::Tls;
use ringlite_runtime::executor;

/// The whole days until a node's certificate expires.
pub(crate) async fn certificate_days_left(tls: Option<Arc<Tls>>) -> Option<u64> {
    let tls = tls?;
    let expiry = executor::unblock(move || tls.ends()).await;
    let left = expiry.and_then(|expiry| expiry.duration_since(SystemTime::now()).ok());
    Some(left.map_or(0, |left| left.as_secs() / (24 * 3_600)))
}
