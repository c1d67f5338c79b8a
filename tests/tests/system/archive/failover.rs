//! Backups under load, with killed and paused leaders and a failing store.
//!
//! `KILLS` and `MOMENTS` set the size of the runs.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ringlite::{ClientError, ClientOptions};
use ringlite_object_store::testing::{Fault, FaultProxy, Minio};
use rustix::process::Signal;

use super::*;

const DATABASES: [&str; 2] = ["bank.a", "bank.b"];
const SLOTS: i64 = 400;

/// For each number of transactions, when that state was first attempted and first known committed.
type History = Vec<RangeInclusive<Moment>>;

fn create_tables(nodes: &Nodes) {
    for database in DATABASES {
        let tables = "CREATE TABLE slots (id INTEGER PRIMARY KEY, n, data);
                      CREATE TABLE log (n INTEGER PRIMARY KEY, data)";
        write(nodes, database, tables);
    }
}

/// Transaction `n` writes both databases. It overwrites a slot, and the log grows and shrinks.
fn transact(client: &mut Client, history: &mut History) -> Result<(), ClientError> {
    client.execute("BEGIN IMMEDIATE", &[])?;
    let newest = client.query("SELECT coalesce(max(n), 0) FROM log", &[])?;
    let ringlite::Value::Integer(done) = newest.rows[0][0] else {
        panic!("{newest:?}")
    };
    let (n, unknown) = (done + 1, Moment(u64::MAX));
    let acknowledge = |state: &mut RangeInclusive<Moment>| {
        *state = *state.start()..=Moment::now().min(*state.end());
    };
    acknowledge(&mut history[done as usize]);
    history.resize(n as usize + 1, Moment::now()..=unknown);
    for schema in ["main", "other"] {
        let slot = n % SLOTS;
        let statements = format!(
            "REPLACE INTO {schema}.slots VALUES ({slot}, {n}, randomblob(900));
             INSERT INTO {schema}.log VALUES ({n}, randomblob(200));
             DELETE FROM {schema}.log WHERE n < {}",
            n - n % 300
        );
        client.execute(&statements, &[])?;
    }
    client.execute("COMMIT", &[])?;
    acknowledge(&mut history[n as usize]);
    Ok(())
}

fn write_until(addresses: &[String], is_done: &AtomicBool) -> History {
    let mut history = vec![Moment(0)..=Moment(0)];
    let options = ClientOptions {
        connect_timeout: Duration::from_millis(500),
        request_timeout: Duration::from_secs(1),
        ..ClientOptions::default()
    };
    while !is_done.load(Ordering::Relaxed) {
        drop(
            Client::connect(addresses, options.clone()).and_then(|mut client| {
                client.open(DATABASES[0])?;
                client.execute("ATTACH 'bank.b' AS other", &[])?;
                while !is_done.load(Ordering::Relaxed) {
                    transact(&mut client, &mut history)?;
                    thread::sleep(Duration::from_millis(2));
                }
                Ok(())
            }),
        );
    }
    history
}

/// The number of transactions in a restored database, which has exactly their effects.
fn transactions(site: &Site, database: &str, at: Moment) -> usize {
    let file = site.restore(database, Some(at)).unwrap();
    let n: i64 = value_in(&file, "SELECT coalesce(max(n), 0) FROM log")
        .parse()
        .unwrap();
    let summary =
        "SELECT (SELECT count(*) FROM log) || ' ' || count(*) || ' ' || total(n) FROM slots";
    let slots = (n - SLOTS + 1).max(1)..=n;
    let logged = n - (n - n % 300).max(1) + 1;
    let expected = format!(
        "{logged} {} {}.0",
        slots.clone().count(),
        slots.sum::<i64>()
    );
    assert_eq!(value_in(&file, summary), expected, "{database} at {at}");
    n as usize
}

/// Kills or pauses the leader, during a fault of the store in every other round. Returns the
/// periods in which the store was failing.
fn inject_faults(nodes: &mut Nodes, proxy: Option<&FaultProxy>) -> Vec<RangeInclusive<Moment>> {
    let faults = [
        Fault::LoseResponses(0.4),
        Fault::Refuse,
        Fault::ServerErrors(0.5),
        Fault::Hang,
        Fault::CutResponses(100),
    ];
    let (mut random, mut outages) = (fastrand::Rng::with_seed(40), Vec::new());
    let mut pause = || thread::sleep(Duration::from_millis(random.u64(200..2_000)));
    for round in 0..process::size("KILLS", 4) {
        let (proxy, began) = (proxy.filter(|_| round % 2 == 1), Moment::now());
        proxy.inspect(|proxy| proxy.set(faults[round / 2 % faults.len()]));
        pause();
        let leader = nodes.at(nodes.leader().address());
        if round % 5 == 2 {
            nodes.signal(leader, Signal::STOP);
            pause();
            nodes.signal(leader, Signal::CONT);
        }
        let leader = nodes.at(nodes.leader().address());
        nodes.kill(leader);
        pause();
        nodes.restart(leader);
        if let Some(proxy) = proxy {
            proxy.set(Fault::None);
            outages.push(began..=wait_for_backup(&mut nodes.leader()));
        }
        nodes.wait_for_roles([3, 0, 0]);
    }
    outages
}

fn restore_random_moments(site: &Site, proxy: Option<&FaultProxy>) {
    let compaction = [
        "--backup-coarse-interval",
        "2s",
        "--backup-full-interval",
        "5s",
    ];
    let small = ["--wal-size", "256KiB", "--election-timeout", "250ms"];
    let mut nodes = site.start("nodes", 3, &[compaction, small].concat());
    create_tables(&nodes);
    let (addresses, is_done) = (nodes.all_addresses(), AtomicBool::new(false));
    let began = Moment::now();
    let (history, outages) = thread::scope(|threads| {
        let writer = threads.spawn(|| write_until(&addresses, &is_done));
        let faults = catch_unwind(AssertUnwindSafe(|| inject_faults(&mut nodes, proxy)));
        is_done.store(true, Ordering::Relaxed);
        (writer.join().unwrap(), faults.unwrap())
    });
    let ended = Moment::now();
    for database in DATABASES {
        site.assert_current(&nodes, database);
        assert_eq!(site.ranges(database).len(), 1, "one timeline");
    }
    site.archive("verify", &[]).succeeded();

    let (mut random, mut ages) = (fastrand::Rng::with_seed(41), Vec::new());
    for _ in 0..process::size("MOMENTS", 6) {
        let at = Moment(random.u64(began.0..ended.0));
        let [n, other] = DATABASES.map(|database| transactions(site, database, at));
        assert_eq!(n, other, "the databases differ at {at}");
        assert!(*history[n].start() <= at, "state {n} is later than {at}");
        if !outages.iter().any(|outage| outage.contains(&at)) {
            let replaced = history.get(n + 1).map_or(at, |next| *next.end());
            ages.push(at.since(replaced));
        }
    }
    ages.sort();
    println!(
        "{} transactions; ages outside of outages: {ages:?}",
        history.len()
    );
}

#[test]
fn random_moments_are_restored_from_a_shared_directory() {
    restore_random_moments(&Site::new(), None);
}

#[test]
fn random_moments_are_restored_from_a_failing_bucket() {
    let minio = Minio::start();
    let proxy = minio.proxy();
    restore_random_moments(
        &Site::at(minio.url_at(proxy.address(), "a/b")),
        Some(&proxy),
    );
}

#[test]
fn a_new_leader_uploads_only_the_changes() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 3, &[]);
    write(&nodes, "big.db", &fill(5_000));
    write(
        &nodes,
        "big.db",
        "UPDATE t SET flag = 'b' WHERE id % 100 = 1",
    );
    let mut client = nodes.leader();
    client.open("big.db").unwrap();
    // The same change to two pages would cancel out in a linear checksum.
    let update = "UPDATE t SET flag = 'c' WHERE id IN (3000, 4000)";
    client.execute(update, &[]).unwrap();
    nodes.kill(nodes.at(client.address()));
    site.assert_current(&nodes, "big.db");
    write(&nodes, "big.db", "DELETE FROM t WHERE id > 4990");
    let uploaded = nodes.leader().status().unwrap()["backup"]["uploaded_bytes"].as_u64();
    assert!(uploaded.unwrap() < 100_000, "{uploaded:?}");
    write(&nodes, "big.db", "DELETE FROM t WHERE id > 100; VACUUM");
    site.assert_current(&nodes, "big.db");
    assert_eq!(site.ranges("big.db").len(), 1);
}

#[test]
fn each_node_keeps_a_complete_backup_in_its_own_directory() {
    let sites = [(); 3].map(|()| Site::new());
    let mut nodes = sites[0].start("nodes", 1, &[]);
    for site in &sites[1..] {
        nodes.set_arguments(&site.options(&[]));
        nodes.join();
    }
    nodes.wait_for_roles([3, 0, 0]);
    write(&nodes, "main.db", &fill(10));
    (sites.iter()).for_each(|site| site.assert_current(&nodes, "main.db"));
    let leader = nodes.at(nodes.leader().address());
    nodes.kill(leader);
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    nodes.set_arguments(&sites[leader].options(&[]));
    nodes.restart(leader);
    for site in &sites {
        site.assert_current(&nodes, "main.db");
        site.archive("verify", &[]).succeeded();
    }
}

#[test]
fn a_follower_takes_over_from_another_that_has_stopped() {
    let (own, shared) = (Site::new(), Site::new());
    let mut nodes = own.start("nodes", 1, &[]);
    nodes.set_arguments(&shared.options(&[]));
    let first = nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    write(&nodes, "main.db", &fill(1));
    shared.assert_current(&nodes, "main.db");
    let backup_of = |node: usize| {
        let client = Client::connect_to(&nodes.nodes[node].address);
        client.unwrap().status().unwrap()["backup"].take()
    };
    let writer = wait_until("one follower that writes", || {
        match [first, first + 1].map(|node| backup_of(node)["age_seconds"].is_number()) {
            [true, false] => Ok(first),
            [false, true] => Ok(first + 1),
            writes => Err(format!("{writes:?}")),
        }
    });
    nodes.stop(writer);
    write(&nodes, "main.db", "UPDATE t SET flag = 'b'");
    shared.assert_current(&nodes, "main.db");
}

#[test]
fn a_new_leader_does_not_report_a_backup_that_it_has_not_seen() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 3, &[]);
    write(&nodes, "main.db", &fill(1));
    std::fs::rename(&site.url, site.path("moved")).unwrap();
    std::fs::write(&site.url, b"not a directory").unwrap();
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client.execute("DELETE FROM t", &[]).unwrap();
    let committed = Moment::now();
    nodes.kill(nodes.at(client.address()));
    wait_for_error(&nodes, &site.url);
    let mut client = nodes.leader();
    let elapsed = Moment::now().since(committed).as_secs_f64();
    let backup = client.status().unwrap()["backup"].take();
    assert!(backup["age_seconds"].as_f64() > Some(elapsed), "{backup}");
}

#[test]
fn a_leader_that_stops_last_backs_up_its_last_commits() {
    let site = Site::new();
    let options = ["--backup-to", &site.url, "--backup-interval", "1h"];
    let mut nodes = Nodes::start(PROGRAM, site.directory.path(), &options);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    wait_until("a first state", || {
        let status = nodes.leader().status().unwrap();
        let uploaded = status["backup"]["uploaded_bytes"].as_u64() > Some(0);
        uploaded.then_some(()).ok_or(status["backup"].to_string())
    });
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client.execute(&fill(3), &[]).unwrap();
    let leader = nodes.at(client.address());
    for node in [1, 2, 3] {
        nodes.stop((leader + node) % 3);
    }
    assert_eq!(site.value("main.db", None, "SELECT count(*) FROM t"), "3");
}

#[test]
fn a_cluster_that_stops_leader_first_reports_no_failure() {
    let site = Site::new();
    let mut nodes = site.start("nodes", 3, &["--shards", "2", "--election-timeout", "5s"]);
    for round in 0..2 {
        write(&nodes, "main.db", &format!("CREATE TABLE t{round} (x)"));
        // Each successor begins to claim the backup, and the last one loses its quorum meanwhile.
        let leader = nodes.at(nodes.leader().address());
        let stops = (0..3).map(|node| nodes.stop((leader + node) % 3));
        assert_eq!(Vec::from_iter(stops), [Some(0); 3]);
        (0..3).for_each(|node| nodes.restart(node));
    }
}

#[test]
fn a_hanging_store_holds_neither_checkpoints_nor_a_stop() {
    let minio = Minio::start();
    let proxy = minio.proxy();
    let site = Site::at(minio.url_at(proxy.address(), "hang"));
    let mut nodes = site.start("nodes", 1, &["--wal-size", "256KiB"]);
    write(&nodes, "main.db", "CREATE TABLE u (data)");
    proxy.set(Fault::Hang);
    let (mut client, requests) = (nodes.leader(), proxy.requests());
    client.open("main.db").unwrap();
    client.execute("INSERT INTO u VALUES (1)", &[]).unwrap();
    proxy.wait_for_requests(requests + 1);
    client.execute(&fill(1_000), &[]).unwrap();
    let file = nodes.nodes[0].data.join("shard-0/databases/main.db");
    wait_until("a checkpoint", || {
        let bytes = file.metadata().unwrap().len();
        (bytes > 4_000_000).then_some(()).ok_or(bytes.to_string())
    });
    assert_eq!(nodes.stop(0), Some(1));

    proxy.set(Fault::Refuse);
    nodes.restart(0);
    wait_for_error(&nodes, "shard-0.manifest");
    proxy.set(Fault::None);
    site.assert_current(&nodes, "main.db");
}

#[test]
fn an_idle_cluster_makes_no_requests_between_its_audits() {
    let minio = Minio::start();
    let proxy = minio.proxy();
    let site = Site::at(minio.url_at(proxy.address(), "idle"));
    let nodes = site.start("nodes", 3, &[]);
    write(&nodes, "main.db", &fill(10));
    write(&nodes, "main.db", "DELETE FROM t");
    let mut client = nodes.leader();
    wait_until("three rounds without a request", || {
        let before = proxy.requests();
        (0..3).for_each(|_| _ = wait_for_backup(&mut client));
        let requests = proxy.requests() - before;
        (requests == 0).then_some(()).ok_or(requests.to_string())
    });
}
