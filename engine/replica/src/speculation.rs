//! Transactions that SQLite has committed on this leader and Raft has not: those in the batch, and
//! those in entries in flight.

use std::collections::{BTreeSet, VecDeque};

use ringlite_raft::LogIndex;
use ringlite_vfs::Capture;

use crate::DatabaseId;
use crate::batch::{Batch, SealedBatch};
use crate::payload::DatabaseChange;
use crate::writes::{Owner, Records};

/// How many pieces of large transactions may be in the log and not committed. What commits in other
/// databases meanwhile waits behind them, on the disks of a majority.
const PIECES_IN_FLIGHT_MAX: usize = 2;

/// A batch in the log: a run of entries, mostly of one.
#[derive(Debug)]
struct Run {
    first: LogIndex,
    last: LogIndex,
    bytes: usize,
}

/// The batch, and the runs that earlier ones have become.
#[derive(Debug, Default)]
pub(crate) struct Speculation {
    batch: Batch,
    /// Until they are committed, oldest first.
    runs: VecDeque<Run>,
    /// The sum of the bytes in `runs`.
    runs_bytes: usize,
    /// What has become of large transactions in entries that are not committed yet, by index.
    large: VecDeque<(LogIndex, LargeStep)>,
    /// The write records in entries that are not committed yet, each with their section.
    records: VecDeque<(LogIndex, Records, Vec<u8>)>,
}

/// A step of a large transaction on its way through the log.
#[derive(Debug)]
pub(crate) enum LargeStep {
    /// These pages have gone ahead.
    Ahead(DatabaseChange),
    /// Some have, of a transaction that the runtime has in a file.
    Sent(DatabaseId),
    /// What has gone ahead for this database counts, or is void.
    Over(DatabaseId),
}

impl Speculation {
    /// What is in no entry yet.
    pub(crate) fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Whether there is nothing of the kind.
    pub(crate) fn is_empty(&self) -> bool {
        self.batch.is_empty() && self.runs.is_empty()
    }

    /// Bytes of pages that Raft has not committed, without those of large transactions that are
    /// still to go into the log.
    pub(crate) fn bytes(&self) -> usize {
        self.runs_bytes + self.batch.page_bytes()
    }

    /// A transaction has committed locally.
    pub(crate) fn add(&mut self, database: DatabaseId, capture: Capture) {
        self.batch.add(database, capture);
    }

    /// What has committed last may be one transaction in several databases.
    pub(crate) fn note_joint(&mut self) {
        self.batch.note_joint();
    }

    /// How many runs this node's own disk does not hold as a whole.
    pub(crate) fn runs_behind(&self, durable: LogIndex) -> usize {
        let newest_first = self.runs.iter().rev();
        newest_first.take_while(|run| run.last > durable).count()
    }

    /// Takes all of the batch out, to become a run of entries; [`Speculation::proposed`] tells
    /// which.
    pub(crate) fn seal_all(&mut self, part_bytes: usize) -> SealedBatch {
        self.batch.seal_all(part_bytes)
    }

    /// As [`Speculation::seal_all`], but only what is to be in the log next, if there is anything.
    pub(crate) fn seal_next(&mut self, part_bytes: usize) -> SealedBatch {
        self.batch.seal_next(part_bytes, !self.takes_piece())
    }

    /// Whether one more piece of a large transaction may go into the log.
    pub(crate) fn takes_piece(&self) -> bool {
        self.pieces() < PIECES_IN_FLIGHT_MAX
    }

    /// How many are in the log and not committed.
    pub(crate) fn pieces(&self) -> usize {
        let steps = self.large.iter();
        let pieces = steps.filter(|(_, step)| !matches!(step, LargeStep::Over(_)));
        pieces.count()
    }

    /// A step is in the log that is no part of a batch.
    pub(crate) fn step_proposed(&mut self, index: LogIndex, step: LargeStep) {
        self.large.push_back((index, step));
    }

    /// A batch is in the log, from `first` to `last`.
    pub(crate) fn proposed(&mut self, first: LogIndex, last: LogIndex, sealed: SealedBatch) {
        let bytes = sealed.page_bytes;
        self.runs.push_back(Run { first, last, bytes });
        self.runs_bytes += bytes;
        let ahead = sealed.ahead.into_iter().map(LargeStep::Ahead);
        self.large.extend(ahead.map(|step| (first, step)));
        let whole = sealed.ends.into_iter().map(|(database, _)| database);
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

    /// The next step of a large transaction that is committed, if everything up to `applied` is.
    pub(crate) fn next_large_step(&mut self, applied: LogIndex) -> Option<(LogIndex, LargeStep)> {
        let (index, _) = self.large.front()?;
        (*index <= applied).then(|| self.large.pop_front())?
    }

    /// The commit index has reached `up_to`. Returns what counts as applied.
    ///
    /// A run counts as a whole: should leadership be lost in the middle of it, it is rolled back,
    /// and applied from its first part on if the next leader commits the rest.
    pub(crate) fn commit(&mut self, up_to: LogIndex) -> LogIndex {
        while let Some(run) = self.runs.front()
            && run.last <= up_to
        {
            self.runs_bytes -= run.bytes;
            self.runs.pop_front();
        }
        match self.runs.front() {
            Some(run) if run.first <= up_to && !mutation!(HalfARunIsApplied) => run.first.prev(),
            _ => up_to,
        }
    }

    /// Leadership is lost. Returns the databases that the batch has changed, of which no entry
    /// tells.
    pub(crate) fn abandon(&mut self) -> BTreeSet<DatabaseId> {
        std::mem::take(self).batch.abandon()
    }

    /// Checks that the sum is right.
    pub(crate) fn check_invariants(&self) {
        let bytes: usize = self.runs.iter().map(|run| run.bytes).sum();
        assert_eq!(bytes, self.runs_bytes);
    }
}
