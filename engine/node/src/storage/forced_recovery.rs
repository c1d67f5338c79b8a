//! Forced recovery (`ringlite recover`): makes a node the only member of its cluster, with the data
//! that it has.
//!
//! The log is truncated after its last readable record. A segment of a new epoch follows, which
//! invalidates anything after a corrupt record. It begins with a configuration whose only member is
//! this node. Every file that is changed or invalidated is copied first.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ringlite_raft::{
    Configuration, Entry, EntryId, EntryKind, Fault, LogIndex, Member, MemberRole, NodeId,
    RecordPlace, Term, encode_record, record_bytes,
};
use ringlite_replica::{
    DatabaseFile, DatabaseId, ShardPlace, member,
    payload::{self, DatabaseAct, Section, encode_act},
};

use super::hard_state::{self, HardStateRecord};
use super::identity::{self, Identity};
use super::manifest;
use super::recovery::Recovered;
use super::shard_directory::{self, ShardDirectory};
use super::{StorageError, database_mark, directory, predecessors, segment};

/// A shard of a directory that is going to be a cluster of its own. Nothing is changed before
/// [`ForcedRecovery::carry_out_all`]; no node can use the directory meanwhile.
pub struct ForcedRecovery {
    directory: ShardDirectory,
    identity: Identity,
    recovered: Recovered,
    /// The members by the log.
    configuration: Configuration,
    /// Databases that what is left of the log would bring back.
    ended: Vec<DatabaseId>,
    /// Databases that have no file, and that the remaining log does not drop.
    missing: Vec<DatabaseFile>,
    /// Both copies of the hard state were bad.
    votes_lost: bool,
    /// Locked while it is open.
    _lock: Arc<File>,
}

/// What has been done.
#[derive(Debug)]
pub struct Outcome {
    /// Where the copies are.
    pub kept: PathBuf,
    /// The node.
    pub node: NodeId,
    /// The last entry that was kept.
    pub last: LogIndex,
}

impl ForcedRecovery {
    /// Looks at the shards of the directory.
    ///
    /// # Errors
    /// A node uses it; or both copies of its manifest are damaged, or its log is none, so that
    /// nothing can be concluded from it.
    pub fn plan(root: &Path) -> Result<Vec<Self>, StorageError> {
        let lock = Arc::new(directory::lock_existing(root)?);
        super::version_check::refuse(root, shard_directory::count_shards(root))?;
        let identity = match Identity::load(root) {
            Err(StorageError::IdentityLost { .. }) if shard_directory::has_hard_state(root) => {
                Some(Self::conclude_identity(root, &lock)?)
            }
            Err(StorageError::IdentityLost { .. }) => None,
            known => known?.filter(|identity| identity.cluster.is_some()),
        };
        let identity = identity.ok_or_else(|| StorageError::Identity {
            path: root.join("identity"),
            what: "its cluster has never formed, so it holds no data".to_owned(),
        })?;
        (0..identity.shards)
            .map(|number| Self::plan_shard(root, &identity, number, Arc::clone(&lock)))
            .collect()
    }

    /// The identity by what the other files tell. What else was in it does not matter to a node
    /// that is alone.
    fn conclude_identity(root: &Path, lock: &Arc<File>) -> Result<Identity, StorageError> {
        let (stamp, _) = manifest::load(&shard_directory::path_in(root, 0))?;
        let mut identity = Identity::new(NodeId(0), stamp.incarnation, Vec::new());
        identity.cluster = Some(stamp.cluster);
        identity.shards = shard_directory::count_shards(root);
        identity.is_concluded = true;
        let first = Self::plan_shard(root, &identity, 0, Arc::clone(lock))?;
        let own = first.own_member();
        // One that was always alone has voted for itself. If a vote names another node, that one
        // will be in another cluster.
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

    fn plan_shard(
        root: &Path,
        identity: &Identity,
        number: u32,
        lock: Arc<File>,
    ) -> Result<Self, StorageError> {
        let owner = identity.owner_of_files(number);
        let directory = ShardDirectory::new(root, owner);
        let newest = hard_state::copies(&directory.path()).into_iter().flatten();
        let newest = newest.max_by_key(|copy| copy.sequence);
        let hard_state = newest.unwrap_or(HardStateRecord {
            cluster: owner.cluster,
            incarnation: owner.incarnation,
            ..HardStateRecord::default()
        });
        let recovered = directory.read(hard_state)?;
        Ok(Self {
            ended: ended_behind(&recovered)?,
            missing: missing_files(&directory, &recovered)?,
            directory,
            identity: identity.clone(),
            configuration: recovered.configuration()?,
            recovered,
            votes_lost: newest.is_none(),
            _lock: lock,
        })
    }

    /// This node by the configuration, which need not tell of a founder.
    fn own_member(&self) -> Option<member::Member> {
        let members = self.configuration.members().iter();
        let mut members = members.filter_map(member::Member::of);
        members.find(|member| member.incarnation == self.identity.incarnation)
    }

    /// Which shard of the node it is about.
    pub fn place(&self) -> ShardPlace {
        ShardPlace {
            number: self.directory.owner().shard,
            count: self.identity.shards,
        }
    }

    /// The node, and the other members that it will not know any more.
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

    /// Whether a change of the members is lost with the end of the log: there may be others.
    pub fn lacks_members(&self) -> bool {
        self.recovered.log().lacks_members()
    }

    /// Where the log is damaged.
    pub fn fault(&self) -> Option<Fault> {
        self.recovered.log().fault
    }

    /// The last entry that is kept.
    pub fn last(&self) -> LogIndex {
        self.recovered.log().last
    }

    /// What this node may have acknowledged and does not hold.
    pub fn owed(&self) -> Option<EntryId> {
        let hard_state = &self.recovered.hard_state;
        let fault = self.fault().map(|fault| fault.debt(hard_state.term));
        let owed = fault.max(hard_state.debt);
        owed.filter(|owed| *owed > self.recovered.end())
    }

    /// Both copies of the hard state were bad: whom it voted for is unknown, and does not matter
    /// any more.
    pub fn votes_lost(&self) -> bool {
        self.votes_lost
    }

    /// The identity was damaged or missing.
    pub fn identity_lost(&self) -> bool {
        self.identity.is_concluded
    }

    /// The databases whose files may hold a part of entries that are lost.
    pub fn torn_databases(&self) -> Vec<&str> {
        let databases = self.recovered.manifest.databases.iter();
        let torn = databases
            .filter(|database| database.target > self.last() && database.target > database.applied);
        let torn = torn.filter(|database| self.missing.iter().all(|at| at.id != database.id));
        torn.map(|database| database.name.as_str()).collect()
    }

    /// The databases that will be dropped because they have no file, and where each file belongs.
    pub fn missing_databases(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        let names = self.missing.iter().map(|database| database.name.as_str());
        names.map(|name| (name, self.directory.databases().join(name)))
    }

    /// Whether the node would start, and lead, as it is.
    pub fn is_needless(&self) -> bool {
        let (_, others) = self.members();
        let is_lost = self.votes_lost || self.identity_lost();
        let is_sound = !is_lost && self.recovered.refuse_damage().is_ok();
        let may_start = !self.identity.is_half_forced && self.identity.gave_way.is_none();
        others.is_empty() && is_sound && may_start && self.missing.is_empty()
    }

    /// Does it for all shards, and says in the node's identity that it is alone. Should it be
    /// interrupted, no node starts with the rest of its promises to others, and all can be done
    /// again.
    ///
    /// # Errors
    /// If a file cannot be copied or written. `done` is told of each shard as soon as it is done.
    pub fn carry_out_all(
        shards: Vec<Self>,
        mut done: impl FnMut(ShardPlace, &Outcome),
    ) -> Result<(), StorageError> {
        let Some(first) = shards.first() else {
            return Ok(());
        };
        let (root, mut identity) = (first.directory.data().to_owned(), first.identity.clone());
        let kept = Self::keep_copies_of_all(&shards)?;
        identity.is_half_forced = true;
        identity.save(&root)?;
        for (shard, kept) in shards.into_iter().zip(kept) {
            done(shard.place(), &shard.carry_out(kept)?);
        }
        predecessors::add(&root, identity.cluster.unwrap_or(0) as u64)?;
        identity.secede(u128::from_le_bytes(directory::random(&root)?).max(1));
        identity.is_half_forced = false;
        identity.save(&root)
    }

    fn carry_out(mut self, kept: PathBuf) -> Result<Outcome, StorageError> {
        let term = self.save_hard_state()?;
        // First, because the new segment reuses the indexes of lost entries.
        let writes = self.recovered.manifest.writes.truncated(self.last());
        if writes != self.recovered.manifest.writes {
            self.recovered.manifest.writes = writes;
            self.save_manifest()?;
        }
        let segment = self.write_segment(term)?;
        if self.recovered.lacks_base() {
            self.recovered.manifest.log.segment = segment;
            self.save_manifest()?;
        }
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

    /// A term that nobody has voted in, and no debt.
    fn save_hard_state(&self) -> Result<Term, StorageError> {
        let mut record = self.recovered.hard_state;
        let seen = self.owed().map_or(Term(0), |owed| owed.term);
        record.sequence += 1;
        record.term = record.term.max(self.recovered.end().term).max(seen).next();
        record.vote = None;
        record.debt = None;
        hard_state::save(&self.directory.path(), &record)?;
        Ok(record.term)
    }

    /// The log goes on in a fresh segment: with another record of the base if that is damaged, with
    /// an empty entry, so that a transaction of several entries whose end is lost has none, with
    /// the ends of databases that are lost, and with empty entries up to what the files of the
    /// databases may hold, or any header names as committed, so that no later entry gets an index
    /// that seems to be had, or committed, already.
    fn write_segment(&self, term: Term) -> Result<u64, StorageError> {
        let log = self.directory.log();
        let base = self.recovered.log().base;
        let last = self.last();
        let targets = self
            .recovered
            .manifest
            .databases
            .iter()
            .map(|database| database.target);
        let ends_from = last.next().next().next();
        let own = LogIndex(ends_from.prev().0 + (self.ended.len() + self.missing.len()) as u64);
        let end = targets.max().unwrap_or_default().max(own);
        // The next recovery takes what it finds up to there for committed: it must not be what
        // comes later.
        let end = end.max(self.recovered.log().named_commit);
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
        let mut ended = (self.ended.iter()).chain(self.missing.iter().map(|at| &at.id));
        for index in first.0..=end.0 {
            let mut entry = Entry {
                term: if index <= last.0 { base.term } else { term },
                index: LogIndex(index),
                kind: EntryKind::Noop,
                payload: Bytes::new(),
            };
            if entry.index == last.next() {
                entry.kind = EntryKind::Configuration;
                entry.payload = self.sole_member().encode();
            } else if entry.index >= ends_from
                && let Some(&database) = ended.next()
            {
                entry.kind = EntryKind::Data;
                entry.payload = encode_act(&DatabaseAct::Drop { database });
            }
            let start = bytes.len();
            bytes.resize(start + record_bytes(entry.payload.len()), 0);
            place.previous_header_crc = encode_record(&place, &entry, &mut bytes[start..]);
        }
        segment::make(&log, place.segment, &bytes)?;
        Ok(place.segment)
    }

    /// The configuration with this node as the only member.
    fn sole_member(&self) -> Configuration {
        let id = NodeId(self.identity.node);
        let mut described = self.own_member().unwrap_or_else(|| {
            let mut founders = self.identity.members.iter();
            let founder = founders.find(|member| member.id == id.0);
            member::Member {
                id,
                role: MemberRole::Voter,
                address: founder.map_or_else(String::new, |member| member.address.clone()),
                incarnation: self.identity.incarnation,
                failure_domain: 0,
                databases_max: 0,
                weight: 0,
                assigned: None,
            }
        });
        described.set_read_replica(false);
        let member = Member {
            id,
            role: MemberRole::Voter,
            context: described.context(),
        };
        // The log may hold what the level allows, and the settings still apply.
        match self.configuration.with_members(vec![member]) {
            Ok(configuration) => configuration,
            Err(error) => unreachable!("one voter is a configuration: {error}"),
        }
    }

    /// Copies for each shard, in a directory each; or none, as a full disk has no room for the
    /// others.
    fn keep_copies_of_all(shards: &[Self]) -> Result<Vec<PathBuf>, StorageError> {
        let mut all_kept = Vec::new();
        let copied = shards.iter().try_for_each(|shard| {
            let kept = shard.make_directory_for_copies()?;
            all_kept.push(kept.clone());
            shard.keep_copies(&kept)
        });
        if copied.is_err() {
            for kept in &all_kept {
                // What cannot be removed does no harm.
                let _ = std::fs::remove_dir_all(kept);
            }
        }
        copied.map(|()| all_kept)
    }

    fn make_directory_for_copies(&self) -> Result<PathBuf, StorageError> {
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

    /// Copies whatever is changed, or void afterwards.
    fn keep_copies(&self, kept: &Path) -> Result<(), StorageError> {
        let root = self.directory.data();
        let mut files = vec![root.join("identity"), self.directory.hard_state()];
        files.extend(self.directory.manifests());
        if self.fault().is_some() {
            let all = self.recovered.lacks_base();
            let last = self.recovered.log().records.last();
            let last = last.map_or(0, |record| record.segment);
            let numbers = segment::numbers_in(&self.directory.log())?;
            // What is kept of the log may end long before the fault.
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

/// The databases of the manifest that a leader would stop for: their file is missing, or is that of
/// a later database of the same name, and no remaining entry drops or replaces them.
fn missing_files(
    directory: &ShardDirectory,
    recovered: &Recovered,
) -> Result<Vec<DatabaseFile>, StorageError> {
    let mut missing = Vec::new();
    for database in &recovered.manifest.databases {
        let path = directory.databases().join(&database.name);
        let failed = |source| StorageError::io("examine", &path, source);
        if !path.try_exists().map_err(failed)?
            || database_mark::is_of_another(&path, database.id).map_err(failed)?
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

/// The databases that the log makes and does not end, although their end was applied here: a
/// manifest names all databases that were there when it was saved, which was behind every entry
/// that it says a file holds.
fn ended_behind(recovered: &Recovered) -> Result<Vec<DatabaseId>, StorageError> {
    let databases = &recovered.manifest.databases;
    let applied = databases.iter().map(|database| database.applied).max();
    // A manifest without databases has that index in another field.
    let applied = applied.unwrap_or(recovered.manifest.owed);
    let mut made = BTreeSet::new();
    for record in &recovered.log().records {
        if record.kind != EntryKind::Data || record.index > applied {
            continue;
        }
        // What cannot be read a start refuses, too, and says why.
        let payload = recovered.entry(record)?.payload;
        for section in payload::decode(&payload).unwrap_or_default() {
            match section {
                Section::Act(DatabaseAct::Create { .. }) => {
                    made.insert(DatabaseId(record.index));
                }
                Section::Act(DatabaseAct::FinishRestore { replaces, .. }) => {
                    made.insert(DatabaseId(record.index));
                    if let Some(database) = replaces {
                        made.remove(&database);
                    }
                }
                Section::Act(DatabaseAct::Drop { database }) => {
                    made.remove(&database);
                }
                _ => {}
            }
        }
    }
    for database in databases {
        made.remove(&database.id);
    }
    Ok(made.into_iter().collect())
}
