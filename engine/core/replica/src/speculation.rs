//! Transactions that SQLite has committed on this leader and Raft has not: those in the batch, and
//! those in entries in flight.

use std::collections::{BTreeSet, VecDeque};

use ringlite_entries::payload::DatabaseChange;
use ringlite_entries::writes::Records;
use ringlite_raft::LogIndex;
use ringlite_types::{DatabaseId, Owner};
use ringlite_vfs::Capture;

use crate::batch::{Batch, EntryLimits, LoggedDigest, SealedBatch};
use crate::group_commit::GroupCommit;

/// The maximum number of uncommitted chunks of large transactions in the log. Commits in other
/// databases queue after them on the disks of a quorum.
const CHUNKS_IN_FLIGHT_MAX: usize = 2;

/// A batch in the log: a run of entries, usually just one.
#[derive(Debug)]
struct Run {
    first: LogIndex,
    last: LogIndex,
    bytes: usize,
    commits: usize,
}

/// The current batch, and the runs of earlier ones.
#[derive(Debug, Default)]
pub(crate) struct Speculation {
    batch: Batch,
    pub(crate) group: GroupCommit,
    /// The uncommitted runs, oldest first.
    runs: VecDeque<Run>,
    /// The sum of the bytes in `runs`.
    runs_bytes: usize,
    /// The steps of large transactions in uncommitted entries, by index.
    large: VecDeque<(LogIndex, LargeStep)>,
    /// The write records in entries that are not committed yet, each with their section.
    records: VecDeque<(LogIndex, Records, Vec<u8>)>,
}

/// A step of a large transaction in the log.
#[derive(Debug)]
pub(crate) enum LargeStep {
    /// A chunk with these pages.
    Ahead(DatabaseChange),
    /// A chunk of a transaction whose pages the runtime holds in a file.
    Sent(DatabaseId),
    /// The earlier chunks of this database take effect, or are discarded.
    Over(DatabaseId),
}

impl Speculation {
    /// The transactions that are in no entry yet.
    pub(crate) fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Whether there are no speculative transactions.
    pub(crate) fn is_empty(&self) -> bool {
        self.batch.is_empty() && self.runs.is_empty()
    }

    /// Bytes of pages that Raft has not committed, excluding chunks that have yet to enter the log.
    pub(crate) fn bytes(&self) -> usize {
        self.runs_bytes + self.batch.page_bytes()
    }

    /// Adds a transaction that SQLite has committed.
    pub(crate) fn add(&mut self, database: DatabaseId, capture: Capture) {
        self.batch.add(database, capture);
        (self.group).added(self.runs.iter().map(|run| run.commits).sum());
    }

    /// Records that the latest captures may belong to one transaction across several databases.
    pub(crate) fn note_joint(&mut self) {
        self.batch.note_joint();
    }

    /// The number of runs that are not completely durable on this node.
    pub(crate) fn runs_after(&self, durable: LogIndex) -> usize {
        let newest_first = self.runs.iter().rev();
        newest_first.take_while(|run| run.last > durable).count()
    }

    /// Takes out the whole batch for a run of entries. Report their indexes to
    /// [`Speculation::proposed`].
    pub(crate) fn seal_all(&mut self, part_bytes: usize, logged: LoggedDigest<'_>) -> SealedBatch {
        self.batch.seal_all(part_bytes, logged)
    }

    /// As [`Speculation::seal_all`], but takes only the changes that should enter the log next.
    pub(crate) fn seal_next(
        &mut self,
        limits: EntryLimits,
        logged: LoggedDigest<'_>,
    ) -> SealedBatch {
        self.batch.seal_next(limits, !self.takes_chunk(), logged)
    }

    /// Whether another chunk of a large transaction may enter the log.
    pub(crate) fn takes_chunk(&self) -> bool {
        self.chunks() < CHUNKS_IN_FLIGHT_MAX
    }

    /// The number of uncommitted chunks in the log.
    pub(crate) fn chunks(&self) -> usize {
        let steps = self.large.iter();
        let chunks = steps.filter(|(_, step)| !matches!(step, LargeStep::Over(_)));
        chunks.count()
    }

    /// Records a step that was proposed outside a batch.
    pub(crate) fn step_proposed(&mut self, index: LogIndex, step: LargeStep) {
        self.large.push_back((index, step));
    }

    /// Records that a batch was proposed as the entries `first` to `last`.
    pub(crate) fn proposed(&mut self, first: LogIndex, last: LogIndex, sealed: SealedBatch) {
        let bytes = sealed.page_bytes;
        self.runs.push_back(Run {
            first,
            last,
            bytes,
            commits: self.group.sealed(),
        });
        self.runs_bytes += bytes;
        let ahead = sealed.ahead.into_iter().map(LargeStep::Ahead);
        self.large.extend(ahead.map(|step| (first, step)));
        let whole = sealed.ends.into_iter().map(|(database, ..)| database);
        self.large
            .extend(whole.map(|database| (last, LargeStep::Over(database))));
    }

    /// The entry `index` has these write records, encoded as `section`.
    pub(crate) fn records_proposed(&mut self, index: LogIndex, records: Records, section: Vec<u8>) {
        self.records.push_back((index, records, section));
    }

    /// Whether an uncommitted entry has a write record of this owner.
    pub(crate) fn has_proposed_record(&self, owner: Owner) -> bool {
        self.records
            .iter()
            .any(|(_, records, _)| records.has(owner))
    }

    /// Whether such an entry or the batch has one.
    pub(crate) fn has_record(&self, owner: Owner) -> bool {
        self.batch.has_record(owner) || self.has_proposed_record(owner)
    }

    /// The next section of write records in an entry up to `applied`.
    pub(crate) fn next_records(&mut self, applied: LogIndex) -> Option<(LogIndex, Vec<u8>)> {
        let (index, ..) = self.records.front()?;
        let (index, _, section) = (*index <= applied).then(|| self.records.pop_front())??;
        Some((index, section))
    }

    /// Removes the next step of a large transaction in an entry up to `applied`.
    pub(crate) fn next_large_step(&mut self, applied: LogIndex) -> Option<(LogIndex, LargeStep)> {
        let (index, _) = self.large.front()?;
        (*index <= applied).then(|| self.large.pop_front())?
    }

    /// Advances to the commit index `up_to`. Returns the index that counts as applied.
    ///
    /// A run counts only as a whole. If leadership is lost in the middle of it, it is rolled back,
    /// and applied again from its first part if the next leader commits the rest.
    pub(crate) fn commit(&mut self, up_to: LogIndex) -> LogIndex {
        while let Some(run) = self.runs.front()
            && run.last <= up_to
        {
            self.runs_bytes -= run.bytes;
            self.runs.pop_front();
            self.group.acknowledged();
        }
        match self.runs.front() {
            Some(run) if run.first <= up_to && !mutation!(HalfARunIsApplied) => run.first.prev(),
            _ => up_to,
        }
    }

    /// Discards everything after a loss of leadership. Returns the databases that the batch has
    /// changed, which no entry records.
    pub(crate) fn abandon(&mut self) -> BTreeSet<DatabaseId> {
        std::mem::take(self).batch.abandon()
    }

    /// Checks that `runs_bytes` is correct.
    pub(crate) fn check_invariants(&self) {
        let bytes: usize = self.runs.iter().map(|run| run.bytes).sum();
        assert_eq!(bytes, self.runs_bytes);
    }
}
