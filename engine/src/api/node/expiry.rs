//! Certificates end, and nobody thinks of it: the log tells in time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::executor;
use crate::tls::Tls;

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// How long before its end a certificate is mentioned, and how often.
const TOLD_BEFORE: Duration = Duration::from_secs(30 * 24 * 3_600);
const TOLD_EVERY: Duration = DAY;

/// Looks at the node's certificate each day, for ever.
pub(super) async fn watch(tls: Arc<Tls>) {
    loop {
        let looked = Arc::clone(&tls);
        let ends = executor::unblock(move || looked.ends()).await;
        if let Some(ends) = ends {
            tell(ends);
        }
        executor::sleep(TOLD_EVERY).await;
    }
}

fn tell(ends: SystemTime) {
    const REMEDY: &str = "write a new one over it; no restart is needed";
    match ends.duration_since(SystemTime::now()) {
        Err(_) => error!(
            "the certificate of this node has expired, and nobody trusts it any more: {REMEDY}"
        ),
        Ok(left) if left < TOLD_BEFORE => warn!(
            "the certificate of this node expires in {} days: {REMEDY}",
            left.as_secs() / DAY.as_secs()
        ),
        Ok(_) => {}
    }
}
