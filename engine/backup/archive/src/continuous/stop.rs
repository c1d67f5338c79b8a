//! The backup's part in the stop of a node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_lite::future::block_on;
use ringlite_node::shard::commands::{ShardCommand, query};
use ringlite_node::shard::handles::ShardHandle;
use ringlite_node::startup::{NodeError, NodeHandle, RunningNode};
use ringlite_replica::MemberStatus;
use ringlite_types::MemberRole;

use super::context::Context;

/// How long a stopping node waits for the store.
const STOP_TIME_MAX: Duration = Duration::from_secs(3);

/// Has a clean stop drop `stop`, and wait until `stopped` disconnects.
pub(super) fn register(
    node: &RunningNode,
    context: Arc<Context>,
    stop: flume::Sender<()>,
    stopped: flume::Receiver<()>,
) {
    let failure = Arc::new(OnceLock::new());
    let shared = (node.handle().clone(), context, Arc::clone(&failure));
    node.before_stop(move |stop_shards| {
        drop(stop);
        // Without a thread the shards stop immediately.
        drop(ringlite_vfs::spawn_aside("ringlite-backup", move || {
            let (node, context, failure) = shared;
            let _ = stopped.recv_timeout(STOP_TIME_MAX);
            context.cancel();
            if let Some(reason) = lost_upload(&node, &context) {
                failure.get_or_init(|| reason);
            }
            drop(stop_shards);
        }));
    });
    node.after_stop(move || {
        let reason = failure.get().cloned();
        reason.map_or(Ok(()), |reason| Err(NodeError::Backup { reason }))
    });
}

/// Why a last upload has failed that no other member will make up for.
fn lost_upload(node: &NodeHandle, context: &Context) -> Option<String> {
    let _logs = node.cores.logs();
    for (shard, reason) in context.unfinished() {
        if !can_continue(&node.shards.all()?[shard as usize]) {
            return Some(reason);
        }
        warn!("another member has to back up the last changes: {reason}");
    }
    None
}

/// Whether a quorum remains without this node, since a writer needs a leader.
fn can_continue(shard: &ShardHandle) -> bool {
    let levels = block_on(query(&shard.commands, ShardCommand::FormatLevels));
    let (Some(status), Ok(levels)) = (block_on(shard.status()), levels) else {
        return false;
    };
    let voters = (status.members.iter()).filter(|it| it.member.role == MemberRole::Voter);
    // Only connected nodes have a level.
    let remains = |it: &&MemberStatus| {
        it.member.id != status.id && levels.understood.contains_key(&it.member.id)
    };
    status.leader.is_some() && 2 * voters.clone().filter(remains).count() > voters.count()
}
