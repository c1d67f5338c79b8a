//! Checks of the node's own certificate: at the start, and then for defects and its expiry date.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use ringlite_os::tls::{Tls, utc};
use ringlite_runtime::executor;

use super::error::{NodeError, settings};
use crate::shard::handles::Shards;

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// How long before its expiry a certificate is reported.
const WARNING_PERIOD: Duration = Duration::from_secs(30 * 24 * 3_600);
/// An idle node notices a renewal, or a change of its clock, within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The same while there is a defect.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Rejects the creation of a node with a certificate that its peers would reject. An existing node
/// starts, since its data may be needed, and [`watch`] reports the defect.
pub(super) fn check_at_start(tls: &Tls, address: &str, data: &Path) -> Result<(), NodeError> {
    match tls.check_for_node(address) {
        Err(defect) if !data.join("identity").exists() => Err(settings(defect.to_string())),
        _ => Ok(()),
    }
}

/// Runs for as long as the node does.
pub(super) async fn watch(tls: Arc<Tls>, shards: Shards, address: String) {
    let mut reminded_at = None::<Instant>;
    loop {
        let tls = Arc::clone(&tls);
        // This reloads the files if they have changed.
        let (defect, ends) = executor::unblock(move || (tls.defect(), tls.ends())).await;
        if reminded_at.is_none_or(|at| at.elapsed() >= DAY) {
            match &defect {
                Some(defect) if reminded_at.is_some() => warn!("{defect}"),
                _ => ends.into_iter().for_each(report_expiry),
            }
            reminded_at = Some(Instant::now());
        }
        let interval = defect.as_ref().map_or(CHECK_INTERVAL, |_| RECHECK_INTERVAL);
        let warning = defect.map(|defect| format!("TLS on {address}: {defect}"));
        shards.set_warnings("certificate", Vec::from_iter(warning));
        executor::sleep(interval).await;
    }
}

fn report_expiry(ends: SystemTime) {
    let left = ends.duration_since(SystemTime::now()).ok();
    if let Some(left) = left.filter(|left| *left < WARNING_PERIOD) {
        warn!(
            "the certificate of this node expires in {} days: replace the file (no restart is \
             needed), unless this machine's clock is wrong. It expires at {}",
            left.as_secs() / DAY.as_secs(),
            utc(ends)
        );
    }
}
