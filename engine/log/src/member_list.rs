//! The changes that a [recovery to a list of members](crate::pending_recovery) makes to a data
//! directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use ringlite_raft::{EntryId, MemberRole, NodeId, Term};

use super::directory::{self, DataDirectory};
use super::forced_recovery::ForcedRecovery;
use super::identity::{Identity, KnownMember};
use super::pending_recovery::{ListedMember, PendingRecovery, impossible};
use super::{StorageError, predecessors, shard_directory};

/// An imported cluster starts this many terms after dqlite's. Operators recover from the member
/// with the highest last entry, which must never be one that has missed the import.
const TERMS_AFTER_IMPORT: u64 = 1_000_000;

/// Whether the directory belongs to a node that has been a member of a cluster.
pub fn has_log(root: &Path) -> Result<bool, StorageError> {
    Ok(Identity::load(root)?.is_some_and(|identity| identity.cluster.is_some()))
}

/// The last entry in the log of a stopped node; the default if it has no log.
pub fn last_entry(root: &Path) -> Result<EntryId, StorageError> {
    match Identity::load(root)?.and_then(|identity| identity.pending_recovery) {
        Some(pending) => Ok(pending.last()),
        None if has_log(root)? => Ok(plan(root)?.end()),
        None => Ok(EntryId::default()),
    }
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
    if !plan.is_intact() {
        let root_name = root.display();
        let what = format!("it is corrupt: first run `ringlite recover {root_name}`");
        return Err(impossible(root, what));
    }
    let mut identity = plan.identity().clone();
    let log = match &identity.pending_recovery {
        Some(earlier) => (earlier.origin, earlier.last()),
        None => ((identity.cluster.unwrap_or(0) as u64).max(1), plan.end()),
    };
    identity.pending_recovery = Some(PendingRecovery::new(root, log, members)?);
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
    let mut pending = PendingRecovery::new(root, (0, last), members)?;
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
    if plan.is_intact() && (pending.origin == 0 || plan.end() >= pending.last()) {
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
        let after = match pending.origin {
            0 => Term(pending.last().term.0.saturating_add(TERMS_AFTER_IMPORT)),
            _ => pending.last().term,
        };
        let plan = ForcedRecovery::plan_shard(self.root(), &identity, 0, self.lock())?;
        let identity = plan.apply_with_members(members, after)?;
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
        let aside = root.join(format!("replaced-{:016x}", pending.incarnation));
        let set_aside = || {
            let moved = shard_directory::path_in(&aside, 0);
            match moved.exists() {
                // An interrupted attempt has moved the data, so this is an empty directory.
                true => std::fs::remove_dir_all(&shard)?,
                false => {
                    directory::private().recursive(true).create(&aside)?;
                    std::fs::rename(&shard, moved)?;
                }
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
        self.identity().cluster == Some(cluster)
            || predecessors::load(self.root()).contains(&(cluster as u64))
    }
}
