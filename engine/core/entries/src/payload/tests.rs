//! Round trips and documented bytes of entry payloads.

use super::*;
use proptest::prelude::*;

fn page() -> impl Strategy<Value = Vec<u8>> {
    (0usize..4096, 0usize..4096, any::<u8>()).prop_map(|(a, b, fill)| {
        let mut page = vec![fill; 4096];
        page[a.min(b)..a.max(b)].fill(0);
        page
    })
}

fn change() -> impl Strategy<Value = DatabaseChange> {
    (
        any::<u64>(),
        any::<u32>(),
        prop::collection::vec(page(), 0..6),
        any::<Option<[u8; DigestStep::BYTES]>>(),
    )
        .prop_map(|(database, page_count, pages, digests)| DatabaseChange {
            digests: digests.map(|bytes| DigestStep::of(&bytes)),
            database: DatabaseId(LogIndex(database)),
            patches: Vec::new(),
            page_count,
            pages: (1..)
                .map(PageNumber)
                .zip(pages.iter().map(|page| Page::from(page.as_slice())))
                .collect(),
        })
}

proptest! {
    #[test]
    fn changes_survive_the_codec(changes in prop::collection::vec(change(), 1..3)) {
        let parts = encode_changes(&changes, PART_BYTES);
        prop_assert_eq!(parts.len(), 1);
        let decoded = decode(&parts[0].1).unwrap();
        let expected: Vec<_> = changes.into_iter().map(Section::Pages).collect();
        prop_assert_eq!(decoded, expected);
    }

    #[test]
    fn chunks_are_decoded_as_chunks(mut changes in prop::collection::vec(change(), 1..3)) {
        for change in &mut changes {
            change.digests = None;
        }
        let decoded = decode(&encode_ahead(&changes)).unwrap();
        let expected: Vec<_> = changes.into_iter().map(Section::PagesAhead).collect();
        prop_assert_eq!(decoded, expected);
    }

    #[test]
    fn a_discard_is_laid_out_as_documented(id in any::<u64>(), cut in 1usize..16) {
        let database = DatabaseId(LogIndex(id));
        let payload = encode_discard(database);
        prop_assert_eq!(&payload[..], [[9, 0, 0, 0, 8, 0, 0, 0], id.to_le_bytes()].concat());
        prop_assert_eq!(decode(&payload).unwrap(), [Section::DiscardAhead(database)]);
        prop_assert!(decode(&payload[..cut]).is_err());
    }

    #[test]
    fn random_bytes_never_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        let _ = decode(&bytes);
    }

    #[test]
    fn a_changed_byte_never_panics(
        change in change(),
        at in any::<prop::sample::Index>(),
        to in any::<u8>(),
    ) {
        let mut bytes = encode_changes(&[change], PART_BYTES)[0].1.to_vec();
        let at = at.index(bytes.len());
        bytes[at] = to;
        let _ = decode(&bytes);
    }
}

#[test]
fn a_long_change_is_a_run_of_parts_that_join_to_it() {
    let page = Page::from([7u8; 4096].as_slice());
    let change = DatabaseChange {
        database: DatabaseId(LogIndex(3)),
        patches: Vec::new(),
        page_count: 600,
        pages: (1..=600).map(|n| (PageNumber(n), page.clone())).collect(),
        digests: None,
    };
    let parts = encode_changes(std::slice::from_ref(&change), PART_BYTES);
    assert_eq!(parts.len(), 3);
    let kinds: Vec<_> = parts.iter().map(|part| part.0).collect();
    assert_eq!(
        kinds,
        [EntryKind::DataPart, EntryKind::DataPart, EntryKind::Data]
    );
    let mut joined = Vec::new();
    for (_, payload) in &parts {
        for section in decode(payload).unwrap() {
            let Section::Pages(part) = section else {
                panic!("only pages were encoded")
            };
            assert_eq!(part.page_count, 600);
            joined.extend(part.pages);
        }
    }
    assert_eq!(joined, change.pages);
}

fn act() -> impl Strategy<Value = DatabaseAct> {
    let id = || (1u64..).prop_map(LogIndex);
    let name = || "[a-zA-Z0-9._-]{1,40}";
    let page_size = (9u32..=16).prop_map(|power| PageSize::new(1 << power).unwrap());
    let replaces = prop::option::of(id().prop_map(DatabaseId));
    let bytes = prop::collection::vec(any::<u8>(), 0..2000).prop_map(Bytes::from);
    prop_oneof![
        (name(), page_size).prop_map(|(name, page_size)| DatabaseAct::Create { name, page_size }),
        id().prop_map(|id| DatabaseAct::Drop {
            database: DatabaseId(id)
        }),
        any::<u64>().prop_map(|file_bytes| DatabaseAct::BeginRestore { file_bytes }),
        (id(), any::<u64>(), bytes).prop_map(|(id, offset, bytes)| {
            let restore = RestoreId(id);
            DatabaseAct::RestoreChunk {
                restore,
                offset,
                bytes,
            }
        }),
        (id(), replaces, name()).prop_map(|(id, replaces, name)| {
            let restore = RestoreId(id);
            DatabaseAct::FinishRestore {
                restore,
                replaces,
                name,
            }
        }),
        id().prop_map(|id| DatabaseAct::AbortRestore {
            restore: RestoreId(id)
        }),
        id().prop_map(|id| DatabaseAct::RequestDigest {
            database: DatabaseId(id)
        }),
        (id(), any::<Option<u64>>()).prop_map(|(id, digest)| DatabaseAct::SetDigest {
            database: DatabaseId(id),
            digest: digest.map(ContentDigest),
        }),
    ]
}

proptest! {
    #[test]
    fn an_act_survives_the_codec_and_a_truncated_one_is_rejected(
        act in act(),
        cut in any::<prop::sample::Index>(),
    ) {
        let payload = encode_act(&act);
        let decoded = decode(&payload).unwrap();
        prop_assert_eq!(decoded, [Section::Act(act)]);
        let cut = 1 + cut.index(payload.len() - 1);
        prop_assert!(decode(&payload[..cut]).is_err());
    }
}

/// If this fails, the format has changed.
#[test]
fn acts_are_laid_out_as_documented() {
    let check = |act: DatabaseAct, expected: &[u8]| {
        assert_eq!(encode_act(&act)[..], *expected, "{act:?}");
    };
    let restore = RestoreId(LogIndex(0x0102));
    let name = || "ab".to_owned();
    check(
        DatabaseAct::Create {
            name: name(),
            page_size: PageSize::DEFAULT,
        },
        &[1, 0, 0, 0, 6, 0, 0, 0, 0, 16, 0, 0, b'a', b'b'],
    );
    check(
        DatabaseAct::Drop {
            database: DatabaseId(LogIndex(9)),
        },
        &[3, 0, 0, 0, 8, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0],
    );
    check(
        DatabaseAct::BeginRestore { file_bytes: 8192 },
        &[4, 0, 0, 0, 8, 0, 0, 0, 0, 32, 0, 0, 0, 0, 0, 0],
    );
    check(
        DatabaseAct::RestoreChunk {
            restore,
            offset: 3,
            bytes: Bytes::from_static(b"xyz"),
        },
        &[
            5, 0, 0, 0, 19, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, b'x', b'y',
            b'z',
        ],
    );
    check(
        DatabaseAct::FinishRestore {
            restore,
            replaces: None,
            name: name(),
        },
        &[
            6, 0, 0, 0, 18, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, b'a', b'b',
        ],
    );
    check(
        DatabaseAct::AbortRestore { restore },
        &[7, 0, 0, 0, 8, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0],
    );
}

/// If this fails, the format has changed.
#[test]
fn digests_are_laid_out_as_documented() {
    let word = |low| [low, 0, 0, 0, 0, 0, 0, 0];
    let header = |tag, bytes| [tag, 0, 0, 0, bytes, 0, 0, 0];
    let database = DatabaseId(LogIndex(9));
    let request = encode_act(&DatabaseAct::RequestDigest { database });
    assert_eq!(request, [header(12, 8), word(9)].concat());
    let set = |digest| encode_act(&DatabaseAct::SetDigest { database, digest });
    assert_eq!(set(None), [header(13, 8), word(9)].concat());
    assert_eq!(
        set(Some(ContentDigest(3))),
        [header(13, 16), word(9), word(3)].concat()
    );
    let change = DatabaseChange {
        database,
        patches: Vec::new(),
        page_count: 2,
        pages: Vec::new(),
        digests: Some(DigestStep::of(&[word(3), word(4)].concat())),
    };
    let expected = [header(11, 32), word(9), word(2), word(3), word(4)].concat();
    assert_eq!(encode_changes(&[change], PART_BYTES)[0].1, expected);
}

#[test]
fn a_one_row_page_fits_one_block_of_the_log() {
    let mut page = vec![0u8; 4096];
    page[..110].fill(1);
    page[3900..].fill(2);
    let change = DatabaseChange {
        database: DatabaseId(LogIndex(1)),
        patches: Vec::new(),
        page_count: 2,
        pages: vec![(PageNumber(2), Page::from(page.as_slice()))],
        digests: None,
    };
    assert!(encode_changes(&[change], PART_BYTES)[0].1.len() < 500);
}

/// Pages 1 and 3 are patches, and page 2 is whole.
fn patched_change() -> DatabaseChange {
    let base = Page::from(&[7; 512][..]);
    let patch = |at: usize| {
        let mut page = base.to_vec();
        page[at] = 8;
        Patch::between(&base, &Page::from(&page[..]))
    };
    DatabaseChange {
        database: DatabaseId(LogIndex(1)),
        page_count: 3,
        pages: vec![(PageNumber(2), Page::from(&[0; 512][..]))],
        patches: vec![(PageNumber(1), patch(16)), (PageNumber(3), patch(511))],
        digests: Some(DigestStep::of(b"-before--after--")),
    }
}

#[test]
fn patches_have_the_documented_bytes_and_survive_the_codec() {
    let change = patched_change();
    let payload = encode_changes(std::slice::from_ref(&change), PART_BYTES)
        .remove(0)
        .1;
    let checksum = change.patches[0].1.checksum().to_le_bytes();
    let header = [1, 0, 0, 0, 2, 0, 0, 0, 20, 0, 0, 0];
    let first = [
        &header[..],
        &checksum,
        &[1, 0, 1, 0, 8],
        &[7; 15],
        &[2, 0, 0, 0, 1],
    ]
    .concat();
    assert_eq!(payload[40..40 + first.len()], first);
    assert!(is_mostly_patches(&payload));
    assert_eq!(decode(&payload), Ok(vec![Section::Pages(change)]));
}

#[test]
fn patches_without_digests_are_rejected() {
    let change = DatabaseChange {
        digests: None,
        ..patched_change()
    };
    let payload = encode_changes(&[change], PART_BYTES).remove(0).1;
    assert_eq!(decode(&payload), Err(PayloadError::BadField("image kind")));
}
