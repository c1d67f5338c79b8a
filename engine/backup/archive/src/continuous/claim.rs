//! Decides whether this node writes a shard's backup, and claims the manifest if so.
//!
//! The leader claims it in each term. A follower does if nobody else has after a grace period:
//! either its directory is not shared with the leader, or the leader cannot reach the store. That
//! is safe, since any node's committed state is valid, and a claim fences the previous writer.
//! The other followers watch such a writer, and one takes over if it makes no progress.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_log::{predecessors, stored_branch};
use ringlite_node::shard::commands::{ShardCommand, query};
use ringlite_object_store::{StoreError, Version};
use ringlite_os::whole_file::WholeFile;
use ringlite_raft::Role;
use ringlite_replica::Status;
use ringlite_runtime::boot_clock::uptime;
use ringlite_types::{LogIndex, MemberRole};

use super::audit;
use super::context::{PIN_TIME_MAX, Progress, ShardBackup};
use super::destination::Destination;
use super::maintenance::free_space;
use super::settings::apply_retention;
use super::stopwatch::{Stopwatch, Witness};
use crate::error::{Error, Result};
use crate::manifest::{CORRUPT, Manifest};
use crate::moment::Moment;
use crate::ownership::RELEASED;
use crate::{bootstrap, layout};

/// How long followers leave the manifest to a new leader.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The longest time between two attempts to free a store that rejects the claim.
const FREEING_INTERVAL_MAX: Duration = Duration::from_secs(60);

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
    destination: Destination<'a>,
    /// The databases that `--restore-from` could not restore on this node.
    omitted: BTreeSet<String>,
    witness: Witness,
    freed_at: Option<Instant>,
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
            destination: Destination::new(&shard.context.store, data),
            omitted: bootstrap::omitted_databases(data),
            witness: Witness::default(),
            freed_at: None,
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

    /// Returns whether this node is the writer now. `attempted` is the moment of its last upload.
    pub(super) fn claim(&mut self, attempted: Moment, is_stopping: bool) -> Result<bool> {
        let is_writer = self.try_claim(attempted, is_stopping)?;
        if !is_writer {
            self.shard.release();
            self.shard.set_progress(|_| None);
            self.has_read_manifest = false;
        }
        Ok(is_writer)
    }

    fn try_claim(&mut self, attempted: Moment, is_stopping: bool) -> Result<bool> {
        let status = self.shard.replica_status()?;
        let leadership = self.shard.handle.readers.leadership();
        let leads = match &status.leader {
            Some(leader) => leader.id == status.id,
            // The other nodes have stopped first, while this one was claiming the manifest.
            None if is_stopping && self.has_read_manifest => true,
            // The leader cannot serve, so this node may have the only right files.
            None if status.role != Role::Leader && leadership.has_elected_leader() => false,
            None => return Err(Error::Unavailable),
        };
        self.witness.observe(status.commit.0);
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
        let lacks_branch = self.shard.manifest().is_some_and(|it| it.branch.is_none());
        if lacks_branch && stored_branch::load_final(self.data).is_some() {
            self.shard.release();
        }
        if self.shard.manifest().is_none() {
            let started = Progress::complete_at(self.shard.context.started);
            self.shard.set_progress(|known| known.or(Some(started)));
            self.stands_by = !self.claim_stored(&status, leads, attempted)?;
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

    fn claim_stored(&mut self, status: &Status, leads: bool, attempted: Moment) -> Result<bool> {
        let (shard, store) = (self.shard, &self.shard.context.store);
        let (mut manifest, version) = self.load(attempted)?;
        let is_first_read = !std::mem::replace(&mut self.has_read_manifest, true);
        self.check_shards(&manifest)?;
        manifest.shards = shard.shards;
        if manifest.cluster != self.cluster() {
            self.succeed(&mut manifest)?;
        } else if !self.owns(&manifest) {
            return Err(self.foreign("it belongs to another cluster"));
        } else if shard.number == 0 && self.destination.is_fork(&manifest) {
            return Err(self.unmounted("an abandoned backup is in the place of the current one"));
        } else if is_first_read && manifest.oldest().is_some() {
            self.report_age(&manifest);
        }
        let remember = |manifest: &Manifest, destination: &Destination<'_>| {
            (shard.number == 0).then(|| destination.remember(manifest, status.applied.0));
        };
        let is_claimed = manifest.term == status.term && manifest.writer != status.id.0;
        if !leads && is_claimed && version.is_some() && self.defers_to_writer(&manifest, status) {
            remember(&manifest, &self.destination);
            return self
                .record_options(&manifest, version.as_ref(), status)
                .map(|()| false);
        }
        (self.stands_by, self.observed) = (false, None);
        self.check_is_current(&manifest, status)?;
        let notes = self.prepare(&mut manifest, status)?;
        self.write(&mut manifest, version.as_ref())?;
        remember(&manifest, &self.destination);
        notes.iter().for_each(|note| warn!("{note}"));
        debug!("this node writes the backup to {}", store.location());
        Ok(true)
    }

    /// Until the first round, only the wall clock can tell the age, and only if it is not behind.
    fn report_age(&self, manifest: &Manifest) {
        let (stored, now) = (manifest.clock.time_of(manifest.newest), Moment::now());
        if stored <= now {
            // A state may lack the commits that were made while it was being pinned.
            let age = now.since(stored) + PIN_TIME_MAX;
            self.shard.set_progress(|_| {
                Some(Progress {
                    age,
                    ..Progress::complete_at(uptime())
                })
            });
        }
    }

    /// Stores a follower's retention options if they have changed. The writer then claims again.
    fn record_options(
        &self,
        stored: &Manifest,
        version: Option<&Version>,
        status: &Status,
    ) -> Result<()> {
        let (context, mut changed) = (self.shard.context, stored.clone());
        let notes = apply_retention(&mut changed, &context.settings, status.id.0, |_| true);
        if changed != *stored {
            let key = layout::manifest(self.shard.number);
            context.store.swap(&key, version, &changed.encode())?;
            notes.iter().for_each(|note| warn!("{note}"));
        }
        Ok(())
    }

    /// Makes this node the manifest's writer, in memory. Returns what to log once it is stored.
    fn prepare(&self, manifest: &mut Manifest, status: &Status) -> Result<Vec<String>> {
        let shard = self.shard;
        if shard.stopwatch().newest != manifest.newest || manifest.oldest().is_none() {
            shard.set_stopwatch(Stopwatch::inherited(manifest, &self.witness));
        }
        manifest.branch = manifest
            .branch
            .or_else(|| stored_branch::load_final(self.data));
        (manifest.writer, manifest.term) = (status.id.0, status.term);
        let is_member = |id| status.members.iter().any(|it| it.member.id.0 == id);
        Ok(apply_retention(
            manifest,
            &shard.context.settings,
            status.id.0,
            is_member,
        ))
    }

    /// Claims the manifest. A full store may not even accept that until files are deleted.
    fn write(&mut self, manifest: &mut Manifest, version: Option<&Version>) -> Result<()> {
        let shard = self.shard;
        let mut claim = |manifest: &Manifest| {
            if !self.is_store_checked {
                shard.context.store.check_conditional_writes()?;
                self.is_store_checked = true;
            }
            shard.claim(manifest.clone(), version)
        };
        let interval = FREEING_INTERVAL_MAX.min(shard.context.settings.coarse_interval);
        match claim(manifest) {
            Err(Error::Store(StoreError::Failed { .. }))
                if self.freed_at.is_none_or(|at| at.elapsed() >= interval) =>
            {
                free_space(shard, manifest);
                self.freed_at = Some(Instant::now());
                claim(manifest)
            }
            claimed => claimed,
        }
    }

    fn cluster(&self) -> u64 {
        self.shard.handle.positions.cluster()
    }

    fn owns(&self, manifest: &Manifest) -> bool {
        manifest.belongs_to(self.cluster(), stored_branch::load(self.data))
    }

    /// The stored manifest, or else its replacement. Also returns the version to replace.
    fn load(&self, attempted: Moment) -> Result<(Manifest, Option<Version>)> {
        let (shard, store) = (self.shard, &self.shard.context.store);
        let key = layout::manifest(shard.number);
        // A corrupt manifest does not name its owner.
        let is_own = || self.destination.is_known() || shard.number > 0;
        let (is_corrupt, is_encrypted) = match Manifest::load(store, shard.number) {
            Ok(Some((manifest, version))) => return Ok((manifest, Some(version))),
            Ok(None) => (false, false),
            Err(Error::Damaged(it)) if it.problem == CORRUPT && is_own() => (true, false),
            Err(Error::Store(StoreError::Corrupt { .. })) if is_own() => (true, true),
            Err(error) => return Err(error),
        };
        self.check_is_free()?;
        let newest = Manifest::newest_file(store, shard.number, shard.shards)?;
        let mut version = None;
        if is_encrypted {
            store.delete(&key)?;
        } else if is_corrupt {
            let corrupt = store
                .load(&key)?
                .filter(|it| Manifest::decode(&it.0).is_err());
            let (bytes, corrupt) = corrupt.ok_or(Error::Unavailable)?;
            let (copy, now) = (format!("{key}.corrupt"), Moment::now().system_time());
            drop(store.create(&copy, now, |output| output.write_all(&bytes)));
            version = Some(corrupt);
        }
        let (key, problem) = (
            store.describe(&key),
            if is_corrupt { "corrupt" } else { "missing" },
        );
        // Another writer would have left newer files.
        let is_current = |it: &Manifest| Moment(0) < newest && newest <= it.newest.max(attempted);
        if let Some(written) = shard.last_written().filter(|it| is_current(it))
            && let Some(salvaged) = audit::salvage(shard.context, &written)?
        {
            error!("{key} is {problem}: writing it again");
            return Ok((salvaged, version));
        }
        if newest > Moment(0) || (shard.number == 0 && self.destination.is_known()) {
            error!("{key} is {problem}: starting a new backup, which leaves any old files alone");
        }
        Ok((
            Manifest::after(newest, self.cluster(), shard.shards),
            version,
        ))
    }

    /// This precedes the check of the owner, since no assignment could correct it.
    fn check_shards(&self, manifest: &Manifest) -> Result<()> {
        if manifest.oldest().is_some() && manifest.shards != self.shard.shards {
            return Err(self.conflict("it was written with another number of shards", ""));
        }
        Ok(())
    }

    /// The first shard decides whether a destination without this shard's manifest is free.
    fn check_is_free(&self) -> Result<()> {
        let first = (self.shard.number > 0).then(|| Manifest::load(&self.shard.context.store, 0));
        match first.transpose()? {
            Some(Some((first, _))) if self.owns(&first) => Ok(()),
            Some(Some((first, _))) => {
                self.check_shards(&first)?;
                Err(self.foreign("it belongs to another cluster"))
            }
            _ if self.destination.is_replaced() => {
                Err(self.unmounted("the backup that it had before is missing"))
            }
            Some(None) => Err(Error::Unavailable),
            None => Ok(()),
        }
    }

    /// Takes over the backup that was released for this node's restore, or the one that `ringlite
    /// recover` was told to keep.
    fn succeed(&self, manifest: &mut Manifest) -> Result<()> {
        if manifest.former_clusters.contains(&self.cluster()) {
            return Err(self.foreign(if manifest.cluster == RELEASED {
                "`ringlite archive release` has taken it from this cluster"
            } else {
                "another cluster has taken it over"
            }));
        }
        if !predecessors::kept_backups(self.data).contains(&manifest.last_owner()) {
            return Err(self.foreign("it belongs to another cluster"));
        }
        info!("taking over the backup of the previous cluster, with new timelines");
        manifest.hand_over(self.cluster());
        manifest.mark_omitted(&self.omitted);
        Ok(())
    }

    /// A stored state is committed, so a confirmed replica of the same history has applied it.
    fn check_is_current(&self, manifest: &Manifest, before: &Status) -> Result<()> {
        // Confirmation needs a quorum, which the last node of a stopping cluster lacks.
        if manifest.index > before.applied.0 || manifest.term > before.term {
            block_on(self.shard.handle.catch_up(None)).map_err(|_| Error::Unavailable)?;
        }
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
        if mark.exists() {
            Err(self.conflict(
                "it has commits that this cluster lacks, which seems to run on old copies of its \
                 disks",
                "",
            ))
        } else {
            Ok(())
        }
    }

    /// Whether this node's log has another entry at the index of the stored state.
    fn has_diverged(&self, manifest: &Manifest) -> Result<bool> {
        let command = |reply| ShardCommand::TermAt(LogIndex(manifest.index), reply);
        let own = block_on(query(&self.shard.handle.commands, command));
        let terms = (own.map_err(|_| Error::Unavailable)?).zip(manifest.index_term);
        Ok(terms.is_some_and(|(own, stored)| own != stored))
    }

    fn conflict(&self, problem: &str, alternative: &str) -> Error {
        Error::Conflict(format!(
            "cannot write to {}, because {problem}: set --backup-to to another prefix or \
             directory{alternative}",
            self.shard.context.store.location()
        ))
    }

    fn foreign(&self, problem: &str) -> Error {
        let command = self.assign_command();
        self.conflict(
            problem,
            &format!(", or give it to this cluster with `{command}`"),
        )
    }

    fn unmounted(&self, problem: &str) -> Error {
        Error::Conflict(format!(
            "cannot write to {}, because {problem}: mount its disk or share, or accept the \
             directory as it is with `{}`",
            self.shard.context.store.location(),
            self.assign_command()
        ))
    }

    fn assign_command(&self) -> String {
        let context = self.shard.context;
        let key = context.settings.key_file.as_ref();
        format!(
            "ringlite archive assign '{}' --cluster {:016x}{}",
            context.store.location(),
            self.cluster(),
            key.map(|file| format!(" --key '{}'", file.display()))
                .unwrap_or_default()
        )
    }
}

fn has_data(status: &Status) -> bool {
    let mut members = status.members.iter().map(|it| &it.member);
    let own = members.find(|member| member.id == status.id);
    !status.removed && own.is_some_and(|member| member.role != MemberRole::Spare)
}
