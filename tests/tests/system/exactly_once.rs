//! Writers without keys of their own increment counters through a follower, while leaders fail.
//! Each increment must be acknowledged, and must count exactly once.
//!
//! `FAILOVERS` and `TRANSFERS` set the number of leader changes.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite::{Client, Database, Error, Node, Statements};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_tests::nodes::wait_until;
use ringlite_tests::progress::StopOnDrop;
use ringlite_tests::{process, scene};
use rustix::process::Signal;
use serde_json::json;

use crate::http::results;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "main.db";
const WRITERS: usize = 16;
const SCHEMA: &str = "CREATE TABLE counter (writer INTEGER PRIMARY KEY, n);
    WITH RECURSIVE w(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM w WHERE i < 15)
    INSERT INTO counter SELECT i, 0 FROM w";
/// The id of the node in this process.
const OWN: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Three nodes, of which the third runs in this process.
fn start(directory: &tempfile::TempDir) -> (LocalCluster, Node) {
    let launch = Launch::program(PROGRAM).with_arguments(scene::STEADY);
    let mut cluster = scene::launch_nodes(directory.path(), 3, launch);
    let mut client = scene::open(&mut cluster, DATABASE);
    client.execute(SCHEMA, &[]).unwrap();
    scene::assert_identical(&mut cluster, DATABASE);
    cluster.kill(OWN);
    let addresses = cluster.addresses();
    let node = Node::builder(cluster.data_of(OWN))
        .id(OWN as u64)
        .cluster((1..).zip(addresses.iter().cloned()))
        .listen(&addresses[OWN - 1])
        .timeouts(Duration::from_millis(50), Duration::from_secs(1))
        .start()
        .unwrap();
    ringlite::http::serve(&node).unwrap();
    node.wait_for_leader(TIMEOUT).unwrap();
    lead_elsewhere(&cluster);
    (cluster, node)
}

/// Makes one of the other processes lead.
fn lead_elsewhere(cluster: &LocalCluster) -> usize {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let led = Client::connect(&cluster.addresses(), ringlite::ClientOptions::default());
        let mut client = led.unwrap();
        match cluster.id_at(client.address()) {
            Some(OWN) => drop(client.transfer_leadership(0)),
            Some(leader) => return leader,
            None => {}
        }
        assert!(Instant::now() < deadline, "node {OWN} leads");
    }
}

/// Increments the counter of `writer`, which is at `count`, in that writer's way. Returns by how
/// much.
fn increment(database: &Database, address: &str, writer: usize, count: i64) -> Result<i64, Error> {
    let sql = format!("UPDATE counter SET n = n + 1 WHERE writer = {writer}");
    let returning = format!("{sql} RETURNING n");
    let next = move |tx: &ringlite::Tx<'_>, sql: &str| tx.query_row(sql, (), |row| row.get(0));
    let over_http = |path| {
        let results = results(address, path, &json!([sql, returning, sql]));
        assert_eq!(results[0]["rows_affected"], 1, "{results}");
        assert_eq!(results[1]["values"], json!([[count + 2]]), "{results}");
        assert_eq!(results[2]["rows_affected"], 1, "{results}");
        Ok(3)
    };
    let seen: Option<i64> = match writer % 8 {
        0 => return database.execute(&sql, ()).map(|done| done.changes as i64),
        1 => return database.execute_batch(&[&*sql; 3].join(";")).map(|()| 3),
        2 => block_on(database.query_row_async(&returning, (), |row| row.get(0)))?,
        3 => database.write(|tx| next(tx, &returning))?,
        4 => block_on(database.write_async(move |tx| next(tx, &returning)))?,
        5 => {
            let committed = database.begin().and_then(|transaction| {
                transaction.execute(&sql, ())?;
                transaction.commit()
            });
            return match committed {
                // The caller has to start such a transaction again.
                Err(Error::NotLeader { .. }) => Ok(0),
                committed => committed.map(|()| 1),
            };
        }
        6 => return over_http("/db/request"),
        _ => return over_http("/db/request?transaction"),
    };
    assert_eq!(seen, Some(count + 1), "writer {writer}");
    Ok(1)
}

#[derive(Default)]
struct Load {
    acknowledged: [AtomicI64; WRITERS],
    stop: AtomicBool,
}

impl Load {
    fn counts(&self) -> Vec<i64> {
        let counts = self.acknowledged.iter();
        counts.map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Waits until every writer has finished a request that it started after this call.
    fn wait(&self) {
        let before = self.counts();
        wait_until("progress of every writer", || {
            assert!(!self.stop.load(Ordering::Relaxed), "a writer has failed");
            let now = self.counts();
            let has_advanced = now.iter().zip(&before).all(|(now, then)| *now > then + 3);
            has_advanced.then_some(()).ok_or(format!("{now:?}"))
        });
    }
}

/// Runs `disturb` during the load, and then compares the counters with the acknowledgements.
fn check_counters(disturb: impl FnOnce(&mut LocalCluster, &Node, &Load)) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut cluster, node) = start(&directory);
    let (load, address) = (Load::default(), cluster.addresses().remove(OWN - 1));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&load.stop);
        for (writer, acknowledged) in load.acknowledged.iter().enumerate() {
            let (database, load, address) = (node.database(DATABASE).unwrap(), &load, &address);
            scope.spawn(move || {
                let _stop = StopOnDrop(&load.stop);
                while !load.stop.load(Ordering::Relaxed) {
                    let count = acknowledged.load(Ordering::Relaxed);
                    let added = increment(&database, address, writer, count);
                    let added = added.unwrap_or_else(|error| panic!("writer {writer}: {error:?}"));
                    acknowledged.fetch_add(added, Ordering::Relaxed);
                }
            });
        }
        load.wait();
        disturb(&mut cluster, &node, &load);
    });
    let database = node.database(DATABASE).unwrap();
    let stored: Vec<i64> = database.query_as("SELECT n FROM counter", ()).unwrap();
    assert_eq!(stored, load.counts());
    println!("{} increments", stored.iter().sum::<i64>());
}

fn signal(cluster: &LocalCluster, id: usize, signal: Signal) {
    process::signal(cluster.process_of(id).unwrap(), signal);
}

#[test]
fn increments_count_once_when_leaders_are_killed_and_frozen() {
    check_counters(|cluster, _, load| {
        for failover in 0..process::size("FAILOVERS", 4) {
            let leader = lead_elsewhere(cluster);
            load.wait();
            if failover % 2 == 0 {
                cluster.kill(leader);
                load.wait();
                cluster.start_node(leader).unwrap();
            } else {
                signal(cluster, leader, Signal::STOP);
                load.wait();
                signal(cluster, leader, Signal::CONT);
            }
        }
    });
}

#[test]
fn increments_count_once_when_their_own_node_loses_its_quorum() {
    check_counters(|cluster, node, load| {
        for _ in 0..process::size("FAILOVERS", 4) / 2 {
            scene::make_leader(cluster, OWN);
            load.wait();
            (1..OWN).for_each(|id| signal(cluster, id, Signal::STOP));
            wait_until("the leader steps down", || {
                let leader = node.status().unwrap().leader;
                leader.map_or(Ok(()), |leader| Err(leader.to_string()))
            });
            (1..OWN).for_each(|id| signal(cluster, id, Signal::CONT));
            load.wait();
        }
    });
}

#[test]
fn increments_count_once_when_leadership_is_transferred() {
    check_counters(|cluster, _, load| {
        for transfer in 0..process::size("TRANSFERS", 6) {
            scene::make_leader(cluster, 1 + transfer % 3);
            load.wait();
        }
    });
}
