//! Repairs wrong files and corrupt pages with the steps of a real node, interleaved with commits
//! and faults.

use bytes::Bytes;
use ringlite_raft::LogIndex;
use ringlite_replica::{Input, RepairSource};
use ringlite_types::DatabaseId;
use ringlite_vfs::{FileCheck, PageNumber};

use super::cluster::Cluster;
use super::node::{Node, Process};
use super::tally::Kind;

/// Far fewer than in a real node, so that a small file needs several requests.
const CHECKSUMS_MAX: u32 = 16;
const PAGES_MAX: usize = 8;
/// A step is given up after this many units of time.
const TIMEOUT: u64 = 100;

pub(crate) struct FileRepair {
    database: DatabaseId,
    /// Whether the file is wrong. Otherwise it only has corrupt pages.
    is_wrong: bool,
    source: usize,
    step: Step,
    /// The step waits until its node has applied this entry.
    index_min: LogIndex,
    ends_at: u64,
}

enum Step {
    /// The first step for corrupt pages.
    Check {
        first: u32,
    },
    /// On the source.
    ReadChecksums {
        first: u32,
    },
    Compare {
        first: u32,
        page_count: u32,
        checksums: Vec<u32>,
    },
    /// On the source.
    ReadPages(FileCheck),
    Write(FileCheck, Vec<(PageNumber, Bytes)>),
}

impl Cluster {
    pub(super) fn repair_files(&mut self) {
        for at in 0..self.nodes.len() {
            let Some(process) = &mut self.nodes[at].process else {
                continue;
            };
            let repair = match process.repair.take() {
                Some(repair) => self.continue_repair(at, repair),
                None => self.begin_repair(at),
            };
            self.nodes[at].running().repair = repair;
            self.scan_file(at);
            self.verify_files(at);
        }
    }

    /// Reads all files for a membership change, after a random delay.
    fn verify_files(&mut self, at: usize) -> Option<()> {
        let process = self.nodes[at].process.as_ref()?;
        process.replica().wants_verification().then_some(())?;
        self.random.per_mille(100).then_some(())?;
        for database in process.replica().databases() {
            let check = check(process, database.id, 1)?;
            check.report();
            check.damaged().is_empty().then_some(())?;
        }
        let process = self.nodes[at].running();
        process.answer(Input::FilesVerified);
        Some(())
    }

    /// Reads a file that waits for its first digest, after a random delay.
    fn scan_file(&mut self, at: usize) -> Option<()> {
        let process = self.nodes[at].process.as_ref()?;
        let waiting = process.replica().files_to_scan();
        let is_due = !waiting.is_empty() && self.random.per_mille(100);
        let database = is_due.then(|| self.random.one_of(&waiting))?;
        let check = check(process, database, 1)?;
        check.report();
        if check.damaged().is_empty() {
            let process = self.nodes[at].running();
            process.answer(Input::FileScanned { database });
        }
        Some(())
    }

    fn begin_repair(&mut self, at: usize) -> Option<FileRepair> {
        let process = self.nodes[at].process.as_mut()?;
        let found = process.databases.sql.take_corrupt();
        process.databases.corrupt.extend(found);
        let replica = process.replica();
        let wrong = replica.wrong_files().into_iter().find(|it| it.has_digest);
        let mut corrupt = process.databases.corrupt.iter().copied();
        let (database, step) = match &wrong {
            Some(file) => (file.id, Step::ReadChecksums { first: 1 }),
            None => {
                let database = corrupt.find(|id| replica.database_of(*id).is_some())?;
                (database, Step::Check { first: 1 })
            }
        };
        let index_min = replica.serves_at().0;
        let source = self.random.below(self.nodes.len() as u64) as usize;
        let is_withheld = Some(source) == self.withheld_source && self.leader() != Some(at);
        (source != at && !is_withheld).then_some(FileRepair {
            database,
            is_wrong: wrong.is_some(),
            source,
            step,
            index_min,
            ends_at: self.now + TIMEOUT,
        })
    }

    /// Returns `None` once the repair has ended or failed.
    fn continue_repair(&mut self, at: usize, repair: FileRepair) -> Option<FileRepair> {
        let (id, source, now) = (repair.database, repair.source, self.now);
        let is_cut = |link| self.network.is_cut(link, now);
        let actor = match repair.step {
            Step::ReadChecksums { .. } | Step::ReadPages(_) => source,
            Step::Check { .. } | Step::Compare { .. } | Step::Write(..) => at,
        };
        if now >= repair.ends_at || is_cut((at, source)) || is_cut((source, at)) {
            return None;
        }
        let node = &mut self.nodes[actor];
        let applied = node.process.as_ref()?.replica().serves_at().0;
        if applied < repair.index_min || now < node.stands_still_until {
            return Some(repair);
        }
        let step = match repair.step {
            Step::Check { first } => Step::ReadPages(check(node.running(), id, first)?),
            Step::ReadChecksums { first } => read_checksums(node.running(), id, first)?,
            Step::Compare {
                first,
                page_count,
                checksums,
            } => Step::ReadPages(compare(node, id, first, page_count, &checksums)?),
            Step::ReadPages(check) => read_pages(node.running(), id, check)?,
            Step::Write(check, pages) => write(node, (id, repair.is_wrong), &check, &pages)?,
        };
        Some(FileRepair {
            step,
            index_min: applied,
            ends_at: now + TIMEOUT,
            ..repair
        })
    }
}

fn check(process: &Process, id: DatabaseId, first: u32) -> Option<FileCheck> {
    let at = process.replica().database_of(id)?.commit_point;
    let pin = process.databases.sql.database(id).ok()?.pin(&at).ok()?;
    pin.check_file(first..u32::MAX, PAGES_MAX).ok()
}

fn state_to_supply(process: &Process, id: DatabaseId) -> Option<RepairSource> {
    let source = process.replica().repair_source(id)?;
    let database = process.databases.sql.database(id).ok()?;
    let has = |required| database.content_digest(&source.at).ok() == Some(required);
    source.required_digest.is_none_or(has).then_some(source)
}

fn read_checksums(source: &Process, id: DatabaseId, first: u32) -> Option<Step> {
    let at = state_to_supply(source, id)?.at;
    let database = source.databases.sql.database(id).ok()?;
    let past = database.past_state(&at).ok()?;
    let checksums = database.checksums_at(&past, first..first + CHECKSUMS_MAX);
    Some(Step::Compare {
        first,
        page_count: at.page_count(),
        checksums: checksums.ok()?,
    })
}

fn compare(
    node: &mut Node,
    id: DatabaseId,
    first: u32,
    page_count: u32,
    checksums: &[u32],
) -> Option<FileCheck> {
    let process = node.running();
    let file = process.replica().wrong_file(id)?;
    if file.commit_point.is_none() {
        let created = process.databases.sql.create_for_repair(&file);
        process.answer(created.expect("a new file"));
    }
    let database = process.databases.sql.database(id).ok()?.clone();
    database.correct_size(page_count).ok()?;
    process.answer(Input::Opened {
        database: id,
        page_size: database.page_size(),
        commit_point: database.commit_point(),
    });
    if checksums.is_empty() {
        return finish(node, id, &file.name);
    }
    let at = process.replica().wrong_file(id)?.commit_point?;
    let check = (database.pin(&at).ok()?).compare_file(first, checksums, PAGES_MAX);
    check.ok()
}

fn read_pages(source: &Process, id: DatabaseId, check: FileCheck) -> Option<Step> {
    let RepairSource { at, applied, .. } = state_to_supply(source, id)?;
    let pinned = source.databases.sql.pin_pages(id, &at, applied);
    let pages = pinned.ok()?.read(check.damaged()).ok()?;
    (pages.len() == check.damaged().len()).then_some(Step::Write(check, pages))
}

fn write(
    node: &mut Node,
    (id, is_wrong): (DatabaseId, bool),
    check: &FileCheck,
    pages: &[(PageNumber, Bytes)],
) -> Option<Step> {
    let pages = Vec::from_iter(pages.iter().map(|(number, page)| (*number, &page[..])));
    let written = check.repair(&pages).ok()?;
    if !is_wrong {
        node.tally.add(Kind::PageRepaired, written as u64);
        let database = node.running().databases.sql.database(id).ok()?.clone();
        node.disk.files.note_safe(database.name());
        if check.next().is_none() {
            database.forget_damage();
            node.running().databases.corrupt.remove(&id);
        }
        return check.next().map(|first| Step::Check { first });
    }
    node.tally.add(Kind::PageReplaced, written as u64);
    let name = node.running().replica().wrong_file(id)?.name;
    node.disk.files.note_safe(&name);
    match check.next() {
        Some(first) => Some(Step::ReadChecksums { first }),
        None => finish(node, id, &name),
    }
}

fn finish<T>(node: &mut Node, database: DatabaseId, name: &str) -> Option<T> {
    node.disk.files.note_safe(name);
    node.running().inbox.push_back(Input::Repaired { database });
    None
}
