//! The log writer: appends to the log and saves of the hard state, one write in flight at a time.
//!
//! Jobs that are queued while a write is in flight are combined into the next one. Each write is
//! direct (O_DIRECT) and durable on completion (O_DSYNC), and its length is checked. The first
//! failed write poisons the writer: nothing is retried, and the node stops. After a failed sync the
//! page cache no longer reflects the disk, so a later success would prove nothing. Only a write
//! that finds the disk full waits and is repeated.
//!
//! Recovery relies on there being only one write in flight. A record that is followed by a record
//! of a later write was durable, so if it is invalid, it is corrupt and not merely torn.

pub(super) mod compression;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use ringlite_raft::{
    Entry, EntryId, EntryKind, HardState, IoId, LogIndex, PendingRecord, RecordIdentity,
    RecordPlace, RecordVersion, Term, hides_record, record_bytes,
};
use ringlite_runtime::executor;
use ringlite_runtime::executor::Signal;
use ringlite_runtime::stages::Stages;
use ringlite_types::statistics::Stage;

use self::compression::Compressor;
use super::direct_file::DirectFile;
use super::hard_state::{self, COPY_BYTES, HardStateRecord};
use super::level_tracker::LevelTracker;
use super::log::{Log, StoredRecord};
use super::manifest::{LogStart, Manifest};
use super::manifest_file::ManifestFile;
use super::reserved_space::ReservedSpace;
use super::segment_supply::{FreshSegment, SegmentSupply};
use super::shard_directory::ShardDirectory;
use super::{DataDirectory, Recovered, StorageError, segment};

/// The approximate size limit of one write. A write always has at least one record.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// After this many ticks without a write, the durable mark is saved, so that there is evidence that
/// the end of an idle log was durable.
const MARK_AFTER_TICKS: u32 = 5;
/// The mark is saved in one copy of the hard state. The other copy follows after this many ticks,
/// unless a newer mark replaces it first. Regular commits then cost one block each, not two.
const COPY_MARK_AFTER_TICKS: u32 = 200;

/// The result of writes.
#[derive(Debug)]
pub enum WriteDone {
    /// All jobs up to this id are durable.
    Persisted(IoId),
    /// A write failed, and the writer has stopped.
    Failed(StorageError),
}

enum Job {
    SaveHardState {
        io: IoId,
        hard_state: HardState,
    },
    Append {
        io: IoId,
        truncate_from: Option<LogIndex>,
        entries: VecDeque<Entry>,
        commit: LogIndex,
        queued: Instant,
    },
    SaveMark,
    CopyMark,
    Replace(Box<Replacement>),
}

/// A request to replace the whole log.
struct Replacement {
    base: EntryId,
    file: ManifestFile,
    /// The new manifest. The writer fills in the start of the log.
    manifest: Manifest,
    /// Whether the old segments belong to a fallback.
    keeps_segments: bool,
    done: flume::Sender<(ManifestFile, Manifest)>,
}

type Listener = Box<dyn Fn(WriteDone)>;

#[derive(Default)]
struct Shared {
    jobs: RefCell<VecDeque<Job>>,
    queued: Signal,
    listener: RefCell<Option<Listener>>,
    /// The last index that is durable without a gap.
    durable: Cell<LogIndex>,
    marked: Cell<LogIndex>,
    idle_ticks: Cell<u32>,
    /// The ticks until the mark is saved in the other copy; 0 if that is not pending.
    copy_ticks: Cell<u32>,
    stages: Rc<Stages>,
}

/// The handle through which a shard queues jobs for the log writer.
#[derive(Clone)]
pub struct LogWriter {
    shared: Rc<Shared>,
}

impl LogWriter {
    /// Sets the listener for completed and failed writes.
    pub fn on_done(&self, listener: impl Fn(WriteDone) + 'static) {
        self.shared.listener.replace(Some(Box::new(listener)));
    }

    /// The histograms in which the writer records its latencies.
    pub fn stages(&self) -> Rc<Stages> {
        Rc::clone(&self.shared.stages)
    }

    /// Queues an append for the next flush.
    pub fn append(
        &self,
        io: IoId,
        truncate_from: Option<LogIndex>,
        entries: Vec<Entry>,
        commit: LogIndex,
    ) {
        self.push(Job::Append {
            io,
            truncate_from,
            entries: entries.into(),
            commit,
            queued: Instant::now(),
        });
    }

    /// Queues a save of term and vote for the next flush.
    pub fn save(&self, io: IoId, hard_state: HardState) {
        self.push(Job::SaveHardState { io, hard_state });
    }

    /// Replaces the log with an empty one that starts after `base`, and saves `manifest` with that
    /// start. The old log and manifest apply until that save, and not at all afterwards. Returns
    /// the file and the completed manifest. After a failure it notifies the listener and never
    /// returns.
    ///
    /// It runs after all jobs that were queued earlier. No job may be queued until it has returned.
    pub async fn replace_log(
        &self,
        base: EntryId,
        file: ManifestFile,
        manifest: Manifest,
        keeps_segments: bool,
    ) -> (ManifestFile, Manifest) {
        let (done, replaced) = flume::bounded(1);
        self.push(Job::Replace(Box::new(Replacement {
            base,
            file,
            manifest,
            keeps_segments,
            done,
        })));
        self.flush();
        match replaced.recv_async().await {
            Ok(replaced) => replaced,
            Err(_) => std::future::pending().await,
        }
    }

    fn push(&self, job: Job) {
        self.shared.jobs.borrow_mut().push_back(job);
    }

    /// Starts writing the queued jobs.
    pub fn flush(&self) {
        if !self.shared.jobs.borrow().is_empty() {
            self.shared.idle_ticks.set(0);
            self.shared.queued.raise();
        }
    }

    /// Advances the timers that save the durable mark.
    pub fn tick(&self) {
        let shared = &self.shared;
        let copy_ticks = shared.copy_ticks.get();
        shared.copy_ticks.set(copy_ticks.saturating_sub(1));
        if copy_ticks == 1 {
            self.push(Job::CopyMark);
            shared.queued.raise();
        }
        if shared.durable.get() == shared.marked.get() {
            return;
        }
        shared.idle_ticks.set(shared.idle_ticks.get() + 1);
        if shared.idle_ticks.get() == MARK_AFTER_TICKS {
            self.push(Job::SaveMark);
            shared.queued.raise();
        }
    }
}

/// Starts the log writer after recovery. It uses a fresh segment and a new epoch, because the bytes
/// that a crash has left after the last record must never be continued.
pub async fn start(
    directory: &DataDirectory,
    recovered: &Recovered,
) -> Result<(LogWriter, Rc<Log>), StorageError> {
    let shard = directory.shard();
    let first_number = recovered.newest_segment() + 1;
    let supply = Rc::new(SegmentSupply::start(
        shard.log(),
        reserved_space(directory, recovered)?,
        first_number,
        directory.segment_bytes(),
    ));
    let lacks_base = recovered.lacks_base();
    // On a full disk the node starts without a segment, and serves what needs no log write.
    let segment = if lacks_base {
        Some(supply.take().await?)
    } else {
        supply.take_unless_full().await?
    };
    let log = Rc::new(index_log(
        &shard,
        recovered,
        Rc::clone(&supply),
        first_number,
    ));
    let start = log.start();
    let shared = Rc::new(Shared {
        durable: Cell::new(recovered.last()),
        marked: Cell::new(recovered.hard_state.durable_mark),
        ..Shared::default()
    });
    let mut task = Task {
        identity: shard.owner(),
        hard_state: recovered.hard_state,
        hard_state_file: DirectFile::open_durable(&shard.hard_state())?,
        older_copy: hard_state::older_copy(&shard.path())? as u64,
        level: LevelTracker::recover(recovered)?,
        compressor: Compressor::default(),
        segment: None,
        segment_version: recovered.hard_state.version,
        segment_bytes: directory.segment_bytes(),
        supply,
        log: Rc::clone(&log),
        epoch: recovered.newest_epoch() + 1,
        durable_epoch: recovered.newest_epoch(),
        epoch_first: recovered.last().next(),
        epoch_previous_term: recovered.end().term,
        offset: 0,
        previous_header_crc: 0,
        last: recovered.end(),
        queued: Instant::now(),
        shared: Rc::clone(&shared),
    };
    if let Some(segment) = segment {
        task.begin_segment(segment);
    }
    if lacks_base {
        task.replace_base(start.base).await?;
        move_start(directory, start).await?;
        for number in recovered.segments() {
            segment::remove(&shard.log(), number)?;
        }
    }
    executor::spawn_urgent(task.run()).detach();
    Ok((LogWriter { shared }, log))
}

/// Each start takes a segment, so restarts on a full disk use up the reserve unless the log is
/// compacted between them. The unused parts of their segments then replace it.
fn reserved_space(
    directory: &DataDirectory,
    recovered: &Recovered,
) -> Result<ReservedSpace, StorageError> {
    let reserved = ReservedSpace::in_shard(&directory.shard().path());
    if !reserved.can_supply(directory.segment_bytes()) {
        recovered.trim_segments()?;
        reserved.await_freed_space();
        // Without enough space for all files, it still allocates the first ones.
        drop(reserved.replenish(directory.segment_bytes()));
    }
    Ok(reserved)
}

/// Indexes the recovered log. One that lacks its base restarts in the segment `first_number`.
fn index_log(
    shard: &ShardDirectory,
    recovered: &Recovered,
    supply: Rc<SegmentSupply>,
    first_number: u64,
) -> Log {
    let mut start = recovered.manifest.log;
    let mut segments = recovered.segments();
    if recovered.lacks_base() {
        start.segment = first_number;
        segments.clear();
    }
    let (places, unreusable) = (recovered.places(), recovered.unreusable_segments());
    Log::new(shard.log(), supply, start, places, segments, unreusable)
}

/// Saves a new start of the log in the manifest.
async fn move_start(directory: &DataDirectory, start: LogStart) -> Result<(), StorageError> {
    let (mut file, manifest) = ManifestFile::open(directory)?;
    let manifest = Manifest {
        log: start,
        ..manifest
    };
    file.save(&manifest).await
}

/// The state of the writer's task.
struct Task {
    identity: RecordIdentity,
    hard_state: HardStateRecord,
    hard_state_file: DirectFile,
    /// The copy of the hard state that is written next. The other one has the last save.
    older_copy: u64,
    level: LevelTracker,
    compressor: Compressor,
    /// `None` until the first write, if the node has started on a full disk.
    segment: Option<FreshSegment>,
    /// The version of all records in the segment, which is that of the hard state at its start.
    segment_version: RecordVersion,
    segment_bytes: u64,
    supply: Rc<SegmentSupply>,
    log: Rc<Log>,
    epoch: u64,
    /// The newest epoch that has a durable record. Only such an epoch may be in a mark: if recovery
    /// finds no record of a mark's epoch, it considers that epoch lost.
    durable_epoch: u64,
    /// The first index of the epoch, and the term of the entry before it.
    epoch_first: LogIndex,
    epoch_previous_term: Term,
    /// The offset of the next record in the segment.
    offset: u64,
    previous_header_crc: u32,
    /// The last entry that was submitted to the disk.
    last: EntryId,
    /// When the entries of the current write were queued.
    queued: Instant,
    shared: Rc<Shared>,
}

impl Task {
    async fn run(mut self) {
        loop {
            let job = self.shared.jobs.borrow_mut().pop_front();
            let done = match job {
                None => {
                    self.shared.queued.wait().await;
                    continue;
                }
                Some(Job::SaveHardState { io, hard_state }) => {
                    self.hard_state.term = hard_state.term;
                    self.hard_state.vote = hard_state.vote;
                    self.save_hard_state().await.map(|()| Some(io))
                }
                Some(Job::SaveMark) => self.save_mark().await.map(|()| None),
                Some(Job::CopyMark) => self.write_older_copy().await.map(|()| None),
                Some(Job::Append {
                    io,
                    truncate_from,
                    entries,
                    commit,
                    queued,
                }) => {
                    self.queued = queued;
                    self.append(io, truncate_from, entries, commit).await
                }
                Some(Job::Replace(replacement)) => self.replace(*replacement).await.map(|()| None),
            };
            match done {
                Ok(Some(io)) => self.notify(WriteDone::Persisted(io)),
                Ok(None) => {}
                Err(error) => {
                    self.notify(WriteDone::Failed(error));
                    return;
                }
            }
        }
    }

    fn notify(&self, done: WriteDone) {
        if let Some(listener) = &*self.shared.listener.borrow() {
            listener(done);
        }
    }

    /// Saves the hard state in both copies.
    async fn save_hard_state(&mut self) -> Result<(), StorageError> {
        self.save_mark().await?;
        self.shared.copy_ticks.set(0);
        self.write_older_copy().await
    }

    /// Saves the hard state, with the current durable mark, in one copy.
    async fn save_mark(&mut self) -> Result<(), StorageError> {
        self.hard_state.sequence += 1;
        self.hard_state.log_epoch = self.durable_epoch;
        self.hard_state.durable_mark = self.shared.durable.get();
        self.write_older_copy().await?;
        self.shared.marked.set(self.hard_state.durable_mark);
        self.shared.copy_ticks.set(COPY_MARK_AFTER_TICKS);
        Ok(())
    }

    /// Overwrites the older copy, so that a torn write cannot destroy the last save.
    async fn write_older_copy(&mut self) -> Result<(), StorageError> {
        let mut block = executor::allocate(COPY_BYTES);
        block.as_bytes_mut().fill(0);
        self.hard_state.encode(block.as_bytes_mut());
        let at = self.older_copy * COPY_BYTES as u64;
        self.older_copy = 1 - self.older_copy;
        self.supply.write(&self.hard_state_file, block, at).await
    }

    /// Appends the entries of one job, and of the following jobs that can share its writes.
    async fn append(
        &mut self,
        io: IoId,
        truncate_from: Option<LogIndex>,
        mut entries: VecDeque<Entry>,
        mut commit: LogIndex,
    ) -> Result<Option<IoId>, StorageError> {
        if let Some(from) = truncate_from {
            self.truncate(from).await?;
        }
        let mut io = io;
        let mut bytes: usize = entries.iter().map(bytes_of).sum();
        while bytes < WRITE_BYTES_MAX
            && let Some(next) = self.take_appendable()
        {
            bytes += next.1.iter().map(bytes_of).sum::<usize>();
            io = next.0;
            entries.extend(next.1);
            commit = next.2;
        }
        while !entries.is_empty() {
            let count = count_within(entries.iter().map(bytes_of), WRITE_BYTES_MAX);
            let mut records = entries.drain(..count).map(PendingRecord::from).collect();
            if self.segment_version == RecordVersion::V3 {
                records = self.compressor.compress(records).await;
            }
            while !records.is_empty() {
                self.write_some(&mut records, commit).await?;
            }
        }
        // If the log is lost, the hard state must show that this epoch existed, and its voters.
        let needed = (self.durable_epoch, self.level.voter_count(&self.hard_state));
        if (self.hard_state.log_epoch, self.hard_state.voter_count) != needed {
            self.hard_state.voter_count = needed.1;
            self.save_mark().await?;
        }
        self.raise_version().await?;
        Ok(Some(io))
    }

    /// Allows compressed records from the next segment on, once the format level does.
    async fn raise_version(&mut self) -> Result<(), StorageError> {
        if self.hard_state.version == RecordVersion::V2
            && self.level.is_reached(self.shared.durable.get())
        {
            self.hard_state.version = RecordVersion::V3;
            self.save_hard_state().await?;
        }
        Ok(())
    }

    /// Takes the next job if it is an append without a truncation.
    fn take_appendable(&self) -> Option<(IoId, VecDeque<Entry>, LogIndex)> {
        let mut jobs = self.shared.jobs.borrow_mut();
        if !matches!(
            jobs.front(),
            Some(Job::Append {
                truncate_from: None,
                ..
            })
        ) {
            return None;
        }
        match jobs.pop_front() {
            Some(Job::Append {
                io,
                entries,
                commit,
                ..
            }) => Some((io, entries, commit)),
            _ => None,
        }
    }

    /// Writes as many records as the segment holds.
    async fn write_some(
        &mut self,
        records: &mut Vec<PendingRecord>,
        commit: LogIndex,
    ) -> Result<(), StorageError> {
        let first_bytes = records.first().map_or(0, PendingRecord::bytes) as u64;
        if self.segment.is_none() || self.offset + first_bytes > self.segment_bytes {
            let next = self.supply.take().await?;
            self.begin_segment(next);
        }
        let free_bytes = (self.segment_bytes - self.offset) as usize;
        let count = count_within(records.iter().map(PendingRecord::bytes), free_bytes);
        let bytes = records[..count].iter().map(PendingRecord::bytes).sum();
        let mut buffer = executor::allocate(bytes);
        let mut at = 0;
        for record in records.drain(..count) {
            let entry = record.entry();
            assert_eq!(entry.index, self.last.index.next(), "the log has no gaps");
            let place = self.next_place(commit);
            let end = at + record.bytes();
            let out = &mut buffer.as_bytes_mut()[at..end];
            self.previous_header_crc = record.encode(self.segment_version, &place, out);
            if hides_record(out) {
                self.log.forbid_reuse(self.segment().number);
            }
            self.log.push(StoredRecord::new(
                self.segment().number,
                self.offset + at as u64,
                entry.term,
                record.stored_payload().len() as u32,
                entry.payload.len() as u32,
            ));
            self.level.append(entry, commit);
            at = end;
            self.last = entry.id();
        }
        let begun = Instant::now();
        let stages = &self.shared.stages;
        stages.count(Stage::Submit, begun - self.queued);
        (self.supply.write(&self.segment().file, buffer, self.offset)).await?;
        stages.count(Stage::LocalDurable, begun.elapsed());
        self.offset += bytes as u64;
        self.supply.record_use(self.offset);
        self.durable_epoch = self.epoch;
        self.shared.durable.set(self.last.index);
        self.clear_repaid_debt().await
    }

    /// Clears the debt once the log reaches it, since the log itself then has the same effect.
    async fn clear_repaid_debt(&mut self) -> Result<(), StorageError> {
        match self.hard_state.debt {
            Some(debt) if debt <= self.last => {
                info!("the log is repaired up to {}", self.last);
                self.hard_state.debt = None;
                self.save_hard_state().await
            }
            _ => Ok(()),
        }
    }

    /// Starts the log with a substitute record for its base, whose own record is corrupt or was
    /// never here. The entry's changes are in the database files, so only its index and term
    /// matter.
    async fn replace_base(&mut self, base: EntryId) -> Result<(), StorageError> {
        let record = PendingRecord::from(Entry {
            term: base.term,
            index: base.index,
            kind: EntryKind::Noop,
            payload: Bytes::new(),
        });
        self.epoch_first = base.index;
        self.epoch_previous_term = Term(0);
        let place = RecordPlace {
            durable_upto: base.index.prev(),
            ..self.next_place(base.index)
        };
        let mut buffer = executor::allocate(record.bytes());
        self.previous_header_crc =
            record.encode(self.segment_version, &place, buffer.as_bytes_mut());
        (self.supply.write(&self.segment().file, buffer, self.offset)).await?;
        self.offset += record.bytes() as u64;
        self.durable_epoch = self.epoch;
        Ok(())
    }

    /// The header fields of the next record that do not come from its entry.
    fn next_place(&self, commit: LogIndex) -> RecordPlace {
        RecordPlace {
            identity: self.identity,
            segment: self.segment().number,
            epoch: self.epoch,
            epoch_first: self.epoch_first,
            epoch_previous_term: self.epoch_previous_term,
            previous_header_crc: self.previous_header_crc,
            durable_upto: self.shared.durable.get(),
            commit,
        }
    }

    /// Removes the entries from `from` on. It starts a new epoch in a fresh segment, so that no
    /// offset is ever written twice.
    async fn truncate(&mut self, from: LogIndex) -> Result<(), StorageError> {
        let next = self.supply.take().await?;
        self.begin_segment(next);
        self.epoch += 1;
        self.epoch_first = from;
        self.last = self.log.before(from);
        self.epoch_previous_term = self.last.term;
        self.log.truncate(from);
        self.level.truncate(from);
        let durable = &self.shared.durable;
        durable.set(durable.get().min(from.prev()));
        let marked = &self.shared.marked;
        if marked.get() > durable.get() {
            // The mark refers to removed records. It includes its epoch, so it is no evidence
            // against the new one, and the next save corrects it.
            marked.set(LogIndex(0));
        }
        Ok(())
    }

    /// The new log starts with a record for its base. Recovery requires that record, as for any
    /// base, and it invalidates the old epochs. Its segment is staged, so that it is not mistaken
    /// for a part of the old log.
    async fn replace(&mut self, replacement: Replacement) -> Result<(), StorageError> {
        let Replacement {
            base,
            mut file,
            mut manifest,
            keeps_segments,
            done,
        } = replacement;
        let number = self.segment.insert(self.supply.take().await?).number;
        self.segment_version = self.hard_state.version;
        segment::stage(self.log.directory(), number).await?;
        self.epoch += 1;
        self.offset = 0;
        self.previous_header_crc = 0;
        self.replace_base(base).await?;
        manifest.log = LogStart {
            base,
            segment: number,
        };
        file.save(&manifest).await?;
        segment::unstage(self.log.directory(), number).await?;
        self.log.replace(manifest.log, keeps_segments);
        self.level = LevelTracker::new(&manifest.configuration);
        self.last = base;
        self.shared.durable.set(base.index);
        // The mark on disk belongs to an older epoch, so it is no evidence against this one.
        self.shared.marked.set(LogIndex(0));
        self.clear_repaid_debt().await?;
        // The caller may have been dropped.
        let _ = done.send((file, manifest));
        Ok(())
    }

    fn segment(&self) -> &FreshSegment {
        let segment = self.segment.as_ref();
        segment.expect("a write takes a segment first")
    }

    fn begin_segment(&mut self, segment: FreshSegment) {
        self.log.begin_segment(segment.number);
        self.segment = Some(segment);
        self.segment_version = self.hard_state.version;
        self.offset = 0;
        self.previous_header_crc = 0;
    }
}

/// How many of the first items fit into `bytes_max` together, but at least one.
fn count_within(sizes: impl Iterator<Item = usize>, bytes_max: usize) -> usize {
    let mut total = 0;
    let fitting = sizes.take_while(|bytes| {
        total += bytes;
        total <= bytes_max
    });
    fitting.count().max(1)
}

/// The length of the entry's record without compression.
fn bytes_of(entry: &Entry) -> usize {
    record_bytes(entry.payload.len())
}
