//! Tests of the codec against golden bytes, random manifests and corruption, and of the two copies
//! against crashes.

use proptest::prelude::*;
use ringlite_raft::NodeId;
use ringlite_types::DatabaseId;
use ringlite_vfs::{ContentDigest, PageSize};

use super::*;

fn stamp(sequence: u64) -> Stamp {
    Stamp {
        sequence,
        cluster: 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10,
        incarnation: 0x1112_1314_1516_1718,
    }
}

fn manifest() -> Manifest {
    let base = EntryId {
        index: LogIndex(0x0201),
        term: Term(0x0301),
    };
    let database = |id, name: &str, page_size, applied, target| DatabaseFile {
        id: DatabaseId(LogIndex(id)),
        name: name.to_owned(),
        page_size,
        applied: LogIndex(applied),
        target: LogIndex(target),
        digest: None,
        is_incomplete: false,
    };
    Manifest {
        log: LogStart {
            base,
            segment: 0x0401,
        },
        owed: LogIndex(0x0205),
        installs: true,
        configuration: Configuration::of_voters([0x0601, 0x0602].map(NodeId)).expect("two voters"),
        databases: vec![
            database(0x0501, "main", PageSize::DEFAULT, 0x0210, 0x0220),
            database(0x0502, "köln", PageSize::MAX, 0x0230, 0x0230),
        ],
        writes: SavedWrites::default(),
    }
}

/// A manifest whose table of writes has one writer.
fn with_writes() -> Manifest {
    let table = b"\x02\x06\0\0\0\x01\x06\0\x09WRITER-1\x07\x08\x02";
    Manifest {
        writes: SavedWrites::parse(Bytes::from_static(table)).expect("a table"),
        ..manifest()
    }
}

#[test]
fn the_table_of_writes_round_trips() {
    let bytes = encode(&stamp(1), &with_writes());
    assert_eq!(decode(&bytes), Some((stamp(1), with_writes())));
}

/// The bytes in hexadecimal up to the last non-zero one, and then the number of trailing zeros.
fn golden_line(bytes: &[u8]) -> String {
    let end = bytes
        .iter()
        .rposition(|&byte| byte != 0)
        .map_or(0, |at| at + 1);
    let digits: String = bytes[..end]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("{digits}*{}", bytes.len() - end)
}

/// If this fails, the format has changed and needs a new version.
#[test]
fn the_encoding_matches_the_golden_file() {
    let golden = include_str!("../../testdata/manifest.hex");
    let golden: Vec<&str> = golden
        .lines()
        .filter(|line| !line.starts_with('#'))
        .collect();
    let written = [
        golden_line(&encode(&stamp(0x21), &Manifest::default())),
        golden_line(&encode(&stamp(0x22), &manifest())),
        golden_line(&encode(&stamp(0x23), &with_writes())),
    ];
    assert_eq!(written.as_slice(), golden, "written: {written:#?}");
}

/// If this fails, the format has changed and needs a new version.
#[test]
fn a_digest_follows_the_name_of_its_database() {
    let mut with_digest = manifest();
    with_digest.databases[0].digest = Some(ContentDigest(0x0807_0605_0403_0201));
    let bytes = encode(&stamp(1), &with_digest);
    assert_eq!(u32_at(&bytes, 8), Some(4));
    let record = &bytes[HEADER_BYTES + 32..];
    assert_eq!(
        &record[28..44],
        b"\x04\0\x01\0main\x01\x02\x03\x04\x05\x06\x07\x08"
    );
}

#[test]
fn ten_thousand_databases_fit() {
    let mut large = manifest();
    let one = large.databases[0].clone();
    large.databases = (0..10_000)
        .map(|id| DatabaseFile {
            id: DatabaseId(LogIndex(id)),
            name: format!("database-with-a-name-{id}"),
            ..one.clone()
        })
        .collect();
    let bytes = encode(&stamp(1), &large);
    assert_eq!(decode(&bytes), Some((stamp(1), large)));
}

/// If this fails, the format has changed and needs a new version.
#[test]
fn the_records_of_many_idle_databases_do_not_change_with_their_index() {
    let at = |index| {
        let file = |id| DatabaseFile {
            id: DatabaseId(LogIndex(id)),
            applied: LogIndex(index),
            target: LogIndex(index),
            digest: Some(ContentDigest(id)),
            ..manifest().databases.remove(0)
        };
        let databases = (1..=65).map(file).collect();
        let many = Manifest {
            databases,
            ..manifest()
        };
        let bytes = encode(&stamp(1), &many);
        assert_eq!(u32_at(&bytes, 8), Some(5));
        bytes[HEADER_BYTES + 32..u32_at(&bytes, 12).unwrap() as usize - CRC_BYTES].to_vec()
    };
    let (before, after) = (at(7), at(9));
    let start = [9, 1, u64::MAX, u64::MAX].map(u64::to_le_bytes);
    assert_eq!(after[..32], *start.as_flattened());
    assert_eq!(before[8..], after[8..]);
}

#[test]
fn any_bit_flip_or_truncation_is_detected() {
    let bytes = encode(&stamp(5), &manifest());
    let record_bytes = u32_at(&bytes, 12).unwrap() as usize;
    for at in 0..record_bytes {
        for bit in 0..8 {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 1 << bit;
            assert_eq!(decode(&corrupt), None, "bit {bit} of byte {at}");
        }
    }
    for end in 0..record_bytes {
        assert_eq!(decode(&bytes[..end]), None, "truncated to {end} bytes");
    }
    assert!(decode(&bytes[..record_bytes]).is_some());
}

#[test]
fn invalid_fields_are_rejected_despite_a_valid_checksum() {
    let check = |change: fn(&mut Vec<u8>)| {
        let mut bytes = encode(&stamp(5), &manifest());
        let record_bytes = u32_at(&bytes, 12).unwrap() as usize;
        bytes.truncate(record_bytes - CRC_BYTES);
        change(&mut bytes);
        let record_bytes = (bytes.len() + CRC_BYTES) as u32;
        bytes[12..16].copy_from_slice(&record_bytes.to_le_bytes());
        let crc = crc32fast::hash(&bytes);
        bytes.extend(crc.to_le_bytes());
        decode(&bytes)
    };
    // The offset of the first database, after a configuration of two voters.
    const FIRST: usize = HEADER_BYTES + 32;
    assert!(check(|_| ()).is_some());
    assert_eq!(check(|bytes| bytes[8] = 1), None, "version");
    assert_eq!(check(|bytes| bytes[72] = 1), None, "count too low");
    assert_eq!(check(|bytes| bytes[72] = 3), None, "count too high");
    assert_eq!(check(|bytes| bytes[75] = 0xff), None, "huge count");
    assert_eq!(check(|bytes| bytes[76] = 1), None, "configuration length");
    assert_eq!(
        check(|bytes| bytes[79] = 0xff),
        None,
        "configuration length"
    );
    assert_eq!(check(|bytes| bytes[88] = 2), None, "invalid boolean");
    assert_eq!(check(|bytes| bytes[89] = 1), None, "zeros");
    assert_eq!(check(|bytes| bytes[FIRST - 4] = 9), None, "role");
    assert_eq!(check(|bytes| bytes[FIRST + 16] = 0), None, "target");
    assert_eq!(check(|bytes| bytes[FIRST + 24] = 1), None, "page size");
    assert_eq!(check(|bytes| bytes[FIRST + 28] = 0xff), None, "name length");
    assert_eq!(check(|bytes| bytes[FIRST + 30] = 2), None, "digest flag");
    assert_eq!(check(|bytes| bytes[FIRST + 32] = 0xff), None, "UTF-8");
    assert_eq!(check(|bytes| bytes.push(0)), None, "too long");
}

#[test]
fn the_newer_valid_copy_is_chosen_and_the_other_is_rewritten() {
    let shard = tempfile::tempdir().unwrap();
    let [a, b] = paths_in(shard.path());
    let old = encode(&stamp(5), &Manifest::default());
    let new = encode(&stamp(6), &manifest());
    let torn = {
        let mut torn = old.clone();
        torn[..64].copy_from_slice(&new[..64]);
        torn
    };
    // The state after a crash at each step of a save, and after corruption of either copy.
    for (at_a, at_b, expected) in [
        (Some(&old), Some(&old), &old),
        (Some(&torn), Some(&old), &old),
        (Some(&new), Some(&old), &new),
        (Some(&new), Some(&torn), &new),
        (Some(&new), Some(&new), &new),
        (Some(&old), Some(&new), &new),
        (Some(&torn), Some(&new), &new),
        (None, Some(&new), &new),
        (Some(&new), None, &new),
    ] {
        for (path, content) in [(&a, at_a), (&b, at_b)] {
            match content {
                Some(content) => std::fs::write(path, content).unwrap(),
                None => std::fs::remove_file(path).unwrap(),
            }
        }
        assert_eq!(
            load(shard.path(), |_| true).unwrap(),
            decode(expected).unwrap()
        );
        for path in [&a, &b] {
            assert_eq!(decode(&std::fs::read(path).unwrap()), decode(expected));
        }
    }
}

#[test]
fn two_corrupt_copies_are_rejected() {
    let shard = tempfile::tempdir().unwrap();
    let error = load(shard.path(), |_| true).unwrap_err().to_string();
    assert!(error.contains("both copies of"), "{error}");
    create(shard.path(), &stamp(1)).unwrap();
    for path in paths_in(shard.path()) {
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[20] ^= 1;
        std::fs::write(&path, bytes).unwrap();
    }
    let error = load(shard.path(), |_| true).unwrap_err().to_string();
    assert!(error.contains("must not start"), "{error}");
}

fn any_manifest() -> impl Strategy<Value = Manifest> {
    let database = (
        any::<u64>(),
        ".{0,40}",
        9..=16u32,
        any::<(u64, u64, Option<u64>)>(),
    )
        .prop_map(|(id, name, page_size, (one, other, digest))| DatabaseFile {
            id: DatabaseId(LogIndex(id)),
            name,
            page_size: PageSize::new(1 << page_size).expect("a page size"),
            applied: LogIndex(one.min(other)),
            target: LogIndex(if other % 2 == 0 {
                one.min(other)
            } else {
                one.max(other)
            }),
            digest: digest.map(ContentDigest),
            is_incomplete: one % 3 == 0,
        });
    let databases = prop::collection::vec(database, 0..100);
    let fixed = any::<(u64, u64, u64, u64, bool)>();
    (fixed, 0..8u64, databases).prop_map(|(fixed, voters, databases)| {
        let (index, term, segment, owed, installs) = fixed;
        let base = EntryId {
            index: LogIndex(index),
            term: Term(term),
        };
        Manifest {
            log: LogStart { base, segment },
            owed: LogIndex(owed),
            installs,
            configuration: Configuration::of_voters((0..voters).map(NodeId)).expect("voters"),
            databases,
            writes: SavedWrites::default(),
        }
    })
}

proptest! {
    #[test]
    fn manifests_round_trip(manifest in any_manifest(), sequence: u64) {
        let bytes = encode(&stamp(sequence), &manifest);
        prop_assert!(bytes.len().is_multiple_of(BLOCK_BYTES));
        prop_assert_eq!(decode(&bytes), Some((stamp(sequence), manifest)));
    }

    #[test]
    fn the_remains_of_an_older_longer_manifest_are_ignored(
        short in any_manifest(), long in any_manifest(),
    ) {
        let (short_bytes, mut file) = (encode(&stamp(2), &short), encode(&stamp(1), &long));
        file.resize(file.len().max(short_bytes.len()), 0);
        file[..short_bytes.len()].copy_from_slice(&short_bytes);
        prop_assert_eq!(decode(&file), Some((stamp(2), short)));
    }

    #[test]
    fn random_bytes_are_rejected_without_a_panic(
        mut bytes in prop::collection::vec(any::<u8>(), 0..400), has_header: bool,
    ) {
        if has_header && bytes.len() >= HEADER_BYTES {
            let length = bytes.len() as u32;
            bytes[..8].copy_from_slice(&MAGIC);
            bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
            bytes[12..16].copy_from_slice(&length.to_le_bytes());
        }
        prop_assert_eq!(decode(&bytes), None);
    }
}

/// Runs the fuzz target on variations of a valid manifest.
#[test]
fn a_corrupt_manifest_with_a_valid_checksum_round_trips_or_is_rejected() {
    let good = encode(&stamp(1), &manifest());
    for at in 0..good.len().min(400) {
        for bit in 0..8 {
            let mut bytes = good[..400].to_vec();
            bytes[at] ^= 1 << bit;
            for end in [HEADER_BYTES, 200, 400] {
                fuzz(&bytes[..end]);
            }
        }
    }
}
