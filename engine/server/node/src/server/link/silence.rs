//! Takes the write lock from a member that has been silent for an election timeout.
//!
//! The kernel of a frozen process keeps its connections open, and that of a lost machine takes
//! seconds to time out. The member's open transaction would block all writers meanwhile.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::future::pending;
use std::time::Duration;

use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor;
use ringlite_types::TICK_MS;

use super::Follower;
use super::session::SessionQueue;

/// Ends all sessions of a link once its member is silent, and one of them has a write lock that
/// others wait for. The caller then closes the link. It never returns for the link of a client.
pub(super) async fn end_sessions(
    follower: &Follower,
    sessions: &RefCell<HashMap<u64, SessionQueue>>,
) -> std::io::Result<()> {
    let (Some(member), shard) = (follower.id, &follower.shard) else {
        return pending().await;
    };
    loop {
        let ticks = shard.with_replica(|replica| replica.ticks_until_silent(member));
        let holders = match ticks {
            0 => shard.with_replica(Replica::awaited_lock_holders),
            _ => BTreeSet::new(),
        };
        let holds_lock = |session: &SessionQueue| holders.contains(&session.id());
        if !holders.is_empty() && sessions.borrow().values().any(holds_lock) {
            warn!(
                "{member} has been silent for an election timeout while it holds a write lock that \
                 other writers wait for: closing its link, and rolling back its transactions"
            );
            // The holders end last. Otherwise the lock would pass to the member's queued requests.
            let mut all = Vec::from_iter(sessions.take().into_values());
            all.sort_by_key(holds_lock);
            for session in all.iter().map(SessionQueue::id) {
                shard.push(Input::SessionClosed { session });
            }
            return Ok(());
        }
        executor::sleep(Duration::from_millis(TICK_MS) * ticks.max(1)).await;
    }
}
