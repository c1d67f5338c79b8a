//! Forced recovery (`ringlite recover`): makes a node the only member of its cluster, with the data
//! that it has.
//!
//! The log is truncated after its last readable record. A segment of a new epoch follows, which
//! invalidates anything after a corrupt record. It begins with a configuration whose only member is
//! this node. The present files that are changed or invalidated are copied first.
//!
//! A shard whose snapshot is not consistent yet then returns to its [`Fallback`], whose manifests
//! are not copied.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ringlite_entries::payload::{DatabaseAct, encode_act};
use ringlite_entries::{ClusterSettings, DatabaseFile, payload};
use ringlite_raft::{
    Configuration, Entry, EntryId, EntryKind, Fault, FormatLevel, LogIndex, Member, MemberRole,
    NodeId, RecordPlace, Term, encode_record, record_bytes,
};
use ringlite_runtime::database_mark;
use ringlite_types::{DatabaseId, ShardPlace};
use ringlite_vfs::DATABASE_FILE_SUFFIXES;

use super::directory_lock::DirectoryLock;
use super::fallback::{self, Fallback};
use super::hard_state::{self, HardStateRecord};
use super::identity::{self, Identity};
use super::pending_recovery::impossible;
use super::recovery::{Recovered, stands_for_unknown_end};
use super::shard_directory::{self, ShardDirectory};
use super::{Hint, StorageError, directory, manifest, predecessors, segment};

/// The planned recovery of one shard. Nothing is changed before [`ForcedRecovery::apply_all`],
/// and the directory stays locked until then.
pub struct ForcedRecovery {
    directory: ShardDirectory,
    identity: Identity,
    recovered: Recovered,
    /// The members according to the log.
    configuration: Configuration,
    /// Dropped databases that replaying the remaining log would bring back.
    ended: Vec<DatabaseId>,
    /// Databases that have no file, and that the remaining log does not drop.
    missing: Vec<DatabaseFile>,
    /// Both copies of the hard state were corrupt.
    votes_lost: bool,
    /// Set if the plan describes a fallback instead of the shard's present files.
    rollback: Option<Fallback>,
    lock: DirectoryLock,
}

/// The result of recovering one shard.
#[derive(Debug)]
pub struct Outcome {
    /// The directory with the copies of the original files.
    pub kept: PathBuf,
    /// The node's id.
    pub node: NodeId,
    /// The last entry that was kept.
    pub last: LogIndex,
}

impl ForcedRecovery {
    /// Examines the directory, and returns a plan for each shard.
    ///
    /// # Errors
    /// A node uses the directory. Or both copies of a manifest are corrupt or a log is unusable, so
    /// that its state cannot be determined.
    pub fn plan(root: &Path) -> Result<Vec<Self>, StorageError> {
        let lock = directory::lock_existing(root)?;
        super::version_check::reject_newer(root, shard_directory::count_shards(root))?;
        let identity = match Identity::load(root) {
            Err(StorageError::IdentityLost { .. }) if shard_directory::has_been_used(root) => {
                Some(Self::reconstruct_identity(root, &lock)?)
            }
            Err(StorageError::IdentityLost { .. }) => None,
            known => known?.filter(|identity| identity.cluster.is_some()),
        };
        let identity = identity.ok_or_else(|| StorageError::Identity {
            path: root.join("identity"),
            what: "its cluster has never formed, so it holds no data".to_owned(),
        })?;
        let plan = |number| Self::plan_shard(root, &identity, number, lock.clone());
        let plans: Vec<_> = (0..identity.shards).map(plan).collect::<Result<_, _>>()?;
        if identity.is_reconstructed && !plans.iter().all(Self::owns_its_databases) {
            let path = shard_directory::path_in(root, identity.shards).join("manifest");
            return Err(StorageError::ManifestLost { path });
        }
        Ok(plans)
    }

    /// False shows that the directory once had more shards.
    fn owns_its_databases(&self) -> bool {
        let mut databases = self.recovered.manifest.databases.iter();
        databases.all(|database| self.place().owns(&database.name))
    }

    /// Reconstructs a lost identity from the other files. Its remaining fields do not matter to a
    /// single node.
    fn reconstruct_identity(root: &Path, lock: &DirectoryLock) -> Result<Identity, StorageError> {
        let shard = shard_directory::path_in(root, 0);
        // One of the manifests may be another node's.
        let states = hard_state::copies(&shard);
        let stamps = manifest::copies(&shard)
            .into_iter()
            .flatten()
            .map(|it| it.0);
        let stamp = stamps.max_by_key(|stamp| {
            let has_state = (states.iter().flatten()).any(|it| it.incarnation == stamp.incarnation);
            (has_state, stamp.sequence)
        });
        let path = shard.join("manifest");
        let stamp = stamp.ok_or(StorageError::ManifestLost { path })?;
        let mut identity = Identity::new(NodeId(0), stamp.incarnation, Vec::new());
        identity.cluster = Some(stamp.cluster);
        identity.shards = shard_directory::count_shards(root);
        identity.is_reconstructed = true;
        let first = Self::plan_shard(root, &identity, 0, lock.clone())?;
        let own = first.own_member();
        // A node that was always alone has voted for itself. If the vote is for another node, its
        // id is safe to take, since that node will be in another cluster.
        let vote = first.recovered.hard_state.vote;
        let id = own.as_ref().map(|member| member.id).or(vote);
        identity.node = id.map_or(1, |id| id.0);
        identity.members.push(identity::KnownMember {
            id: identity.node,
            address: own.map_or_else(String::new, |member| member.address),
            incarnation: identity.incarnation,
        });
        Ok(identity)
    }

    pub(super) fn plan_shard(
        root: &Path,
        identity: &Identity,
        number: u32,
        lock: DirectoryLock,
    ) -> Result<Self, StorageError> {
        let owner = identity.owner_of_files(number);
        let directory = ShardDirectory::new(root, owner).among(identity.shards);
        fallback::finish_rollback(&directory.path())?;
        let newest = hard_state::copies(&directory.path()).into_iter().flatten();
        let is_own = |it: &HardStateRecord| {
            (it.cluster, it.incarnation) == (owner.cluster, owner.incarnation)
        };
        let newest = newest.filter(is_own).max_by_key(|copy| copy.sequence);
        let hard_state = newest.unwrap_or(HardStateRecord {
            cluster: owner.cluster,
            incarnation: owner.incarnation,
            ..HardStateRecord::default()
        });
        let recovered = directory.read(hard_state)?;
        let plan = Self {
            ended: lost_drops(&recovered)?,
            missing: missing_files(&directory, &recovered)?,
            directory,
            identity: identity.clone(),
            configuration: recovered.configuration()?,
            recovered,
            votes_lost: newest.is_none(),
            rollback: None,
            lock,
        };
        plan.or_fallback()
    }

    /// Plans with the shard's fallback instead, if its snapshot is not consistent yet. The members
    /// stay those of the newer log.
    fn or_fallback(self) -> Result<Self, StorageError> {
        let (shard, manifest) = (self.directory.path(), &self.recovered.manifest);
        let Some(fallback) = Fallback::needed(&shard, manifest, self.last()) else {
            return Ok(self);
        };
        let directory = self.directory.in_fallback(&fallback);
        let recovered = match directory.read(fallback::without_mark(self.recovered.hard_state)) {
            Ok(recovered) => recovered,
            Err(error) => {
                let path = fallback.path();
                let what = format!("to recover without {}, remove it: {error}", path.display());
                return Err(impossible(self.directory.data(), what));
            }
        };
        Ok(Self {
            ended: lost_drops(&recovered)?,
            missing: missing_files(&directory, &recovered)?,
            directory,
            recovered,
            rollback: Some(fallback),
            ..self
        })
    }

    /// If the shard returns to its state before a snapshot: where that snapshot's files are moved,
    /// and the databases among them that are consistent.
    pub fn unfinished_snapshot(&self) -> Option<(PathBuf, Vec<String>)> {
        (self.rollback.as_ref()).map(|it| (it.destination(), it.consistent_successors()))
    }

    /// Returns to the fallback, if that is planned.
    fn roll_back(self) -> Result<Self, StorageError> {
        let Some(fallback) = &self.rollback else {
            return Ok(self);
        };
        fallback.roll_back()?;
        let (root, number) = (self.directory.data(), self.place().number);
        Ok(Self {
            configuration: self.configuration,
            ..Self::plan_shard(root, &self.identity, number, self.lock)?
        })
    }

    /// This node's entry in the configuration. That of an initial member may lack its incarnation,
    /// and is then not found.
    fn own_member(&self) -> Option<ringlite_entries::Member> {
        let members = self.configuration.members().iter();
        let mut members = members.filter_map(ringlite_entries::Member::of);
        members.find(|member| member.incarnation == self.identity.incarnation)
    }

    /// The addresses of the other members, by incarnation.
    fn other_members(&self) -> BTreeMap<u64, String> {
        let members = self.configuration.members().iter();
        let logged = members.filter_map(ringlite_entries::Member::of);
        let logged = logged.map(|member| identity::KnownMember::from(&member));
        let all = self.identity.members.iter().cloned().chain(logged);
        let others = all.filter(|it| ![0, self.identity.incarnation].contains(&it.incarnation));
        others.map(|it| (it.incarnation, it.address)).collect()
    }

    /// The shard of this plan.
    pub fn place(&self) -> ShardPlace {
        ShardPlace {
            number: self.directory.owner().shard,
            count: self.identity.shards,
        }
    }

    /// The cluster that the node leaves, as [`predecessors`] identifies it.
    pub fn cluster(&self) -> u64 {
        self.identity.cluster.unwrap_or(0) as u64
    }

    /// The node's id, and the ids of the members that will be removed.
    pub fn members(&self) -> (u64, Vec<u64>) {
        let node = self.identity.node;
        let configured = self.identity.members.iter().map(|member| member.id);
        let known = self
            .configuration
            .members()
            .iter()
            .map(|member| member.id.0);
        let others: BTreeSet<u64> = configured.chain(known).filter(|id| *id != node).collect();
        (node, others.into_iter().collect())
    }

    /// Whether a membership change may have been lost with the end of the log, so that there may be
    /// more members.
    pub fn lacks_members(&self) -> bool {
        self.recovered.may_lack_members()
    }

    /// The corruption in the log, if any.
    pub fn fault(&self) -> Option<Fault> {
        self.recovered.log().fault
    }

    pub(super) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The id of the last entry that is kept.
    pub(super) fn end(&self) -> EntryId {
        self.recovered.end()
    }

    /// Whether all files are readable, so that the recovery loses nothing that this node has.
    pub(super) fn is_intact(&self) -> bool {
        let is_lost = self.votes_lost() || self.identity_lost() || self.identity.is_half_forced;
        let has_whole_databases = self.missing.is_empty() && self.torn_databases().is_empty();
        !is_lost && self.fault().is_none() && has_whole_databases
    }

    /// The databases that the node was overwriting, or whose snapshot needs entries that it has not
    /// received.
    fn unfinished_databases(&self) -> BTreeSet<&str> {
        let files = fallback::unfinished_files(&self.recovered.manifest, self.last());
        let kept = files.filter(|file| self.missing.iter().all(|at| at.id != file.id));
        kept.map(|it| it.name.as_str()).collect()
    }

    /// Checks that the node had finished fetching its databases.
    ///
    /// # Errors
    /// It had not, so that a file may mix the pages of several states.
    pub fn require_complete_files(&self) -> Result<(), StorageError> {
        let names = Vec::from_iter(self.unfinished_databases());
        if names.is_empty() {
            return Ok(());
        }
        let mut usable = fallback::consistent_files(&self.directory.path());
        usable.retain(|name| names.contains(&name.as_str()));
        let what = format!(
            "this node had not finished fetching the databases {names:?} from the other members: \
             recover another member. If there is none, move these files out of {}, recover again, \
             and restore the databases from a backup, or from the consistent files among these: \
             {usable:?}",
            self.directory.databases().display()
        );
        Err(impossible(self.directory.data(), what))
    }

    /// The last entry that is kept.
    pub fn last(&self) -> LogIndex {
        self.recovered.log().last
    }

    /// The last entry that this node may have acknowledged, if its log ends before that.
    pub fn owed(&self) -> Option<EntryId> {
        let hard_state = &self.recovered.hard_state;
        let fault = self.fault().map(|fault| fault.debt(hard_state.term));
        let owed = fault.max(hard_state.debt);
        owed.filter(|owed| *owed > self.recovered.end())
    }

    /// Whether the log may have ended anywhere after the last entry of which a trace is left.
    pub fn lacks_end(&self) -> bool {
        self.fault().is_some_and(|fault| fault.lacks_end())
            || self.owed().is_some_and(stands_for_unknown_end)
    }

    /// The files with data that belong to no database in the manifest or the log. They are moved.
    ///
    /// # Errors
    /// The log cannot be read again.
    pub fn unlisted_files(&self) -> Result<Vec<String>, StorageError> {
        self.recovered.unknown_files()
    }

    /// Whether the hard state was corrupt, or older than the log. The node's vote is then unknown,
    /// but no longer matters.
    pub fn votes_lost(&self) -> bool {
        self.votes_lost || self.recovered.hard_state.term < self.end().term
    }

    /// Whether the node lacks even the entries from before it joined, as a spare does.
    pub fn has_no_data(&self) -> bool {
        self.identity.joins
            && self.is_intact()
            && self.recovered.ends_before_join(self.identity.node)
    }

    /// Whether the node had stopped receiving the log.
    pub fn is_spare(&self) -> bool {
        (self.own_member()).is_some_and(|member| !member.role.replicates())
    }

    /// Whether the identity was corrupt or missing.
    pub fn identity_lost(&self) -> bool {
        self.identity.is_reconstructed
    }

    /// The databases whose files have no checksums. The recovered node accepts them as they are.
    pub fn unchecked_databases(&self) -> Vec<&str> {
        let directory = self.directory.databases();
        let exists = |name: &str, suffix| directory.join(format!("{name}{suffix}")).exists();
        let names = self.recovered.manifest.databases.iter().map(|it| &*it.name);
        (names.filter(|name| exists(name, "") && !exists(name, ".sum"))).collect()
    }

    /// The databases whose files may hold parts of lost entries.
    pub fn torn_databases(&self) -> Vec<&str> {
        self.torn().map(|it| it.name.as_str()).collect()
    }

    fn torn(&self) -> impl Iterator<Item = &DatabaseFile> {
        let databases = self.recovered.manifest.databases.iter();
        let torn = databases
            .filter(|database| database.target > self.last() && database.target > database.applied);
        torn.filter(|database| self.missing.iter().all(|at| at.id != database.id))
    }

    /// The databases that will be dropped because they have no file, and where each file belongs.
    pub fn missing_databases(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        let names = self.missing.iter().map(|database| database.name.as_str());
        names.map(|name| (name, self.directory.databases().join(name)))
    }

    /// Whether the node would start and become leader without recovery.
    pub fn is_unnecessary(&self) -> bool {
        let (_, others) = self.members();
        let has_whole_log = self.owed().is_none() && self.recovered.reject_corruption().is_ok();
        let identity = &self.identity;
        let may_start = identity.gave_way.is_none() && identity.pending_recovery.is_none();
        let is_usable = self.rollback.is_none() && self.is_intact() && has_whole_log;
        others.is_empty() && is_usable && may_start
    }

    /// Recovers all shards, and then records in the identity that the node is a new cluster. `done`
    /// is called as soon as each shard is finished.
    ///
    /// After an interruption the node does not start, since only a part of its Raft promises would
    /// be left. The recovery can then be run again.
    ///
    /// # Errors
    /// A file cannot be copied or written.
    pub fn apply_all(
        shards: Vec<Self>,
        mut done: impl FnMut(ShardPlace, &Outcome),
    ) -> Result<(), StorageError> {
        let Some(first) = shards.first() else {
            return Ok(());
        };
        let (root, mut identity) = (first.directory.data().to_owned(), first.identity.clone());
        let kept = Self::keep_copies_of_all(&shards)?;
        identity.is_half_forced = true;
        (first.save_hints(&shards)).inspect_err(|_| remove_copies(&kept))?;
        // This may fail after it has replaced the identity, so the copies stay.
        identity.save(&root)?;
        Hint::PeerHomes.save(&root, &BTreeMap::<u64, u32>::new())?;
        for (number, shard) in shards.into_iter().enumerate() {
            let place = shard.place();
            let outcome = (shard.roll_back()).and_then(|it| it.apply_alone(kept[number].clone()));
            // The later shards are unchanged.
            done(
                place,
                &outcome.inspect_err(|_| remove_copies(&kept[number + 1..]))?,
            );
        }
        seceded(&root, identity)?.save(&root)
    }

    /// Records the members and databases that the recovery removes.
    fn save_hints(&self, shards: &[Self]) -> Result<(), StorageError> {
        let root = self.directory.data();
        let former = self.other_members();
        if !former.is_empty() {
            Hint::FormerMembers.save(root, &former)?;
        }
        let mut dropped: BTreeSet<(u32, u64)> = Hint::DroppedDatabases.load(root);
        for shard in shards {
            dropped.extend(
                shard
                    .missing
                    .iter()
                    .map(|it| (shard.place().number, it.id.0.0)),
            );
        }
        if !dropped.is_empty() {
            Hint::DroppedDatabases.save(root, &dropped)?;
        }
        Ok(())
    }

    fn apply_alone(self, kept: PathBuf) -> Result<Outcome, StorageError> {
        if self.recovered.log().records.is_empty() {
            directory::create_private(&self.directory.log())?;
        }
        self.keep_unlisted_files(&kept)?;
        let configuration = self.sole_member();
        self.apply(&configuration, kept)
    }

    /// Recovers a directory with one shard to a managed cluster of `members`, in a term later than
    /// `after`. Returns the identity that completes the recovery once it is saved. Until then this
    /// can be repeated.
    pub(super) fn apply_with_members(
        self,
        members: Vec<Member>,
        after: Term,
    ) -> Result<Identity, StorageError> {
        let (root, identity) = (self.directory.data().to_owned(), self.identity.clone());
        let mut settings =
            ClusterSettings::decode(self.configuration.settings()).unwrap_or_default();
        settings.managed = Some(true);
        // A spare has no log, and so no format level.
        let level = self.configuration.format_level().max(FormatLevel::SETTINGS);
        let configuration = Configuration::new(members)
            .map_err(|error| impossible(&root, error.to_string()))?
            .with_format_level(level)
            .with_settings(settings.encode());
        let kept = Self::keep_copies_of_all(std::slice::from_ref(&self))?.remove(0);
        let mut plan = self.roll_back()?;
        plan.recovered.hard_state.term = plan.recovered.hard_state.term.max(after);
        plan.apply(&configuration, kept)?;
        seceded(&root, identity)
    }

    fn apply(mut self, members: &Configuration, kept: PathBuf) -> Result<Outcome, StorageError> {
        let term = self.save_hard_state(members)?;
        // First, because the new segment reuses the indexes of lost entries.
        let writes = self.recovered.manifest.writes.truncated(self.last());
        if writes != self.recovered.manifest.writes {
            self.recovered.manifest.writes = writes;
            self.save_manifest()?;
        }
        let segment = self.write_segment(term, members)?;
        if self.recovered.lacks_base() {
            self.recovered.manifest.log.segment = segment;
            self.save_manifest()?;
        }
        // The hard state and the directory of the log may have been created again.
        let shard = self.directory.path();
        let synced = File::open(&shard).and_then(|directory| directory.sync_all());
        synced.map_err(|source| StorageError::io("sync", &shard, source))?;
        Ok(Outcome {
            kept,
            node: NodeId(self.identity.node),
            last: self.last(),
        })
    }

    fn save_manifest(&mut self) -> Result<(), StorageError> {
        let Recovered {
            stamp, manifest, ..
        } = &mut self.recovered;
        stamp.sequence += 1;
        manifest::replace(&self.directory.path(), stamp, manifest)
    }

    /// Saves a term in which no node has voted, and clears the debt.
    fn save_hard_state(&self, members: &Configuration) -> Result<Term, StorageError> {
        let mut record = self.recovered.hard_state;
        let seen = self.owed().map_or(Term(0), |owed| owed.term);
        record.sequence += 1;
        record.term = record.term.max(self.recovered.end().term).max(seen).next();
        record.vote = None;
        record.debt = None;
        record.voter_count = members.voter_count() as u32;
        hard_state::save(&self.directory.path(), &record)?;
        Ok(record.term)
    }

    /// Writes a fresh segment that continues the log with:
    ///
    /// 1. A replacement for the base's record, if that is corrupt.
    /// 2. The new configuration.
    /// 3. An empty entry, so that the next data entry cannot complete a large transaction whose end
    ///    is lost.
    /// 4. A drop of each database whose drop or file is lost.
    /// 5. Empty entries up to the highest index that a database file may hold or a record header
    ///    reports as committed. No later entry then gets an index that appears to be applied or
    ///    committed already.
    /// 6. For each torn database, the removal of its digest, which the file cannot match.
    fn write_segment(&self, term: Term, members: &Configuration) -> Result<u64, StorageError> {
        let log = self.directory.log();
        let base = self.recovered.log().base;
        let last = self.last();
        let first = if self.recovered.lacks_base() {
            base.index
        } else {
            last.next()
        };
        let number = segment::numbers_in(&log)?.into_iter().max().unwrap_or(0);
        let mut place = RecordPlace {
            identity: self.directory.owner(),
            segment: number.max(self.recovered.newest_segment()) + 1,
            epoch: self.recovered.newest_epoch() + 1,
            epoch_first: first,
            epoch_previous_term: if first > last {
                self.recovered.end().term
            } else {
                Term(0)
            },
            previous_header_crc: 0,
            durable_upto: first.prev(),
            commit: self.recovered.log().commit.min(first.prev()),
        };
        let mut bytes = Vec::new();
        for entry in self.new_entries(first, term, members) {
            let start = bytes.len();
            bytes.resize(start + record_bytes(entry.payload.len()), 0);
            place.previous_header_crc = encode_record(&place, &entry, &mut bytes[start..]);
        }
        segment::create(&log, place.segment, &bytes)?;
        Ok(place.segment)
    }

    /// The entries of [`ForcedRecovery::write_segment`], from the index `first` on.
    fn new_entries(&self, first: LogIndex, term: Term, members: &Configuration) -> Vec<Entry> {
        let (log, last) = (self.recovered.log(), self.last());
        let empty = (EntryKind::Noop, Bytes::new());
        let act = |act| (EntryKind::Data, encode_act(&act));
        let mut contents = vec![empty.clone(); (last.next().0 - first.0) as usize];
        contents.extend([(EntryKind::Configuration, members.encode()), empty.clone()]);
        let ended = (self.ended.iter()).chain(self.missing.iter().map(|at| &at.id));
        contents.extend(ended.map(|&database| act(DatabaseAct::Drop { database })));
        // The next recovery treats all entries up to the named commit index as committed, so later
        // entries must have higher indexes.
        let targets = self.recovered.manifest.databases.iter().map(|it| it.target);
        let end = targets.fold(log.named_commit, Ord::max);
        let count = end.next().0.saturating_sub(first.0) as usize;
        contents.resize(count.max(contents.len()), empty);
        if members.format_level() >= FormatLevel::CONTENT_DIGESTS {
            contents.extend(self.torn().map(|torn| {
                let (database, digest) = (torn.id, None);
                act(DatabaseAct::SetDigest { database, digest })
            }));
        }
        let entry = |(index, (kind, payload))| Entry {
            term: if index <= last.0 { log.base.term } else { term },
            index: LogIndex(index),
            kind,
            payload,
        };
        (first.0..).zip(contents).map(entry).collect()
    }

    /// The configuration with this node as the only member.
    fn sole_member(&self) -> Configuration {
        let id = NodeId(self.identity.node);
        let mut described = self.own_member().unwrap_or_else(|| {
            let mut founders = self.identity.members.iter();
            let founder = founders.find(|member| member.id == id.0);
            ringlite_entries::Member {
                id,
                role: MemberRole::Voter,
                address: founder.map_or_else(String::new, |member| member.address.clone()),
                incarnation: self.identity.incarnation,
                failure_domain: 0,
                databases_max: 0,
                position: 0,
                leader_priority: 0,
                weight: 0,
                assigned: None,
            }
        });
        described.set_read_replica(false);
        (described.position, described.leader_priority) = (0, 0);
        let member = Member {
            id,
            role: MemberRole::Voter,
            context: described.context(),
        };
        // Keep the format level, which the log may already use, and the cluster's settings.
        match self.configuration.with_members(vec![member]) {
            Ok(configuration) => configuration,
            Err(error) => unreachable!("a single voter is a valid configuration: {error}"),
        }
    }

    /// Copies the files of each shard to a separate directory.
    fn keep_copies_of_all(shards: &[Self]) -> Result<Vec<PathBuf>, StorageError> {
        let mut all_kept = Vec::new();
        let copied = shards.iter().try_for_each(|shard| {
            let kept = shard.create_directory_for_copies()?;
            all_kept.push(kept.clone());
            shard.keep_copies(&kept)
        });
        copied.inspect_err(|_| remove_copies(&all_kept))?;
        Ok(all_kept)
    }

    fn create_directory_for_copies(&self) -> Result<PathBuf, StorageError> {
        let root = self.directory.data();
        let name = |number: u32| root.join(format!("before-recover-{number}"));
        let path = (1..)
            .map(name)
            .find(|path| !path.exists())
            .unwrap_or_else(|| name(0));
        match directory::private().create(&path) {
            Ok(()) => Ok(path),
            Err(source) => Err(StorageError::io("make", &path, source)),
        }
    }

    /// Moves the database files that the manifest does not list. If their creation is lost with the
    /// log, a new database of the same name would overwrite them. Otherwise the log recreates them.
    /// It also moves any file that has the name of a database which is dropped as missing.
    fn keep_unlisted_files(&self, kept: &Path) -> Result<(), StorageError> {
        let is_listed = |name: &str| {
            let databases = self.recovered.manifest.databases.iter();
            let mut databases = databases.filter(|it| self.missing.iter().all(|at| at.id != it.id));
            let suffix_of = |it: &DatabaseFile| name.strip_prefix(it.name.as_str());
            databases.any(|it| suffix_of(it).is_some_and(|it| DATABASE_FILE_SUFFIXES.contains(&it)))
        };
        let (from, to) = (self.directory.databases(), kept.join("databases"));
        let keep = || {
            for file in from.read_dir().into_iter().flatten() {
                let name = file?.file_name();
                if !is_listed(&name.to_string_lossy()) {
                    directory::private().recursive(true).create(&to)?;
                    std::fs::rename(from.join(&name), to.join(&name))?;
                    File::open(&to)?.sync_all()?;
                }
            }
            File::open(kept)?.sync_all()
        };
        keep().map_err(|source| StorageError::io("keep a copy in", &to, source))
    }

    /// Copies the files that the recovery changes or invalidates, except a fallback's manifests.
    fn keep_copies(&self, kept: &Path) -> Result<(), StorageError> {
        let root = self.directory.data();
        let present = ShardDirectory::new(root, self.directory.owner());
        let mut files = vec![root.join("identity"), present.hard_state()];
        files.extend(present.manifests());
        if self.fault().is_some() {
            let all = self.recovered.lacks_base();
            let last = self.recovered.log().records.last();
            let last = last.map_or(0, |record| record.segment);
            let numbers = segment::numbers_in(&self.directory.log())?;
            // The part of the log that is kept may end long before the corruption.
            let void = numbers.into_iter().filter(|number| all || *number >= last);
            files.extend(void.map(|number| self.directory.segment(number)));
        }
        let failed = |path: &Path, source| StorageError::io("keep a copy in", path, source);
        for file in files.iter().filter(|file| file.exists()) {
            let copy = kept.join(file.file_name().unwrap_or_default());
            let copied = std::fs::copy(file, &copy).and_then(|_| File::open(&copy)?.sync_all());
            copied.map_err(|source| failed(&copy, source))?;
        }
        for directory in [kept, root] {
            let synced = File::open(directory).and_then(|directory| directory.sync_all());
            synced.map_err(|source| failed(kept, source))?;
        }
        Ok(())
    }
}

/// Removes the copies of shards that a failed attempt has not changed. The disk may be full.
fn remove_copies(all_kept: &[PathBuf]) {
    for kept in all_kept {
        // A leftover copy does no harm.
        let _ = std::fs::remove_dir_all(kept);
    }
}

/// The identity of a recovered node, which is in a new cluster.
fn seceded(root: &Path, mut identity: Identity) -> Result<Identity, StorageError> {
    predecessors::add(root, identity.cluster.unwrap_or(0) as u64)?;
    identity.secede(u128::from_le_bytes(directory::random(root)?).max(1));
    identity.is_half_forced = false;
    Ok(identity)
}

/// The databases of the manifest that a leader would stop for: their file is missing, or is that of
/// another database, and no remaining entry drops or replaces them.
fn missing_files(
    directory: &ShardDirectory,
    recovered: &Recovered,
) -> Result<Vec<DatabaseFile>, StorageError> {
    let mut missing = Vec::new();
    for database in &recovered.manifest.databases {
        let path = directory.databases().join(&database.name);
        let failed = |source| StorageError::io("examine", &path, source);
        if !path.try_exists().map_err(failed)?
            || database_mark::belongs_to_another(&path, database.id.0.0).map_err(failed)?
        {
            missing.push(database.clone());
        }
    }
    for record in &recovered.log().records {
        if record.kind == EntryKind::Data && !missing.is_empty() {
            let ended = payload::ended_databases(&recovered.entry(record)?.payload);
            let ended = ended.unwrap_or_default();
            missing.retain(|database| !ended.contains(&database.id));
        }
    }
    Ok(missing)
}

/// The databases that the remaining log creates but does not drop, although this node has applied
/// their drop. A manifest lists all databases that existed when it was saved, which was after every
/// entry that it reports as applied.
fn lost_drops(recovered: &Recovered) -> Result<Vec<DatabaseId>, StorageError> {
    let databases = &recovered.manifest.databases;
    let applied = databases.iter().map(|database| database.applied).max();
    // A manifest without databases has that index in another field.
    let applied = applied.unwrap_or(recovered.manifest.owed);
    let mut made = BTreeSet::new();
    recovered.for_each_act(applied, |index, act| match act {
        DatabaseAct::Create { .. } => _ = made.insert(DatabaseId(index)),
        DatabaseAct::FinishRestore { replaces, .. } => {
            made.insert(DatabaseId(index));
            if let Some(database) = replaces {
                made.remove(&database);
            }
        }
        DatabaseAct::Drop { database } => _ = made.remove(&database),
        _ => {}
    })?;
    for database in databases {
        made.remove(&database.id);
    }
    Ok(made.into_iter().collect())
}
