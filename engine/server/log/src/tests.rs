//! Tests of the log writer and recovery across restarts.

mod compaction;
mod compression;
mod corruption;
mod durable_mark;
mod forced_recovery;
mod replacement;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringlite_entries::DatabaseFile;
use ringlite_raft::{Entry, EntryKind, HardState, IoId, LogIndex, NodeId, Term};
use ringlite_runtime::executor;
use ringlite_runtime::executor::Signal;
use ringlite_types::DatabaseId;
use ringlite_vfs::PageSize;

use super::{
    DataDirectory, Log, LogStart, LogWriter, Manifest, ManifestFile, Owner, Recovered, WriteDone,
};

const SEGMENT_BYTES: u64 = 64 << 10;

/// One run of a node's storage, from recovery until the executor exits, which is as abrupt as a
/// kill.
struct Run {
    writer: LogWriter,
    log: Rc<Log>,
    manifest_file: ManifestFile,
    manifest: Manifest,
    done: Rc<(RefCell<IoId>, Signal)>,
    next_io: u64,
    /// The entries that recovery has found.
    found: Vec<Entry>,
    hard_state: HardState,
}

/// A cluster of one.
const ALONE: Owner<'static> = Owner {
    node: Some(NodeId(1)),
    cluster: &[],
    bootstrap_address: Some(""),
    needs_init: false,
    shards: None,
    is_managed: false,
};

impl Run {
    async fn begin(root: &Path) -> (Run, DataDirectory) {
        Run::begin_with(root, SEGMENT_BYTES).await
    }

    async fn begin_with(root: &Path, segment_bytes: u64) -> (Run, DataDirectory) {
        Run::begin_as(root, segment_bytes, true).await
    }

    /// `alone` makes the node the only voter, which must not start with a corrupt log.
    async fn begin_as(root: &Path, segment_bytes: u64, alone: bool) -> (Run, DataDirectory) {
        let mut directory = DataDirectory::open(root, &ALONE, segment_bytes).unwrap();
        if directory.identity().cluster.is_none() {
            let mut formed = directory.identity().clone();
            formed.cluster = Some(7);
            directory.form(formed).unwrap();
        }
        let recovered = directory.recover(alone).unwrap();
        let (writer, log) = super::start(&directory, &recovered).await.unwrap();
        let (manifest_file, manifest) = ManifestFile::open(&directory).unwrap();
        assert_eq!(manifest.log, log.start());
        assert_eq!(manifest.log.base, recovered.manifest.log.base);
        let done = Rc::new((RefCell::new(IoId(0)), Signal::default()));
        let progress = Rc::clone(&done);
        writer.on_done(move |outcome| match outcome {
            WriteDone::Persisted(io) => {
                *progress.0.borrow_mut() = io;
                progress.1.raise();
            }
            WriteDone::Failed(error) => panic!("{error}"),
        });
        let run = Run {
            writer,
            log,
            manifest_file,
            manifest,
            done,
            next_io: 0,
            found: entries_of(&recovered),
            hard_state: HardState {
                term: recovered.hard_state.term,
                vote: recovered.hard_state.vote,
            },
        };
        (run, directory)
    }

    fn issue(&mut self) -> IoId {
        self.next_io += 1;
        IoId(self.next_io)
    }

    fn append(&mut self, truncate_from: Option<u64>, entries: Vec<Entry>) {
        let io = self.issue();
        let from = truncate_from.map(LogIndex);
        self.writer.append(io, from, entries, LogIndex(0));
    }

    fn save(&mut self, term: u64) {
        let io = self.issue();
        let term = Term(term);
        let vote = Some(NodeId(1));
        self.writer.save(io, HardState { term, vote });
    }

    /// Saves a manifest in which the log starts after `up_to`.
    async fn save_start(&mut self, up_to: u64) -> LogStart {
        let start = self.log.start_after(LogIndex(up_to)).unwrap();
        self.manifest.log = start;
        self.manifest_file.save(&self.manifest).await.unwrap();
        start
    }

    async fn compact(&mut self, up_to: u64) {
        let start = self.save_start(up_to).await;
        self.log.compact(start);
    }

    async fn wait_durable(&self) {
        self.writer.flush();
        while self.done.0.borrow().0 < self.next_io {
            self.done.1.wait().await;
        }
    }
}

fn entries_of(recovered: &Recovered) -> Vec<Entry> {
    let mut entries = Vec::new();
    recovered
        .for_each_committed(|entry| entries.push(entry))
        .unwrap();
    entries.extend(recovered.restored_log().unwrap().tail);
    entries
}

/// A manifest's entry for a database file.
pub(super) fn database(id: u64, name: &str, (applied, target): (u64, u64)) -> DatabaseFile {
    DatabaseFile {
        id: DatabaseId(LogIndex(id)),
        name: name.to_owned(),
        page_size: PageSize::DEFAULT,
        applied: LogIndex(applied),
        target: LogIndex(target),
        digest: None,
        is_incomplete: false,
    }
}

fn entry(index: u64, term: u64, bytes: usize) -> Entry {
    Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Data,
        payload: Bytes::from(vec![(index % 251) as u8 + 1; bytes]),
    }
}

fn with_executor<T: 'static>(run: impl AsyncFnOnce() -> T + 'static) -> T {
    executor::run_for_test(run())
}

fn new_directory() -> tempfile::TempDir {
    // Next to the test binary: memory file systems may lack direct IO.
    let test = std::env::current_exe().unwrap();
    tempfile::tempdir_in(test.parent().unwrap()).unwrap()
}

fn segments(root: &Path) -> usize {
    std::fs::read_dir(root.join("shard-0/log")).unwrap().count()
}

#[test]
fn a_vote_before_the_first_append_of_a_run_is_not_mistaken_for_a_loss() {
    let data = new_directory();
    for round in 0..4 {
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            assert_eq!(run.found.len(), round / 2, "run {round}");
            run.save(round as u64 + 1);
            run.wait_durable().await;
            // Every second run ends without writing to the log.
            if round % 2 == 1 {
                run.append(None, vec![entry(run.found.len() as u64 + 1, 1, 10)]);
                run.wait_durable().await;
            }
        });
    }
}

#[test]
fn runs_without_a_write_leave_no_segments_behind() {
    let data = new_directory();
    let mut counts = Vec::new();
    for round in 0..5 {
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            if round == 0 {
                run.append(None, vec![entry(1, 1, 10)]);
                run.wait_durable().await;
            }
            assert_eq!(run.found.len(), usize::from(round > 0));
        });
        counts.push(segments(data.path()));
    }
    // The written segment, the current one, and at most two that are being prepared.
    assert!(counts.iter().all(|count| *count <= 4), "{counts:?}");
}

/// A small generator (SplitMix64), so that the seed reproduces a failure.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % end
    }
}

/// Checks the recovered state against `log` and `term`, and then makes random changes to all of
/// them.
async fn random_run(root: &Path, random: &mut Random, log: &mut Vec<Entry>, term: &mut u64) {
    let (mut run, _directory) = Run::begin(root).await;
    let mut base = run.manifest.log.base.index.0;
    assert_eq!(run.found, log[base as usize..]);
    assert!(run.hard_state.term.0 <= *term);
    for _ in 0..random.below(12) {
        match random.below(10) {
            0 | 1 => {
                *term += 1;
                run.save(*term);
            }
            2 if log.len() as u64 > base => {
                *term += 1;
                run.save(*term);
                let from = base + random.below(log.len() as u64 - base) + 1;
                log.truncate(from as usize - 1);
                let new = entry(from, *term, random.below(9_000) as usize);
                log.push(new.clone());
                run.append(Some(from), vec![new]);
            }
            _ => {
                let first = log.len() as u64 + 1;
                *term = (*term).max(1);
                let new: Vec<_> = (first..=first + random.below(6))
                    .map(|index| entry(index, *term, random.below(9_000) as usize))
                    .collect();
                log.extend(new.iter().cloned());
                run.append(None, new);
            }
        }
        match random.below(3) {
            0 => run.wait_durable().await,
            1 => run.writer.flush(),
            _ => {}
        }
        if random.below(4) == 0 && log.len() as u64 > base {
            run.wait_durable().await;
            base += random.below(log.len() as u64 - base) + 1;
            if random.below(3) == 0 {
                run.save_start(base).await;
            } else {
                run.compact(base).await;
            }
        }
        if random.below(4) == 0 {
            for _ in 0..5 {
                run.writer.tick();
            }
        }
    }
    run.wait_durable().await;
}

#[test]
fn every_run_recovers_the_writes_of_earlier_runs() {
    for seed in 0..4 {
        let data = new_directory();
        let root = data.path().to_owned();
        let state = Rc::new(RefCell::new((Random(seed), Vec::new(), 0)));
        for _ in 0..8 {
            let (root, state) = (root.clone(), Rc::clone(&state));
            with_executor(async move || {
                let (mut random, mut log, mut term) = state.replace((Random(0), Vec::new(), 0));
                random_run(&root, &mut random, &mut log, &mut term).await;
                state.replace((random, log, term));
            });
        }
    }
}

/// A lease promise still holds after a restart, whatever the new settings are.
#[test]
fn a_start_with_another_lease_promise_waits_for_the_old_one_to_expire() {
    let root = tempfile::tempdir().unwrap();
    let promised = |promise| {
        let mut directory = DataDirectory::open(root.path(), &ALONE, SEGMENT_BYTES).unwrap();
        let began = Instant::now();
        directory.set_lease_promise(promise).unwrap();
        began.elapsed()
    };
    promised(300);
    assert!(promised(200) >= Duration::from_millis(300));
    assert!(promised(0) >= Duration::from_millis(200));
    promised(100);
    let directory = DataDirectory::open(root.path(), &ALONE, SEGMENT_BYTES).unwrap();
    assert_eq!(directory.identity().lease_promise_ms, 100);
}

#[test]
fn a_directory_stays_locked_without_its_lock_file() {
    let root = tempfile::tempdir().unwrap();
    let first = DataDirectory::open(root.path(), &ALONE, SEGMENT_BYTES).unwrap();
    std::fs::remove_file(root.path().join("lock")).unwrap();
    assert!(crate::stays_in_use(root.path()));
    let second = DataDirectory::open(root.path(), &ALONE, SEGMENT_BYTES);
    assert!(matches!(second, Err(crate::StorageError::Locked { .. })));
    drop(first);
    DataDirectory::open(root.path(), &ALONE, SEGMENT_BYTES).unwrap();
}

/// A child of this process holds the lock between its fork and its exec.
#[test]
fn opening_waits_for_a_briefly_held_lock() {
    let root = tempfile::tempdir().unwrap();
    drop(DataDirectory::open(root.path(), &ALONE, SEGMENT_BYTES).unwrap());
    let held = std::fs::File::open(root.path().join("lock")).unwrap();
    rustix::fs::flock(&held, rustix::fs::FlockOperation::NonBlockingLockExclusive).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(held);
        });
        DataDirectory::open(root.path(), &ALONE, SEGMENT_BYTES).unwrap();
    });
}
