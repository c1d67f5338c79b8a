//! A database file that the disk has changed: the node tells it, gives no wrong answer, and gets
//! what is damaged from another node, if there is one.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use ringlite::{Client, ClientError, ReadLevel, Value};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_tests::disk::Disk;
use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::oracle::{self, Oracle};
use ringlite_tests::{process, scene};
use rustix::process::Signal;
use serde_json::json;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const ROTTEN: &str = "rotten";
const SOUND: &str = "sound";
const ROWS: i64 = 400;
const PAGE_BYTES: u64 = 4096;
/// Each read asks the disk.
const FORGETS: [&str; 2] = ["--page-cache", "0"];
/// SQLITE_CORRUPT.
const DAMAGED: u64 = 11;

fn start(data: &Path) -> LoneNode {
    let mut node = LoneNode::spawn(&[PROGRAM, "serve", FORGETS[0], FORGETS[1]], data, 0);
    if let Err(finished) = node.wait_until_it_serves() {
        panic!("the node does not start: {finished:?}");
    }
    node
}

fn flip(file: &File, byte: u64) {
    let mut value = [0];
    file.read_exact_at(&mut value, byte).unwrap();
    value[0] ^= 1 << (byte % 8);
    file.write_all_at(&value, byte).unwrap();
}

fn code(error: &ClientError) -> u64 {
    match error {
        ClientError::Failure { code, message } => {
            assert!(
                *code != DAMAGED || message.contains("is corrupt"),
                "{message}"
            );
            *code
        }
        other => panic!("not an answer of the node: {other}"),
    }
}

/// Reads everything in a session that knows nothing yet.
fn read_all(node: &LoneNode) -> Result<Vec<Vec<Value>>, ClientError> {
    let mut client = node.client()?;
    client.open(ROTTEN)?;
    // A pooled connection would answer from its page cache.
    client.execute("PRAGMA shrink_memory", &[])?;
    let mut rows = client.query("SELECT a, b FROM t NOT INDEXED", &[])?.rows;
    let by_index = "SELECT b FROM t INDEXED BY i WHERE b > ''";
    rows.extend(client.query(by_index, &[])?.rows);
    Ok(rows)
}

#[test]
fn a_damaged_page_is_told_and_no_wrong_answer_is_given() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let data = directory.path().join("data");
    let mut node = start(&data);
    let mut client = node.client().unwrap();
    client.open(ROTTEN).unwrap();
    client
        .execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)", &[])
        .unwrap();
    client.execute("CREATE INDEX i ON t (b)", &[]).unwrap();
    client
        .execute(
            &format!(
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {ROWS}) \
                 INSERT INTO t SELECT i, hex(randomblob(100)) FROM n"
            ),
            &[],
        )
        .unwrap();
    assert_eq!(node.stop().code, Some(0));

    let mut node = start(&data);
    let mut sound: Client = node.client().unwrap();
    sound.open(SOUND).unwrap();
    sound.execute("CREATE TABLE t (a)", &[]).unwrap();
    let expected = read_all(&node).unwrap();
    assert_eq!(expected.len() as i64, 2 * ROWS);
    let file = File::options()
        .read(true)
        .write(true)
        .open(data.join("shard-0/databases").join(ROTTEN))
        .unwrap();
    let pages = file.metadata().unwrap().len() / PAGE_BYTES;
    let mut told = 0;
    for page in 0..pages {
        let byte = page * PAGE_BYTES + page * 797 % PAGE_BYTES;
        flip(&file, byte);
        match read_all(&node) {
            Ok(rows) => assert_eq!(rows, expected, "byte {byte}"),
            Err(error) => {
                assert_eq!(code(&error), DAMAGED, "byte {byte}: {error}");
                told += 1;
            }
        }
        // A digest reads every page.
        let digest = sound.digest(ROTTEN, 0).unwrap_err().to_string();
        let path = data.join("shard-0/databases").join(ROTTEN);
        let place = format!(
            "{}, at offset {}, is corrupt",
            path.display(),
            page * PAGE_BYTES
        );
        assert!(digest.contains(&place), "{place:?} is not in: {digest}");
        sound.execute("INSERT INTO t VALUES (1)", &[]).unwrap();
        flip(&file, byte);
    }
    println!("{told} of {pages} damaged pages were met by SQL");
    assert!(pages > 20 && told * 2 > pages, "{told} of {pages}");
    // The page is right again, and what is right is given out.
    assert_eq!(read_all(&node).unwrap(), expected);
    let count = scene::integer(&mut sound, "SELECT count(*) FROM t");
    assert_eq!(count as u64, pages, "the other database has gone on");
    let words = node.words();
    assert_eq!(words.matches("has failed: page").count(), 1, "{words}");
    assert!(words.contains("no other node has it"), "{words}");
    assert_eq!(node.stop().code, Some(0));
}

const TIMEOUT: Duration = Duration::from_secs(60);

/// How often a node has logged the repair of a database.
fn repairs(cluster: &LocalCluster, id: usize, database: &str) -> usize {
    let words = std::fs::read_to_string(cluster.log_of(id)).unwrap();
    let said = format!("repaired database {database} from");
    words.lines().filter(|line| line.contains(&said)).count()
}

/// Waits until checkpoints have written this many pages to a database file.
fn wait_for_pages(data: &Path, database: &str, count: u64) {
    let file = data.join("shard-0/databases").join(database);
    wait_until(&format!("{count} pages in {database}"), || {
        let found = file.metadata().map_or(0, |file| file.len() / PAGE_BYTES);
        (found >= count).then_some(()).ok_or(format!("{found}"))
    });
}

/// Writes nonsense into every page of a database file, and into some of their checksums.
fn spoil(data: &Path, database: &str) {
    let directory = data.join("shard-0/databases");
    let open = |name: String| {
        let file = File::options().write(true).open(directory.join(name));
        file.unwrap()
    };
    let (pages, sums) = (open(database.to_owned()), open(format!("{database}.sum")));
    let count = pages.metadata().unwrap().len() / PAGE_BYTES;
    for page in 0..count {
        let at = page * PAGE_BYTES + fastrand::u64(0..PAGE_BYTES - 16);
        pages.write_all_at(b"this is no page.", at).unwrap();
        if page % 3 == 0 {
            sums.write_all_at(b"sum!", 4 * page).unwrap();
        }
    }
}

/// Reads a node's own copy until it is right, and looks at each answer meanwhile.
fn read_until_repaired(cluster: &LocalCluster, id: usize, expected: &[Vec<Value>]) -> u32 {
    let before = repairs(cluster, id, ROTTEN);
    let address = &cluster.addresses()[id - 1];
    let mut client = Client::connect_to(address).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let mut refused = 0;
    loop {
        let is_repaired = repairs(cluster, id, ROTTEN) > before;
        match client.query_at(ReadLevel::LOCAL, ROTTEN, "SELECT a, b FROM t NOT INDEXED") {
            Ok(rows) => {
                assert_eq!(rows.rows, expected);
                if is_repaired {
                    return refused;
                }
            }
            Err(error) => {
                assert!(!is_repaired, "after the repair: {error}");
                assert_eq!(code(&error), DAMAGED, "{error}");
                refused += 1;
            }
        }
        assert!(Instant::now() < deadline, "node {id} is not repaired");
        thread::sleep(Duration::from_millis(2));
    }
}

/// All rows, as often as it takes: a slow read is in the way of so small a WAL, and ended.
fn all_rows(client: &mut Client) -> Vec<Vec<Value>> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match client.query("SELECT a, b FROM t NOT INDEXED", &[]) {
            Ok(answer) => return answer.rows,
            Err(error) => assert!(error.to_string().contains("snapshot too old"), "{error}"),
        }
        assert!(Instant::now() < deadline, "no read comes to its end");
    }
}

/// Whether it follows or leads, a node whose database files are spoilt from end to end gives no
/// wrong answer and gets all of it from the others, while everybody goes on.
#[test]
fn a_node_of_a_cluster_gets_what_is_damaged_from_another_one() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let launch = Launch::program(PROGRAM)
        .with_arguments(scene::STEADY)
        // So that nearly everything is in the files.
        .with_arguments(["--wal-size", "64KiB"])
        .with_arguments(FORGETS);
    let mut cluster = scene::launch_nodes(directory.path(), 3, launch);
    let mut client = scene::open(&mut cluster, ROTTEN);
    client
        .execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)", &[])
        .unwrap();
    for _ in 0..20 {
        client
            .execute(
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) \
                 INSERT INTO t (b) SELECT hex(randomblob(100)) FROM n",
                &[],
            )
            .unwrap();
    }
    let expected = all_rows(&mut client);
    let mut oracle = Oracle::new(&cluster.addresses());
    let addresses = cluster.addresses();
    let mut refused = 0;
    for round in 0..3 {
        let leader = scene::leader_of(&mut cluster);
        let victim = if round == 1 { leader } else { leader % 3 + 1 };
        let data = cluster.data_of(victim);
        let before = repairs(&cluster, victim, oracle::DATABASE);
        oracle.write_while(&addresses, 2, Duration::from_millis(2), || {
            // With so small a WAL, nearly all of these pages are read from the files.
            wait_for_pages(&data, ROTTEN, 1_000);
            wait_for_pages(&data, oracle::DATABASE, 8);
            spoil(&data, ROTTEN);
            refused += read_until_repaired(&cluster, victim, &expected);
            if victim != leader {
                // Its pages change all the time.
                spoil(&data, oracle::DATABASE);
                let mut own = Client::connect_to(&addresses[victim - 1]).unwrap();
                let deadline = Instant::now() + TIMEOUT;
                while repairs(&cluster, victim, oracle::DATABASE) == before {
                    drop(own.digest(oracle::DATABASE, 0));
                    assert!(Instant::now() < deadline, "node {victim} is not repaired");
                }
            }
        });
        assert_eq!(
            scene::leader_of(&mut cluster),
            leader,
            "nobody else had to lead"
        );
        scene::assert_identical(&mut cluster, ROTTEN);
        scene::assert_identical(&mut cluster, oracle::DATABASE);
    }
    println!(
        "{refused} answers were refused; {} rows beside",
        oracle.acknowledged()
    );
    assert!(refused > 0, "nobody has met the damage");
    let mut client = scene::open(&mut cluster, oracle::DATABASE);
    oracle.check(&oracle::rows_of(&mut client).unwrap());
    assert_eq!(oracle.unknown(), 0, "a write has failed");
}

/// Overwrites a part of a page in the file of a stopped node.
fn spoil_page(data: &Path, page: u64) {
    let file = File::options()
        .write(true)
        .open(data.join("shard-0/databases").join(ROTTEN));
    file.unwrap()
        .write_all_at(&[0x55; 400], page * PAGE_BYTES + 2000)
        .unwrap();
}

fn run(nodes: &Nodes, sql: &str) {
    let mut client = nodes.leader();
    client.open(ROTTEN).unwrap();
    client.execute(sql, &[]).unwrap();
}

const FILL: &str =
    "CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 999)
                    SELECT 5 AS v, randomblob(100) FROM n";

#[test]
fn the_last_voter_repairs_a_patched_page_before_the_others_leave() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let last = [nodes.join(), nodes.join()][1];
    nodes.wait_for_roles([3, 0, 0]);
    run(&nodes, FILL);
    nodes.assert_identical(ROTTEN);
    nodes.stop(last);
    spoil_page(&nodes.nodes[last].data, 4);
    nodes.restart(last);
    run(&nodes, "UPDATE t SET v = 6 WHERE rowid % 10 = 0");
    let addresses = nodes.addresses();
    wait_until("the transfer", || {
        let transfer = nodes.cluster(&["transfer", &addresses[last]]);
        (transfer.code == Some(0))
            .then_some(())
            .ok_or(transfer.stderr)
    });
    for (other, address) in addresses[..last].iter().enumerate() {
        nodes.cluster(&["remove", address]).succeeded();
        nodes.kill(other);
    }
    let mut client = nodes.leader();
    client.open(ROTTEN).unwrap();
    assert_eq!(
        scene::integer(&mut client, "SELECT sum(v) FROM t"),
        999 * 5 + 99
    );
}

/// Nothing reads or changes the page, and the node knows nothing of it after its restart.
#[test]
fn the_last_voter_repairs_any_page_before_the_only_other_copy_leaves() {
    for role in ["standby", "voter"] {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
        let other = nodes.join();
        nodes.wait_for_roles([1, 1, 0]);
        let addresses = nodes.addresses();
        run(&nodes, FILL);
        nodes.assert_identical(ROTTEN);
        nodes.stop(0);
        spoil_page(&nodes.nodes[0].data, 4);
        nodes.restart(0);
        // The standby has this only once it is connected again.
        let mut client = nodes.leader();
        client.open(SOUND).unwrap();
        nodes.assert_identical(SOUND);
        (nodes.cluster(&["assign", &addresses[other], role])).succeeded();
        nodes.cluster(&["remove", &addresses[other]]).succeeded();
        nodes.kill(other);
        let mut client = nodes.leader();
        client.open(ROTTEN).unwrap();
        assert_eq!(scene::integer(&mut client, "SELECT sum(v) FROM t"), 999 * 5);
    }
}

/// A sole voter and its standby. [`ROTTEN`] is in the files of their second shard.
fn pair_with_two_shards(directory: &Path, arguments: &[&str], megabytes: usize) -> Nodes {
    let mut nodes = Nodes::start(PROGRAM, directory, &[&["--shards=2"], arguments].concat());
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    run(&nodes, FILL);
    run(&nodes, "CREATE TABLE large (a)");
    for _ in 0..megabytes {
        run(&nodes, "INSERT INTO large VALUES (zeroblob(1 << 20))");
    }
    nodes.assert_identical(ROTTEN);
    for node in [1, 0] {
        nodes.stop(node);
    }
    nodes
}

fn spoil_second_shard(data: &Path) {
    let path = data.join("shard-1/databases").join(ROTTEN);
    let file = File::options().read(true).write(true).open(path);
    flip(&file.unwrap(), 4 * PAGE_BYTES + 2000);
}

/// Starts both nodes, and waits until they are connected in both shards.
fn restart_pair(nodes: &mut Nodes) {
    nodes.restart(0);
    nodes.restart(1);
    for name in [SOUND, "rotten.neighbour"] {
        nodes.leader().open(name).unwrap();
        nodes.assert_identical(name);
    }
}

/// At the rate of snapshots, the scan would outlast the request.
#[test]
fn the_last_voter_repairs_all_shards_before_the_first_removes_the_other_copy() {
    for role in ["standby", "voter"] {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut nodes = pair_with_two_shards(directory.path(), &[], 36);
        spoil_second_shard(&nodes.nodes[0].data);
        nodes.set_arguments(&["--shards=2", "--snapshot-rate=1MiB"]);
        restart_pair(&mut nodes);
        let other = &nodes.addresses()[1];
        nodes.cluster(&["assign", other, role]).succeeded();
        nodes.cluster(&["remove", other]).succeeded();
        nodes.kill(1);
        let mut client = nodes.leader();
        client.open(ROTTEN).unwrap();
        assert_eq!(scene::integer(&mut client, "SELECT sum(v) FROM t"), 999 * 5);
    }
}

#[test]
fn corruption_that_is_found_after_the_scan_delays_the_removal_of_the_other_copy() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = pair_with_two_shards(directory.path(), &FORGETS, 0);
    restart_pair(&mut nodes);
    let other = &nodes.addresses()[1];
    for role in ["voter", "standby"] {
        nodes.cluster(&["assign", other, role]).succeeded();
    }
    for node in &nodes.nodes {
        spoil_second_shard(&node.data);
    }
    let mut client = nodes.leader();
    client.open(ROTTEN).unwrap();
    client.query("SELECT sum(v) FROM t", &[]).unwrap_err();
    let wait_for_attempts = |count| {
        wait_until("a failed repair", || {
            let words = nodes.words(0);
            let attempts = words.matches("cannot repair").count();
            (attempts >= count).then_some(()).ok_or(words)
        });
    };
    wait_for_attempts(2);
    thread::scope(|scope| {
        scope.spawn(|| nodes.cluster(&["remove", other]).succeeded());
        wait_for_attempts(3);
        assert_eq!(nodes.roles(), [1, 1, 0]);
        nodes.leader().drop_database(ROTTEN).unwrap();
    });
}

#[test]
fn the_warning_about_a_corrupt_page_ends_with_that_page() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    run(&nodes, &format!("{FILL}; DROP TABLE t"));
    nodes.stop(0);
    spoil_page(&nodes.nodes[0].data, 9);
    nodes.restart(0);
    let wait_for_warning = |is_expected| {
        wait_until("a change of the warning", || {
            let status = nodes.cluster(&["status"]).stdout;
            (status.contains("has corrupt pages") == is_expected)
                .then_some(())
                .ok_or(status)
        });
    };
    nodes.leader().digest(ROTTEN, 0).unwrap_err();
    wait_for_warning(true);
    run(&nodes, "VACUUM");
    wait_for_warning(false);
}

#[test]
fn a_follower_forwards_reads_of_a_corrupt_copy() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let launch = Launch::program(PROGRAM)
        .with_arguments(scene::STEADY)
        .with_arguments(FORGETS);
    let mut cluster = scene::launch_nodes(directory.path(), 3, launch);
    let create = "CREATE TABLE t AS SELECT zeroblob(100000) AS a";
    (scene::open(&mut cluster, ROTTEN).execute(create, &[])).unwrap();
    scene::assert_identical(&mut cluster, ROTTEN);
    let id = scene::leader_of(&mut cluster) % 3 + 1;
    // A clean stop writes all pages to the file.
    process::signal(cluster.process_of(id).unwrap(), Signal::TERM);
    wait_until("it has stopped", || {
        cluster.dead_node().ok_or(String::new())
    });
    cluster.start_node(id).unwrap();
    scene::assert_identical(&mut cluster, ROTTEN);
    spoil(&cluster.data_of(id), ROTTEN);
    let (address, path) = (
        &cluster.addresses()[id - 1],
        format!("/db/query?database={ROTTEN}"),
    );
    wait_until("the copy is repaired", || {
        let read = crate::http::results(address, &path, &json!(["SELECT length(hex(a)) FROM t"]));
        assert_eq!(read[0]["values"], json!([[200_000]]), "{read}");
        (repairs(&cluster, id, ROTTEN) > 0)
            .then_some(())
            .ok_or(String::new())
    });
}

const DISK_BYTES: usize = 128 << 20;
const MARKER: &[u8] = b"this row is on the page that cannot be read";

/// A page that the disk cannot read is damaged too, and once it is written anew the disk can.
#[test]
fn a_page_that_cannot_be_read_is_written_anew() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let disk = Disk::new(DISK_BYTES);
    disk.format();
    let mounted = disk.mount().unwrap();
    let member = nodes.add(str::to_owned);
    nodes.nodes[member].data = mounted.path().join("data");
    nodes.join_as(member);
    nodes.wait_for_roles([1, 1, 0]);
    let mut client = nodes.leader();
    client.open(ROTTEN).unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    for row in 0..200 {
        let row = match row {
            100 => Value::Text(String::from_utf8(MARKER.to_vec()).unwrap()),
            row => Value::Text(row.to_string().repeat(100)),
        };
        client.execute("INSERT INTO t VALUES (?)", &[row]).unwrap();
    }
    nodes.assert_identical(ROTTEN);
    assert_eq!(
        nodes.stop(member),
        Some(0),
        "and everything is in its files"
    );
    drop(mounted);
    // A leaf of a table, as a block of a file has it: the log has no page at the beginning of a
    // block.
    let bytes = disk.device.image();
    let bytes = bytes.read(0, DISK_BYTES);
    let block = bytes.chunks(PAGE_BYTES as usize).position(|block| {
        block[0] == 13 && block.windows(MARKER.len()).any(|bytes| bytes == MARKER)
    });
    let at = block.expect("the page is on the disk") * PAGE_BYTES as usize;
    disk.device.set_unreadable(at..at + PAGE_BYTES as usize);

    for is_damaged in [true, false] {
        assert_eq!(disk.device.is_unreadable(), is_damaged);
        let mounted = disk.mount().unwrap();
        nodes.restart(member);
        let address = nodes.nodes[member].address.clone();
        let mut refused = 0;
        wait_until("read", || {
            let read = Client::connect_to(&address).and_then(|mut node| node.digest(ROTTEN, 0));
            refused += usize::from(read.as_ref().is_err_and(|error| {
                // What the system says of EIO.
                error.to_string().contains("Input/output error")
            }));
            read.map_err(|error| error.to_string())
        });
        assert_eq!(refused > 0, is_damaged, "{refused} times");
        nodes.assert_identical(ROTTEN);
        nodes.kill(member);
        drop(mounted);
    }
}

/// The manifest of a node that was killed after a drop still names the database. Here the drop is
/// missing from the log too, as if the log had been corrupt.
#[test]
fn recover_drops_databases_whose_files_are_gone() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let run = |nodes: &Nodes, name: &str, sql: &str| {
        let mut client = nodes.leader();
        client.open(name).unwrap();
        client.execute(sql, &[]).unwrap();
    };
    let names = ["dropped", "replaced", SOUND];
    for name in names {
        run(&nodes, name, "CREATE TABLE t (a)");
    }
    nodes.stop(0);
    nodes.restart(0);
    for name in names {
        run(&nodes, name, "INSERT INTO t VALUES (1)");
    }
    nodes.kill(0);
    let files = nodes.nodes[0].data.join("shard-0/databases");
    // The file system may have no extended attributes, which identify a file's database.
    let is_marked = rustix::fs::listxattr(files.join(SOUND), &mut [0_u8; 256]).unwrap_or(0) > 0;
    if is_marked {
        std::fs::rename(files.join("dropped"), files.join("replaced")).unwrap();
    } else {
        (names[..2].iter()).for_each(|at| std::fs::remove_file(files.join(at)).unwrap());
    }
    let report = nodes.recover(0).stderr;
    for name in names {
        let is_reported = report.contains(&format!("LOST: database {name:?}"));
        assert_eq!(is_reported, name != SOUND, "{report}");
    }
    for _ in 0..2 {
        nodes.restart(0);
        run(&nodes, SOUND, "INSERT INTO t VALUES (2)");
        assert_eq!(nodes.leader().databases().unwrap().len(), 1);
        nodes.kill(0);
    }
    nodes.restart(0);
    run(&nodes, "replaced", "CREATE TABLE t (a)");
}
