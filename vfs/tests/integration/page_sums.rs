//! Page checksums: corruption is reported, and never returned as data.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use crate::common::{
    Node, Random, assert_integrity, assert_same_image, checkpoint, content, file_image, image,
    number,
};
use ringlite_vfs::{
    Database, Page, PageNumber, PageSize, PageSumsBuilder, VfsError, create_database_file,
    first_page,
};
use rusqlite::{Connection, ffi};

const SIZES: [u32; 3] = [512, 4096, 65536];

/// A database of several pages that are all in the file, with an empty WAL.
fn checkpointed(node: &Node, name: &str, page_size: PageSize) -> Database {
    let database = node.database(name, page_size);
    database.set_writable(true);
    let sql = database.connect().unwrap();
    sql.execute_batch(
        "CREATE TABLE t (a INTEGER PRIMARY KEY, b); CREATE INDEX i ON t (b);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300)
         INSERT INTO t SELECT i, randomblob(100) FROM n",
    )
    .unwrap();
    checkpoint_all(&database);
    database
}

/// Checkpoints all frames and restarts the WAL.
fn checkpoint_all(database: &Database) {
    database.take_capture();
    checkpoint(database, &[database.commit_point()]).unwrap();
    assert!(database.restart());
}

fn path(node: &Node, name: &str) -> PathBuf {
    node.path().join(name)
}

/// Flips a bit of a file. A second call restores it.
fn flip(path: &std::path::Path, byte: u64, bit: u8) {
    let file = std::fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut value = [0];
    file.read_exact_at(&mut value, byte).unwrap();
    value[0] ^= 1 << bit;
    file.write_all_at(&value, byte).unwrap();
}

/// Reads the whole database on a new connection, whose cache is empty. On failure, returns SQLite's
/// extended result code.
fn read_all(database: &Database) -> Result<Vec<String>, i32> {
    let failure = |error: rusqlite::Error| match error {
        rusqlite::Error::SqliteFailure(error, _) => error.extended_code,
        other => panic!("not a failure of SQLite: {other}"),
    };
    let sql = database.connect().map_err(|error| match error {
        VfsError::Connect { source, .. } => failure(source),
        other => panic!("{other}"),
    })?;
    let mut rows = Vec::new();
    for query in [
        "SELECT a, hex(b) FROM t NOT INDEXED",
        "SELECT '', hex(b) FROM t INDEXED BY i WHERE b > ''",
    ] {
        let mut statement = sql.prepare(query).map_err(failure)?;
        let mut found = statement.query([]).map_err(failure)?;
        while let Some(row) = found.next().map_err(failure)? {
            rows.push(format!("{:?} {:?}", row.get_ref(0), row.get_ref(1)));
        }
    }
    Ok(rows)
}

#[test]
fn a_flipped_bit_in_any_page_is_reported_and_no_wrong_row_is_returned() {
    for bytes in SIZES {
        let page_size = PageSize::new(bytes).unwrap();
        let node = Node::new();
        let database = checkpointed(&node, "rot.db", page_size);
        let expected = read_all(&database).unwrap();
        let pages = file_image(&node, &database).len() as u64;
        drop(database);
        let mut random = Random(u64::from(bytes));
        let mut in_use = 0;
        for page in 0..pages {
            let at = page * u64::from(bytes) + random.below(u64::from(bytes));
            let bit = random.below(8) as u8;
            flip(&path(&node, "rot.db"), at, bit);
            // Reopen the database, so that no cached copy of the page is used.
            let database = node.vfs.reopen("rot.db", page_size).unwrap();
            assert_eq!(database.damage(), None);
            match read_all(&database) {
                Ok(rows) => assert_eq!(rows, expected, "byte {at}"),
                Err(code) => {
                    assert_eq!(code, ffi::SQLITE_IOERR_DATA, "byte {at}");
                    in_use += 1;
                }
            }
            // A backup or a digest reads every page.
            let number = PageNumber(page as u32 + 1);
            let rejected = database.read_pages_at(&database.commit_point(), &mut |at, _| {
                assert!(at < number, "page {at} was returned");
            });
            match rejected {
                Err(VfsError::DamagedPage { page, .. }) => assert_eq!(page, number),
                other => panic!("{other:?}"),
            }
            assert_eq!(database.damage(), Some(number));
            drop(database);
            flip(&path(&node, "rot.db"), at, bit);
        }
        println!("{in_use} of {pages} pages of {bytes} bytes were read by SQL");
        assert!(in_use * 2 > pages, "most pages are read");
        let database = node.vfs.reopen("rot.db", page_size).unwrap();
        assert_eq!(read_all(&database).unwrap(), expected, "restored");
        assert_eq!(database.damage(), None);
    }
}

#[test]
fn a_corrupt_page_leaves_the_others_readable_and_a_new_image_repairs_it() {
    let node = Node::new();
    let database = checkpointed(&node, "rot.db", PageSize::MIN);
    let sql = database.connect().unwrap();
    let pages = file_image(&node, &database).len() as u64;
    assert!(pages > 100);
    // The last page belongs to the table or the index; one of the two can still be read.
    flip(&path(&node, "rot.db"), pages * 512 - 9, 3);
    let count = |query| {
        let sql = database.connect().unwrap();
        sql.query_row(query, [], |row| row.get::<_, i64>(0))
    };
    let counts = [
        count("SELECT count(hex(b)) FROM t NOT INDEXED"),
        count("SELECT count(hex(b)) FROM t INDEXED BY i WHERE b > ''"),
    ];
    assert_eq!(counts.iter().filter(|count| count.is_err()).count(), 1);
    assert_eq!(counts.iter().flatten().collect::<Vec<_>>(), [&300]);
    assert_eq!(database.damage(), Some(PageNumber(pages as u32)));
    drop(sql);
    // Entries carry whole pages, so the next image of the page repairs it.
    let mut all = image_of_log(&database, pages as u32);
    all.push((PageNumber(pages as u32), Page::build(PageSize::MIN, |_| {})));
    let end = database.apply(&all, pages as u32).unwrap();
    assert_eq!(checkpoint(&database, &[end]), Some(end));
    let intact = image(&database);
    assert_same_image(&file_image(&node, &database), &intact);
}

/// The current images of the pages before `end`.
fn image_of_log(database: &Database, end: u32) -> Vec<(PageNumber, Page)> {
    let mut pages = Vec::new();
    let at = database.commit_point();
    let past = database.past_state(&at).unwrap();
    database
        .read_page_range_at(&past, 1..end, &mut |number, page| {
            pages.push((number, Page::from(page)));
        })
        .unwrap();
    pages
}

#[test]
fn a_corrupt_checksum_is_rebuilt_while_the_file_is_open_and_reported_after_that() {
    let node = Node::new();
    let mut database = checkpointed(&node, "rot.db", PageSize::DEFAULT);
    let (expected, sums) = (image(&database), path(&node, "rot.db.sum"));
    let good = std::fs::read(&sums).unwrap();
    for page in 0..expected.len() as u64 {
        flip(&sums, page * 4 + page % 4, 6);
        assert_same_image(&image(&database), &expected);
        assert_eq!(std::fs::read(&sums).unwrap(), good);

        drop(database);
        flip(&sums, page * 4 + page % 4, 6);
        database = node.vfs.open("rot.db").unwrap();
        let read = database.read_pages_at(&database.commit_point(), &mut |_, _| {});
        let Err(VfsError::DamagedPage { page: found, .. }) = read else {
            panic!("{read:?}");
        };
        assert_eq!(u64::from(found.0), page + 1);
        drop(database);
        flip(&sums, page * 4 + page % 4, 6);
        database = node.vfs.open("rot.db").unwrap();
    }
}

/// Returns a database, and its two files from before it updated all rows.
fn with_older_files(node: &Node) -> (Database, [(PathBuf, Vec<u8>); 2]) {
    let database = checkpointed(node, "a.db", PageSize::MIN);
    let read = |name| (path(node, name), std::fs::read(path(node, name)).unwrap());
    let sql = database.connect().unwrap();
    sql.execute_batch("DROP INDEX i").unwrap();
    checkpoint_all(&database);
    let older = ["a.db", "a.db.sum"].map(read);
    sql.execute_batch("UPDATE t SET b = zeroblob(100)").unwrap();
    checkpoint_all(&database);
    (database, older)
}

#[test]
fn older_files_that_are_copied_over_open_ones_are_corrupt_until_they_are_repaired() {
    let node = Node::new();
    let (database, older) = with_older_files(&node);
    let expected = image(&database);
    for _ in 0..2 {
        for (path, bytes) in &older {
            std::fs::write(path, bytes).unwrap();
        }
        assert!(database.scan_slices().all(|it| database.looks_corrupt(it)));
        let read = database.read_pages_at(&database.commit_point(), &mut |number, page| {
            assert!(
                page == expected[number.0 as usize - 1],
                "page {number} is stale"
            );
        });
        assert!(
            matches!(read, Err(VfsError::DamagedPage { .. })),
            "{read:?}"
        );
        let pin = database.pin(&database.commit_point()).unwrap();
        let right = (1..)
            .map(PageNumber)
            .zip(expected.iter().map(Vec::as_slice));
        let check = pin.check_file(1..u32::MAX, usize::MAX).unwrap();
        check.repair(&Vec::from_iter(right)).unwrap();
        assert!(!database.scan_slices().any(|it| database.looks_corrupt(it)));
        assert_same_image(&image(&database), &expected);
    }
}

#[test]
fn an_older_file_of_the_same_length_fails_its_check_but_corruption_does_not() {
    let node = Node::new();
    let (database, [(file, older), _]) = with_older_files(&node);
    let (at, right) = (database.commit_point(), std::fs::read(&file).unwrap());
    assert_eq!(older.len(), right.len());
    let digest = database.checked_digest(&at).unwrap();
    for page in 0..right.len() as u64 / 512 {
        flip(&file, page * 512 + page * 7 % 512, page as u8 % 8);
        assert_eq!(database.checked_digest(&at).unwrap(), digest);
    }
    for garbage in [0, 0xff] {
        std::fs::write(&file, vec![garbage; right.len()]).unwrap();
        assert_eq!(database.checked_digest(&at).unwrap(), digest);
    }
    std::fs::write(&file, older).unwrap();
    assert!(database.checked_digest(&at).is_err());

    // As after a crash: the pages that were changed last are in the WAL, and then all of them.
    let pages = (1..).map(PageNumber).zip(right.chunks(512).map(Page::from));
    let pages = Vec::from_iter(pages);
    let (count, last) = (pages.len() as u32, &pages[pages.len() / 4..]);
    let at = database.apply(last, count).unwrap();
    assert!(database.checked_digest(&at).is_err());
    let at = database.apply(&pages, count).unwrap();
    assert_eq!(database.checked_digest(&at).unwrap(), digest);
}

#[test]
fn two_bad_pages_do_not_look_older_if_a_page_that_changed_later_is_intact() {
    let node = Node::new();
    let database = checkpointed(&node, "a.db", PageSize::MIN);
    let (sql, file) = (database.connect().unwrap(), path(&node, "a.db"));
    let tables = "CREATE TABLE x (a); CREATE TABLE y (a); CREATE TABLE z (a);
        INSERT INTO x VALUES (1); INSERT INTO y VALUES (1); INSERT INTO z VALUES (1)";
    sql.execute_batch(tables).unwrap();
    checkpoint_all(&database);
    let passes = ["x", "y", "z"].map(|table| {
        let root = "SELECT rootpage FROM sqlite_schema WHERE name = ?";
        let root: u32 = sql.query_row(root, [table], |row| row.get(0)).unwrap();
        for bit in [0, 1] {
            flip(&file, u64::from(root - 1) * 512 + 200, bit);
        }
        database.checked_digest(&database.commit_point()).is_ok()
    });
    assert_eq!(passes, [true, true, false]);
}

#[test]
fn truncated_or_swapped_files_are_corrupt() {
    let node = Node::new();
    let database = checkpointed(&node, "a.db", PageSize::DEFAULT);
    let other = checkpointed(&node, "b.db", PageSize::DEFAULT);
    let point = database.commit_point();
    let is_corrupt = |database: &Database| {
        let read = database.read_pages_at(&point, &mut |_, _| {});
        matches!(read, Err(VfsError::DamagedPage { .. }))
    };
    let (file, sums) = (path(&node, "a.db"), path(&node, "a.db.sum"));
    let (good, good_sums) = (std::fs::read(&file).unwrap(), std::fs::read(&sums).unwrap());
    assert!(!is_corrupt(&database));
    std::fs::write(&sums, &good_sums[..good_sums.len() - 4]).unwrap();
    assert!(!is_corrupt(&database));
    assert_eq!(std::fs::read(&sums).unwrap(), good_sums, "it is rebuilt");
    std::fs::write(&file, &good[..good.len() - 4096]).unwrap();
    assert!(is_corrupt(&database), "the last page is gone");
    // A misdirected write: each page is intact in itself.
    let mut moved = good.clone();
    moved.copy_within(4096..8192, 8192);
    std::fs::write(&file, &moved).unwrap();
    assert!(is_corrupt(&database), "a page lies in the place of another");
    std::fs::write(&file, std::fs::read(path(&node, "b.db")).unwrap()).unwrap();
    assert!(is_corrupt(&database), "it is the file of another database");
    std::fs::write(&file, &good).unwrap();
    assert!(!is_corrupt(&database));
    drop(other);
}

#[test]
fn checksums_follow_the_file_as_it_shrinks_and_grows() {
    for bytes in SIZES {
        let node = Node::new();
        let page_size = PageSize::new(bytes).unwrap();
        let database = checkpointed(&node, "size.db", page_size);
        let sql = database.connect().unwrap();
        let sums = path(&node, "size.db.sum");
        let mut lengths = Vec::new();
        for statements in [
            "DELETE FROM t WHERE a > 20; VACUUM",
            "WITH RECURSIVE n(i) AS (SELECT 1000 UNION ALL SELECT i + 1 FROM n LIMIT 900)
             INSERT INTO t SELECT i, randomblob(100) FROM n; DELETE FROM t WHERE a % 3 = 0",
            "DELETE FROM t WHERE a > 20; VACUUM",
        ] {
            sql.execute_batch(statements).unwrap();
            checkpoint_all(&database);
            let pages = file_image(&node, &database);
            let length = std::fs::metadata(&sums).unwrap().len();
            assert_eq!(length, pages.len() as u64 * 4);
            assert_same_image(&image(&database), &pages);
            lengths.push(length);
        }
        assert!(
            lengths[0] < lengths[1] && lengths[2] < lengths[1],
            "{lengths:?}"
        );
        let fresh = database.connect().unwrap();
        assert_integrity(&fresh);
    }
}

/// A power loss during a checkpoint may leave any combination of old and new pages and checksums.
/// Replay repairs all of them, and no corruption is reported.
#[test]
fn replay_repairs_any_partial_checkpoint() {
    for (round, bytes) in SIZES.into_iter().cycle().take(30).enumerate() {
        let mut random = Random(round as u64);
        let page_size = PageSize::new(bytes).unwrap();
        let node = Node::new();
        let database = checkpointed(&node, "torn.db", page_size);
        let (file, sums) = (path(&node, "torn.db"), path(&node, "torn.db.sum"));
        let before = (std::fs::read(&file).unwrap(), std::fs::read(&sums).unwrap());
        let sql = database.connect().unwrap();
        sql.execute_batch(
            "UPDATE t SET b = randomblob(150); CREATE TABLE u (c); INSERT INTO u VALUES (1)",
        )
        .unwrap();
        if random.one_in(2) {
            sql.execute_batch("DELETE FROM t WHERE a > 10; VACUUM")
                .unwrap();
        }
        let capture = database.take_capture().unwrap();
        let expected = image(&database);
        checkpoint(&database, &[capture.commit_point]).unwrap();
        let after = (std::fs::read(&file).unwrap(), std::fs::read(&sums).unwrap());
        drop((sql, database));
        std::fs::write(&file, mixed(&before.0, &after.0, 512, &mut random)).unwrap();
        std::fs::write(&sums, mixed(&before.1, &after.1, 512, &mut random)).unwrap();

        let database = node.vfs.reopen("torn.db", page_size).unwrap();
        let end = database.apply(&capture.pages, capture.page_count).unwrap();
        assert_same_image(&image(&database), &expected);
        let sql = database.connect().unwrap();
        let rows = content(&sql);
        assert_integrity(&sql);
        drop(sql);
        assert_eq!(checkpoint(&database, &[end]), Some(end));
        assert!(database.restart());
        assert_eq!(content(&database.connect().unwrap()), rows);
        assert_same_image(&file_image(&node, &database), &expected);
        assert_eq!(database.damage(), None);
        assert_eq!(std::fs::read(&sums).unwrap(), after.1);
    }
}

/// A file with the length of either version, and each sector from either version.
fn mixed(before: &[u8], after: &[u8], sector: usize, random: &mut Random) -> Vec<u8> {
    let lengths = [before.len(), after.len()];
    let mut bytes = vec![0; lengths[random.below(2) as usize]];
    for (number, place) in bytes.chunks_mut(sector).enumerate() {
        let from = if random.one_in(2) { before } else { after };
        let from = from.get(number * sector..).unwrap_or_default();
        let count = place.len().min(from.len());
        place[..count].copy_from_slice(&from[..count]);
    }
    bytes
}

#[test]
fn a_file_without_checksums_is_adopted() {
    let node = Node::new();
    let plain = Connection::open(path(&node, "old.db")).unwrap();
    plain
        .query_row("PRAGMA journal_mode=WAL", [], |_| Ok(()))
        .unwrap();
    plain
        .execute_batch("CREATE TABLE t (a); INSERT INTO t VALUES (zeroblob(5000000))")
        .unwrap();
    drop(plain);
    let database = node.vfs.open("old.db").unwrap();
    let sql = database.connect().unwrap();
    assert_eq!(number(&sql, "SELECT length(a) FROM t"), 5_000_000);
    drop((sql, database));
    // The rebuilt checksums are kept from then on.
    flip(&path(&node, "old.db"), 3_000_000, 1);
    let database = node.vfs.open("old.db").unwrap();
    let read = database.read_pages_at(&database.commit_point(), &mut |_, _| {});
    assert!(
        matches!(read, Err(VfsError::DamagedPage { .. })),
        "{read:?}"
    );
}

#[test]
fn the_builder_matches_a_checkpoint_for_any_chunk_size() {
    let node = Node::new();
    for bytes in SIZES {
        let name = format!("{bytes}.db");
        let page_size = PageSize::new(bytes).unwrap();
        let database = checkpointed(&node, &name, page_size);
        let kept = std::fs::read(path(&node, &format!("{name}.sum"))).unwrap();
        let file = file_image(&node, &database).concat();
        for chunk_bytes in [1 << 20, 65536, 5000, 511] {
            let mut builder = PageSumsBuilder::new(page_size);
            for bytes in file.chunks(chunk_bytes) {
                builder.update(bytes);
            }
            let directory = tempfile::tempdir().unwrap();
            builder.install(directory.path(), "x").unwrap();
            assert_eq!(std::fs::read(directory.path().join("x.sum")).unwrap(), kept);
        }
    }
}

#[test]
fn checksums_are_created_and_removed_with_their_database() {
    let node = Node::new();
    let first = first_page(PageSize::DEFAULT);
    // A leftover from an interrupted attempt is overwritten.
    std::fs::write(path(&node, "a.db.sum"), b"left").unwrap();
    create_database_file(node.path(), "a.db", &first).unwrap();
    let database = node.vfs.open("a.db").unwrap();
    assert_same_image(&image(&database), &[first]);
    drop(database);
    node.vfs.remove("a.db").unwrap();
    assert_eq!(std::fs::read_dir(node.path()).unwrap().count(), 0);
    node.vfs.remove("a.db").unwrap();
}
