//! Directories that these tests encode. `tests/libdqlite` reads those of dqlite's own library.

use std::io::Write as _;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringlite_raft::MemberRole;

use super::*;
use crate::fields::checksum;
use crate::segment::{COMMAND, CONFIGURATION};

const PAGE_BYTES: usize = 512;
const SNAPSHOT: &str = "snapshot-2-5-99";

fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// Page 1 of a database with `count` pages.
fn header(count: u32) -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES];
    page[16..18].copy_from_slice(&(PAGE_BYTES as u16).to_be_bytes());
    page[28..32].copy_from_slice(&count.to_be_bytes());
    page
}

fn page(fill: u8) -> Vec<u8> {
    vec![fill; PAGE_BYTES]
}

fn configuration() -> Vec<u8> {
    let members = [&words(&[2, 9])[..], b"a:1\0\x01", &words(&[3]), b"b\0\0"];
    [&[1][..], &members.concat()].concat()
}

fn frames(is_commit: bool, pages: &[(u64, Vec<u8>)]) -> Vec<u8> {
    let sizes = pages.len() as u64 | (PAGE_BYTES as u64) << 32;
    let name = u64::from_le_bytes(*b"db\0\0\0\0\0\0");
    let mut command = words(&[0x0201, name, 0, u64::from(is_commit) << 32, sizes]);
    command.extend(pages.iter().flat_map(|(number, _)| number.to_le_bytes()));
    command.extend(pages.iter().flat_map(|(_, page)| page));
    command
}

fn batch(kind: u8, mut payload: Vec<u8>) -> Vec<u8> {
    let headers = words(&[1, 2, u64::from(kind) | (payload.len() as u64) << 32]);
    payload.resize(payload.len().next_multiple_of(8), 0);
    let checksums = [checksum(&headers), checksum(&payload)].map(u32::to_le_bytes);
    [checksums.concat(), headers, payload].concat()
}

fn commit(pages: &[(u64, Vec<u8>)]) -> Vec<u8> {
    batch(COMMAND, frames(true, pages))
}

fn segment(batches: &[Vec<u8>]) -> Vec<u8> {
    [words(&[FORMAT]), batches.concat()].concat()
}

/// A database whose file has the pages 1 and 2, and whose WAL adds page 3.
fn snapshot() -> Vec<u8> {
    let mut wal = vec![0; 32];
    wal[8..12].copy_from_slice(&(PAGE_BYTES as u32).to_be_bytes());
    for (number, page) in [(1_u32, header(3)), (3, page(3))] {
        wal.extend([&number.to_be_bytes()[..], &[0; 20], &page].concat());
    }
    let name = u64::from_le_bytes(*b"db\0\0\0\0\0\0");
    let sizes = words(&[FORMAT, 1, name, 2 * PAGE_BYTES as u64, wal.len() as u64]);
    [sizes, header(2), page(2), wal].concat()
}

/// A snapshot up to entry 5, a closed segment up to entry 6, and an open one with 7 and 8.
fn files() -> Vec<(String, Vec<u8>)> {
    let rest = [words(&[1, configuration().len() as u64]), configuration()].concat();
    let meta = [words(&[FORMAT, checksum(&rest).into()]), rest].concat();
    let closed = segment(&[commit(&[(3, page(0xee))]), commit(&[(2, page(6))])]);
    let grown = commit(&[(1, header(4)), (4, page(7))]);
    let open = segment(&[grown, commit(&[(4, page(8))]), vec![0; 4096]]);
    let files = [
        ("metadata1".to_owned(), words(&[FORMAT, 1, 2, 0])),
        (SNAPSHOT.to_owned(), snapshot()),
        (format!("{SNAPSHOT}.meta"), meta),
        (format!("{:016}-{:016}", 5, 6), closed),
        ("open-9".to_owned(), open),
        ("open-10".to_owned(), vec![0; 4096]),
    ];
    files.into()
}

fn read_files(files: &[(String, Vec<u8>)]) -> Result<Contents, Error> {
    let directory = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        std::fs::write(directory.path().join(name), bytes).unwrap();
    }
    read(directory.path())
}

fn bytes_of(contents: &Contents) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    contents.databases["db"].write_to(file.as_file()).unwrap();
    std::fs::read(file).unwrap()
}

#[test]
fn the_checksum_is_not_that_of_zlib() {
    assert_eq!(checksum(b"123456789"), 0x89a1_897f);
}

#[test]
fn the_log_continues_a_plain_or_compressed_snapshot() {
    let mut files = files();
    let contents = read_files(&files).unwrap();
    assert_eq!(contents.last, entry_id(2, 8));
    assert!(bytes_of(&contents) == [header(4), page(6), page(3), page(8)].concat());
    let members = contents.members.iter();
    let members: Vec<_> = members.map(|it| (it.id, &*it.address, it.role)).collect();
    assert_eq!(
        members,
        [(9, "a:1", MemberRole::Voter), (3, "b", MemberRole::Standby)]
    );
    let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
    encoder.write_all(&snapshot()).unwrap();
    files[1].1 = encoder.finish().unwrap();
    assert_eq!(read_files(&files).unwrap(), contents);
}

#[test]
fn transactions_can_be_split_undone_and_shrink_or_delete_a_database() {
    let part = |fill| batch(COMMAND, frames(false, &[(2, page(fill))]));
    let mut batches = vec![
        batch(CONFIGURATION, configuration()),
        part(1),
        commit(&[(1, header(3)), (3, page(3))]),
        part(2),
        batch(COMMAND, words(&[0x0301, 0])),
        commit(&[(1, header(2))]),
        part(4),
    ];
    let read = |batches: &[Vec<u8>]| read_files(&[("open-1".into(), segment(batches))]).unwrap();
    assert!(bytes_of(&read(&batches)) == [header(2), page(1)].concat());
    batches.push(commit(&[(1, header(0))]));
    assert!(read(&batches).databases.is_empty());
}

#[test]
fn only_the_last_batch_of_the_log_may_be_incomplete() {
    let flipped = |file: usize, at: usize| {
        let mut files = files();
        files[file].1[at] ^= 1;
        files
    };
    let mut torn = flipped(4, 1_500);
    assert_eq!(read_files(&torn).unwrap().last, entry_id(2, 7));
    torn[5].1 = segment(&[commit(&[(2, page(9))])]);
    let without = |file: usize| {
        let mut files = files();
        files.remove(file);
        files
    };
    let mut outdated = files();
    outdated[3].0 = format!("{:016}-{:016}", 1, 2);
    for (files, problem) in [
        (outdated, "end before its snapshot"),
        (torn, "follows a segment"),
        (flipped(4, 500), "byte 8 is unreadable"),
        (flipped(3, 1_000), "checksum mismatch"),
        (flipped(2, 40), "checksum mismatch"),
        (flipped(0, 1), "its format is 257"),
        (without(1), "needs entry 1"),
        (without(2), "needs entry 1"),
        (files()[4..].to_vec(), "no list of members"),
        (
            vec![("info.yaml".into(), Vec::new())],
            "not a data directory",
        ),
    ] {
        let error = read_files(&files).unwrap_err().to_string();
        assert!(error.contains(problem), "{problem}: {error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
    #[test]
    fn changed_and_truncated_input_never_panics(
        input in 0..8_usize,
        changes in prop::collection::vec((0..120_usize, any::<u8>()), 0..4),
        length in 0..3_000_usize,
    ) {
        let mut inputs: Vec<_> = files().into_iter().map(|(_, bytes)| bytes).collect();
        inputs.extend([configuration(), frames(true, &[(1, header(1))])]);
        let bytes = &mut inputs[input];
        for (at, byte) in changes {
            let at = at % bytes.len();
            bytes[at] = byte;
        }
        fuzz(bytes);
        fuzz(&bytes[..length.min(bytes.len())]);
    }
}
