//! Faults of a node's disk, one at each place: the N-th write, flush or read fails, once or from
//! then on; the disk is full after so many bytes; a write is cut short. Nothing that was
//! acknowledged may be lost; the node goes on, or stops with one sentence; and on a healthy disk it
//! comes back.
//!
//! `FAULT_STEP` sets the step from one N to the next (16 unless told; 1 is the full size),
//! `FAULT_TRANSACTIONS` how long the client goes on (24).
//!
//! ext4 reacts to faults, too: it is mounted as `errors=remount-ro`, so that after a failed write
//! of its own metadata the node finds a read-only file system. That is taken as it is.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use ringlite::{Client, ClientError, Value};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_protocol::{FailureCode, Request, Response};
use ringlite_tests::author::Author;
use ringlite_tests::disk::{Disk, Fault, Image, Mounted, Operation};
use ringlite_tests::history::History;
use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::raw::{Answer, RawConnection};
use ringlite_tests::{process, recovery, scene};
use rustix::fs::FallocateFlags;
use rustix::process::Signal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DISK_BYTES: usize = 96 << 20;
const SEGMENT_BYTES: u64 = 4 << 20;
/// SQLITE_FULL.
const FULL: u64 = 13;
/// How long a node whose disk has failed may take to go on, or to stop.
const DECISION_TIMEOUT: Duration = Duration::from_secs(60);
/// The node makes segments ahead of need behind the first requests.
const RESERVE_TIME: Duration = Duration::from_millis(300);
const SEED: u64 = 7;

/// What a fault did to a node.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// It served on.
    WentOn,
    /// It served on, and took no writes, as the disk was nearly full.
    RefusedWrites,
    /// It stopped, and said why.
    Stopped(String),
    /// It did not start, and said why.
    NotStarted(String),
    /// The kernel did not mount the file system, so that there was no node.
    NotMounted,
}

/// A disk on which a node has worked before any fault.
struct Scene {
    disk: Disk,
    before: Image,
    history: History,
}

impl Scene {
    fn new() -> Self {
        let disk = Disk::new(DISK_BYTES);
        disk.format();
        let mut author = Author::new("before-", SEED);
        let mounted = disk.mount().expect("a healthy disk is mounted");
        let mut node = LoneNode::spawn(&[PROGRAM, "serve"], &mounted.path().join("data"), 0);
        node.wait_until_it_serves()
            .expect("a node on a healthy disk serves");
        author
            .write(|| node.client(), &disk.device, transactions())
            .expect("a node on a healthy disk takes writes");
        assert_eq!(node.stop().code, Some(0));
        drop(mounted);
        Self {
            before: disk.device.image(),
            history: author.into_history(),
            disk,
        }
    }

    /// Runs a node with a client of its own while `break_disk` has made the disk unfit, and then,
    /// mended by `mend_disk`, checks that nothing is lost.
    fn live_through(
        &self,
        trial: &Trial<'_>,
        break_disk: impl Fn(When<'_>),
        mend_disk: impl Fn(&Path),
    ) -> Outcome {
        let Trial { name, seed, .. } = trial;
        let device = &self.disk.device;
        device.set_image(self.before.clone());
        device.record();
        let mut author = Author::new("during-", *seed);
        break_disk(When::BeforeMount);
        let mounted = self.disk.mount().ok();
        let outcome = match &mounted {
            None => Outcome::NotMounted,
            Some(mounted) => {
                break_disk(When::Mounted(mounted.path()));
                let mut node = LoneNode::spawn(trial.command, &mounted.path().join("data"), 0);
                let outcome = match node.wait_until_it_serves() {
                    Err(finished) => Outcome::NotStarted(finished.refusal().to_owned()),
                    Ok(_) => {
                        break_disk(When::Serving(&node));
                        match author.write(|| node.client(), device, trial.transactions) {
                            Ok(()) => Outcome::WentOn,
                            Err(error) => decision(&mut node, name, &error),
                        }
                    }
                };
                if matches!(outcome, Outcome::WentOn | Outcome::RefusedWrites) {
                    let finished = node.stop();
                    if finished.code != Some(0) {
                        finished.refusal();
                    }
                }
                outcome
            }
        };
        device.set_fault(None);
        if let Some(mounted) = &mounted {
            mend_disk(mounted.path());
        }
        drop(mounted);
        let recording = device.take_recording();
        // What was not flushed may be lost on top of it.
        let mut chance = Rng::with_seed(*seed);
        if chance.bool()
            && let Some(stretch) = recording.stretches().last()
        {
            device.set_image(stretch.random_image(&mut chance));
        }
        let histories = [&self.history, author.history()];
        if let Err(what) = recovery::check(PROGRAM, &self.disk, 0, &histories, recording.end()) {
            panic!("{name}, after {outcome:?}: on the mended disk: {what}");
        }
        outcome
    }

    /// Lets the N-th operation fail, for N = 1, 2, ... until none fails any more.
    fn each_place(&self, operation: Operation, for_ever: bool) {
        let mut tally = Tally::default();
        let step = process::size("FAULT_STEP", 32);
        for nth in (1..).step_by(step) {
            let fault = Fault {
                operation,
                nth,
                for_ever,
            };
            let is_read = operation == Operation::Read;
            let outcome = self.live_through(
                &Trial {
                    name: format!("{fault:?}"),
                    command: &[PROGRAM, "serve"],
                    seed: nth as u64,
                    transactions: transactions(),
                },
                |when| match when {
                    When::BeforeMount if is_read => self.disk.device.set_fault(Some(fault)),
                    When::Mounted(_) if !is_read => self.disk.device.set_fault(Some(fault)),
                    _ => {}
                },
                |_| {},
            );
            if self.disk.device.faults_done() == 0 {
                assert_eq!(outcome, Outcome::WentOn, "without a fault");
                break;
            }
            tally.add(outcome);
        }
        tally.report(&format!("{operation:?}, for ever: {for_ever}, step {step}"));
    }
}

/// A node that is to meet a fault.
struct Trial<'a> {
    name: String,
    /// How it is run.
    command: &'a [&'a str],
    /// Of its client, and of what is lost.
    seed: u64,
    transactions: usize,
}

/// When a disk can be made unfit.
enum When<'a> {
    BeforeMount,
    Mounted(&'a Path),
    Serving(&'a LoneNode),
}

fn transactions() -> usize {
    process::size("FAULT_TRANSACTIONS", 24)
}

/// What a node does after it has failed a request: it stops, takes writes again, or says that it
/// takes none.
fn decision(node: &mut LoneNode, name: &str, error: &ClientError) -> Outcome {
    let deadline = Instant::now() + DECISION_TIMEOUT;
    loop {
        if let Some(finished) = node.finished() {
            return Outcome::Stopped(finished.refusal().to_owned());
        }
        let write = || {
            let mut client = node.client()?;
            client.open("decision")?;
            client.execute("CREATE TABLE IF NOT EXISTS t (a)", &[])?;
            client.execute("INSERT INTO t VALUES (1)", &[])
        };
        let again = match write() {
            Ok(_) => return Outcome::WentOn,
            Err(ClientError::Failure { code: FULL, .. }) => return Outcome::RefusedWrites,
            Err(again) => again,
        };
        assert!(
            Instant::now() < deadline,
            "{name}: the client was told: {error}; and later: {again}; but the node neither goes \
             on nor stops: {}",
            node.words()
        );
        thread::sleep(Duration::from_millis(20));
    }
}

/// How often each outcome was seen, and what the nodes said.
#[derive(Default)]
struct Tally {
    went_on: usize,
    refused_writes: usize,
    stopped: usize,
    not_started: usize,
    not_mounted: usize,
    sentences: BTreeSet<String>,
}

impl Tally {
    fn add(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::WentOn => self.went_on += 1,
            Outcome::RefusedWrites => self.refused_writes += 1,
            Outcome::NotMounted => self.not_mounted += 1,
            Outcome::Stopped(sentence) => {
                self.stopped += 1;
                self.sentences.insert(sentence);
            }
            Outcome::NotStarted(sentence) => {
                self.not_started += 1;
                self.sentences.insert(sentence);
            }
        }
    }

    fn report(&self, name: &str) {
        println!(
            "{name}: the node went on {} times, refused writes {}, stopped {}, did not start {}; \
             not mounted {}",
            self.went_on, self.refused_writes, self.stopped, self.not_started, self.not_mounted
        );
        for sentence in &self.sentences {
            println!("    {sentence}");
        }
        assert!(
            !self.sentences.iter().any(|said| said.contains("no leader")),
            "{name}: a node that is alone looks for others instead of telling what failed"
        );
        let faults = self.went_on + self.stopped + self.not_started + self.not_mounted;
        assert!(
            faults + self.refused_writes > 0,
            "{name}: nothing has failed"
        );
    }
}

#[test]
fn of_each_write_once() {
    Scene::new().each_place(Operation::Write, false);
}

#[test]
fn of_each_write_and_all_that_follows() {
    Scene::new().each_place(Operation::Write, true);
}

#[test]
fn of_each_flush_once() {
    Scene::new().each_place(Operation::Flush, false);
}

#[test]
fn of_each_flush_and_all_that_follows() {
    Scene::new().each_place(Operation::Flush, true);
}

#[test]
fn of_each_read_once() {
    Scene::new().each_place(Operation::Read, false);
}

#[test]
fn of_each_read_and_all_that_follows() {
    Scene::new().each_place(Operation::Read, true);
}

#[test]
fn of_a_full_disk() {
    let scene = Scene::new();
    let mut tally = Tally::default();
    let step = process::size("FAULT_STEP", 32) as u64 * (64 << 10);
    for free in (0..3 * SEGMENT_BYTES).step_by(step as usize) {
        let outcome = scene.live_through(
            &Trial {
                name: format!("{free} bytes free"),
                command: &[PROGRAM, "serve"],
                seed: free,
                transactions: 4 * transactions(),
            },
            |when| {
                if let When::Mounted(path) = when {
                    fill(path, free);
                }
            },
            |path| std::fs::remove_file(path.join("ballast")).expect("the ballast is removed"),
        );
        tally.add(outcome);
    }
    tally.report("a full disk");
    assert!(tally.refused_writes > 0, "no disk was full");
    assert_eq!(tally.stopped + tally.not_started, 0);
}

/// Runs a node on a small disk, with a client of a database that has a row of 100 kB in its table
/// `t`.
fn on_a_small_disk(options: &[&str], act: impl FnOnce(&mut LoneNode, &mut Client, &Path)) {
    let disk = Disk::new(DISK_BYTES);
    disk.format();
    let mounted = disk.mount().expect("a healthy disk is mounted");
    let command = [&[PROGRAM, "serve"], options].concat();
    let mut node = LoneNode::spawn(&command, &mounted.path().join("data"), 0);
    let mut client = node.wait_until_it_serves().expect("the node serves");
    client.create_database("other", 4096).unwrap();
    client.open("app").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    write(
        &mut client,
        &node,
        "INSERT INTO t VALUES (randomblob(100000))",
        1,
    );
    act(&mut node, &mut client, mounted.path());
    assert_eq!(node.stop().code, Some(0), "{}", node.words());
}

fn write(client: &mut Client, node: &LoneNode, sql: &str, times: u64) {
    for _ in 0..times {
        let written = client.execute(sql, &[]);
        written.unwrap_or_else(|error| panic!("{error}: {}", node.words()));
    }
}

/// Writes so many bytes into the log, and the database does not grow.
fn write_log(client: &mut Client, node: &LoneNode, bytes: u64) {
    write(
        client,
        node,
        "UPDATE t SET a = randomblob(100000) WHERE rowid = 1",
        bytes / 100_000,
    );
}

/// What fills the disk may be gone again before the log needs the room: a restore that was given
/// up, for instance, which also begins only where it has room.
#[test]
fn of_a_disk_that_is_full_for_a_while() {
    on_a_small_disk(&[], |node, client, path| {
        let mut restore = RawConnection::client(client.address());
        let refused = restore.ask(&Request::BeginRestore {
            database: "large".into(),
            file_bytes: DISK_BYTES as u64 / 2,
            replace: false,
        });
        let (_, refused) = refused.failure();
        assert!(refused.contains("twice the file's size"), "{refused}");

        // Not enough for the next segment, which is made while this one is used.
        write_log(client, node, SEGMENT_BYTES / 2);
        fill(path, 1 << 20);
        let insert = "INSERT INTO t VALUES (randomblob(10000))";
        let refused = loop {
            if let Err(error) = client.execute(insert, &[]) {
                break error.to_string();
            }
        };
        assert!(refused.contains("disk is nearly full"), "{refused}");
        // All else goes on, and what makes room first of all.
        let rows = client
            .query("SELECT length(a) FROM t LIMIT 1", &[])
            .unwrap();
        assert_eq!(rows.rows, [[Value::Integer(100_000)]]);
        let refused = client.create_database("another", 4096).unwrap_err();
        assert!(
            refused.to_string().contains("disk is nearly full"),
            "{refused}"
        );
        client.drop_database("other").unwrap();
        std::fs::remove_file(path.join("ballast")).unwrap();
        let deadline = Instant::now() + DECISION_TIMEOUT;
        while client.execute(insert, &[]).is_err() {
            assert!(Instant::now() < deadline, "{}", node.words());
            thread::sleep(Duration::from_millis(10));
        }
        write_log(client, node, 10 << 20);
    });
}

/// What the file of a database has no room for stays in the WAL and the log.
#[test]
fn of_a_disk_that_has_no_room_for_a_database() {
    // A reader is aborted once it holds four times the WAL's size, which this one must not be.
    on_a_small_disk(&["--wal-size", "4MiB"], |node, client, path| {
        write_log(client, node, 4 * SEGMENT_BYTES);
        // The reader blocks the checkpoint until the disk is full.
        let mut reader = node.client().unwrap();
        reader.open("app").unwrap();
        reader.execute("BEGIN", &[]).unwrap();
        reader.query("SELECT count(*) FROM t", &[]).unwrap();
        // Much more is pending than the ballast and the file system free afterwards.
        let rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20) \
                    INSERT INTO t SELECT randomblob(100000) FROM n";
        write(client, node, rows, 5);
        fill(path, 0);
        drop(reader);
        let tells = |node: &LoneNode| node.words().matches("stay in memory").count();
        let deadline = Instant::now() + DECISION_TIMEOUT;
        while tells(node) == 0 {
            assert!(Instant::now() < deadline, "{}", node.words());
            thread::sleep(Duration::from_millis(10));
        }
        thread::sleep(Duration::from_secs(2));
        assert_eq!(tells(node), 1, "{}", node.words());
        std::fs::remove_file(path.join("ballast")).unwrap();
        assert_eq!(node.stop().code, Some(0), "{}", node.words());
        let file = rusqlite::Connection::open(path.join("data/shard-0/databases/app")).unwrap();
        let rows = file.query_row("SELECT count(*) FROM t", [], |row| row.get(0));
        assert_eq!(rows, Ok(101));
        let sound = file.query_row("PRAGMA integrity_check", [], |row| row.get(0));
        assert_eq!(sound, Ok("ok".to_owned()));
    });
}

/// A client filled the leader's disk with what it kept there, and then the next leader's.
#[test]
fn of_a_disk_that_temporary_tables_would_fill() {
    on_a_small_disk(&[], |node, client, _| {
        client.execute("CREATE TEMP TABLE large (a)", &[]).unwrap();
        let insert = "INSERT INTO large VALUES (randomblob(1000000))";
        let refused = loop {
            if let Err(error) = client.execute(insert, &[]) {
                break error.to_string();
            }
        };
        assert!(refused.contains("full"), "{refused}");
        write_log(client, node, SEGMENT_BYTES / 4);
    });
}

/// Three nodes, of which some are on small disks, with a row of 100 kB in the table `t` of the
/// database `app`. The first one leads.
fn with_small_disks(small: &[usize], act: impl FnOnce(&mut LocalCluster, &[Mounted<'_>])) {
    let disks: Vec<_> = small.iter().map(|_| Disk::new(DISK_BYTES)).collect();
    disks.iter().for_each(Disk::format);
    let mounted: Vec<_> = disks.iter().map(|disk| disk.mount().unwrap()).collect();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for (id, mounted) in small.iter().zip(&mounted) {
        let data = mounted.path().join("data");
        std::fs::create_dir(&data).unwrap();
        std::os::unix::fs::symlink(&data, directory.path().join(format!("node-{id}"))).unwrap();
    }
    let mut cluster = scene::start(PROGRAM, directory.path(), 3);
    let mut client = scene::open(&mut cluster, "app");
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    let insert = "INSERT INTO t VALUES (randomblob(100000))";
    client.execute(insert, &[]).unwrap();
    scene::make_leader(&mut cluster, 1);
    act(&mut cluster, &mounted);
    assert_eq!(cluster.dead_node(), None);
    cluster.kill_all();
}

/// Leadership went to the one with room, and its writes stopped the two others, which could not
/// start again.
#[test]
fn of_the_disks_of_a_majority() {
    with_small_disks(&[1, 3], |cluster, disks| {
        disks.iter().for_each(|disk| fill(disk.path(), 1 << 20));
        let mut client = scene::open(cluster, "app");
        let insert = "INSERT INTO t VALUES (randomblob(10000))";
        let refused = (0..200).find_map(|_| match client.execute(insert, &[]) {
            Ok(_) => None,
            Err(error) if error.is_not_leader() || error.is_connection_lost() => {
                client = scene::open(cluster, "app");
                None
            }
            Err(error) => Some(error.to_string()),
        });
        let refused = refused.expect("writes are refused");
        assert!(refused.contains("full on node 1 and node 3"), "{refused}");
        for disk in disks {
            std::fs::remove_file(disk.path().join("ballast")).unwrap();
        }
        let deadline = Instant::now() + DECISION_TIMEOUT;
        while let Err(error) = client.execute(insert, &[]) {
            assert!(Instant::now() < deadline, "{error}");
            thread::sleep(Duration::from_millis(10));
        }
    });
}

/// The others have room, so that nobody has to wait for it.
#[test]
fn of_the_disk_of_the_leader() {
    with_small_disks(&[1], |cluster, disks| {
        fill(disks[0].path(), 1 << 20);
        let deadline = Instant::now() + DECISION_TIMEOUT;
        while scene::leader_of(cluster) == 1 {
            assert!(Instant::now() < deadline, "{}", cluster.last_words_of(1));
            thread::sleep(Duration::from_millis(10));
        }
        let mut client = scene::open(cluster, "app");
        client.execute("INSERT INTO t VALUES (1)", &[]).unwrap();
    });
}

/// Each node must have the room, and not only the leader.
#[test]
fn of_a_follower_that_has_no_room_for_a_restore() {
    with_small_disks(&[2], |cluster, _| {
        let leader = scene::connect(cluster).address().to_owned();
        let begin = Request::BeginRestore {
            database: "large".into(),
            file_bytes: DISK_BYTES as u64 / 2,
            replace: false,
        };
        // The leader knows it by its first heartbeat.
        let deadline = Instant::now() + DECISION_TIMEOUT;
        let refused = loop {
            match RawConnection::client(&leader).ask(&begin) {
                Answer::Response(Response::Failure {
                    code: FULL,
                    message,
                }) => break message,
                other => assert!(Instant::now() < deadline, "{other:?}"),
            }
        };
        assert!(refused.contains("the disk of node 2"), "{refused}");
    });
}

/// Fills a file system so that `free` bytes are left, whatever the node takes meanwhile.
fn fill(path: &Path, free: u64) {
    let ballast = File::create(path.join("ballast")).expect("the ballast is made");
    loop {
        let space = rustix::fs::statvfs(path).expect("the file system has a size");
        let length = (space.f_bavail * space.f_frsize).saturating_sub(free);
        let fills = rustix::fs::fallocate(&ballast, FallocateFlags::empty(), 0, length);
        if length == 0 || fills.is_ok() {
            return ballast.sync_all().expect("the ballast is written");
        }
    }
}

/// A limit on the length of files cuts a write short that goes over it, as nothing else on a
/// healthy disk does.
#[test]
fn of_a_write_that_is_cut_short() {
    let scene = Scene::new();
    let mut tally = Tally::default();
    let step = process::size("FAULT_STEP", 32) * 10 * 4096;
    for limit in (4096..SEGMENT_BYTES).step_by(step) {
        let limited = format!("--fsize={limit}");
        for from_the_start in [true, false] {
            let ignoring = ["env", "--ignore-signal=XFSZ"];
            let mut command: Vec<&str> = Vec::new();
            if from_the_start {
                command.extend(["prlimit", &limited]);
            }
            command.extend(ignoring.iter().chain(&[PROGRAM, "serve"]));
            let outcome = scene.live_through(
                &Trial {
                    name: format!("files of {limit} bytes, from the start: {from_the_start}"),
                    command: &command,
                    seed: limit,
                    transactions: transactions(),
                },
                |when| {
                    if let When::Serving(node) = when
                        && !from_the_start
                    {
                        thread::sleep(RESERVE_TIME);
                        let process = node.process().to_string();
                        let status = Command::new("prlimit")
                            .args(["--pid", &process, &limited])
                            .status();
                        assert!(status.is_ok_and(|status| status.success()));
                    }
                },
                |_| {},
            );
            tally.add(outcome);
        }
    }
    tally.report("writes cut short");
    assert!(
        tally.stopped > 0,
        "no write of a running node was cut short"
    );
}

/// Who has no answer yet must not be left with the end of the connection: Go's `database/sql` then
/// runs the statement again by itself, which the next leader may have committed.
#[test]
fn of_a_leader_that_tells_its_clients_what_became_of_their_writes() {
    // A segment that is made ahead of need may meet the limit first, and then all are refused.
    assert!((0..10).any(|_| writes_in_doubt_at_a_failing_log() > 0));
}

/// Lets the log of a leader fail while sixteen writes are under way, and checks what their clients
/// hear. Returns how many are told that the outcome is unknown.
fn writes_in_doubt_at_a_failing_log() -> usize {
    const DATABASE: &str = "app";
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut launch = Launch::program(PROGRAM).with_arguments(scene::STEADY);
    let ignoring = ["env", "--ignore-signal=XFSZ"].map(str::to_owned);
    launch.wrappers = vec![ignoring.to_vec(); 3];
    let mut cluster = scene::launch_nodes(directory.path(), 3, launch);
    let mut client = scene::open(&mut cluster, DATABASE);
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    let address = client.address().to_owned();
    let leader = cluster.id_at(&address).unwrap();
    let process = cluster.process_of(leader).unwrap();
    let connect = |_| RawConnection::with_database(&address, DATABASE);
    let mut writers: Vec<_> = (0..16).map(connect).collect();

    // All of them are under way when the log meets its limit.
    process::signal(process, Signal::STOP);
    process::wait_until_it_stands_still(process);
    let limited = Command::new("prlimit")
        .args(["--pid", &process.to_string(), "--fsize=4096"])
        .status();
    assert!(limited.is_ok_and(|status| status.success()));
    for writer in &mut writers {
        writer.say(&Request::ExecuteSql {
            database: 0,
            sql: "INSERT INTO t VALUES (1)".into(),
            parameters: Vec::new(),
        });
    }
    process::signal(process, Signal::CONT);

    // The two followers are a quorum, and may respond before the leader's own write has failed.
    let answers = writers.iter_mut().map(RawConnection::receive);
    let (committed, failed): (Vec<_>, Vec<_>) =
        answers.partition(|answer| matches!(answer, Answer::Response(Response::Result { .. })));
    let told: Vec<_> = failed.into_iter().map(Answer::failure).collect();
    let are = |wanted: FailureCode| {
        told.iter()
            .filter(|(code, _)| *code == wanted as u64)
            .count()
    };
    let (unknown, refused) = (
        are(FailureCode::OutcomeUnknown),
        are(FailureCode::NotLeader),
    );
    assert_eq!(unknown + refused, told.len(), "{told:?}");
    let rows = scene::persist(&cluster.addresses(), DATABASE, |client| {
        Ok(scene::integer(client, "SELECT count(*) FROM t"))
    });
    let possible = committed.len()..=committed.len() + unknown;
    assert!(
        possible.contains(&(rows as usize)),
        "{rows} rows after {told:?}"
    );
    unknown
}
