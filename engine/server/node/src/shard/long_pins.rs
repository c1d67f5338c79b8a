//! Keeps a backup or a digest from filling the WAL, by saving the pages that it still needs.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ringlite_replica::Input;
use ringlite_runtime::executor;
use ringlite_sql::PinnedPages;
use ringlite_types::DatabaseId;

use super::replica_handle::ReplicaHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after a failure, such as a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// While `pages` exists, lets the checkpoints of its database pass it whenever they fall behind.
pub(super) fn let_checkpoints_pass(
    replica: &ReplicaHandle,
    id: DatabaseId,
    pages: &Arc<PinnedPages>,
) {
    executor::spawn(watch(replica.clone(), id, Arc::downgrade(pages))).detach();
}

async fn watch(replica: ReplicaHandle, id: DatabaseId, pages: Weak<PinnedPages>) {
    let mut has_warned = false;
    loop {
        executor::sleep(POLL_INTERVAL).await;
        let Some(pages) = pages.upgrade() else {
            return;
        };
        let behind = replica.with(|it| it.is_checkpoint_behind(id).then(|| it.database_of(id))?);
        let Some(status) = behind else {
            continue;
        };
        let saved = executor::unblock(move || pages.unblock_up_to(&status.commit_point)).await;
        if let Err(error) = saved {
            if !std::mem::replace(&mut has_warned, true) {
                warn!("a backup or a digest keeps the WAL in memory, beyond its limit: {error}");
            }
            replica.step(Input::PinWaits(true));
            executor::sleep(RETRY_PAUSE).await;
            replica.step(Input::PinWaits(false));
        }
    }
}
