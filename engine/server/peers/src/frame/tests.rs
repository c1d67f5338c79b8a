//! Tests of the frames against golden bytes, corruption and random input.

use futures_lite::future::block_on;
use proptest::prelude::*;
use ringlite_raft::NodeId;
use ringlite_vfs::ContentDigest;

use super::*;

fn database(id: u64, name: &str, page_size: u32) -> DatabaseFile {
    DatabaseFile {
        id: DatabaseId(LogIndex(id)),
        name: name.to_owned(),
        page_size: PageSize::new(page_size).unwrap(),
        applied: LogIndex(0x0701),
        target: LogIndex(0x0702),
        digest: None,
        is_incomplete: false,
    }
}

fn head() -> SnapshotHead {
    SnapshotHead {
        id: SnapshotId {
            term: Term(0x0301),
            serial: 0x0401,
        },
        base: EntryId {
            index: LogIndex(0x0201),
            term: Term(0x0202),
        },
        configuration: Configuration::of_voters([1, 2, 3].map(NodeId)).unwrap(),
        databases: vec![database(5, "main", 4096), database(9, "bank.db", 65536)],
        writes: SavedWrites::default(),
        bytes: 0,
        overwrites: false,
    }
}

#[test]
fn a_head_ends_with_the_table_of_writes() {
    let table = Bytes::from_static(&[2, 6, 0, 0, 0, 0]);
    let writes = SavedWrites::parse(table.clone()).unwrap();
    let (mut plain, mut full) = (Vec::new(), Vec::new());
    put_head(&mut plain, &head());
    let head = SnapshotHead { writes, ..head() };
    put_head(&mut full, &head);
    assert_eq!(full, [&plain[..], &table].concat());
    assert_eq!(take_head(&mut full.clone().into()), Some(head));
    full.pop();
    assert_eq!(take_head(&mut full.into()), None);
}

#[test]
fn a_head_keeps_the_digests_of_its_databases() {
    let mut head = head();
    head.databases[0].digest = Some(ContentDigest(7));
    let offer = Frame::Offer(head);
    assert_eq!(read(&offer.encode()).unwrap(), offer);
}

fn frames() -> Vec<Frame> {
    let position = Position {
        file: 1,
        offset: 0x0502,
    };
    vec![
        Frame::Offer(head()),
        Frame::FileEnd { file: 1, bytes: 9 },
        Frame::FileGone { file: 2 },
        Frame::End {
            targets: vec![LogIndex(0x0801), LogIndex(0x0802)],
        },
        Frame::Received { bytes: 0x0901 },
        Frame::Done,
        Frame::Refused {
            reason: "no".into(),
        },
        Frame::AskPages {
            database: DatabaseId(LogIndex(0x0a01)),
            index_min: LogIndex(0x0a02),
            numbers: vec![PageNumber(0x0a03), PageNumber(0x0a04)],
        },
        Frame::Pages {
            applied: LogIndex(0x0b01),
            page_size: PageSize::MIN,
            pages: vec![(PageNumber(0x0b02), Bytes::from_static(&[0x0b; 512]))],
        },
        Frame::Compare(position),
        Frame::Hashes {
            at: position,
            is_last: true,
            hashes: vec![delta::hash(b"abc"), [0x0d; 16]],
        },
        Frame::Delta(golden_delta()),
        Frame::AskChecksums {
            database: DatabaseId(LogIndex(0x0f01)),
            index_min: LogIndex(0x0f02),
            first: 0x0f03,
        },
        Frame::Checksums {
            applied: LogIndex(0x1001),
            page_count: 0x1002,
            checksums: vec![0x1003, 0x1004],
        },
        Frame::Offer(overwriting_head()),
        Frame::NoSpace,
    ]
}

fn overwriting_head() -> SnapshotHead {
    let omitted = DatabaseFile {
        digest: Some(ContentDigest(0x1102)),
        is_incomplete: true,
        ..database(5, "main", 4096)
    };
    SnapshotHead {
        databases: vec![omitted],
        bytes: 0x1101,
        overwrites: true,
        ..head()
    }
}

/// With blocks of 4 bytes: a reused one, then "bytes" as an LZ4 block.
fn golden_delta() -> Delta {
    Delta {
        at: Position {
            file: 1,
            offset: 0x0e01,
        },
        bytes: 9,
        reused: 1,
        is_compressed: true,
        literals: Bytes::from_static(b"\x50bytes"),
    }
}

fn read(mut bytes: &[u8]) -> std::io::Result<Frame> {
    let frame = block_on(Frame::read(&mut bytes))?;
    assert!(bytes.is_empty(), "a frame is read to its end");
    Ok(frame)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// If this fails, the format has changed and needs a new version.
#[test]
fn the_encoding_matches_the_golden_file() {
    let golden = include_str!("../../testdata/snapshot_frames.hex");
    let golden: Vec<&str> = golden
        .lines()
        .filter(|line| !line.starts_with('#'))
        .collect();
    let written: Vec<String> = frames().iter().map(|frame| hex(&frame.encode())).collect();
    assert_eq!(written, golden, "written: {written:#?}");
}

#[test]
fn frames_round_trip() {
    for frame in frames() {
        assert_eq!(read(&frame.encode()).unwrap(), frame);
    }
}

#[test]
fn a_delta_expands_only_if_its_parts_add_up() {
    let expand = |change: fn(&mut Delta)| {
        let mut delta = golden_delta();
        change(&mut delta);
        delta.expand(4, |at| (at.offset == 0x0e01).then_some(&b"own "[..]))
    };
    assert_eq!(expand(|_| ()).unwrap(), b"own bytes");
    let invalid: [fn(&mut Delta); 7] = [
        |delta| delta.bytes = 8,
        |delta| delta.bytes = 10,
        |delta| delta.reused = 2,
        |delta| delta.reused = 9,
        |delta| delta.is_compressed = false,
        |delta| delta.literals.truncate(3),
        |delta| (delta.bytes, delta.is_compressed, delta.literals) = (3, false, Bytes::new()),
    ];
    for (number, change) in invalid.into_iter().enumerate() {
        assert_eq!(expand(change), Err(FrameError::Content), "change {number}");
    }
    let bytes = CHUNK_BYTES_MAX as u32 + 1;
    let too_long = Frame::Delta(Delta {
        bytes,
        ..golden_delta()
    });
    assert!(read(&too_long.encode()).is_err());
}

#[test]
fn every_flipped_bit_and_truncation_is_detected() {
    for frame in frames() {
        let bytes = frame.encode();
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut corrupt = bytes.clone();
                corrupt[at] ^= 1 << bit;
                let mut rest = corrupt.as_slice();
                assert!(
                    block_on(Frame::read(&mut rest)).is_err(),
                    "bit {bit} of byte {at} of {frame:?}"
                );
            }
            assert!(
                read(&bytes[..at]).is_err(),
                "truncated to {at} bytes: {frame:?}"
            );
        }
    }
}

/// These heads can be encoded, but must not be trusted.
#[test]
fn heads_that_cannot_be_installed_are_rejected() {
    let check = |change: fn(&mut SnapshotHead)| {
        let mut head = head();
        change(&mut head);
        read(&Frame::Offer(head).encode()).is_ok()
    };
    assert!(check(|_| ()));
    assert!(check(|head| head.databases.clear()));
    let invalid: [fn(&mut SnapshotHead); 12] = [
        |head| head.databases[1].name = "main".into(),
        |head| head.databases[1].name = "../main".into(),
        |head| head.databases[1].name = ".".into(),
        |head| head.databases[1].name = String::new(),
        |head| head.databases[1].id = head.databases[0].id,
        |head| head.databases.reverse(),
        |head| head.databases[0].target = LogIndex(0x0700),
        |head| head.databases[0].target = LogIndex(u64::MAX),
        |head| head.configuration = Configuration::default(),
        |head| head.base = EntryId::default(),
        |head| head.base.term = Term(0x0302),
        |head| head.id.term = Term(u64::MAX),
    ];
    for (number, change) in invalid.into_iter().enumerate() {
        assert!(!check(change), "change {number}");
    }
}

proptest! {
    #[test]
    fn random_bodies_never_panic(
        type_byte in 0..18u8, body in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        let mut bytes = begin(type_byte);
        bytes.extend(body);
        finish(&mut bytes);
        if let Ok(frame) = read(&bytes)
            && !matches!(frame, Frame::Refused { .. })
        {
            prop_assert_eq!(frame.encode(), bytes);
        }
    }

    #[test]
    fn random_deltas_expand_to_their_length_or_fail(
        bytes in 1..40_u32, reused in 0..64_u32, is_compressed: bool,
        literals in prop::collection::vec(any::<u8>(), 0..20),
    ) {
        let at = Position::default();
        let delta = Delta { at, bytes, reused, is_compressed, literals: literals.into() };
        if let Ok(chunk) = delta.expand(4, |_| Some(&b"own "[..])) {
            prop_assert_eq!(chunk.len(), bytes as usize);
        }
        let frame = Frame::Delta(delta);
        prop_assert_eq!(read(&frame.encode()).unwrap(), frame);
    }

    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let mut rest = bytes.as_slice();
        let _ = block_on(Frame::read(&mut rest));
    }
}
