//! The log writer: appends to the log and saves of the hard state, one write in flight at a time.
//!
//! What gathers while a write is in flight becomes the next one. Each write is direct (O_DIRECT)
//! and durable when it completes (O_DSYNC); its length is checked. The first failed write poisons
//! the writer: nothing is retried, and the node stops (after a failed sync the page cache says
//! nothing about the disk, and a later success would prove nothing).
//!
//! One write in flight is what recovery relies on: a record that is followed by one of a later
//! write was durable, so that a bad one before it is corrupt and never merely torn.

pub(super) mod compression;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use glommio::channels::local_channel::{self, LocalSender};
use ringlite_raft::{
    Entry, EntryId, EntryKind, HardState, IoId, LogIndex, PendingRecord, RecordIdentity,
    RecordPlace, RecordVersion, Term, hides_record, record_bytes,
};

use self::compression::Compressor;
use super::direct_file::DirectFile;
use super::hard_state::{COPY_BYTES, HardStateRecord};
use super::level_tracker::LevelTracker;
use super::log::{Log, StoredRecord};
use super::manifest::{LogStart, Manifest};
use super::manifest_file::ManifestFile;
use super::reserved_space::ReservedSpace;
use super::segment;
use super::segment_supply::{FreshSegment, SegmentSupply};
use super::shard_directory::ShardDirectory;
use super::{DataDirectory, Recovered, StorageError};
use crate::executor;
use crate::executor::Signal;
use crate::stages::{Stage, Stages};

/// What gathers goes out in writes of at most about this size, and at least one record.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// After so many ticks without a write the durable mark is saved, so that an idle tail has
/// evidence of having been durable.
const MARK_AFTER_TICKS: u32 = 5;
/// The mark is saved in one copy of the hard state. The other copy follows after so many ticks,
/// unless a newer mark has taken its place: regular commits then cost one block each, not two.
const COPY_MARK_AFTER_TICKS: u32 = 200;

/// What became of writes.
#[derive(Debug)]
pub(crate) enum WriteDone {
    /// Everything up to this id is on stable storage.
    Persisted(IoId),
    /// A write failed; there will be no other.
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

/// What takes the place of the whole log.
struct Replacement {
    base: EntryId,
    file: ManifestFile,
    /// Says what the databases are; where the log begins is filled in.
    manifest: Manifest,
    done: LocalSender<(ManifestFile, Manifest)>,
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

/// The handle by which a shard gives the writer work.
#[derive(Clone)]
pub struct LogWriter {
    shared: Rc<Shared>,
}

impl LogWriter {
    /// Tells whom to call about completed writes.
    pub(crate) fn on_done(&self, listener: impl Fn(WriteDone) + 'static) {
        self.shared.listener.replace(Some(Box::new(listener)));
    }

    /// Where it counts how long its writes take.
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
    pub(crate) fn save(&self, io: IoId, hard_state: HardState) {
        self.push(Job::SaveHardState { io, hard_state });
    }

    /// Replaces the log by an empty one that begins behind `base`, and the manifest by one that
    /// says so: everything of the old log, and of the old manifest, counts up to the moment when
    /// `manifest` is saved, and nothing afterwards. Returns both, with the beginning of the log
    /// filled in, when that has happened; never, if it fails, which the listener is told.
    ///
    /// Comes behind all writes that were queued before; nothing may be queued until it has
    /// returned.
    pub(crate) async fn replace_log(
        &self,
        base: EntryId,
        file: ManifestFile,
        manifest: Manifest,
    ) -> (ManifestFile, Manifest) {
        let (done, replaced) = local_channel::new_bounded(1);
        self.push(Job::Replace(Box::new(Replacement {
            base,
            file,
            manifest,
            done,
        })));
        self.flush();
        match replaced.recv().await {
            Some(replaced) => replaced,
            None => std::future::pending().await,
        }
    }

    fn push(&self, job: Job) {
        self.shared.jobs.borrow_mut().push_back(job);
    }

    /// Starts to write what is queued.
    pub fn flush(&self) {
        if !self.shared.jobs.borrow().is_empty() {
            self.shared.idle_ticks.set(0);
            self.shared.queued.raise();
        }
    }

    /// A tick has passed.
    pub(crate) fn tick(&self) {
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

/// Starts the log writer where recovery has left off: in a fresh segment and a new epoch, as
/// what a crash has left behind the last record must never be continued.
pub(crate) async fn start(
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
    let segment = match lacks_base {
        true => Some(supply.take().await?),
        false => supply.take_unless_full().await?,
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
        older_copy: 0,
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
    let (places, hiding) = (recovered.places(), recovered.hiding_segments());
    Log::new(shard.log(), supply, start, places, segments, hiding)
}

/// Says in the manifest that the log begins there.
async fn move_start(directory: &DataDirectory, start: LogStart) -> Result<(), StorageError> {
    let (mut file, manifest) = ManifestFile::open(directory)?;
    let manifest = Manifest {
        log: start,
        ..manifest
    };
    file.save(&manifest).await
}

/// The writer's own task.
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
    /// The version of all records in the segment: that of the hard state when it was begun.
    segment_version: RecordVersion,
    segment_bytes: u64,
    supply: Rc<SegmentSupply>,
    log: Rc<Log>,
    epoch: u64,
    /// The newest epoch of which a record is durable. Only such a one may be in a mark: recovery
    /// takes a mark of an epoch that it finds nothing of for the loss of that epoch.
    durable_epoch: u64,
    /// The first index of the epoch, and the term of the entry before it.
    epoch_first: LogIndex,
    epoch_previous_term: Term,
    /// Where in the segment the next record begins.
    offset: u64,
    previous_header_crc: u32,
    /// The last entry that was given to the disk.
    last: EntryId,
    /// When the entries that are written were queued.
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
                Ok(Some(io)) => self.tell(WriteDone::Persisted(io)),
                Ok(None) => {}
                Err(error) => {
                    self.tell(WriteDone::Failed(error));
                    return;
                }
            }
        }
    }

    fn tell(&self, done: WriteDone) {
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
        self.hard_state_file.write(block, at).await
    }

    /// Appends the entries of one job, and of the jobs behind it that can share its writes.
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

    /// The next job, if it is an append that cuts nothing off.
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
        let room = (self.segment_bytes - self.offset) as usize;
        let count = count_within(records.iter().map(PendingRecord::bytes), room);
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
                self.log.note_hiding(self.segment().number);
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
        self.segment().file.write(buffer, self.offset).await?;
        stages.count(Stage::LocalDurable, begun.elapsed());
        self.offset += bytes as u64;
        self.supply.note_use(self.offset);
        self.durable_epoch = self.epoch;
        self.shared.durable.set(self.last.index);
        self.forget_settled_debt().await
    }

    /// The log says by itself what the debt says, once it ends there or above.
    async fn forget_settled_debt(&mut self) -> Result<(), StorageError> {
        match self.hard_state.debt {
            Some(debt) if debt <= self.last => {
                info!("the log is repaired up to {debt}");
                self.hard_state.debt = None;
                self.save_hard_state().await
            }
            _ => Ok(()),
        }
    }

    /// Begins the log with another record of its base, whose own was damaged, or was never here.
    /// What the entry did is in the files of the databases, so that only its index and term count.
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
        self.segment().file.write(buffer, self.offset).await?;
        self.offset += record.bytes() as u64;
        self.durable_epoch = self.epoch;
        Ok(())
    }

    /// What the header of the next record tells besides its entry.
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

    /// Voids everything from `from` on: by a fresh segment of a new epoch, so that no offset is
    /// ever written twice.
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
            // The mark speaks of records that are void now. It names its epoch, so that it is
            // no evidence against the new one; the next save sets it right.
            marked.set(LogIndex(0));
        }
        Ok(())
    }

    /// The new log begins with a record that stands for its base, in a segment that nobody takes
    /// for a part of the old log: recovery demands that record, as it does the one at any other
    /// base, and it voids the old epochs.
    async fn replace(&mut self, replacement: Replacement) -> Result<(), StorageError> {
        let Replacement {
            base,
            mut file,
            mut manifest,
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
        self.log.replace(manifest.log);
        self.level = LevelTracker::new(&manifest.configuration);
        self.last = base;
        self.shared.durable.set(base.index);
        // The mark on disk is of an older epoch, so that it is no evidence against this one.
        self.shared.marked.set(LogIndex(0));
        self.forget_settled_debt().await?;
        // Whoever has waited may have gone away.
        let _ = done.send((file, manifest)).await;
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
