//! The batch of transactions that SQLite has committed and that are not yet in a log entry.
//!
//! A large transaction enters the log in chunks, one entry each, so small transactions of other
//! databases wait for a chunk or two at most. It takes effect with its last chunk, and later
//! commits of its database follow that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use ringlite_entries::payload::{
    DatabaseChange, DigestStep, PageChange, encode_ahead, encode_changes,
};
use ringlite_entries::writes::Records;
use ringlite_raft::EntryKind;
use ringlite_types::{DatabaseId, Owner};
use ringlite_vfs::{Base, Capture, CommitNote, CommitPoint, ContentDigest, Page, PageNumber};

/// A chunk of a large transaction is this many times smaller than a part, because a commit in
/// another database waits for up to two chunks at each node.
pub(crate) const CHUNKS_IN_PART: usize = 4;

/// Writers wait while a batch has this many bytes of write records, which go into a single entry.
const RECORDS_BYTES_MAX: usize = 1 << 20;

/// The last image of each page that the batch's transactions changed in one database.
#[derive(Debug)]
struct PendingChange {
    pages: BTreeMap<PageNumber, Page>,
    /// The bases of some of those pages, from before the first transaction. They are logged as
    /// patches.
    bases: BTreeMap<PageNumber, Base>,
    page_bytes: usize,
    page_count: u32,
    end: CommitPoint,
    digest_change: ContentDigest,
    /// The records of the tagged writes among those transactions.
    records: Records,
}

impl PendingChange {
    /// Adds a transaction that committed locally.
    fn add(&mut self, capture: Capture) {
        let Capture {
            pages,
            bases,
            page_count,
            commit_point,
            digest_change,
            ..
        } = capture;
        if page_count < self.page_count {
            let gone = self.pages.split_off(&PageNumber(page_count + 1));
            self.page_bytes -= gone.values().map(|page| page.len()).sum::<usize>();
            self.bases.split_off(&PageNumber(page_count + 1));
        }
        for (number, _) in &pages {
            // The patch of the first transaction no longer leads to the last image.
            (self.bases.entry(*number)).and_modify(|base| base.patch = None);
        }
        let is_first = |(number, _): &(_, _)| !self.pages.contains_key(number);
        self.bases.extend(bases.into_iter().filter(is_first));
        for (number, page) in pages {
            let bytes = page.len();
            if mutation!(OldestImageWins) && self.pages.contains_key(&number) {
                continue;
            }
            if self.pages.insert(number, page).is_none() {
                self.page_bytes += bytes;
            }
        }
        self.page_count = page_count;
        self.end = commit_point;
        self.digest_change += digest_change;
    }

    fn page_changes(&self) -> impl Iterator<Item = (PageNumber, PageChange)> {
        self.pages.iter().map(|(number, page)| {
            let base = self.bases.get(number);
            let change = match base.and_then(|base| base.patch.clone()) {
                Some(patch) => PageChange::Patch(patch),
                None => PageChange::of(base.map(|base| &base.image), page.clone()),
            };
            (*number, change)
        })
    }

    /// Whether it can enter the log without chunks.
    fn fits(&self, limits: EntryLimits) -> bool {
        let logged_bytes = || self.page_changes().map(|(_, it)| it.bytes()).sum::<usize>();
        self.page_bytes <= limits.part_bytes
            || !limits.has_deltas && !self.bases.is_empty() && logged_bytes() <= limits.part_bytes
    }

    /// Takes out about `bytes_max` bytes of pages.
    fn take(&mut self, database: DatabaseId, bytes_max: usize) -> DatabaseChange {
        let mut pages = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some((number, page)) = self.pages.pop_first()
        {
            bytes += page.len();
            pages.push((number, page));
        }
        self.page_bytes -= bytes;
        DatabaseChange {
            database,
            page_count: self.page_count,
            pages,
            patches: Vec::new(),
            digests: None,
        }
    }
}

/// What decides whether a transaction is split into chunks.
#[derive(Clone, Copy)]
pub(crate) struct EntryLimits {
    pub(crate) part_bytes: usize,
    /// Whether patches are sent as deltas, whose cost depends on the size of the whole pages.
    pub(crate) has_deltas: bool,
}

/// The digest of a database after the entries that are in the log.
pub(crate) type LoggedDigest<'a> = &'a dyn Fn(DatabaseId) -> Option<ContentDigest>;

/// Transactions that will become one or more entries.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    changes: BTreeMap<DatabaseId, PendingChange>,
    /// The remaining pages of large transactions, one per database, oldest first. Some chunks of
    /// the first may be in the log already.
    large: VecDeque<(DatabaseId, PendingChange)>,
    /// Whether one of its transactions has changed several databases. Those changes must enter the
    /// log atomically.
    is_joint: bool,
}

/// A batch that is encoded for the log.
#[derive(Debug)]
pub(crate) struct SealedBatch {
    /// The payloads of its entries, in order.
    pub(crate) parts: Vec<(EntryKind, Bytes)>,
    /// The chunks in the first entry, which belong to transactions that continue in later ones.
    pub(crate) ahead: Vec<DatabaseChange>,
    /// The state of each database after it, and the change of its digest.
    pub(crate) ends: Vec<(DatabaseId, CommitPoint, ContentDigest)>,
    /// Bytes of pages in it.
    pub(crate) page_bytes: usize,
    /// The write records that belong in its last entry.
    pub(crate) records: Records,
}

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.large.is_empty()
    }

    /// Whether it changes this database.
    pub(crate) fn changes(&self, database: DatabaseId) -> bool {
        let mut large = self.large.iter();
        self.changes.contains_key(&database) || large.any(|(at, _)| *at == database)
    }

    /// Bytes of page images in it, excluding large transactions that are being sent in chunks.
    pub(crate) fn page_bytes(&self) -> usize {
        self.changes.values().map(|change| change.page_bytes).sum()
    }

    /// Bytes of page images in it for one database.
    pub(crate) fn bytes_of(&self, database: DatabaseId) -> usize {
        let large = self.large.iter().filter(|(at, _)| *at == database);
        let changes = large.map(|(_, change)| change);
        let changes = changes.chain(self.changes.get(&database));
        changes.map(|change| change.page_bytes).sum()
    }

    /// Bytes of page images of large transactions that are being sent in chunks.
    pub(crate) fn large_bytes(&self) -> usize {
        self.large.iter().map(|(_, change)| change.page_bytes).sum()
    }

    /// Adds a transaction that committed locally.
    pub(crate) fn add(&mut self, database: DatabaseId, capture: Capture) {
        let mut records = Records::default();
        for note in capture.notes.iter().filter_map(CommitNote::content) {
            let owner = records.add_note(note);
            // A record covers the write's earlier commits, so it must not overtake them.
            let large = self.large.iter_mut().map(|(at, change)| (&*at, change));
            let all = self.changes.iter_mut().chain(large);
            for (_, other) in all.filter(|(at, _)| **at != database) {
                self.is_joint |= other.records.supersede(owner, &mut records);
            }
        }
        let change = self.changes.entry(database);
        let change = change.or_insert_with(|| PendingChange {
            pages: BTreeMap::new(),
            bases: BTreeMap::new(),
            page_bytes: 0,
            page_count: capture.page_count,
            end: capture.commit_point,
            digest_change: ContentDigest::default(),
            records: Records::default(),
        });
        change.records.append(records);
        change.add(capture);
    }

    fn records(&self) -> impl Iterator<Item = &Records> {
        let large = self.large.iter().map(|(_, change)| change);
        large.chain(self.changes.values()).map(|at| &at.records)
    }

    /// Whether it has a write record of this owner.
    pub(crate) fn has_record(&self, owner: Owner) -> bool {
        self.records().any(|records| records.has(owner))
    }

    /// Whether its write records have reached their share of an entry.
    pub(crate) fn is_full_of_records(&self) -> bool {
        self.records().map(Records::bytes).sum::<usize>() >= RECORDS_BYTES_MAX
    }

    /// Records that the latest captures may belong to one transaction across several databases.
    pub(crate) fn note_joint(&mut self) {
        self.is_joint = true;
    }

    /// Takes out the whole batch as one run of entries, each of at most about `part_bytes`.
    pub(crate) fn seal_all(&mut self, part_bytes: usize, logged: LoggedDigest<'_>) -> SealedBatch {
        let Self { changes, large, .. } = std::mem::take(self);
        let mut all = BTreeMap::from_iter(large);
        for (database, newer) in changes {
            match all.get_mut(&database) {
                None => drop(all.insert(database, newer)),
                Some(change) => {
                    change.records.append(newer.records);
                    change.add(Capture {
                        pages: newer.pages.into_iter().collect(),
                        bases: Vec::new(),
                        page_count: newer.page_count,
                        commit_point: newer.end,
                        follows_sent: false,
                        notes: Vec::new(),
                        digest_change: newer.digest_change,
                    });
                }
            }
        }
        seal(all, Vec::new(), part_bytes, logged)
    }

    /// Takes out the changes that should enter the log next, if any: one chunk of the transactions
    /// that exceed `limits`, unless `is_window_full`, and all others that need not wait for
    /// those.
    pub(crate) fn seal_next(
        &mut self,
        limits: EntryLimits,
        is_window_full: bool,
        logged: LoggedDigest<'_>,
    ) -> SealedBatch {
        let part_bytes = limits.part_bytes;
        if self.is_joint {
            return self.seal_all(part_bytes, logged);
        }
        let waits = |database: &DatabaseId| self.large.iter().any(|(at, _)| at == database);
        let ready = self.changes.extract_if(.., |database, _| !waits(database));
        let (mut ready, mut large): (BTreeMap<_, _>, BTreeMap<_, _>) =
            ready.partition(|(_, change)| change.fits(limits));
        // Chunks are staged as whole pages.
        large.values_mut().for_each(|change| change.bases.clear());
        self.large.extend(large);
        let mut ahead = Vec::new();
        let chunk_bytes = part_bytes / CHUNKS_IN_PART;
        let mut left = if is_window_full { 0 } else { chunk_bytes };
        while left > 0
            && let Some((database, next)) = self.large.front_mut()
        {
            if next.page_bytes > left {
                ahead.push(next.take(*database, left));
                break;
            }
            left -= next.page_bytes;
            ready.extend(self.large.pop_front());
        }
        seal(ready, ahead, part_bytes, logged)
    }

    /// Discards the batch after a loss of leadership. Returns the databases that it changed.
    pub(crate) fn abandon(self) -> BTreeSet<DatabaseId> {
        let large = self.large.into_iter().map(|(database, _)| database);
        self.changes.into_keys().chain(large).collect()
    }
}

fn seal(
    whole: BTreeMap<DatabaseId, PendingChange>,
    ahead: Vec<DatabaseChange>,
    part_bytes: usize,
    logged: LoggedDigest<'_>,
) -> SealedBatch {
    let mut ends = Vec::with_capacity(whole.len());
    let mut page_bytes = 0;
    let mut records = Records::default();
    let whole: Vec<_> = whole
        .into_iter()
        .map(|(database, mut change)| {
            ends.push((database, change.end, change.digest_change));
            page_bytes += change.page_bytes;
            let mut sealed = DatabaseChange {
                database,
                page_count: change.page_count,
                pages: Vec::new(),
                patches: Vec::new(),
                digests: logged(database).map(|before| DigestStep {
                    before,
                    after: before + change.digest_change,
                }),
            };
            // Without a digest, the members' copies of a base may differ.
            if sealed.digests.is_none() {
                change.bases.clear();
            }
            (change.page_changes()).for_each(|(number, page)| sealed.push(number, page));
            records.append(change.records);
            sealed
        })
        .collect();
    let ahead_pages = ahead.iter().flat_map(|change| &change.pages);
    page_bytes += ahead_pages.map(|(_, page)| page.len()).sum::<usize>();
    let mut parts = Vec::new();
    if !ahead.is_empty() {
        parts.push((EntryKind::Data, encode_ahead(&ahead)));
    }
    if !whole.is_empty() {
        parts.extend(encode_changes(&whole, part_bytes));
    }
    SealedBatch {
        parts,
        ahead,
        ends,
        page_bytes,
        records,
    }
}
