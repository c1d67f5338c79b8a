//! `ringlite recover` on a member that has lost the others while it was catching up.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

use ringlite::{Client, Value};
use ringlite_log::{StagingArea, Switch};
use ringlite_raft::LogIndex;
use ringlite_tests::disk::Disk;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process::{self, Finished};
use ringlite_tests::scene;
use ringlite_tests::small_disk::SmallDisk;
use tempfile::TempDir;

use crate::power_loss::filed;
use crate::snapshot::log_base;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const TIMEOUT: Duration = Duration::from_secs(60);
const LEADER: usize = 0;
const MEMBER: usize = 1;
const DATABASE: &str = "app";
const ROWS: i64 = 2000;
/// Each of these writes is several times as large as [`SMALL_BYTES`], and exceeds the log window.
const REWRITE: &str = "UPDATE t SET version = version + 1, k = random(), b = randomblob(900)";
/// More than a connection carries without a snapshot or a large entry.
const SMALL_BYTES: usize = 256 << 10;

/// What passes once a connection has carried [`SMALL_BYTES`].
#[derive(Clone, Copy, Default, PartialEq)]
enum Passes {
    Nothing,
    /// Only the first such connection.
    Snapshot,
    #[default]
    Everything,
}

#[derive(Default)]
struct Valve {
    /// Also whether the snapshot's connection is known.
    state: Mutex<(Passes, bool)>,
    changed: Condvar,
    /// What passes in addition to [`SMALL_BYTES`].
    extra_bytes: usize,
}

impl Valve {
    /// Forwards connections to `target`, and returns its own address.
    fn before(self: &Arc<Self>, target: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (valve, target) = (Arc::clone(self), target.to_owned());
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(&target) else {
                    continue;
                };
                let (near, far, valve) = (Arc::new(near), Arc::new(far), Arc::clone(&valve));
                let (from, to) = (Arc::clone(&far), Arc::clone(&near));
                thread::spawn(move || Self::default().forward(&from, &to));
                thread::spawn(move || valve.forward(&near, &far));
            }
        });
        address
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream) {
        to.set_nodelay(true).unwrap();
        let (mut buffer, mut carried, mut is_snapshot) = (vec![0; 64 << 10], 0, false);
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            carried += bytes;
            if carried > SMALL_BYTES + self.extra_bytes {
                let mut state = self.state.lock().unwrap();
                is_snapshot |= !std::mem::replace(&mut state.1, true);
                let waits = |state: &mut (Passes, bool)| match state.0 {
                    Passes::Snapshot => !is_snapshot,
                    passes => passes == Passes::Nothing,
                };
                drop(self.changed.wait_while(state, waits).unwrap());
            }
            if to.write_all(&buffer[..bytes]).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    }

    fn pass(&self, passes: Passes) {
        let mut state = self.state.lock().unwrap();
        *state = (passes, state.1 && passes != Passes::Nothing);
        self.changed.notify_all();
    }
}

/// A sole voter, and a standby behind a valve.
struct Pair {
    nodes: Nodes,
    valve: Arc<Valve>,
    _directory: TempDir,
}

impl Pair {
    /// The standby has not joined yet. Its data goes to `data`, if that is given.
    fn start(data: Option<PathBuf>) -> Self {
        Self::start_with(data, "--shards=1")
    }

    fn start_with(data: Option<PathBuf>, shards: &str) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let arguments = ["--wal-size=1MiB", "--log-window=1MiB", shards];
        let mut nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
        let valve = Arc::new(Valve::default());
        nodes.add(|address| valve.before(address));
        if let Some(data) = data {
            nodes.nodes[MEMBER].data = data;
        }
        let pair = Self {
            nodes,
            valve,
            _directory: directory,
        };
        pair.execute(&format!(
            "CREATE TABLE t (version, k, b); CREATE INDEX by_k ON t (k);
             WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {ROWS})
             INSERT INTO t SELECT 0, random(), randomblob(900) FROM n"
        ));
        pair
    }

    fn client(&self) -> Client {
        let mut client = self.nodes.leader();
        client.open(DATABASE).unwrap();
        client
    }

    fn execute(&self, sql: &str) {
        self.client().execute(sql, &[]).unwrap();
    }

    /// Returns the index of the write, once the leader has checkpointed it.
    fn rewrite(&self) -> u64 {
        self.execute(REWRITE);
        let applied = self.client().digest(DATABASE, 0).unwrap().applied;
        wait_until("a checkpoint", || {
            let filed = filed(&self.nodes.nodes[LEADER].data);
            (filed >= applied).then_some(()).ok_or(filed.to_string())
        });
        applied
    }

    /// Lets the standby join, and kills it with version 1 of the rows and with a table that is only
    /// in its log.
    fn join_and_leave(&mut self) {
        self.nodes.join_as(MEMBER);
        self.nodes.wait_for_roles([1, 1, 0]);
        self.rewrite();
        self.nodes.assert_identical(DATABASE);
        self.wait_for_fallback(false);
        self.execute("CREATE TABLE latest (a)");
        self.nodes.assert_identical(DATABASE);
        self.nodes.kill(MEMBER);
    }

    /// Writes until the leader's log lacks what the standby needs.
    fn compact(&self) {
        let missed = self.rewrite();
        wait_until("a compaction", || {
            self.rewrite();
            let base = log_base(&self.nodes.nodes[LEADER].data);
            (base > missed).then_some(()).ok_or(base.to_string())
        });
    }

    /// Has the standby install a snapshot, but not receive a write from during its transfer.
    fn install(&mut self, meanwhile: impl FnOnce(&Self)) {
        let count = |nodes: &Nodes| nodes.words(MEMBER).matches("was installed").count();
        let before = count(&self.nodes);
        self.valve.pass(Passes::Nothing);
        self.nodes.join_as(MEMBER);
        wait_until("a transfer", || {
            let has_begun = self.valve.state.lock().unwrap().1;
            has_begun.then_some(()).ok_or(self.nodes.words(MEMBER))
        });
        self.rewrite();
        meanwhile(self);
        self.valve.pass(Passes::Snapshot);
        wait_until("an installation", || {
            let is_installed = count(&self.nodes) > before;
            is_installed.then_some(()).ok_or(self.nodes.words(MEMBER))
        });
    }

    fn fallback(&self) -> Option<PathBuf> {
        let shard = self.nodes.nodes[MEMBER].data.join("shard-0");
        let mut files = shard.read_dir().unwrap().flatten();
        let found = files.find(|it| it.file_name().to_string_lossy().starts_with("fallback-"));
        found.map(|it| it.path())
    }

    fn wait_for_fallback(&self, exists: bool) {
        wait_until("a change of the fallback", || {
            let fallback = self.fallback();
            (fallback.is_some() == exists)
                .then_some(())
                .ok_or(format!("{fallback:?}"))
        });
    }

    /// Makes the standby, which has installed a snapshot, need another one.
    fn fall_behind_again(&mut self) {
        self.nodes.kill(MEMBER);
        // A new term releases the log that the leader holds for the member.
        self.nodes.stop(LEADER);
        self.nodes.restart(LEADER);
        self.compact();
    }

    fn kill_both(&mut self) {
        self.nodes.kill(MEMBER);
        self.nodes.kill(LEADER);
    }

    fn recover(&mut self) -> i64 {
        self.nodes.recover(MEMBER);
        self.check_alone()
    }

    /// Checks the database of the recovered standby, and returns the version of its rows.
    fn check_alone(&mut self) -> i64 {
        self.valve.pass(Passes::Everything);
        let mut version = 0;
        for table in ["first", "second"] {
            self.nodes.restart(MEMBER);
            let mut client = self.client();
            let check = client.query("PRAGMA integrity_check", &[]).unwrap();
            assert_eq!(check.rows, [[Value::Text("ok".into())]]);
            version = scene::integer(&mut client, "SELECT min(version) FROM t");
            let sum = scene::integer(&mut client, "SELECT sum(version) FROM t");
            assert_eq!(sum, version * ROWS);
            self.execute(&format!("CREATE TABLE {table} AS SELECT * FROM latest"));
            self.nodes.kill(MEMBER);
        }
        version
    }
}

fn ringlite(arguments: &[&str], path: &Path) -> Finished {
    process::run(
        Command::new(PROGRAM).args(arguments).arg(path),
        b"",
        TIMEOUT,
    )
}

/// The member has installed a snapshot that needs entries which it has not received.
fn unfinished(meanwhile: impl FnOnce(&Pair)) -> Pair {
    let mut pair = Pair::start(None);
    pair.join_and_leave();
    pair.compact();
    pair.install(meanwhile);
    pair
}

#[test]
fn a_member_returns_to_its_older_copy_until_a_snapshot_is_consistent() {
    let mut pair = unfinished(|_| ());
    pair.kill_both();
    assert_eq!(pair.recover(), 1);
    assert_eq!(pair.fallback(), None);
    let shard = pair.nodes.nodes[MEMBER].data.join("shard-0");
    assert!(shard.join("unfinished-snapshot-1/databases/app").exists());
}

#[test]
fn the_older_copy_outlasts_a_restart_and_a_second_snapshot() {
    let mut pair = unfinished(|_| ());
    pair.fall_behind_again();
    pair.install(|_| ());
    pair.kill_both();
    assert_eq!(pair.recover(), 1);
}

#[test]
fn the_older_copy_outlasts_a_database_that_is_replaced_during_the_transfer() {
    let mut pair = unfinished(|pair| {
        pair.nodes.leader().drop_database(DATABASE).unwrap();
        pair.execute("CREATE TABLE other (a)");
    });
    pair.kill_both();
    assert_eq!(pair.recover(), 1);
}

#[test]
fn the_older_copy_is_removed_once_the_member_has_caught_up() {
    let mut pair = unfinished(|_| ());
    pair.wait_for_fallback(true);
    pair.valve.pass(Passes::Everything);
    pair.nodes.assert_identical(DATABASE);
    pair.wait_for_fallback(false);
    let version = scene::integer(&mut pair.client(), "SELECT min(version) FROM t");
    pair.kill_both();
    assert_eq!(pair.recover(), version);
}

#[test]
fn a_member_without_an_older_copy_is_not_recovered_from_an_inconsistent_snapshot() {
    let mut pair = Pair::start(None);
    pair.nodes.leader().open("idle").unwrap();
    pair.compact();
    pair.install(|_| ());
    pair.kill_both();
    let recovery = ringlite(&["recover", "--yes"], &pair.nodes.nodes[MEMBER].data);
    let refused = recovery.refusal();
    assert!(refused.contains("had not finished fetching"), "{refused}");
    let (unfinished, usable) = refused.split_once("among these").unwrap();
    assert_eq!(usable.contains("idle"), unfinished.contains("idle"));
    assert!(!usable.contains(DATABASE), "{refused}");
}

#[test]
fn a_member_that_has_received_only_some_shards_is_not_recovered() {
    // The database is in the first of three shards.
    let mut pair = Pair::start_with(None, "--shards=3");
    pair.compact();
    pair.valve.pass(Passes::Nothing);
    pair.nodes.join_as(MEMBER);
    let data = pair.nodes.nodes[MEMBER].data.clone();
    wait_until("the log of another shard", || {
        let words = pair.nodes.words(MEMBER);
        let has_log = words.contains("shard 1 of 3: the format level");
        has_log.then_some(()).ok_or(words)
    });
    pair.nodes.kill(LEADER);
    pair.nodes.stop(MEMBER);
    let recovery = ringlite(&["recover", "--yes"], &data);
    let refused = recovery.refusal();
    assert!(refused.contains("has no data of shard 0"), "{refused}");
}

/// Its log could end before the first user.
#[test]
fn a_new_member_that_has_only_the_oldest_entries_is_not_recovered() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    // The leader retains its log for an absent member, so the new one gets no snapshot.
    let absent = nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    nodes.kill(absent);
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    for _ in 0..80 {
        (client.execute("INSERT INTO t VALUES (randomblob(100000))", &[])).unwrap();
    }
    let valve = Arc::new(Valve {
        extra_bytes: 3 << 20,
        ..Valve::default()
    });
    valve.pass(Passes::Nothing);
    let member = nodes.add(|address| valve.before(address));
    nodes.join_as(member);
    wait_until("the first entries", || {
        let words = nodes.words(member);
        words
            .contains("the format level")
            .then_some(())
            .ok_or(words)
    });
    nodes.kill(LEADER);
    nodes.stop(member);
    let recovery = ringlite(&["recover", "--yes"], &nodes.nodes[member].data);
    assert!(recovery.refusal().contains("only the oldest"));
}

#[test]
fn an_inconsistent_snapshot_is_not_kept_as_the_older_copy() {
    let mut pair = Pair::start(None);
    pair.compact();
    pair.install(|_| ());
    pair.fall_behind_again();
    pair.install(|_| ());
    assert_eq!(pair.fallback(), None);
}

/// The member continues to change such a file.
#[test]
fn no_older_copy_is_kept_for_a_snapshot_that_omits_a_file() {
    let mut pair = Pair::start(None);
    pair.join_and_leave();
    let area = StagingArea::in_shard(&pair.nodes.nodes[MEMBER].data.join("shard-0"));
    for omits_files in [true, false] {
        let (until, last) = (LogIndex(2000), LogIndex(1000));
        let switch = Switch {
            until,
            omits_files,
            last,
        };
        assert_eq!(area.prepare_fallback(Some(switch)).unwrap(), !omits_files);
    }
}

#[test]
fn the_older_copy_is_not_given_up_for_a_snapshot_that_still_would_not_fit() {
    const DISK_MEGABYTES: usize = 64;
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let disk = SmallDisk::mount(directory.path().to_owned(), DISK_MEGABYTES << 20);
    let mut pair = Pair::start(Some(disk.path().join("data")));
    pair.join_and_leave();
    pair.compact();
    pair.install(|_| ());
    pair.fall_behind_again();
    pair.execute("CREATE TABLE large (a)");
    for _ in 0..DISK_MEGABYTES {
        pair.execute("INSERT INTO large VALUES (zeroblob(1 << 20))");
    }
    pair.compact();
    pair.nodes.restart(MEMBER);
    wait_until("a lack of space", || {
        let words = pair.nodes.words(MEMBER);
        words.contains("cannot catch up").then_some(()).ok_or(words)
    });
    pair.kill_both();
    assert_eq!(pair.recover(), 1);
}

#[test]
fn inspect_shows_the_log_that_a_recovery_keeps() {
    let mut pair = unfinished(|_| ());
    pair.kill_both();
    let shown = ringlite(&["inspect"], &pair.nodes.nodes[MEMBER].data).succeeded();
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let (log, fallback) = (&shown["log"]["good"], pair.fallback().unwrap());
    let report = pair.nodes.recover(MEMBER).stderr;
    let kept = format!("is kept up to i{}.", log["last"]);
    assert!(report.contains(&kept), "{log}: {report}");
    assert!(log["fault"].is_null(), "{log}");
    assert_eq!(shown["fallback"].as_str(), fallback.to_str());
}

#[test]
fn a_recovery_names_the_consistent_files_of_the_snapshot() {
    let mut pair = Pair::start(None);
    pair.join_and_leave();
    let idle = |nodes: &Nodes| {
        let mut client = nodes.leader();
        client.open("idle").unwrap();
        client
    };
    (idle(&pair.nodes).execute("CREATE TABLE t AS SELECT 7 AS a", &[])).unwrap();
    pair.compact();
    pair.install(|_| ());
    pair.kill_both();
    let report = pair.nodes.recover(MEMBER).stderr;
    assert!(report.contains("[\"idle\"] are consistent"), "{report}");
    pair.valve.pass(Passes::Everything);
    pair.nodes.restart(MEMBER);
    let (data, address) = (&pair.nodes.nodes[MEMBER].data, &pair.nodes.addresses()[0]);
    let file = data.join("shard-0/unfinished-snapshot-1/databases/idle");
    ringlite(&["restore", "--replace", address, "idle"], &file).succeeded();
    assert_eq!(scene::integer(&mut idle(&pair.nodes), "SELECT a FROM t"), 7);
}

/// The power fails anywhere in the installation, or in the recovery that follows it.
#[test]
fn the_older_copy_outlasts_a_power_loss() {
    let disk = Disk::new(128 << 20);
    disk.format();
    let mounted = disk.mount().unwrap();
    let mut pair = Pair::start(Some(mounted.path().join("data")));
    pair.join_and_leave();
    drop(mounted);
    pair.compact();
    disk.device.record();
    let mounted = disk.mount().unwrap();
    let mut begin = disk.device.position();
    pair.install(|_| begin = disk.device.position());
    pair.kill_both();
    pair.nodes.recover(MEMBER);
    drop(mounted);
    let recording = disk.device.take_recording();
    let stretches = Vec::from_iter(recording.stretches().filter(|it| it.end > begin));
    let step = stretches
        .len()
        .div_ceil(process::size("FALLBACK_IMAGES", 12));
    for stretch in stretches.iter().step_by(step) {
        let mut chance = fastrand::Rng::with_seed(1);
        disk.device.set_image(stretch.random_image(&mut chance));
        let _mounted = disk.mount().unwrap();
        let again = ringlite(&["recover", "--yes"], &pair.nodes.nodes[MEMBER].data);
        let is_done = again.code == Some(0) || again.stderr.contains("needs no recovery");
        assert!(is_done, "{again:?}");
        assert_eq!(pair.check_alone(), 1);
    }
}

#[test]
fn a_restored_file_that_no_manifest_lists_yet_is_not_reported_as_unknown() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let dump = directory.path().join("dump.sql");
    std::fs::write(&dump, "CREATE TABLE t (a); INSERT INTO t VALUES (7);").unwrap();
    ringlite(&["restore", &nodes.addresses()[LEADER], DATABASE], &dump).succeeded();
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    nodes.assert_identical(DATABASE);
    nodes.kill(MEMBER);
    nodes.kill(LEADER);
    let files = nodes.nodes[MEMBER].data.join("shard-0/databases");
    std::fs::copy(files.join(DATABASE), files.join("stray")).unwrap();
    let report = nodes.recover(MEMBER).stderr;
    assert!(report.contains("\"stray\" belongs to no"), "{report}");
    assert!(!report.contains("\"app\""), "{report}");
    nodes.restart(MEMBER);
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    assert_eq!(scene::integer(&mut client, "SELECT a FROM t"), 7);
}
