//! Reacts to members whose disks are nearly full.
//!
//! Each node reports its [`DiskSpace`] in its responses to the leader. A nearly full leader
//! transfers leadership if a quorum has space. Otherwise it rejects the writes that would cost it
//! the quorum: those that enlarge a database, or all of them once the logs are exhausted.

use ringlite_raft::{MemberRole, NodeId};
use ringlite_types::Error;
use ringlite_vfs::GrowthLimit;

use super::Members;
use crate::context::Context;
use crate::{DatabaseEffect, DiskSpace};

/// The limit that full disks put on this leader's writes.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    limit: Option<WriteLimit>,
}

/// The writes that this leader rejects.
#[derive(Debug, PartialEq, Eq)]
struct WriteLimit {
    /// The voters whose disks are the cause.
    full: Vec<NodeId>,
    /// Otherwise only writes that enlarge a database are rejected.
    rejects_all: bool,
    /// The largest transaction that fits the logs of those voters.
    transaction_bytes_max: u64,
}

impl WriteLimit {
    fn reason(&self) -> String {
        let nodes = self.full.iter().map(|id| format!("node {}", id.0));
        let consequence = if self.rejects_all {
            "writes are rejected until it has free space again: delete other files, or drop a \
                 database, which on btrfs and XFS may itself wait for space"
        } else {
            "no database can grow until it has free space again, but deleting rows or \
                      dropping tables makes space within a database"
        };
        let nodes = Vec::from_iter(nodes).join(" and ");
        format!("the disk is nearly full on {nodes}: {consequence}")
    }
}

impl Disks {
    /// Sets or lifts the write limit according to the space on the voters.
    pub(crate) fn limit_writes(
        &mut self,
        context: &mut Context,
        has_settled: bool,
        needs_snapshot: impl Fn(NodeId) -> bool,
    ) {
        let (others, full) = voters_by_space(context);
        let quorum = quorum(context);
        let has_quorum = others.len() >= quorum;
        let is_full_here = full.contains(&context.raft.id());

        // A new leader does not transfer leadership immediately, and writes into its reserve until
        // then. That would not last until a second attempt, should the first one fail.
        if full.is_empty() || has_quorum && (!is_full_here || !has_settled) {
            return self.set_write_limit(context, None);
        }
        let is_exhausted = |id: &NodeId| context.space_on(*id) == DiskSpace::Exhausted;
        // A voter that needs a snapshot may have no space for it.
        let can_append = others.len() + able_to_append(context, &full, needs_snapshot) >= quorum;
        let rejects_all =
            is_exhausted(&context.raft.id()) || full.iter().any(is_exhausted) && !can_append;
        let capacities = full
            .iter()
            .map(|id| context.space_on(*id).transaction_bytes_max());
        let transaction_bytes_max = capacities.min().unwrap_or(u64::MAX);
        self.set_write_limit(
            context,
            Some(WriteLimit {
                full,
                rejects_all,
                transaction_bytes_max,
            }),
        );
    }

    fn set_write_limit(&mut self, context: &mut Context, limit: Option<WriteLimit>) {
        if self.limit != limit {
            let growth = limit.as_ref().map(|limit| GrowthLimit {
                reason: limit.reason(),
                transaction_bytes_max: limit.transaction_bytes_max,
            });
            context
                .effects
                .push_back(DatabaseEffect::LimitGrowth(growth).into());
            self.limit = limit;
        }
    }

    pub(crate) fn write_limit(&self) -> Option<String> {
        self.limit.as_ref().map(WriteLimit::reason)
    }

    pub(crate) fn lift_write_limit(&mut self, context: &mut Context) {
        self.set_write_limit(context, None);
    }
}

impl Members {
    /// Checks that a transaction may begin to write.
    ///
    /// # Errors
    /// The logs are exhausted, or this node is superseded by a recovered member.
    pub(crate) fn check_writes(&self, context: &Context) -> Result<(), Error> {
        self.recovered.check_not_superseded(context)?;
        match &self.disks.limit {
            Some(limit) if limit.rejects_all => Err(disk_full(limit.reason())),
            _ => Ok(()),
        }
    }

    /// Whether writers have to wait for a nearly full voter that lags, although a quorum needs it
    /// in place of an exhausted one. Their commits would use up what that one has left for a drop.
    pub(crate) fn waits_for_full_voter(&self, context: &Context) -> bool {
        let Some(limit) = &self.disks.limit else {
            return false;
        };
        let is_exhausted = |id: &NodeId| context.space_on(*id) == DiskSpace::Exhausted;
        limit.full.iter().any(is_exhausted) && {
            let (others, full) = voters_by_space(context);
            let commit = context.raft.commit();
            let lags = |id| (context.raft.peers()).any(|it| it.id == id && it.matched < commit);
            others.len() + able_to_append(context, &full, lags) < quorum(context)
        }
    }

    /// Checks that a database may be created, besides those whose creation is `pending`.
    pub(crate) fn check_creation(&self, context: &Context, pending: usize) -> Result<(), Error> {
        self.recovered.check_not_superseded(context)?;
        // A new leader has set no limit yet, but could not write the database's files.
        let own = (!context.disk_space.is_free()).then(|| WriteLimit {
            full: vec![context.raft.id()],
            rejects_all: false,
            transaction_bytes_max: 0,
        });
        let limit = self.disks.limit.as_ref().or(own.as_ref());
        match limit {
            Some(limit) => Err(disk_full(limit.reason())),
            None if context.space_for_databases <= pending as u64 => Err(disk_full(format!(
                "the disk of node {} has no space or no inodes for a new database: delete other \
                 files, or drop a database",
                context.raft.id().0
            ))),
            None => Ok(()),
        }
    }

    /// The voter to which this leader should transfer leadership, if its own disk is nearly full
    /// and a quorum has space.
    pub(crate) fn successor_with_space(&self, context: &Context) -> Option<NodeId> {
        let (others, full) = voters_by_space(context);
        if others.len() < quorum(context)
            || !full.contains(&context.raft.id())
            || context.is_flushing
        {
            return None;
        }
        (self.successor(context)).or(self.best_of(context, others.into_iter()))
    }
}

/// The reachable voters that have free space, and those that have none.
fn voters_by_space(context: &Context) -> (Vec<NodeId>, Vec<NodeId>) {
    let voters = context.reachable_holders();
    let voters = voters.filter(|member| member.role == MemberRole::Voter);
    voters
        .map(|voter| voter.id)
        .partition(|id| context.space_on(*id).is_free())
}

/// How many of these nearly full voters are neither exhausted nor behind.
fn able_to_append(context: &Context, full: &[NodeId], is_behind: impl Fn(NodeId) -> bool) -> usize {
    let is_able = |id: &&NodeId| context.space_on(**id) != DiskSpace::Exhausted && !is_behind(**id);
    full.iter().filter(is_able).count()
}

fn quorum(context: &Context) -> usize {
    context.raft.configuration().voter_count() / 2 + 1
}

fn disk_full(what: String) -> Error {
    Error::misuse(rusqlite::ffi::SQLITE_FULL, what)
}
