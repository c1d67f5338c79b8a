//! Many connections to one node: idle ones cost little, busy ones are treated alike, and more than
//! the process has descriptors for do no harm.
//!
//! `CONNECTIONS_IDLE` sets how many are idle (500 unless told), `CONNECTIONS_OPEN` how many of
//! these have a database open (100), `CONNECTIONS_ACTIVE` how many write at the same time (60) and
//! `CONNECTIONS_SECONDS` for how long (2).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ringlite::{Client, Value};
use ringlite_node::local_cluster::Launch;
use ringlite_protocol::{PROTOCOL_VERSION, Request, Response};
use ringlite_tests::raw::{Answer, RawConnection};
use ringlite_tests::{process, scene};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "crowded";
/// An idle connection may take so much of a node's memory, and one with a database open so much.
const IDLE_BYTES_MAX: u64 = 16 << 10;
const OPEN_BYTES_MAX: u64 = 256 << 10;
/// Commits of each busy connection, before it is looked how alike they are.
const COMMITS_MIN: usize = 15;
const LOAD_TIME_MAX: Duration = Duration::from_secs(60);
/// SQLITE_BUSY: another time, or another node.
const BUSY: u64 = 5;
/// SQLITE_FULL.
const FULL: u64 = 13;

#[test]
fn idle_connections_are_cheap_and_busy_ones_are_treated_alike() {
    let idle = process::size("CONNECTIONS_IDLE", 500);
    let open = process::size("CONNECTIONS_OPEN", 100).min(idle);
    let active = process::size("CONNECTIONS_ACTIVE", 60);
    let time = Duration::from_secs(process::size("CONNECTIONS_SECONDS", 2) as u64);
    process::allow_descriptors();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut cluster, client) = scene::start_with_table(PROGRAM, directory.path(), 3, DATABASE);
    let address = client.address().to_owned();
    let leader = scene::leader_of(&mut cluster);
    let node = cluster.process_of(leader).unwrap();

    let grows = |count: usize, connect: &dyn Fn() -> RawConnection| {
        let before = process::anonymous_bytes(node);
        let connections: Vec<_> = (0..count).map(|_| connect()).collect();
        let grown = process::anonymous_bytes(node).saturating_sub(before) / count.max(1) as u64;
        println!("{count} connections take {grown} bytes each");
        (connections, grown)
    };
    // The first connections also pay for the growth of the allocator.
    let _first = grows(idle - open, &|| RawConnection::client(&address));
    let (_idle, bytes) = grows(idle - open, &|| RawConnection::client(&address));
    assert!(bytes < IDLE_BYTES_MAX, "{bytes} bytes");
    let (_open, bytes) = grows(open, &|| RawConnection::with_database(&address, DATABASE));
    assert!(bytes < OPEN_BYTES_MAX, "{bytes} bytes");

    let is_over = AtomicBool::new(false);
    let commits = AtomicUsize::new(0);
    let mut counts: Vec<usize> = std::thread::scope(|scope| {
        let write = |number: usize| {
            let mut client = Client::connect_to(&address).unwrap();
            client.open(DATABASE).unwrap();
            let mut count = 0;
            while !is_over.load(Ordering::Relaxed) {
                let row = Value::Integer(number as i64);
                client
                    .execute("INSERT INTO t (b) VALUES (?)", &[row])
                    .unwrap();
                count += 1;
                commits.fetch_add(1, Ordering::Relaxed);
            }
            count
        };
        let writers: Vec<_> = (0..active)
            .map(|number| scope.spawn(move || write(number)))
            .collect();
        std::thread::sleep(time);
        // Few commits say nothing, and a slow disk takes its time for them.
        let deadline = Instant::now() + LOAD_TIME_MAX;
        while commits.load(Ordering::Relaxed) < active * COMMITS_MIN && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        is_over.store(true, Ordering::Relaxed);
        let counts = writers.into_iter().map(|writer| writer.join().unwrap());
        counts.collect()
    });
    counts.sort_unstable();
    let (least, median, most) = (counts[0], counts[active / 2], counts[active - 1]);
    println!(
        "{active} writers: the least commits were {least}, the median {median}, the most {most}"
    );
    assert!(least * 3 >= median, "somebody was left behind");
    scene::assert_identical(&mut cluster, DATABASE);
}

/// Has each connection make a temporary table that is too large for memory. Returns how many are
/// refused.
fn refused_tables(connections: &mut [RawConnection]) -> usize {
    let open = Request::Open {
        name: DATABASE.into(),
        flags: 0,
        vfs: String::new(),
    };
    let make = Request::ExecuteSql {
        database: 0,
        sql: "CREATE TEMP TABLE large AS SELECT randomblob(2000000)".into(),
        parameters: Vec::new(),
    };
    let mut refused = 0;
    for connection in connections {
        connection.ask(&open);
        match connection.ask(&make) {
            Answer::Response(Response::Failure { code, message }) => {
                assert_eq!(code, FULL, "{message}");
                refused += 1;
            }
            answer => assert!(matches!(answer, Answer::Response(_)), "{answer:?}"),
        }
    }
    refused
}

fn wait_until_served(address: &str) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(error) = Client::connect_to(address).and_then(|mut client| client.open(DATABASE))
    {
        assert!(Instant::now() < deadline, "{error}");
    }
}

#[test]
fn connections_beyond_the_descriptors_are_refused_and_hurt_nobody() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut launch = Launch::program(PROGRAM).with_arguments(scene::STEADY);
    launch.wrappers = vec![vec!["prlimit".to_owned(), "--nofile=256:256".to_owned()]; 3];
    let mut cluster = scene::launch_nodes(directory.path(), 3, launch);
    let mut client = scene::open(&mut cluster, DATABASE);
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    let address = client.address().to_owned();

    let mut served = Vec::new();
    let mut refused = 0;
    for _ in 0..300 {
        let mut connection = RawConnection::open(&address);
        connection.send(&PROTOCOL_VERSION.to_le_bytes());
        match connection.ask(&Request::Client { id: 0 }) {
            Answer::Response(Response::Failure { code, message }) => {
                assert_eq!(code, BUSY, "{message}");
                assert!(message.contains("256 file descriptors"), "{message}");
                refused += 1;
            }
            Answer::Response(_) => served.push(connection),
            other => panic!("after {} connections: {other:?}", served.len()),
        }
    }
    println!("{} connections served, {refused} refused", served.len());
    assert!(served.len() > 100 && refused > 50, "{refused} of 300");

    // Their temporary tables take files, too.
    let tables_refused = refused_tables(&mut served[..80]);
    assert!(tables_refused > 50, "{tables_refused}");

    // The log goes on in fresh segments, pages go into files, and the leader leads.
    let term = client.status().unwrap()["term"].clone();
    for _ in 0..12 {
        client
            .execute(
                "INSERT INTO t VALUES (zeroblob(0)), (randomblob(2000000))",
                &[],
            )
            .unwrap();
    }
    assert_eq!(cluster.dead_node(), None);
    assert_eq!(client.status().unwrap()["term"], term);

    drop(served);
    wait_until_served(&address);
    // Whoever does not say what he is keeps nobody out for long.
    let silent: Vec<_> = (0..300).map(|_| RawConnection::open(&address)).collect();
    wait_until_served(&address);
    drop(silent);
    scene::assert_identical(&mut cluster, DATABASE);
}

#[test]
fn a_crowd_of_slow_statements_costs_no_leadership() {
    process::allow_descriptors();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let launch = Launch::program(PROGRAM).with_arguments(["--election-timeout", "500ms"]);
    let mut cluster = scene::launch_nodes(directory.path(), 3, launch);
    let mut client = scene::open(&mut cluster, DATABASE);
    let term = client.status().unwrap()["term"].clone();
    let address = client.address().to_owned();
    let mut crowd: Vec<_> = (0..1_500)
        .map(|_| RawConnection::with_database(&address, DATABASE))
        .collect();
    // Each takes all the time that a statement has on the core. Those that are too many are refused
    // then.
    let slow = Request::QuerySql {
        database: 0,
        sql: "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000) \
              SELECT count(*) FROM n"
            .into(),
        parameters: Vec::new(),
    };
    for _ in 0..2 {
        crowd.iter_mut().for_each(|one| one.say(&slow));
        for one in &mut crowd {
            let answer = one.receive();
            assert!(matches!(answer, Answer::Response(_)), "{answer:?}");
        }
    }
    assert_eq!(client.status().unwrap()["term"], term);
}
