//! Transfers between a [`Departure`] and an [`Arrival`], with real files and without a network.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proptest::prelude::*;
use ringlite_entries::{DatabaseFile, SnapshotHead, SnapshotId};
use ringlite_log::{Position, StagingArea};
use ringlite_raft::{Configuration, EntryId, LogIndex, NodeId, Term};
use ringlite_types::DatabaseId;
use ringlite_vfs::PageSize;

use super::*;

const PAGE_BYTES: usize = 512;

fn head() -> SnapshotHead {
    let (index, term) = (LogIndex(9), Term(1));
    SnapshotHead {
        id: SnapshotId { term, serial: 1 },
        base: EntryId { index, term },
        configuration: Configuration::of_voters([NodeId(1)]).unwrap(),
        databases: vec![DatabaseFile {
            id: DatabaseId(LogIndex(1)),
            name: "app".into(),
            page_size: PageSize::new(PAGE_BYTES as u32).unwrap(),
            applied: index,
            target: index,
            digest: None,
            is_incomplete: false,
        }],
        writes: ringlite_entries::writes::SavedWrites::default(),
        bytes: 0,
        overwrites: false,
    }
}

/// An incompressible page for each seed.
fn pages(seeds: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let word = |seed, at: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), seed);
    let words = seeds
        .into_iter()
        .flat_map(|seed| (0..PAGE_BYTES as u64 / 8).map(move |at| word(seed, at)));
    words.flat_map(u64::to_le_bytes).collect()
}

/// A member's shard directory.
struct Member(tempfile::TempDir);

impl Member {
    fn with(pages: &[u8]) -> Self {
        let member = Self(tempfile::tempdir().unwrap());
        std::fs::create_dir(member.0.path().join("databases")).unwrap();
        std::fs::write(member.file(), pages).unwrap();
        member
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("databases/app")
    }

    fn begin(&self, blocks_ahead: usize) -> (Arrival, Vec<Frame>) {
        Arrival::begin(&StagingArea::in_shard(self.0.path()), head(), blocks_ahead).unwrap()
    }

    fn staged(&self) -> [Vec<u8>; 2] {
        let path = |suffix| format!("snapshot/0000000000000001.db{suffix}");
        ["", ".sum"].map(|suffix| std::fs::read(self.0.path().join(path(suffix))).unwrap())
    }

    /// Receives `files` on one connection, which breaks after `frames_max` frames. `meanwhile` gets
    /// the member's file before each frame. Returns the bytes that the leader sent.
    fn receive(
        &self,
        files: &[Vec<u8>; 2],
        blocks_ahead: usize,
        frames_max: usize,
        meanwhile: impl Fn(&Path),
    ) -> usize {
        let (head, now) = (head(), Duration::ZERO);
        let (mut arrival, frames) = self.begin(blocks_ahead);
        let mut to_leader = VecDeque::from(frames);
        let mut departure = Departure::begin(&to_leader.pop_front().unwrap()).unwrap();
        let (mut sent_bytes, mut frames) = (0, 0);
        while let Some(file) = files.get(departure.position().file as usize)
            && frames < frames_max
        {
            let Some(slice) = departure.next_slice(&head, now) else {
                let frame = to_leader.pop_front().expect("both ends wait");
                let frame = Frame::from_bytes(&frame.encode()).unwrap();
                departure.take(&head, &frame, now).unwrap();
                continue;
            };
            let rest = &file[slice.at.offset as usize..];
            let (frame, file_bytes) =
                slice.encode(rest[..slice.bytes.min(rest.len())].to_vec(), None);
            let bytes = frame.encode();
            match file_bytes {
                0 => departure.file_sent(),
                _ => departure.chunk_sent(file_bytes, bytes.len(), now),
            }
            (sent_bytes, frames) = (sent_bytes + bytes.len(), frames + 1);
            meanwhile(&self.file());
            match arrival.take(Frame::from_bytes(&bytes).unwrap()).unwrap() {
                Progress::Responds(frames) => to_leader.extend(frames),
                Progress::Complete(_) => panic!("the end was not sent"),
            }
        }
        arrival.save().unwrap();
        sent_bytes
    }

    /// Receives a database completely, and returns the bytes that the leader sent.
    fn receive_all(&self, pages: Vec<u8>, meanwhile: impl Fn(&Path)) -> usize {
        let files = [pages, b"sums".to_vec()];
        let sent_bytes = self.receive(&files, BLOCKS_AHEAD_MAX, usize::MAX, meanwhile);
        assert!(self.staged() == files);
        sent_bytes
    }
}

#[test]
fn only_different_pages_are_sent() {
    let mut own = pages(0..3_000);
    for page in [0, 31, 32, 1_500, 2_999] {
        own[(page + 1) * PAGE_BYTES - 1] ^= 1;
    }
    let sent_bytes = Member::with(&own).receive_all(pages(0..3_001), |_| ());
    let frames_bytes = 100 * 40;
    assert!(sent_bytes < 6 * PAGE_BYTES + frames_bytes, "{sent_bytes}");
}

#[test]
fn a_member_without_the_file_gets_it_compressed() {
    let member = Member::with(&[]);
    std::fs::remove_file(member.file()).unwrap();
    let sent_bytes = member.receive_all(vec![7; 1 << 20], |_| ());
    assert!(sent_bytes < 1 << 15, "{sent_bytes}");
}

#[test]
fn an_unreadable_file_is_sent_in_full() {
    let member = Member::with(&[]);
    std::fs::remove_file(member.file()).unwrap();
    std::fs::create_dir(member.file()).unwrap();
    member.receive_all(pages(0..100), |_| ());
}

#[test]
fn a_change_to_the_members_file_after_hashing_is_not_staged() {
    let overwrite = |file: &Path| std::fs::write(file, pages(500..600)).unwrap();
    let sent_bytes = Member::with(&pages(0..100)).receive_all(pages(0..100), overwrite);
    assert!(sent_bytes < PAGE_BYTES, "{sent_bytes}");
}

#[test]
fn hashes_out_of_order_or_beyond_the_limit_are_rejected() {
    let take = |departure: &mut Departure, file, block: usize| {
        let offset = (block * PAGE_BYTES) as u64;
        let frame = Frame::Hashes {
            at: Position { file, offset },
            is_last: false,
            hashes: vec![[0; 16]],
        };
        departure.take(&head(), &frame, Duration::ZERO).is_ok()
    };
    let mut departure = Departure::begin(&Frame::Compare(Position::default())).unwrap();
    assert!(!take(&mut departure, 0, 1) && !take(&mut departure, 1, 0));
    assert!((0..BLOCKS_AHEAD_MAX).all(|block| take(&mut departure, 0, block)));
    assert!(!take(&mut departure, 0, 0) && !take(&mut departure, 0, BLOCKS_AHEAD_MAX));
}

/// Few different pages, so that many are equal, and a length that need not be a multiple of one.
fn any_file() -> impl Strategy<Value = Vec<u8>> {
    let tail = prop::sample::select(vec![0, 0, 4, 300]);
    (prop::collection::vec(0..3_u64, 0..90), tail)
        .prop_map(|(seeds, tail)| [pages(seeds), vec![1; tail]].concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn the_leaders_files_are_staged_whatever_the_member_has(
        files in [any_file(), any_file()],
        own in [any_file(), any_file()],
        connections in [
            (1..50_usize, 0..8_usize),
            (1..50_usize, usize::MAX - 1..usize::MAX),
        ],
    ) {
        let member = Member::with(&own[0]);
        std::fs::write(member.file().with_extension("sum"), &own[1]).unwrap();
        for (blocks_ahead, frames_max) in connections {
            member.receive(&files, blocks_ahead, frames_max, |_| ());
        }
        prop_assert!(member.staged() == files);
    }
}
