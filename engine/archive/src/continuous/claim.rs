//! Decides whether this node writes a shard's backup, and claims the manifest if so.
//!
//! The leader claims it in each term. A follower does if nobody else has after a grace period:
//! either its directory is not shared with the leader, or the leader cannot reach the store. That
//! is safe, since any node's committed state is valid, and a claim fences the previous writer.
//! The other followers watch such a writer, and one takes over if it makes no progress.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_node::shard::commands::{ShardCommand, query};
use ringlite_node::storage::predecessors;
use ringlite_node::whole_file::WholeFile;
use ringlite_raft::{LogIndex, MemberRole};
use ringlite_replica::Status;

use super::context::{PIN_TIME_MAX, ShardBackup};
use crate::error::{Error, Result};
use crate::layout;
use crate::manifest::Manifest;

/// How long followers leave the manifest to a new leader.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// What a follower saw when it last checked another follower's backup.
#[derive(Clone, Copy)]
struct Observation {
    at: Instant,
    applied_index: u64,
    stored_index: u64,
}

pub(super) struct Claimant<'a> {
    shard: &'a ShardBackup<'a>,
    data: &'a Path,
    predecessors: Vec<u64>,
    /// The newest term with a leader, and when this node first saw it.
    term: (u64, Instant),
    /// Whether another node has claimed the manifest in that term.
    stands_by: bool,
    /// Set while that node is a follower, whose stop causes no new term.
    observed: Option<Observation>,
    /// The time between two observations. Each takeover doubles it, so that a long upload ends.
    patience: Duration,
    /// Whether this node has read the manifest since it last left the backup to another.
    has_read_manifest: bool,
    is_store_checked: bool,
}

impl<'a> Claimant<'a> {
    pub(super) fn new(shard: &'a ShardBackup<'a>, data: &'a Path) -> Self {
        Self {
            shard,
            data,
            predecessors: predecessors::load(data),
            term: (0, Instant::now()),
            stands_by: false,
            observed: None,
            patience: Duration::ZERO,
            has_read_manifest: false,
            is_store_checked: false,
        }
    }

    /// Whether another node writes the backup.
    pub(super) fn stands_by(&self) -> bool {
        self.stands_by
    }

    /// Whether this node writes the backup, or has been trying to.
    pub(super) fn is_responsible(&self) -> bool {
        self.has_read_manifest
    }

    /// Returns whether this node is the writer now.
    pub(super) fn claim(&mut self) -> Result<bool> {
        let is_writer = self.try_claim()?;
        if !is_writer {
            self.shard.release();
            self.shard.set_complete_at(|_| None);
            self.has_read_manifest = false;
        }
        Ok(is_writer)
    }

    fn try_claim(&mut self) -> Result<bool> {
        let status = self.shard.replica_status()?;
        let leads = status.leader.as_ref().ok_or(Error::Unavailable)?.id == status.id;
        if self.term.0 != status.term {
            (self.term, self.stands_by) = ((status.term, Instant::now()), false);
            (self.observed, self.patience) = (None, 2 * self.shard.context.settings.interval);
            self.shard.release();
        }
        let is_due = self.is_check_due(&status);
        let waits = (self.stands_by && !is_due) || self.term.1.elapsed() < GRACE_PERIOD;
        if !has_data(&status) || (!leads && waits) {
            return Ok(false);
        }
        if self.shard.manifest().is_none() {
            let started = self.shard.context.started;
            self.shard.set_complete_at(|at| at.or(Some(started)));
            self.stands_by = !self.claim_stored(&status, leads)?;
        }
        Ok(!self.stands_by)
    }

    /// Whether it is time to check the follower that writes. An idle shard needs no request.
    fn is_check_due(&self, status: &Status) -> bool {
        let is_due = |it: Observation| {
            it.at.elapsed() >= self.patience && status.applied.0 > it.stored_index
        };
        self.observed.is_some_and(is_due)
    }

    /// Whether the node that has claimed the manifest in this term should keep it.
    fn defers_to_writer(&mut self, manifest: &Manifest, status: &Status) -> bool {
        let earlier = self.observed.take();
        if (status.leader.as_ref()).is_some_and(|leader| leader.id.0 == manifest.writer) {
            return true;
        }
        let is_stalled = |it: Observation| {
            it.stored_index == manifest.index && it.applied_index > manifest.index
        };
        if earlier.is_some_and(is_stalled) {
            self.patience = self.patience.saturating_mul(2);
            return false;
        }
        self.observed = Some(Observation {
            at: Instant::now(),
            applied_index: status.applied.0,
            stored_index: manifest.index,
        });
        true
    }

    fn claim_stored(&mut self, status: &Status, leads: bool) -> Result<bool> {
        let (shard, store) = (self.shard, &self.shard.context.store);
        let (mut manifest, version) = match Manifest::load(store, shard.number)? {
            Some((manifest, version)) => (manifest, Some(version)),
            None => (self.first_manifest()?, None),
        };
        let is_first_read = !std::mem::replace(&mut self.has_read_manifest, true);
        if manifest.cluster != self.cluster() {
            self.succeed(&mut manifest)?;
        } else if is_first_read && manifest.oldest().is_some() {
            // A state may lack the commits that were made while it was being pinned.
            shard.set_complete_at(|_| Some(manifest.newest.minus(PIN_TIME_MAX)));
        }
        let is_claimed = manifest.term == status.term && manifest.writer != status.id.0;
        if !leads && is_claimed && self.defers_to_writer(&manifest, status) {
            return Ok(false);
        }
        (self.stands_by, self.observed) = (false, None);
        self.check_is_current(&manifest, status)?;
        if !self.is_store_checked {
            store.check_conditional_writes()?;
            self.is_store_checked = true;
        }
        (manifest.writer, manifest.term) = (status.id.0, status.term);
        shard.claim(manifest, version.as_ref())?;
        debug!("this node writes the backup to {}", store.location());
        Ok(true)
    }

    fn cluster(&self) -> u64 {
        self.shard.handle.positions.cluster()
    }

    /// The first shard decides whether a destination without this shard's manifest is free.
    fn first_manifest(&self) -> Result<Manifest> {
        let (shard, store) = (self.shard, &self.shard.context.store);
        if shard.number > 0 {
            let (first, _) = Manifest::load(store, 0)?.ok_or(Error::Unavailable)?;
            if first.cluster != self.cluster() {
                return Err(self.conflict("it belongs to another cluster"));
            }
        } else if !store.list(layout::DATABASES)?.is_empty() {
            let key = store.describe(&layout::manifest(0));
            error!("{key} is missing: starting a new backup, which leaves the old files alone");
        }
        Ok(Manifest::new(self.cluster(), shard.shards))
    }

    /// Takes over the backup of a cluster from which this one was restored or recovered. Its
    /// timelines end with the first state that this cluster backs up.
    fn succeed(&self, manifest: &mut Manifest) -> Result<()> {
        let problem = if manifest.former_clusters.contains(&self.cluster()) {
            "a cluster that was restored or recovered from this one has taken it over"
        } else if !self.predecessors.contains(&manifest.cluster) {
            "it belongs to another cluster"
        } else if manifest.shards != self.shard.shards {
            "it was written with another number of shards"
        } else {
            info!("taking over the backup of the previous cluster, with new timelines");
            manifest.former_clusters.push(manifest.cluster);
            (manifest.cluster, manifest.term, manifest.index) = (self.cluster(), 0, 0);
            manifest.index_term = None;
            manifest.timelines.iter_mut().for_each(|it| it.id = None);
            return Ok(());
        };
        Err(self.conflict(problem))
    }

    /// A stored state is committed, so a confirmed replica of the same history has applied it.
    fn check_is_current(&self, manifest: &Manifest, before: &Status) -> Result<()> {
        block_on(self.shard.handle.catch_up(None)).map_err(|_| Error::Unavailable)?;
        let status = self.shard.replica_status()?;
        if status.term != before.term {
            return Err(Error::Unavailable);
        }
        // The refusal is stored, because the log will catch up with another history.
        let mark = self
            .data
            .join(format!("outdated-backup-{}", manifest.created.0));
        let is_newer = manifest.index > status.applied.0 || manifest.term > status.term;
        if is_newer || self.has_diverged(manifest)? {
            WholeFile::create(&mark)?.finish()?;
        }
        match mark.exists() {
            true => Err(self.conflict(
                "it has commits that this cluster lacks, which seems to run on old copies of its \
                 disks",
            )),
            false => Ok(()),
        }
    }

    /// Whether this node's log has another entry at the index of the stored state.
    fn has_diverged(&self, manifest: &Manifest) -> Result<bool> {
        let command = |reply| ShardCommand::TermAt(LogIndex(manifest.index), reply);
        let own = block_on(query(&self.shard.handle.commands, command));
        let terms = (own.map_err(|_| Error::Unavailable)?).zip(manifest.index_term);
        Ok(terms.is_some_and(|(own, stored)| own != stored))
    }

    fn conflict(&self, problem: &str) -> Error {
        Error::Conflict(format!(
            "cannot write to {}, because {problem}: set --backup-to to another prefix or directory",
            self.shard.context.store.location()
        ))
    }
}

fn has_data(status: &Status) -> bool {
    let mut members = status.members.iter().map(|it| &it.member);
    let own = members.find(|member| member.id == status.id);
    !status.removed && own.is_some_and(|member| member.role != MemberRole::Spare)
}
