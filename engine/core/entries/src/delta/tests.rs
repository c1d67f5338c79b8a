use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringlite_raft::LogIndex;
use ringlite_types::DatabaseId;
use ringlite_vfs::{Page, PageNumber, PageSize, Reach, Vfs, VfsOptions};

use super::*;
use crate::payload::{self, DatabaseChange, Section};

const DATABASE: DatabaseId = DatabaseId(LogIndex(7));

type Images = BTreeMap<PageNumber, Page>;

/// The payload of an entry with these pages, and its delta.
fn encoded(pages: &Images, bases: &Images) -> (Bytes, Option<Bytes>) {
    encoded_with(pages, bases, None)
}

fn encoded_with(
    pages: &Images,
    bases: &Images,
    digests: Option<payload::DigestStep>,
) -> (Bytes, Option<Bytes>) {
    let sections = [Section::Pages(DatabaseChange {
        database: DATABASE,
        patches: Vec::new(),
        page_count: 300,
        pages: pages.clone().into_iter().collect(),
        digests,
    })];
    let payload = payload::encode_pages(&sections);
    let delta = encode(&payload, &sections, |_, number| bases.get(&number));
    (payload, delta)
}

fn expanded(delta: &[u8], bases: &Images) -> Result<Bytes, DeltaError> {
    let expansion = Delta::parse(delta)?.expand(|_, number| bases.get(&number));
    expansion.map(|(payload, _)| payload)
}

/// A page without repetitions.
fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let hash = |at: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), seed);
    let words = (0..bytes as u64 / 8).map(hash);
    words.flat_map(u64::to_le_bytes).collect()
}

fn images(pages: impl IntoIterator<Item = (u32, Vec<u8>)>) -> Images {
    let image = |(number, bytes): (u32, Vec<u8>)| (PageNumber(number), Page::from(&bytes[..]));
    pages.into_iter().map(image).collect()
}

/// A page that changes in place, and a new one that takes bytes from it.
fn example() -> (Images, Images) {
    let base = noise(1, 512);
    let mut changed = base.clone();
    changed.copy_within(20..60, 22);
    changed[20..22].copy_from_slice(b"hi");
    changed[4] = 0;
    changed[3] = 0;
    let mut new = vec![0; 512];
    new[212..].copy_from_slice(&base[100..400]);
    (images([(2, changed), (200, new)]), images([(2, base)]))
}

/// The checksum in these bytes also fixes how a payload is rebuilt.
#[test]
fn a_delta_has_the_documented_bytes() {
    let (pages, bases) = example();
    let digits = "e8069153b2b7c28b2ef00107ac021202058c03145c693e00003d086869a2010301d30602df09";
    assert_eq!(format!("{:x}", encoded(&pages, &bases).1.unwrap()), digits);
}

#[test]
fn a_delta_carries_the_digests_of_its_entry() {
    let (pages, bases) = example();
    let digests = payload::DigestStep::of(b"-before--after--");
    let (payload, delta) = encoded_with(&pages, &bases, Some(digests));
    let delta = delta.unwrap();
    assert_eq!(&delta[14..31], b"\x52-before--after--");
    assert_eq!(expanded(&delta, &bases), Ok(payload));
}

#[test]
fn a_wrong_or_missing_base_never_gives_a_wrong_payload() {
    let (pages, bases) = example();
    let (payload, delta) = encoded(&pages, &bases);
    let delta = delta.unwrap();
    let mut failures = 0;
    for at in 0..512 {
        let mut base = bases[&PageNumber(2)].to_vec();
        base[at] ^= 1;
        match expanded(&delta, &images([(2, base)])) {
            Ok(rebuilt) => assert_eq!(rebuilt, payload, "byte {at}"),
            Err(error) => failures += usize::from(error == DeltaError::WrongBase),
        }
    }
    // The others are not copied.
    assert_eq!(failures, 505);
    for missing in [images([]), images([(2, noise(1, 1024))])] {
        assert_eq!(expanded(&delta, &missing), Err(DeltaError::MissingBase));
    }
}

#[test]
fn only_bases_that_are_copied_from_are_needed() {
    let bases = images([(1, noise(1, 512)), (2, noise(2, 512))]);
    let pages = images([(1, noise(3, 512)), (2, noise(2, 512))]);
    let delta = encoded(&pages, &bases).1.unwrap();
    let needed: Vec<_> = Delta::parse(&delta).unwrap().bases().collect();
    assert_eq!(needed, [(DATABASE, PageNumber(2))]);
    assert_eq!(encoded(&images([(1, noise(3, 512))]), &bases).1, None);
}

#[test]
fn expansion_is_bounded() {
    let page = |number| (number, noise(1, 65_536));
    let fits = images((1..=32).map(page));
    let too_many = images((1..=33).map(page));
    let delta = encoded(&fits, &fits).1.unwrap();
    assert!(expanded(&delta, &fits).is_ok());
    let oversized = encoded(&too_many, &too_many).1.unwrap();
    assert_eq!(expanded(&oversized, &too_many), Err(DeltaError::Malformed));
}

/// The mean size of the deltas of single-row transactions in a real database.
fn mean_delta_bytes(statement: &str) -> usize {
    const COMMITS: usize = 1_500;
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let vfs = Vfs::register(VfsOptions::new(root, root)).unwrap();
    let first_page = ringlite_vfs::first_page(PageSize::DEFAULT);
    ringlite_vfs::create_database_file(root, "app", &first_page).unwrap();
    let database = vfs.open("app").unwrap();
    database.set_writable(true);
    let connection = database.connect().unwrap();
    connection
        .execute_batch(
            "CREATE TABLE log (id INTEGER PRIMARY KEY, body TEXT);
             CREATE TABLE event (id TEXT PRIMARY KEY, device, kind, at, value, note);
             CREATE INDEX by_device ON event (device, at);
             CREATE INDEX by_kind ON event (kind, value);
             WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 20000)
             INSERT INTO event SELECT printf('%08x%024d', x * 2654435761 % 4294967296, x),
                 x * 7919 % 5000, 'kind' || (x % 40), x, x * 104729 % 100003 / 7.0,
                 printf('note %040d', x) FROM n",
        )
        .unwrap();
    let mut at = database.take_capture().unwrap().commit_point;
    let mut bytes = 0;
    for commit in 0..COMMITS {
        let random = Bytes::from(noise(commit as u64, 56));
        let number = u32::from_le_bytes(*random.first_chunk().unwrap());
        let text = format!("{random:x}");
        connection.execute(statement, (number, text)).unwrap();
        let capture = database.take_capture().unwrap();
        let pages: Images = capture.pages.into_iter().collect();
        let base = |number| Some((number, database.base_page(&at, number, Reach::Disk)?));
        let bases: Images = pages.keys().copied().filter_map(base).collect();
        let (payload, delta) = encoded(&pages, &bases);
        let delta = delta.unwrap();
        assert_eq!(expanded(&delta, &bases), Ok(payload));
        bytes += delta.len();
        at = capture.commit_point;
    }
    bytes / COMMITS
}

#[test]
fn deltas_of_real_transactions_are_about_as_small_as_their_rows() {
    let update = "UPDATE event SET at = at + length(?2) WHERE rowid = 200 + ?1 % 19000";
    let append = "INSERT INTO log (body) VALUES (substr(?2, 1 + ?1 % 8, 100))";
    let indexed = "INSERT INTO event VALUES (substr(?2, 20, 32), ?1 % 5000, 'kind' || (?1 % 40),
        1800000000, ?1 % 100003 / 7.0, substr(?2, 60, 44))";
    let sizes = [update, append, indexed].map(mean_delta_bytes);
    assert!(
        sizes[0] < 45 && sizes[1] < 150 && sizes[2] < 400,
        "{sizes:?}"
    );
}

/// Pages that are made of their bases, of other bases, of zeros and of new bytes.
fn edited_pages() -> impl Strategy<Value = (Images, Images)> {
    let edit = (0..6_usize, 0..8_usize, any::<[u16; 3]>());
    let edits = prop::collection::vec(edit, 0..40);
    (9..=16_u32, any::<u8>(), edits).prop_map(|(size_bits, has_base, edits)| {
        let size = 1 << size_bits;
        let mut sources: Vec<_> = (0..7).map(|seed| noise(seed, size)).collect();
        sources.push(vec![0; size]);
        let mut pages = sources[..6].to_vec();
        for (page, source, [from, to, length]) in edits {
            let (from, to) = (usize::from(from) % size, usize::from(to) % size);
            let length = (usize::from(length) >> (length % 16)).min(size - from.max(to));
            pages[page][to..to + length].copy_from_slice(&sources[source][from..from + length]);
        }
        let bases = (1..=6).zip(sources);
        let bases = bases.filter(|(number, _)| has_base >> number & 1 == 1);
        (images((1..).zip(pages)), images(bases))
    })
}

fn seeded() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn any_pages_are_rebuilt((pages, bases) in edited_pages()) {
        if let (payload, Some(delta)) = encoded(&pages, &bases) {
            prop_assert_eq!(expanded(&delta, &bases), Ok(payload));
        }
    }

    #[test]
    fn any_patches_are_rebuilt((pages, bases) in edited_pages()) {
        let mut change = DatabaseChange {
            database: DATABASE,
            page_count: 300,
            pages: Vec::new(),
            patches: Vec::new(),
            digests: Some(DigestStep::of(b"-before--after--")),
        };
        for (number, page) in pages {
            change.push(number, PageChange::of(bases.get(&number), page));
        }
        let has_patches = !change.patches.is_empty();
        let sections = [Section::Pages(change)];
        let payload = payload::encode_pages(&sections);
        match encode(&payload, &sections, |_, number| bases.get(&number)) {
            Some(delta) => prop_assert_eq!(expanded(&delta, &bases), Ok(payload)),
            None => prop_assert!(!has_patches),
        }
    }

    #[test]
    fn a_changed_delta_fails_or_gives_the_same_payload(
        (pages, bases) in edited_pages(), at: prop::sample::Index, byte: u8, is_cut: bool,
    ) {
        if let (payload, Some(delta)) = encoded(&pages, &bases) {
            let mut delta = delta.to_vec();
            let at = at.index(delta.len());
            delta[at] = byte;
            delta.truncate(if is_cut { at } else { usize::MAX });
            prop_assert_eq!(expanded(&delta, &bases).unwrap_or_else(|_| payload.clone()), payload);
        }
    }
}
