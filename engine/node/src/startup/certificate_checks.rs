//! Checks of the node's own certificate: at the start, and daily for defects and its expiry date.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::error::{NodeError, settings};
use crate::executor;
use crate::tls::Tls;

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// How long before its expiry a certificate is reported.
const WARNING_PERIOD: Duration = Duration::from_secs(30 * 24 * 3_600);
/// An idle node notices a renewal within this time.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// Refuses to create a node with a certificate that its peers would reject. An existing node
/// starts, since its data may be needed, and [`watch`] logs the defect.
pub(super) fn check_at_start(tls: &Tls, address: &str, data: &Path) -> Result<(), NodeError> {
    match tls.check_for_node(address) {
        Err(defect) if !data.join("identity").exists() => Err(settings(defect.to_string())),
        _ => Ok(()),
    }
}

/// Runs for as long as the node does.
pub(super) async fn watch(tls: Arc<Tls>) {
    let reloads_per_day = DAY.as_secs() / RELOAD_INTERVAL.as_secs();
    for reload in (0..reloads_per_day).cycle() {
        let tls = Arc::clone(&tls);
        let check = move || {
            // This reloads the files if they have changed.
            let ends = tls.ends();
            if reload == 0 {
                if let Some(defect) = tls.defect() {
                    warn!("{defect}. Other nodes reject this certificate");
                }
                ends.into_iter().for_each(report_expiry);
            }
        };
        executor::unblock(check).await;
        executor::sleep(RELOAD_INTERVAL).await;
    }
}

fn report_expiry(ends: SystemTime) {
    const REMEDY: &str = "replace the file; no restart is needed";
    match ends.duration_since(SystemTime::now()) {
        Err(_) => error!(
            "the certificate of this node has expired, so clients and other nodes reject it: \
             {REMEDY}"
        ),
        Ok(left) if left < WARNING_PERIOD => warn!(
            "the certificate of this node expires in {} days: {REMEDY}",
            left.as_secs() / DAY.as_secs()
        ),
        Ok(_) => {}
    }
}
