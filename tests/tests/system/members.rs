//! Members come and go, and leadership with them, while others write: nobody is told anything but
//! "not leader", and nothing is lost.
//!
//! `TRANSFERS`, `STOPS` and `FAILOVERS` set how often leadership is moved, the leader is stopped,
//! and the leader is killed (3 each unless told).

use std::thread;
use std::time::{Duration, Instant};

use ringlite::{Client, ClientOptions, ReadLevel, Value};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::oracle::{self, Oracle};
use ringlite_tests::process::size;
use rustix::process::Signal;
use tempfile::TempDir;

use super::snapshot::log_base;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "main";
const WRITERS: i64 = 2;
const PAUSE: Duration = Duration::from_millis(2);

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// A cluster that has grown to `count` nodes, and whose members have found their roles.
fn grown(directory: &TempDir, count: usize, arguments: &[&str]) -> Nodes {
    let mut nodes = Nodes::start(PROGRAM, directory.path(), arguments);
    for _ in 1..count {
        nodes.join();
    }
    let voters = count.min(3);
    nodes.wait_for_roles([voters, count - voters, 0]);
    // A leader may have given a role to a node that is about to start.
    for address in nodes.addresses() {
        wait_until("a member that knows it", || {
            let status = Client::connect_to(&address).and_then(|mut node| node.status());
            let status = status.map_err(|error| error.to_string())?;
            let members = status["members"].as_array().map_or(0, Vec::len);
            (members == count)
                .then_some(())
                .ok_or_else(|| status.to_string())
        });
    }
    nodes
}

fn check(nodes: &Nodes, oracle: &Oracle) {
    let mut client = nodes.leader();
    client.open(oracle::DATABASE).unwrap();
    oracle.check(&oracle::rows_of(&mut client).unwrap());
    nodes.assert_identical(oracle::DATABASE);
}

fn median(durations: &[Duration]) -> Duration {
    let mut durations = durations.to_vec();
    durations.sort_unstable();
    durations[(durations.len() - 1) / 2]
}

#[test]
fn from_one_to_five_and_back_to_three_under_load() {
    let directory = directory();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let mut oracle = Oracle::new(&nodes.addresses());
    // Writers know all addresses from the start, as they would know a name.
    for (voters, standbys) in [(1, 1), (3, 0), (3, 1), (3, 2)] {
        let number = nodes.join();
        let load = oracle.progress();
        oracle.write_while(&nodes.all_addresses(), WRITERS, PAUSE, || {
            nodes.wait_for_roles([voters, standbys, 0]);
            load.wait();
        });
        println!("{} nodes: {:?}", number + 1, nodes.roles());
    }
    for _ in 0..2 {
        // The leader is the hardest one to remove.
        let leader = nodes.leader().address().to_owned();
        let all = nodes.all_addresses();
        let load = oracle.progress();
        oracle.write_while(&all, WRITERS, PAUSE, || {
            nodes.cluster(&["remove", &leader]).succeeded();
            load.wait();
        });
        let number = nodes.at(&leader);
        assert_eq!(nodes.stop(number), Some(0));
    }
    nodes.wait_for_roles([3, 0, 0]);
    check(&nodes, &oracle);
    assert_eq!(oracle.unknown(), 0, "a write has failed");
    println!("{} rows were acknowledged", oracle.acknowledged());
    assert!(oracle.acknowledged() > 50, "that was no load");
}

/// What came before is in no log any more, and more is cut all the time.
#[test]
fn an_empty_node_joins_after_the_log_was_cut() {
    let directory = directory();
    let arguments = ["--wal-size", "64KiB", "--log-window", "0"];
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
    let mut oracle = Oracle::new(&nodes.addresses());
    let mut client = nodes.leader();
    client.open("large").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    for _ in 0..100 {
        client
            .execute("INSERT INTO t VALUES (randomblob(100000))", &[])
            .unwrap();
    }
    wait_until("cut", || {
        let base = log_base(&nodes.nodes[0].data);
        (base > 50).then_some(()).ok_or_else(|| base.to_string())
    });
    for (joined, roles) in [(1, [1, 1, 0]), (2, [3, 0, 0])] {
        let before = log_base(&nodes.nodes[0].data);
        oracle.write_while(&nodes.all_addresses(), WRITERS, PAUSE, || {
            nodes.join();
            wait_until("installed", || {
                let words = nodes.words(joined);
                let is_installed = words.contains("was installed");
                is_installed.then_some(()).ok_or(words)
            });
            nodes.wait_for_roles(roles);
            wait_until("cut further", || {
                let base = log_base(&nodes.nodes[0].data);
                (base > before)
                    .then_some(())
                    .ok_or_else(|| base.to_string())
            });
        });
    }
    check(&nodes, &oracle);
    nodes.assert_identical("large");
    assert_eq!(oracle.unknown(), 0, "a write has failed");
    // They keep what they have got, and can lead with it.
    nodes.kill(0);
    let mut client = nodes.leader();
    client.open("large").unwrap();
    let count = client.query("SELECT count(*) FROM t", &[]).unwrap().rows;
    assert_eq!(count, [[Value::Integer(100)]]);
    nodes.restart(0);
    check(&nodes, &oracle);
}

#[test]
fn a_node_with_an_empty_disk_takes_its_own_place_as_a_new_member() {
    let directory = directory();
    let mut nodes = grown(&directory, 3, &[]);
    let mut oracle = Oracle::new(&nodes.addresses());
    let leader = nodes.at(nodes.leader().address());
    let replaced = (leader + 1) % 3;
    let address = nodes.nodes[replaced].address.clone();
    let id_at = |nodes: &Nodes| {
        let members = nodes.members();
        let member = members.iter().find(|member| member["address"] == *address);
        member.and_then(|member| member["id"].as_u64())
    };
    let before = id_at(&nodes).unwrap();
    oracle.write_while(&nodes.addresses(), WRITERS, PAUSE, || {
        nodes.kill(replaced);
        std::fs::remove_dir_all(&nodes.nodes[replaced].data).unwrap();
        nodes.join_as(replaced);
        wait_until("a new member at the old address", || {
            let found = id_at(&nodes);
            let is_new = found.is_some_and(|id| id != before);
            is_new.then_some(()).ok_or_else(|| format!("{found:?}"))
        });
    });
    nodes.wait_for_roles([3, 0, 0]);
    check(&nodes, &oracle);
    assert_eq!(oracle.unknown(), 0, "a write has failed");
}

#[test]
fn nodes_that_have_all_moved_find_each_other() {
    let directory = directory();
    let mut nodes = grown(&directory, 3, &[]);
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    drop(client);
    nodes.move_all();
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    client.execute("INSERT INTO t VALUES (1)", &[]).unwrap();
    // They tell the cluster, which others learn them from.
    let moved = nodes.addresses();
    wait_until("the members' new addresses", || {
        let known: Vec<_> = client
            .cluster()
            .unwrap()
            .into_iter()
            .map(|at| at.address)
            .collect();
        let are_known = moved.iter().all(|address| known.contains(address));
        are_known.then_some(()).ok_or_else(|| format!("{known:?}"))
    });
}

/// Its service has no `--join`, and it would lead an empty cluster at the old address.
#[test]
fn a_first_node_with_a_new_disk_gives_way_and_takes_its_place_again() {
    let directory = directory();
    let mut nodes = grown(&directory, 3, &[]);
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    drop(client);
    nodes.kill(0);
    std::fs::remove_dir_all(&nodes.nodes[0].data).unwrap();
    nodes.restart(0);
    wait_until("a node that steps aside", || {
        let words = nodes.words(0);
        let is_told = words.contains("the node stopped") && words.contains("steps aside");
        is_told.then_some(()).ok_or(words)
    });
    nodes.kill(0);
    nodes.restart(0);
    nodes.wait_for_roles([3, 0, 0]);
    nodes.assert_identical(DATABASE);
    let kept = std::fs::read_dir(&nodes.nodes[0].data).unwrap();
    let kept = kept.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert!(kept.into_iter().any(|name| name.starts_with("set-aside-")));
}

#[test]
fn a_leader_removes_itself_in_one_request() {
    let directory = directory();
    let nodes = grown(&directory, 3, &[]);
    let mut leader = nodes.leader();
    let id = leader.status().unwrap()["id"].as_u64().unwrap();
    leader.remove_member(id).unwrap();
    let members = nodes.members();
    assert!(
        members.iter().all(|member| member["id"] != id),
        "{members:?}"
    );
}

#[test]
fn a_node_that_is_removed_is_told_and_serves_no_longer() {
    let directory = directory();
    let nodes = grown(&directory, 3, &[]);
    let mut leader = nodes.leader();
    leader.open("d").unwrap();
    leader.execute("CREATE TABLE t (a)", &[]).unwrap();
    let removed = (nodes.at(leader.address()) + 1) % 3;
    let address = nodes.nodes[removed].address.clone();
    nodes.cluster(&["remove", &address]).succeeded();
    let mut client = Client::connect_to(&address).unwrap();
    wait_until("told", || {
        let status = client.status().unwrap();
        let is_told = status["removed"] == true;
        is_told.then_some(()).ok_or_else(|| status.to_string())
    });
    for error in [
        client.open("d").unwrap_err(),
        client
            .query_at(ReadLevel::LOCAL, "d", "SELECT 1")
            .unwrap_err(),
        client.databases().unwrap_err(),
        (client.stream_backup("d", true, |_| Ok(()), |_, _| {})).unwrap_err(),
    ] {
        assert!(error.is_not_leader(), "{error}");
        assert!(
            error.to_string().contains("removed from the cluster"),
            "{error}"
        );
    }
    wait_until("said", || {
        let words = nodes.words(removed);
        let is_said = words.contains("this node was removed from the cluster");
        is_said.then_some(()).ok_or(words)
    });
    // It leaves the others alone.
    let term = leader.status().unwrap()["term"].clone();
    thread::sleep(Duration::from_millis(1_200));
    assert_eq!(leader.status().unwrap()["term"], term);
    leader.execute("INSERT INTO t VALUES (1)", &[]).unwrap();
    let refusal = nodes.cluster(&["remove", &address]);
    assert!(
        refusal
            .refusal()
            .contains("no member has the id or address")
    );
}

#[test]
fn a_voter_that_is_gone_is_replaced_by_a_standby() {
    let directory = directory();
    let mut nodes = grown(&directory, 4, &["--voter-gone-after", "700ms"]);
    let leader = nodes.leader().address().to_owned();
    let members = nodes.members();
    let gone = members
        .iter()
        .find(|member| member["role"] == "voter" && member["address"] != leader);
    let gone = nodes.at(gone.unwrap()["address"].as_str().unwrap());
    let address = nodes.nodes[gone].address.clone();
    let mut oracle = Oracle::new(&nodes.addresses());
    oracle.write_while(&nodes.all_addresses(), WRITERS, PAUSE, || {
        nodes.kill(gone);
        nodes.wait_for_roles([3, 0, 1]);
    });
    let members = nodes.members();
    let spare = members.iter().find(|member| member["role"] == "spare");
    assert_eq!(spare.unwrap()["address"], *address);
    assert!(spare.unwrap()["silent_ms"].as_u64() >= Some(700));
    // When it is back it is of use again.
    nodes.restart(gone);
    nodes.wait_for_roles([3, 1, 0]);
    check(&nodes, &oracle);
    assert_eq!(oracle.unknown(), 0, "a write has failed");
}

/// Numbers alone would make it a standby at once.
#[test]
fn what_is_assigned_is_kept_by_the_next_leader_until_it_is_taken_back() {
    let directory = directory();
    let mut nodes = grown(&directory, 4, &[]);
    let members = nodes.members();
    let standby = members.iter().find(|member| member["role"] == "standby");
    let standby = standby.unwrap()["id"].clone();
    let name = standby.to_string();
    nodes.cluster(&["assign", &name, "spare"]).succeeded();
    for _ in 0..2 {
        let before = nodes.leader().address().to_owned();
        nodes.cluster(&["transfer"]).succeeded();
        assert_ne!(nodes.leader().address(), before);
        thread::sleep(Duration::from_millis(500));
        let members = nodes.members();
        let member = members.iter().find(|member| member["id"] == standby);
        let member = member.unwrap();
        assert_eq!(member["assigned"], "spare", "{member}");
        assert_eq!(member["role"], "spare", "{member}");
    }
    // Also by one that has read it from its disk.
    let leader = nodes.at(nodes.leader().address());
    nodes.kill(leader);
    nodes.restart(leader);
    thread::sleep(Duration::from_millis(500));
    nodes.wait_for_roles([3, 0, 1]);
    nodes.cluster(&["assign", &name, "auto"]).succeeded();
    nodes.wait_for_roles([3, 1, 0]);
    let members = nodes.members();
    assert!(members.iter().all(|member| member["assigned"].is_null()));
}

#[test]
fn leadership_is_transferred_on_request_under_load() {
    let directory = directory();
    let nodes = grown(&directory, 4, &[]);
    let mut oracle = Oracle::new(&nodes.addresses());
    let mut pauses = Vec::new();
    for _ in 0..size("TRANSFERS", 3) {
        let before = nodes.leader().address().to_owned();
        let load = oracle.progress();
        let (from, to) = oracle.write_while(&nodes.addresses(), WRITERS, PAUSE, || {
            load.wait();
            let from = Instant::now();
            Client::connect_to(&before)
                .unwrap()
                .transfer_leadership(0)
                .unwrap();
            load.wait();
            (from, Instant::now())
        });
        assert_ne!(nodes.leader().address(), before);
        pauses.push(oracle.longest_pause(from, to));
    }
    println!("transfers: the longest pauses between two commits were {pauses:?}");
    check(&nodes, &oracle);
    assert_eq!(oracle.unknown(), 0, "a write has failed");
    // One that does not vote cannot lead.
    let members = nodes.members();
    let standby = members.iter().find(|member| member["role"] == "standby");
    let standby = standby.unwrap()["id"].to_string();
    let refusal = nodes.cluster(&["transfer", &standby]);
    assert!(
        refusal.refusal().contains("leadership transfer failed"),
        "{refusal:?}"
    );
}

#[test]
fn a_transfer_waits_for_a_voter_that_has_not_responded_to_the_new_leader() {
    let directory = directory();
    let nodes = grown(&directory, 3, &["--election-timeout", "15s"]);
    let id_at = |node: usize| {
        let status = Client::connect_to(&nodes.addresses()[node]).and_then(|mut it| it.status());
        status.unwrap()["id"].as_u64().unwrap()
    };
    let first = nodes.at(nodes.leader().address());
    let [second, slow] = [1, 2].map(|step| (first + step) % 3);
    let [second_id, slow_id] = [second, slow].map(id_at);
    let mut leader = nodes.leader();
    nodes.signal(slow, Signal::STOP);
    leader.transfer_leadership(second_id).unwrap();
    let mut leader = wait_until("a new leader that serves", || {
        let mut leader = Client::connect_to(&nodes.addresses()[second]).unwrap();
        let opened = leader.open(DATABASE).map_err(|error| error.to_string());
        opened.map(|()| leader)
    });
    thread::scope(|scope| {
        let transfer = scope.spawn(|| leader.transfer_leadership(slow_id));
        // Time for a rejection to arrive.
        thread::sleep(Duration::from_millis(200));
        nodes.signal(slow, Signal::CONT);
        transfer.join().unwrap().unwrap();
    });
    assert_eq!(nodes.at(nodes.leader().address()), slow);
}

#[test]
fn a_leader_that_is_stopped_hands_over_before() {
    let directory = directory();
    let mut nodes = grown(&directory, 3, &[]);
    let mut oracle = Oracle::new(&nodes.addresses());
    let mut pauses = Vec::new();
    for _ in 0..size("STOPS", 3) {
        let leader = nodes.at(nodes.leader().address());
        let load = oracle.progress();
        let (from, to) = oracle.write_while(&nodes.all_addresses(), WRITERS, PAUSE, || {
            load.wait();
            let from = Instant::now();
            assert_eq!(nodes.stop(leader), Some(0), "{}", nodes.words(leader));
            load.wait();
            (from, Instant::now())
        });
        pauses.push(oracle.longest_pause(from, to));
        nodes.restart(leader);
        nodes.assert_identical(oracle::DATABASE);
    }
    let p50 = median(&pauses);
    println!("clean stops: the longest pauses between two commits were {pauses:?}, p50 {p50:?}");
    check(&nodes, &oracle);
    assert_eq!(oracle.unknown(), 0, "a write has failed");
}

#[test]
fn a_leader_that_is_killed_is_replaced_at_once() {
    let directory = directory();
    let mut nodes = grown(&directory, 3, &[]);
    let mut oracle = Oracle::new(&nodes.addresses());
    let mut pauses = Vec::new();
    for _ in 0..size("FAILOVERS", 3) {
        let leader = nodes.at(nodes.leader().address());
        let load = oracle.progress();
        let (from, to) = oracle.write_while(&nodes.all_addresses(), WRITERS, PAUSE, || {
            load.wait();
            let from = Instant::now();
            nodes.kill(leader);
            wait_until("another leader", || {
                let opened = nodes.leader().open(oracle::DATABASE);
                opened.map_err(|error| error.to_string())
            });
            load.wait();
            (from, Instant::now())
        });
        pauses.push(oracle.longest_pause(from, to));
        nodes.restart(leader);
        nodes.assert_identical(oracle::DATABASE);
    }
    let p50 = median(&pauses);
    println!("kills: time to the next commit {pauses:?}, p50 {p50:?}");
    check(&nodes, &oracle);
}

#[test]
fn a_leader_that_stands_still_is_replaced_within_three_election_timeouts() {
    /// The longest one, by default.
    const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
    /// The machine, or its disk, may stand still too.
    const ATTEMPTS: usize = 5;
    let directory = directory();
    let nodes = grown(&directory, 3, &["--election-timeout", "250ms"]);
    let mut oracle = Oracle::new(&nodes.addresses());
    let mut pauses = Vec::new();
    while pauses.iter().all(|pause| *pause >= 3 * ELECTION_TIMEOUT) {
        assert!(pauses.len() < ATTEMPTS, "to the next commit: {pauses:?}");
        let leader = nodes.at(nodes.leader().address());
        let others: Vec<String> = nodes.all_addresses();
        let others: Vec<String> = others
            .into_iter()
            .filter(|address| *address != nodes.nodes[leader].address)
            .collect();
        nodes.signal(leader, Signal::STOP);
        let from = Instant::now();
        let to = oracle.write_while(&others, WRITERS, PAUSE, || {
            thread::sleep(3 * ELECTION_TIMEOUT);
            Instant::now()
        });
        nodes.signal(leader, Signal::CONT);
        pauses.push(oracle.longest_pause(from, to));
        check(&nodes, &oracle);
    }
    println!("SIGSTOP: {pauses:?} to the next commit");
}

/// A node is cut off and told to go on alone, while the others were never gone and are at a newer
/// term. Nobody takes anybody over when they meet again.
#[test]
fn a_node_that_was_recovered_and_those_that_went_on_leave_each_other_alone() {
    let directory = directory();
    let mut nodes = grown(&directory, 3, &[]);
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    nodes.assert_identical(DATABASE);
    nodes.kill(0);
    // Each leader has a newer term than the one before.
    for _ in 0..4 {
        drop(nodes.leader());
        nodes.cluster(&["transfer"]).succeeded();
    }
    nodes.recover(0);
    nodes.restart(0);
    for number in [1, 2] {
        wait_until("refused", || {
            let words = nodes.words(number);
            let is_refused = words.contains("belong to different clusters");
            is_refused.then_some(()).ok_or(words)
        });
    }
    let rows = |addresses: &[String], row: i64| {
        let mut client = Client::connect(addresses, ClientOptions::default()).unwrap();
        client.open(DATABASE).unwrap();
        let row = [Value::Integer(row)];
        client.execute("INSERT INTO t VALUES (?)", &row).unwrap();
        client.query("SELECT a FROM t", &[]).unwrap().rows
    };
    let all = nodes.all_addresses();
    assert_eq!(rows(&all[..1], 1), [[Value::Integer(1)]]);
    assert_eq!(rows(&all[1..], 2), [[Value::Integer(2)]]);
    // One that starts again tells its settings to its own cluster.
    nodes.kill(1);
    nodes.set_arguments(&["--weight", "7"]);
    nodes.restart(1);
    wait_until("told", || {
        let mut client = Client::connect(&all[1..], ClientOptions::default()).unwrap();
        let status = client.status().map_err(|error| error.to_string())?;
        let mut members = status["members"].as_array().unwrap().iter();
        let is_told = members.any(|member| member["weight"] == 7);
        is_told.then_some(()).ok_or_else(|| status.to_string())
    });
    // The other one takes new members, and starts again.
    nodes.kill(1);
    nodes.kill(2);
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    nodes.kill(0);
    nodes.restart(0);
    nodes.assert_identical(DATABASE);
}

#[test]
fn the_only_member_is_not_removed() {
    let directory = directory();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let rejected = nodes.cluster(&["remove", &nodes.addresses()[0]]);
    assert!(rejected.refusal().contains("only member"), "{rejected:?}");
}
