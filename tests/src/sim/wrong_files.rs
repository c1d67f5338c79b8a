//! An operator deletes or replaces a database file on a stopped node, which must notice that.
//! The same node may also lack space for a snapshot, and then overwrites its files. Any node may
//! lack space for a new database.

use std::collections::BTreeSet;
use std::path::Path;

use ringlite_replica::Input;
use ringlite_types::DatabaseId;

use super::clock::TICK;
use super::cluster::Cluster;
use super::node::Node;
use super::operation::{FLEETING, RESTORED};
use super::random::Random;
use super::settings::{Mode, Settings};
use super::tally::Kind;

const DATABASES: [&str; 2] = ["db0", "db1"];
/// With a log window of up to this size, this many writes usually make a snapshot necessary.
const SHORT_LOG_BYTES: u64 = 60_000;
const WRITES_MAX: usize = 200;
/// The surveys and their pauses double until they reach 1,000 ticks.
const DISPUTE_TICKS_MAX: u64 = 6_000;
/// The nodes take turns in lacking space for new databases, each for this long.
const FULL_DISK_TICKS: u64 = 150;

/// A database file and its checksums, as they were on some node.
struct SavedCopy {
    database: &'static str,
    pages: Vec<u8>,
    checksums: Vec<u8>,
}

pub(super) struct Mistakes {
    /// The only node whose files are touched.
    pub(super) victim: Option<usize>,
    /// Whether the seed allows a node with wrong files.
    pub(super) has_repairs: bool,
    /// The only node that overwrites its files. It is the victim, if there is one.
    overwriter: Option<usize>,
    /// Whether that node lacks space although the storm is over.
    is_disk_full: bool,
    /// Whether the seed lets disks become too full for a new database.
    fills_disks: bool,
    copies: Vec<SavedCopy>,
    /// The databases whose files a node has removed itself before a crash.
    dropped: BTreeSet<(usize, DatabaseId)>,
    random: Random,
}

impl Mistakes {
    pub(super) fn new(seed: u64, settings: &Settings) -> Self {
        let mut random = Random::new(seed.rotate_left(16));
        let can_repair = settings.mode == Mode::Recoverable && settings.size >= 3;
        let is_free = !settings.churns && settings.scheme.is_none();
        let has_victim = can_repair && is_free && random.per_mille(500);
        let victim = has_victim.then(|| random.below(settings.size as u64) as usize);
        Self {
            victim,
            has_repairs: can_repair && is_free,
            overwriter: victim,
            is_disk_full: false,
            fills_disks: seed % 16 == 13,
            copies: Vec::new(),
            dropped: BTreeSet::new(),
            random,
        }
    }
}

impl Cluster {
    /// Reports to a node whether its disk has space for a new database.
    pub(super) fn measure_space(&mut self, at: usize) {
        let has_faults = self.is_stormy && !self.is_orderly && !self.is_steady;
        let full = self.now / (FULL_DISK_TICKS * TICK) % (self.nodes.len() as u64 + 1);
        let lacks = self.mistakes.fills_disks && has_faults && full == at as u64;
        let process = self.nodes[at].running();
        if std::mem::replace(&mut process.lacks_space, lacks) != lacks {
            let count = if lacks { 0 } else { u64::MAX };
            process.inbox.push_back(Input::SpaceForDatabases(count));
            self.tally.add(Kind::NoSpaceForFiles, u64::from(lacks));
        }
    }

    /// Whether a node has no space for a second copy of its databases at the moment. Leaders rarely
    /// last long enough to allow an overwrite, so each such chance is taken.
    pub(super) fn lacks_space_for_snapshot(&mut self, leader: usize, at: usize) -> bool {
        let member = self.nodes[at].id;
        let may_overwrite = self.nodes[leader].running().replica().may_overwrite(member);
        let mistakes = &mut self.mistakes;
        let is_full = mistakes.is_disk_full || self.is_stormy && mistakes.random.per_mille(500);
        mistakes.has_repairs
            && (may_overwrite || is_full)
            && *mistakes.overwriter.get_or_insert(at) == at
    }

    /// A member that is behind and has no space for a snapshot overwrites its files, while it or
    /// the leader crashes at random steps.
    pub(super) fn check_overwrite(&mut self) {
        let is_short = self.settings.log_window_bytes <= SHORT_LOG_BYTES;
        let all_run = self.nodes.iter().all(|node| node.process.is_some());
        if !(self.mistakes.has_repairs && is_short && all_run) {
            return;
        }
        let at = *self.mistakes.overwriter.get_or_insert(0);
        let last = self.nodes[at].running().replica().status().last;
        self.crash(at, false);
        for _ in 0..WRITES_MAX {
            self.write_row();
            let mut others = self.nodes.iter().filter(|node| node.process.is_some());
            if others.all(|node| node.told.base.index > last) {
                break;
            }
        }
        self.mistakes.is_disk_full = true;
        self.start(at);
        let begun = self.tally.of(Kind::SnapshotOverwrites);
        let deadline = self.now + self.patience();
        while self.tally.of(Kind::SnapshotOverwrites) == begun && self.now < deadline {
            self.step();
        }
        for _ in 0..self.mistakes.random.below(3) {
            for _ in 0..self.mistakes.random.below(60) {
                self.step();
            }
            let leader = self
                .leader()
                .filter(|_| self.mistakes.random.per_mille(600));
            let (victim, power_fails) = (leader.unwrap_or(at), self.mistakes.random.per_mille(500));
            self.crash(victim, power_fails);
            self.start(victim);
        }
        self.await_repairs();
    }

    /// In each unit of time of a storm.
    pub(super) fn make_mistakes(&mut self) {
        let Some(victim) = self.mistakes.victim else {
            return;
        };
        let random = &mut self.mistakes.random;
        let database = random.one_of(&DATABASES);
        let node = &self.nodes[victim];
        match random.below(1_000) {
            0..10 => self.mistakes.copies.extend(copy_of(node, database)),
            10..13 if node.process.is_some() => self.crash(victim, false),
            13..200 if node.process.is_none() && node.disk.has_digest_of(database) => {
                self.replace_file(victim, database);
            }
            _ => {}
        }
    }

    fn replace_file(&mut self, at: usize, database: &str) {
        let Mistakes { copies, random, .. } = &mut self.mistakes;
        let files = &mut self.nodes[at].disk.files;
        files.note_safe(database);
        let path = files.directory.join(database);
        let checksums = path.with_extension("sum");
        let copy = copies.get(random.below(copies.len() as u64 + 1) as usize);
        let Some(copy) = copy else {
            remove(&path);
            return self.tally.count(Kind::FileDeleted);
        };
        let (length, kind) = match copy.database == database {
            true if random.per_mille(300) => (copy.pages.len() / 2, Kind::FileTruncated),
            true => (copy.pages.len(), Kind::OlderFile),
            false => (copy.pages.len(), Kind::ForeignFile),
        };
        std::fs::write(&path, &copy.pages[..length]).expect("a file");
        if kind == Kind::FileTruncated || random.per_mille(500) {
            remove(&checksums);
        } else {
            std::fs::write(checksums, &copy.checksums).expect("a file");
        }
        self.tally.count(kind);
    }

    /// No node takes a right file for a wrong one. The file of a dropped database may be missing,
    /// replaced by a later one's, or under repair, until the node has applied the drop again.
    pub(super) fn check_wrong_files(&mut self, at: usize) {
        let replica = self.nodes[at].running().replica();
        assert!(
            replica.serving_leader() != Some(replica.consensus().id)
                || replica.wrong_files().is_empty(),
            "node {at} serves as the leader with a wrong file"
        );
        if self.mistakes.overwriter == Some(at) || self.oracle.files_rot {
            return;
        }
        for file in self.nodes[at].running().replica().wrong_files() {
            let may_be_dropped = [FLEETING, RESTORED].contains(&file.name.as_str());
            let path = self.nodes[at].disk.files.directory.join(&file.name);
            let is_replaced = id_attribute(&path).is_some_and(|id| id > file.id.0.0);
            if may_be_dropped && (file.commit_point.is_none() || is_replaced) {
                self.mistakes.dropped.insert((at, file.id));
            }
            assert!(
                self.mistakes.dropped.contains(&(at, file.id)),
                "node {at} takes a right file for a wrong one: {file:?}"
            );
        }
    }

    /// Whether flipped bits have made the copies of a database without a digest differ. No member
    /// then gets a snapshot until an operator has decided.
    pub(super) fn has_dispute_over_corruption(&self) -> bool {
        let leader = self.leader().and_then(|at| self.nodes[at].process.as_ref());
        self.oracle.files_rot
            && leader.is_some_and(|leader| !leader.replica().disputed_databases().is_empty())
    }

    /// If flipped bits keep most voters from reporting a digest, the leader withholds snapshots,
    /// but repeats its survey for a while before it calls that a dispute.
    pub(super) fn await_surveys(&mut self) {
        let deadline = self.now + DISPUTE_TICKS_MAX * TICK;
        while self.oracle.files_rot && self.now < deadline && !self.has_dispute_over_corruption() {
            let leader = self.leader().and_then(|at| self.nodes[at].process.as_ref());
            let Some(replica) = leader.map(|leader| leader.replica()) else {
                return;
            };
            if (replica.databases().iter()).all(|it| replica.logged_digest(it.id).is_some()) {
                return;
            }
            self.step();
        }
    }

    /// The nodes that have found a wrong file, and have not repaired it yet.
    pub(super) fn with_wrong_files(&self) -> Vec<usize> {
        let has_one = |at: &usize| {
            let process = self.nodes[*at].process.as_ref();
            process.is_some_and(|process| !process.replica().wrong_files().is_empty())
        };
        (0..self.nodes.len()).filter(has_one).collect()
    }
}

fn id_attribute(path: &Path) -> Option<u64> {
    let mut value = [0; 8];
    rustix::fs::getxattr(path, "user.ringlite.database", &mut value).ok()?;
    Some(u64::from_le_bytes(value))
}

/// It skips a file in the middle of a checkpoint, because no corrupt pages are repaired here.
fn copy_of(node: &Node, name: &'static str) -> Option<SavedCopy> {
    let process = node.process.as_ref()?;
    let id = process.replica().find_database(name)?;
    let database = process.databases.sql.database(id).ok()?;
    if (database.scan_slices()).any(|slice| database.looks_corrupt(slice)) {
        return None;
    }
    let path = node.disk.files.directory.join(name);
    Some(SavedCopy {
        database: name,
        pages: std::fs::read(&path).ok()?,
        checksums: std::fs::read(path.with_extension("sum")).ok()?,
    })
}

fn remove(path: &Path) {
    if path.exists() {
        std::fs::remove_file(path).expect("a file");
    }
}
