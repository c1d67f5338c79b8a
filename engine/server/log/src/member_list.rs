//! The changes that a [recovery to a list of members](crate::pending_recovery) makes to a data
//! directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use ringlite_raft::{EntryId, MemberRole, NodeId};

use super::directory::{self, DataDirectory};
use super::forced_recovery::ForcedRecovery;
use super::identity::{Identity, KnownMember};
use super::lineage::{DQLITE_ORIGIN, LogEnd, origin_of};
use super::pending_recovery::{ListedMember, PendingRecovery, impossible};
use super::{StorageError, predecessors, set_aside, shard_directory};

/// Whether the directory belongs to a node that has been a member of a cluster.
pub fn has_log(root: &Path) -> Result<bool, StorageError> {
    Ok(Identity::load(root)?.is_some_and(|identity| identity.cluster.is_some()))
}

/// The end of a stopped node's log, if it has one.
fn log_end(root: &Path) -> Result<Option<LogEnd>, StorageError> {
    let Some(identity) = Identity::load(root)? else {
        return Ok(None);
    };
    Ok(match (identity.pending_recovery, identity.cluster) {
        (Some(pending), _) => Some(pending.log),
        (None, Some(cluster)) => Some(LogEnd::new(origin_of(cluster), plan(root)?.end())),
        (None, None) => None,
    })
}

/// The last entry of the log that a recovery of a stopped node would use; the default if it has
/// none.
pub fn last_entry(root: &Path) -> Result<EntryId, StorageError> {
    let aside = better_data_set_aside(root)?;
    let log = log_end(aside.as_deref().unwrap_or(root))?;
    Ok(log.map(LogEnd::last).unwrap_or_default())
}

/// The data that a stopped node has set aside, if it has not caught up with its new cluster since,
/// and so has less now.
pub fn better_data_set_aside(root: &Path) -> Result<Option<PathBuf>, StorageError> {
    let mut copies = Vec::new();
    for path in set_aside::replaced(root) {
        // An operator may have deleted a part of it.
        copies.extend(log_end(&path).ok().flatten().map(|log| (log, path)));
    }
    let best = copies
        .into_iter()
        .max_by_key(|(log, _)| (log.follows_import(), log.last()));
    let Some(((aside, path), identity)) = best.zip(Identity::load(root)?) else {
        return Ok(None);
    };
    let Some(own) = log_end(root)? else {
        return Ok(Some(path));
    };
    let fork = identity.lineage.0.first();
    let has_caught_up = fork.is_some_and(|fork| own.last().term > fork.term_before_successor());
    let is_older = match (aside.origin, own.origin) {
        // The log of an imported cluster begins with the entries that restore its databases.
        (DQLITE_ORIGIN, 1..) => !own.follows_import(),
        // Older versions stored no lineage, without which two clusters' terms are unrelated.
        _ if fork.is_none() => own.is_empty(),
        _ => own.last() < aside.last(),
    };
    Ok((is_older && !has_caught_up && !aside.is_empty()).then_some(path))
}

/// Prepares the data in `aside` to replace the directory `root`: it inherits the clusters that the
/// node has left, including the present one.
pub fn inherit_predecessors(root: &Path, aside: &Path) -> Result<(), StorageError> {
    let present = Identity::load(root)?.and_then(|identity| identity.cluster);
    let all = predecessors::load(root).into_iter();
    (all.chain(present.map(|id| id as u64))).try_for_each(|id| predecessors::add(aside, id))
}

/// Requests that a stopped node's cluster continues with `members`. It replaces an earlier request.
///
/// # Errors
/// The list is invalid, or the directory is in use or corrupt.
pub fn request_recovery(root: &Path, members: Vec<ListedMember>) -> Result<(), StorageError> {
    if members.is_empty() {
        return Err(impossible(root, "the list of members is empty"));
    }
    let plan = plan(root)?;
    plan.require_complete_files()?;
    if !plan.is_intact() {
        let root_name = root.display();
        let what = format!("it is corrupt: first run `ringlite recover {root_name}`");
        return Err(impossible(root, what));
    }
    let mut identity = plan.identity().clone();
    let log = match &identity.pending_recovery {
        Some(earlier) => earlier.log,
        None => LogEnd::new(origin_of(identity.cluster.unwrap_or(0)), plan.end()),
    };
    let mut pending = PendingRecovery::new(root, log, members)?;
    pending.is_requested = true;
    identity.pending_recovery = Some(pending);
    identity.gave_way = None;
    identity.save(root)
}

/// Records that a stopped node holds the databases of dqlite's node `node`, whose log has `members`
/// and ends at `last`.
///
/// # Errors
/// The list is invalid, or the directory is in use.
pub fn record_import(
    root: &Path,
    node: NodeId,
    members: Vec<ListedMember>,
    last: EntryId,
) -> Result<(), StorageError> {
    let plan = plan(root)?;
    let mut identity = plan.identity().clone();
    let mut pending = PendingRecovery::new(root, LogEnd::new(DQLITE_ORIGIN, last), members)?;
    pending.incarnation = directory::new_incarnation(root)?;
    (identity.node, identity.pending_recovery) = (node.0, Some(pending));
    identity.save(root)
}

/// Checks a recovered directory before its first start. Its node will report the log that the
/// request has recorded, so a copy must have all of it.
///
/// # Errors
/// The directory is incomplete, corrupt or in use.
pub fn check_copy(root: &Path) -> Result<(), StorageError> {
    let pending = Identity::load(root)?.and_then(|identity| identity.pending_recovery);
    let Some(pending) = pending.filter(|pending| pending.incarnation == 0) else {
        return Ok(());
    };
    let plan = plan(root)?;
    // An import records the end of dqlite's log instead.
    if plan.is_intact() && (pending.log.origin == DQLITE_ORIGIN || plan.end() >= pending.log.last())
    {
        return Ok(());
    }
    let what = "it is incomplete or corrupt: copy the recovered directory again";
    Err(impossible(root, what))
}

fn plan(root: &Path) -> Result<ForcedRecovery, StorageError> {
    let shards = <[ForcedRecovery; 1]>::try_from(ForcedRecovery::plan(root)?);
    let [only] = shards.map_err(|_| impossible(root, "it has several shards"))?;
    Ok(only)
}

impl DataDirectory {
    /// Saves this node's pledge in the comparison of logs.
    pub fn pledge_to(&mut self, candidate: NodeId) -> Result<(), StorageError> {
        let mut identity = self.identity().clone();
        if let Some(pending) = &mut identity.pending_recovery {
            pending.pledge = Some(candidate.0);
        }
        self.replace_identity(identity)
    }

    /// Starts the listed cluster with this node's data. `incarnations` are those that the other
    /// members have reported. After a crash, the recovery is still pending.
    pub fn become_source(
        &mut self,
        pending: &PendingRecovery,
        address: &str,
        mut incarnations: BTreeMap<NodeId, u64>,
    ) -> Result<(), StorageError> {
        let mut identity = self.identity().clone();
        let own = ListedMember {
            id: identity.node,
            address: address.to_owned(),
            role: MemberRole::Voter,
        };
        // The files record the incarnation, so the source keeps it.
        incarnations.insert(NodeId(own.id), identity.incarnation);
        let members = pending.members_with_source(&own, &incarnations);
        identity.members = vec![KnownMember {
            id: own.id,
            address: own.address,
            incarnation: identity.incarnation,
        }];
        identity.lineage.continue_log(pending.log);
        let plan = ForcedRecovery::plan_shard(self.root(), &identity, 0, self.directory_lock())?;
        let identity = plan.apply_with_members(members, pending.log.term_before_successor())?;
        self.replace_identity(identity)
    }

    /// Sets this node's data aside, because `member` shows that another node is the source. The
    /// directory then waits to join.
    pub fn yield_to_source(
        &mut self,
        pending: &PendingRecovery,
        member: NodeId,
    ) -> Result<(), StorageError> {
        // A node without its data must not become the source, even after a crash.
        self.pledge_to(member)?;
        let root = self.root().to_owned();
        let shard = shard_directory::path_in(&root, 0);
        let aside = set_aside::replaced_path(&root, pending.incarnation);
        let set_aside = || {
            let moved = shard_directory::path_in(&aside, 0);
            if moved.exists() {
                // An interrupted attempt has moved the data, so this is an empty directory.
                std::fs::remove_dir_all(&shard)?;
            } else {
                directory::private().recursive(true).create(&aside)?;
                std::fs::rename(&shard, moved)?;
            }
            File::open(&root)?.sync_all()
        };
        set_aside().map_err(|source| StorageError::io("move aside", &shard, source))?;
        self.identity().save(&aside)?;
        predecessors::add(&root, self.identity().cluster.unwrap_or(0) as u64)?;
        let identity = self.identity().emptied(pending.incarnation);
        self.replace_identity(identity)
    }

    /// Whether a forced recovery has left that cluster, or is about to. Its members may still run.
    pub fn is_former_cluster(&self, cluster: u128) -> bool {
        let identity = self.identity();
        identity.cluster == Some(cluster)
            || identity.lineage.fork_from(origin_of(cluster)).is_some()
            || predecessors::load(self.root()).contains(&(cluster as u64))
    }
}
