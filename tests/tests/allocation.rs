//! SQLite runs out of memory: the N-th allocation inside it fails, once or a hundred times in a
//! row, while a node executes a transaction, for N = 1, 2, ... until the transaction passes without
//! one. The client is told that memory was short; the transaction is there as a whole or not at
//! all, as it was told; and the node serves on, or stops with a reason and comes back with
//! everything.
//!
//! `ALLOCATION_TRIALS` sets how many transactions meet a failure (600 unless told).

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{c_int, c_void};
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use ringlite::{Database, Error, Node, Statements as _};
use ringlite_tests::history::{Content, Statement, Twin};
use ringlite_tests::process;
use ringlite_tests::workload::{Action, Workload};
use rusqlite::ffi;

const SEED: u64 = 11;
const FAILURES_IN_A_ROW: i64 = 100;

/// SQLite's own allocator.
struct Allocator {
    malloc: unsafe extern "C" fn(c_int) -> *mut c_void,
    realloc: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
}

static ALLOCATOR: OnceLock<Allocator> = OnceLock::new();
/// How many allocations there are until the first that fails; at or below 0, down to
/// `LAST_FAILURE`, each fails.
static UNTIL_FAILURE: AtomicI64 = AtomicI64::new(i64::MAX);
static LAST_FAILURE: AtomicI64 = AtomicI64::new(0);

fn is_failing() -> bool {
    let until = UNTIL_FAILURE.fetch_sub(1, Ordering::Relaxed) - 1;
    until <= 0 && until >= LAST_FAILURE.load(Ordering::Relaxed)
}

unsafe extern "C" fn malloc(bytes: c_int) -> *mut c_void {
    match ALLOCATOR.get() {
        // SAFETY: it is SQLite's own function, with SQLite's argument.
        Some(allocator) if !is_failing() => unsafe { (allocator.malloc)(bytes) },
        _ => std::ptr::null_mut(),
    }
}

unsafe extern "C" fn realloc(memory: *mut c_void, bytes: c_int) -> *mut c_void {
    match ALLOCATOR.get() {
        // SAFETY: it is SQLite's own function, with SQLite's arguments.
        Some(allocator) if !is_failing() => unsafe { (allocator.realloc)(memory, bytes) },
        _ => std::ptr::null_mut(),
    }
}

/// Puts the failing allocator in front of SQLite's own. SQLite must not have been used yet.
fn install() {
    let mut methods = std::mem::MaybeUninit::<ffi::sqlite3_mem_methods>::zeroed();
    // SAFETY: SQLite is not initialised yet, and fills the structure in.
    let mut methods = unsafe {
        let result = ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, methods.as_mut_ptr());
        assert_eq!(result, ffi::SQLITE_OK);
        methods.assume_init()
    };
    let own = Allocator {
        malloc: methods.xMalloc.expect("SQLite has an allocator"),
        realloc: methods.xRealloc.expect("SQLite has an allocator"),
    };
    assert!(ALLOCATOR.set(own).is_ok(), "it is installed once");
    methods.xMalloc = Some(malloc);
    methods.xRealloc = Some(realloc);
    // SAFETY: SQLite is not initialised yet, and copies the structure, whose functions are those of
    // its own allocator but for the two above, which call it.
    let result = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw mut methods) };
    assert_eq!(result, ffi::SQLITE_OK);
}

/// Begins a test, which has SQLite's memory for itself as long as it holds this.
fn begin() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    let alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    if ALLOCATOR.get().is_none() {
        install();
    }
    alone
}

/// Lets the `nth` allocation from now on fail, and as many as `in_a_row` from there.
fn fail_at(nth: i64, in_a_row: i64) {
    LAST_FAILURE.store(1 - in_a_row, Ordering::Relaxed);
    UNTIL_FAILURE.store(nth, Ordering::Relaxed);
}

/// Lets no allocation fail any more, and says whether one has.
fn fail_no_more() -> bool {
    UNTIL_FAILURE.swap(i64::MAX, Ordering::Relaxed) <= 0
}

/// A node in this process, and plain SQLite beside it.
struct Scene<'a> {
    data: &'a Path,
    node: Option<Node>,
    databases: BTreeMap<usize, Database>,
    twin: Twin,
    contents: BTreeMap<usize, Content>,
    stops: usize,
    sentences: BTreeSet<String>,
}

fn start(data: &Path) -> Node {
    let node = Node::builder(data).start();
    node.expect("a node with memory starts")
}

fn name(database: usize) -> String {
    format!("d{database}")
}

impl Scene<'_> {
    fn act(&mut self, action: &Action) -> Result<(), Error> {
        match action {
            Action::Create(database) => {
                let node = self.node.as_ref().expect("the node runs");
                let created = node.database(&name(*database))?;
                self.databases.insert(*database, created);
                Ok(())
            }
            Action::Drop(database) => {
                let node = self.node.as_ref().expect("the node runs");
                node.drop_database(&name(*database))
            }
            Action::Transact(database, statements) => {
                let database = &self.databases[database];
                let run =
                    |statement: &Statement| (statement.sql.clone(), statement.parameters.clone());
                if let [begin, inner @ .., _commit] = statements.as_slice()
                    && begin.sql.starts_with("BEGIN")
                {
                    let transaction = database.begin()?;
                    for (sql, parameters) in inner.iter().map(run) {
                        transaction.execute(&sql, parameters)?;
                    }
                    return transaction.commit();
                }
                for (sql, parameters) in statements.iter().map(run) {
                    database.execute(&sql, parameters)?;
                }
                Ok(())
            }
        }
    }

    /// Does an action while memory may be short; says whether it is done.
    fn act_and_check(&mut self, action: &Action, nth: i64, in_a_row: i64) -> (bool, bool) {
        fail_at(nth, in_a_row);
        let done = self.act(action);
        let has_failed = fail_no_more();
        let name_of_trial = format!("allocation {nth} and {in_a_row} in a row, {action:?}");
        let name_of_trial = name_of_trial.get(..200).unwrap_or(&name_of_trial);
        match &done {
            Ok(()) => {}
            Err(Error::Stopped | Error::OutcomeUnknown) => {
                let node = self.node.take().expect("the node ran");
                let reason = node.wait().expect_err("it had a reason to stop");
                self.sentences.insert(reason.to_string());
                self.stops += 1;
                self.databases.clear();
                self.restart();
            }
            Err(error) => {
                assert!(has_failed, "{name_of_trial}: {error}");
                // SQLite says that it cannot open a file also when it has no memory for that.
                let is_memory = matches!(
                    error.code(),
                    ffi::SQLITE_NOMEM | ffi::SQLITE_IOERR_NOMEM | ffi::SQLITE_CANTOPEN
                );
                assert!(is_memory, "{name_of_trial}: {error} ({})", error.code());
                self.sentences.insert(error.to_string());
            }
        }
        let is_done = match (&done, action) {
            (Ok(()), _) => true,
            // Nobody knows what became of it, or of the statements before.
            (Err(Error::Stopped | Error::OutcomeUnknown), Action::Transact(database, _)) => {
                let found = self.content(*database);
                found != self.contents[database]
            }
            (Err(Error::Stopped | Error::OutcomeUnknown), Action::Drop(database)) => {
                !self.databases.contains_key(database)
            }
            (Err(_), _) => false,
        };
        if is_done {
            let database = action.database();
            let content = match action {
                Action::Create(_) => Some(self.twin.create(&name(database))),
                Action::Transact(_, statements) => {
                    Some(self.twin.execute(&name(database), statements))
                }
                Action::Drop(_) => None,
            };
            match content {
                Some(content) => self.contents.insert(database, content),
                None => {
                    self.databases.remove(&database);
                    self.contents.remove(&database)
                }
            };
        }
        let databases: Vec<usize> = self.contents.keys().copied().collect();
        for database in databases {
            let found = self.content(database);
            assert_eq!(found, self.contents[&database], "{name_of_trial}: {done:?}");
        }
        (is_done, has_failed)
    }

    fn restart(&mut self) {
        let node = start(self.data);
        let there = node.databases().expect("the node serves");
        for database in self.contents.keys() {
            // Opening would create what was dropped just when the node stopped.
            if !there.iter().any(|entry| entry.name == name(*database)) {
                continue;
            }
            let opened = node.database(&name(*database));
            self.databases
                .insert(*database, opened.expect("a database is opened again"));
        }
        self.node = Some(node);
    }

    fn content(&self, database: usize) -> Content {
        let database = &self.databases[&database];
        let verdict = database.query("PRAGMA integrity_check", ());
        let verdict = verdict.expect("the node serves").into_values();
        assert_eq!(verdict, [[ringlite::Value::Text("ok".into())]]);
        Content::read(|sql| database.query(sql, ()).map(ringlite::Rows::into_values))
            .expect("the node serves")
    }
}

#[test]
fn short_memory_loses_nothing() {
    let _alone = begin();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let data = directory.path().join("data");
    let mut scene = Scene {
        data: &data,
        node: Some(start(&data)),
        databases: BTreeMap::new(),
        twin: Twin::default(),
        contents: BTreeMap::new(),
        stops: 0,
        sentences: BTreeSet::new(),
    };
    let trials_max = process::size("ALLOCATION_TRIALS", 600);
    let mut workload = Workload::new(SEED);
    let (mut trials, mut actions, mut refusals, mut nth, mut step) = (0, 0, 0, 1, 1);
    while trials < trials_max {
        let action = workload.next_action();
        actions += 1;
        // Each transaction meets failures until it gets through; the next one, from where it did.
        loop {
            let in_a_row = [1, FAILURES_IN_A_ROW][trials % 2];
            let (is_done, has_failed) = scene.act_and_check(&action, nth, in_a_row);
            trials += usize::from(has_failed);
            refusals += usize::from(!is_done);
            if has_failed {
                nth += step;
            } else {
                // Past the last allocation: from the first one again, in other steps.
                nth = 1;
                step = step % 7 + 1;
            }
            if is_done {
                break;
            }
        }
    }
    println!(
        "{trials} failures of memory in {actions} transactions: {refusals} refused, {} times the \
         node stopped; it said {:#?}",
        scene.stops, scene.sentences
    );
    assert!(refusals > 0, "no transaction was short of memory");
    scene.databases.clear();
    let stopped = scene.node.take().map(Node::stop);
    assert!(matches!(stopped, Some(Ok(()))), "{stopped:?}");
}

/// What its session wrote there would be in no entry of the log, as nobody knew that it has that
/// database.
#[test]
fn an_attach_that_fails_has_attached_nothing() {
    let _alone = begin();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = start(&directory.path().join("data"));
    let other = node.database("b").unwrap();
    other.execute("CREATE TABLE t (a)", ()).unwrap();
    let mut refusals = 0;
    for nth in 1.. {
        let database = node.database("a").unwrap();
        fail_at(nth, 1);
        let attached = database.execute("ATTACH 'b' AS other", ());
        let has_failed = fail_no_more();
        let found = database.query("SELECT a FROM other.t", ());
        assert_eq!(
            attached.is_ok(),
            found.is_ok(),
            "allocation {nth}: {attached:?}, and then {found:?}"
        );
        refusals += usize::from(attached.is_err());
        if !has_failed {
            break;
        }
    }
    assert!(refusals > 0, "no ATTACH was short of memory");
    node.stop().unwrap();
}

/// All threads of a process share the lock of SQLite's allocator. What a connection keeps for
/// itself is enough for a statement that it has compiled before.
#[test]
fn repeated_statements_leave_the_allocator_alone() {
    const TIMES: i64 = 1_000;
    let _alone = begin();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = start(&directory.path().join("data"));
    let database = node.database("a").unwrap();
    let create = "CREATE TABLE t (k INTEGER PRIMARY KEY, v BLOB)";
    database.execute(create, ()).unwrap();
    let insert = |k: i64| {
        let put = "INSERT INTO t VALUES (?, ?)";
        let parameters = ringlite::params![k, vec![7_u8; 1_000]];
        database.execute(put, parameters).unwrap();
    };
    let read = |k: i64| {
        let rows = database.query("SELECT v FROM t WHERE k = ?", ringlite::params![k]);
        assert_eq!(rows.unwrap().len(), 1);
    };
    (0..TIMES).for_each(insert);
    (0..TIMES).for_each(read);
    let count = |call: &dyn Fn(i64)| {
        let begun = UNTIL_FAILURE.load(Ordering::Relaxed);
        (0..TIMES).for_each(call);
        begun - UNTIL_FAILURE.load(Ordering::Relaxed)
    };
    let (reads, writes) = (count(&read), count(&|k| insert(TIMES + k)));
    println!("{TIMES} reads: {reads} allocations; {TIMES} inserts: {writes}");
    assert!(reads < TIMES / 10, "{reads} allocations in {TIMES} reads");
    assert!(
        writes < TIMES / 2,
        "{writes} allocations in {TIMES} inserts"
    );
    node.stop().unwrap();
}
