//! Compressed records: when they are written, and that they are read back.

use ringlite_raft::{
    Configuration, FormatLevel, Member, MemberRole, PendingRecord, RecordVersion, record_bytes,
};

use super::*;
use crate::hard_state;
use crate::writer::compression::Compressor;

/// Two uncompressed records of this size do not fit into one segment.
const LARGE: usize = 40_000;

fn configuration(index: u64, term: u64, level: FormatLevel) -> Entry {
    let member = Member {
        id: NodeId(1),
        role: MemberRole::Voter,
        context: Bytes::new(),
    };
    let configuration = Configuration::new(vec![member]).unwrap();
    Entry {
        kind: EntryKind::Configuration,
        payload: configuration.with_format_level(level).encode(),
        ..entry(index, term, 0)
    }
}

async fn append(run: &mut Run, truncate_from: Option<u64>, entry: Entry, commit: u64) {
    let (io, from) = (run.issue(), truncate_from.map(LogIndex));
    run.writer.append(io, from, vec![entry], LogIndex(commit));
    run.wait_durable().await;
}

fn versions(root: &Path) -> [RecordVersion; 2] {
    hard_state::copies(&root.join("shard-0")).map(|copy| copy.unwrap().version)
}

/// The indexes of the compressed records, after checking that each segment has one version.
fn compressed(root: &Path) -> Vec<u64> {
    let directory = DataDirectory::open(root, &ALONE, SEGMENT_BYTES).unwrap();
    let recovered = directory.recover(true).unwrap();
    let mut indexes = Vec::new();
    for record in &recovered.log().records {
        let segment = std::fs::read(directory.shard().segment(record.segment)).unwrap();
        assert_eq!(segment[8], segment[record.offset as usize + 8]);
        if record.payload_bytes < record.entry_bytes {
            indexes.push(record.index.0);
        }
    }
    indexes
}

#[test]
fn compression_starts_in_the_segment_after_the_format_level_is_committed() {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        let level = FormatLevel::COMPRESSION;
        append(&mut run, None, configuration(1, 1, FormatLevel(4)), 0).await;
        append(&mut run, None, configuration(2, 1, level), 1).await;
        append(&mut run, None, entry(3, 1, LARGE), 1).await;
        assert_eq!(versions(&root), [RecordVersion::V2; 2], "not committed");
        append(&mut run, Some(2), entry(2, 2, LARGE), 2).await;
        assert_eq!(versions(&root), [RecordVersion::V2; 2], "truncated");
        append(&mut run, None, configuration(3, 2, level), 3).await;
        assert_eq!(versions(&root), [RecordVersion::V3; 2]);
        // Entry 4 ends the old segment, and entry 5 was encoded before the next one began.
        for (index, bytes) in [(4, 100), (5, LARGE), (6, LARGE), (7, 20_000), (8, LARGE)] {
            append(&mut run, None, entry(index, 2, bytes), index - 1).await;
        }
    });
    assert_eq!(compressed(data.path()), [6, 8]);
}

#[test]
fn compressed_records_are_read_and_recovered() {
    const SIZES: [usize; 5] = [LARGE, 4_200, 900_000, LARGE, 0];
    let data = new_directory();
    let mut log = vec![configuration(1, 1, FormatLevel::COMPRESSION)];
    log.extend(
        (2..)
            .zip(SIZES)
            .map(|(index, bytes)| entry(index, 1, bytes)),
    );
    for (from, to) in [(0, 1), (1, 6), (6, 6)] {
        let (root, log) = (data.path().to_owned(), log.clone());
        with_executor(async move || {
            let (mut run, _directory) = Run::begin_with(&root, 1 << 20).await;
            assert!(run.found == log[..from]);
            for entry in &log[from..to] {
                append(&mut run, None, entry.clone(), entry.index.0).await;
            }
            let read = |bytes_max| run.log.read(LogIndex(1), LogIndex(to as u64), bytes_max);
            assert!(read(usize::MAX).await.unwrap() == log[..to]);
            // The limit applies to the decompressed size.
            assert_eq!(read(100_000).await.unwrap().len(), to.min(4));
        });
    }
    assert_eq!(compressed(data.path()), [2, 4, 5]);
}

#[test]
fn incompressible_data_is_followed_by_a_pause() {
    with_executor(async || {
        let mut random = Random(1);
        let noise = Entry {
            payload: (0..LARGE).map(|_| random.below(256) as u8).collect(),
            ..entry(1, 1, 0)
        };
        let mut compressor = Compressor::default();
        let mut shrinks = async |entry: &Entry| {
            let records = vec![PendingRecord::from(entry.clone())];
            compressor.compress(records).await[0].bytes() < record_bytes(LARGE)
        };
        // Attempts fail at the records 1, 3 and 6, and the last one skips four.
        for _ in 0..6 {
            assert!(!shrinks(&noise).await);
        }
        for expected in [false, false, false, false, true, true] {
            assert_eq!(shrinks(&entry(1, 1, LARGE)).await, expected);
        }
    });
}
