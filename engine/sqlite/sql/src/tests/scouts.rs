//! Writes that wait for a cold writer have their pages read, without any other effect.

use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::functions::{Function, Functions};

/// Its index is about 2,000 pages long.
const SCHEMA: &str = "CREATE TABLE t (a PRIMARY KEY, b) WITHOUT ROWID;
    CREATE TABLE u (a); CREATE TABLE log (a);
    CREATE TRIGGER logs AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.a); END;
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 10000)
    INSERT INTO t SELECT i * 2, zeroblob(700) FROM n";

struct Cold {
    sql: Sql,
    calls: Arc<AtomicUsize>,
    /// The write of `SESSION`, which holds the lock and waits for the disk.
    holder: Paused,
    _directory: tempfile::TempDir,
}

fn request(session: SessionId) -> RequestId {
    RequestId { session, serial: 1 }
}

fn insert(key: i64) -> Work {
    Work::execute("INSERT INTO t VALUES (?, 0)", vec![Value::Integer(key)])
}

fn evict(path: &Path) {
    let file = File::open(path).unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
}

impl Cold {
    /// `None` if the file system reports no misses.
    fn new() -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let mut options = VfsOptions::new(directory.path(), directory.path());
        options.page_pool_bytes = 0;
        let mut sql = Sql::with_options(options).unwrap();
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        let counted = Function::scalar("counted", 0, move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok(Value::Null)
        });
        sql.set_functions(Functions::new(&[counted]).unwrap());
        sql.set_limits(RunLimits {
            event_loop_time: Duration::from_secs(60),
            ..RunLimits::default()
        });
        sql.set_writable(true);
        (sql.create_database(id(1), "app", PageSize::DEFAULT)).unwrap();
        for session in [SESSION, OTHER] {
            let (database, options) = (id(1), SessionOptions::default());
            run_as(&mut sql, session, Work::Connect { database, options });
        }
        execute(&mut sql, SCHEMA);
        let database = sql.database(id(1)).unwrap();
        let checkpoint = database.begin_backfill(&[database.commit_point()]);
        let mut checkpoint = checkpoint.unwrap().unwrap();
        while checkpoint.write_slice(512).unwrap() {}
        checkpoint.publish();
        checkpoint.sync().unwrap();
        let holder = (0..40).find_map(|attempt| {
            evict(&directory.path().join("app"));
            let work = insert(1 + 100 * attempt);
            match sql.start(request(SESSION), work, MayWrite::OnEventLoop) {
                Started::Left { paused, writes, .. } if writes => Some(paused),
                Started::Left { paused, .. } => finish(&mut sql, paused).and(None),
                Started::Ran(_) => None,
            }
        });
        if holder.is_none() {
            println!("NOT CHECKED: no read reports a miss");
        }
        Some(Self {
            holder: holder?,
            sql,
            calls,
            _directory: directory,
        })
    }

    /// Scouts work of `OTHER` and reads what it needs. Returns the number of reads.
    fn scout(&mut self, work: Work) -> Option<usize> {
        let ran = self.sql.run(request(OTHER), work, MayWrite::No);
        let Outcome::NeedsWriteLock(work) = ran.outcome else {
            panic!("{ran:?}");
        };
        let write = self.sql.write_to_scout(OTHER, &work)?;
        let ranges = std::iter::from_fn(|| self.sql.scout(&write)).take(20);
        let read = |cold: ringlite_vfs::ColdRange| {
            let file = File::from(cold.file);
            file.read_at(&mut vec![0; cold.bytes], cold.offset).unwrap()
        };
        Some(ranges.map(read).filter(|bytes| *bytes > 0).count())
    }
}

fn finish(sql: &mut Sql, mut paused: Paused) -> Option<Ran> {
    loop {
        match paused.resume(Duration::MAX) {
            Resumed::Returned(returned) => return sql.take_back(returned),
            Resumed::Paused(again) | Resumed::NeedsEventLoop(again) => paused = again,
        }
    }
}

#[test]
fn a_scouted_write_finds_its_pages_cached_and_takes_effect_once() {
    let Some(mut cold) = Cold::new() else {
        return;
    };
    let keys = (0..30).rev().map(|at| 5_001 + 500 * at);
    let scouted = keys.clone().map(|key| cold.scout(insert(key)).unwrap());
    let reads: usize = scouted.sum();
    assert!((1..200).contains(&reads), "{reads} reads");
    let sql = &mut cold.sql;
    finish(sql, cold.holder).unwrap();
    assert!(sql.write_to_scout(OTHER, &insert(3)).is_none());
    let Value::Integer(before) = count(sql, "log") else {
        panic!("a count is an integer");
    };
    let mut waits = 0;
    for key in keys {
        let ran = match sql.start(request(OTHER), insert(key), MayWrite::Anywhere) {
            Started::Ran(ran) => ran,
            Started::Left { paused, .. } => {
                waits += 1;
                finish(sql, paused).unwrap()
            }
        };
        assert!(matches!(ran.outcome, Outcome::Reply(_)), "{ran:?}");
    }
    // An earlier insert may have split a page, or the kernel evicted one.
    assert!(waits < 10, "{waits} of 30 writes waited");
    assert_eq!(count(sql, "log"), Value::Integer(before + 30));
}

#[test]
fn a_scout_calls_no_function_of_the_application_and_ends_in_time() {
    let Some(mut cold) = Cold::new() else {
        return;
    };
    let work = |sql| Work::execute(sql, Vec::new());
    assert!(
        cold.scout(work("INSERT INTO u VALUES (counted())"))
            .is_some()
    );
    assert_eq!(cold.calls.load(Ordering::Relaxed), 0);
    assert_eq!(cold.scout(work("DROP TABLE u")), None);
    cold.sql.set_limits(RunLimits::default());
    let endless = "INSERT INTO u
        SELECT count(*) FROM (WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) \
        SELECT i FROM n)";
    assert!(cold.scout(work(endless)).is_some());
    finish(&mut cold.sql, cold.holder).unwrap();
    assert_eq!(count(&mut cold.sql, "u"), Value::Integer(0));
}

#[test]
fn a_scout_compiles_a_statement_that_is_deeper_than_the_stack_of_its_thread() {
    let (_directory, mut sql) = connected();
    sql.set_limits(RunLimits {
        event_loop_time: Duration::from_secs(60),
        ..RunLimits::default()
    });
    let column = |at| format!(", c{} AS (c{at}{})", at + 1, " + 1".repeat(30));
    let columns: String = (0..300).map(column).collect();
    execute(&mut sql, &format!("CREATE TABLE g (c0{columns})"));
    let write = WaitingWrite::of(id(1), "DELETE FROM g WHERE c300");
    sql.scout(&write);
}

#[test]
fn a_scout_keeps_nothing_that_an_automatic_extension_has_added() {
    let mut connection = rusqlite::Connection::open_in_memory().unwrap();
    let flags = rusqlite::functions::FunctionFlags::SQLITE_UTF8;
    (connection.create_scalar_function("added", 0, flags, |_| Ok(1))).unwrap();
    connection.create_collation("added", str::cmp).unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    let hook = move |_, _: &str, _: &str, _| _ = counter.fetch_add(1, Ordering::Relaxed);
    connection.update_hook(Some(hook)).unwrap();
    let succeeding = || {
        [
            "CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES ('b' < 'a' COLLATE NOCASE)",
            "SELECT added()",
            "SELECT 'b' < 'a' COLLATE added",
            "CREATE VIRTUAL TABLE v USING fts5 (a); DROP TABLE v",
        ]
        .map(|sql| connection.execute_batch(sql).is_ok())
    };
    assert_eq!(succeeding(), [true; 4]);
    assert!(calls.swap(0, Ordering::Relaxed) > 0);
    crate::scouts::remove_foreign_code(&connection).unwrap();
    assert_eq!(succeeding(), [true, false, false, false]);
    assert_eq!(calls.load(Ordering::Relaxed), 0);
}
