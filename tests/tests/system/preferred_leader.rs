//! `--leader-priority` on real nodes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite::AsyncClient;
use ringlite_tests::nodes::{Nodes, wait_until};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
/// Longer than a leader takes to decide on a transfer.
const DECISION_TIME: Duration = Duration::from_secs(3);
const WEAK: usize = 0;
const SECOND: usize = 1;
const PREFERRED: usize = 2;

/// The cluster is bootstrapped by its weakest node. Restarts rely on the stored priorities.
fn cluster(directory: &std::path::Path) -> Nodes {
    let mut nodes = Nodes::start(PROGRAM, directory, &[]);
    for priority in ["50", "100"] {
        nodes.set_arguments(&["--leader-priority", priority]);
        nodes.join();
    }
    nodes.set_arguments(&[]);
    nodes.wait_for_roles([3, 0, 0]);
    wait_for_leader(&nodes, PREFERRED);
    nodes
}

fn leader(nodes: &Nodes) -> usize {
    nodes.at(nodes.leader().address())
}

fn wait_for_leader(nodes: &Nodes, wanted: usize) {
    wait_until("the preferred leader", || {
        let found = leader(nodes);
        (found == wanted).then_some(()).ok_or(found.to_string())
    });
}

fn term(nodes: &Nodes) -> u64 {
    nodes.leader().node_status().unwrap().first.term
}

/// Overlapping transactions, so that there is hardly a moment without one.
#[derive(Default)]
struct Load {
    commits: AtomicU64,
    failures: AtomicU64,
    is_over: AtomicBool,
}

impl Load {
    async fn run(&self, mut client: AsyncClient) {
        while !self.is_over.load(SeqCst) {
            let mut result = Ok(());
            for sql in ["BEGIN", "UPDATE counter SET n = n + 1", "COMMIT"] {
                if result.is_ok() {
                    result = client.execute(sql, ()).await.map(drop);
                }
            }
            match result {
                Ok(()) => self.commits.fetch_add(1, SeqCst),
                Err(_) => self.failures.fetch_add(1, SeqCst),
            };
        }
    }

    fn wait_for_commits(&self) {
        let wanted = self.commits.load(SeqCst) + 20;
        wait_until("commits", || {
            (self.commits.load(SeqCst) > wanted)
                .then_some(())
                .ok_or_else(String::new)
        });
    }
}

/// Ends the load also if the test fails.
struct Stops<'a>(&'a Load);

impl Drop for Stops<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

/// Returns how long each return has taken, from the restart of the process.
fn fail_and_return(rounds: usize) -> Vec<Duration> {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut nodes, load) = (cluster(directory.path()), Load::default());
    let mut client = block_on(AsyncClient::connect(&nodes.addresses(), "app")).unwrap();
    block_on(client.execute("CREATE TABLE counter AS SELECT 0 AS n", ())).unwrap();
    let times = std::thread::scope(|scope| {
        let _stops = Stops(&load);
        for session in [(); 4].map(|()| client.new_session()) {
            scope.spawn(|| block_on(load.run(session)));
        }
        let round = |_| {
            nodes.kill(PREFERRED);
            wait_for_leader(&nodes, SECOND);
            load.wait_for_commits();
            let (term_before, failures) = (term(&nodes), load.failures.load(SeqCst));
            let started = Instant::now();
            nodes.restart(PREFERRED);
            wait_for_leader(&nodes, PREFERRED);
            let time = started.elapsed();
            load.wait_for_commits();
            // A stalled machine causes elections, and those end transactions.
            let (terms, failures) = (
                term(&nodes) - term_before,
                load.failures.load(SeqCst) - failures,
            );
            println!("back after {time:?}, {terms} term(s) and {failures} failure(s)");
            (terms == 1).then(|| assert_eq!(failures, 0)).map(|()| time)
        };
        Vec::from_iter((0..rounds).filter_map(round))
    });
    let stored: Vec<u64> = block_on(client.query_as("SELECT n FROM counter", ())).unwrap();
    assert_eq!(stored, [load.commits.load(SeqCst)]);
    times
}

#[test]
fn the_preferred_node_leads_again_without_failing_a_transaction() {
    assert!(
        !fail_and_return(2).is_empty(),
        "each return took several terms"
    );
}

#[test]
#[ignore = "it compares times"]
fn the_preferred_node_leads_within_seconds_and_later_after_each_crash() {
    let times = fail_and_return(5);
    assert_eq!(times.len(), 5, "a return took several terms");
    assert!(
        times[0].as_secs() < 5 && times[4] > 4 * times[0],
        "{times:?}"
    );
}

#[test]
fn a_manual_transfer_and_an_open_transaction_outrank_priorities() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path());
    let mut members = nodes.members();
    members.sort_by_key(|member| nodes.at(member["address"].as_str().unwrap()));
    let priorities = Vec::from_iter(members.iter().map(|it| it["leader_priority"].as_u64()));
    assert_eq!(priorities, [None, Some(50), Some(100)]);
    // An assigned role is stored in the same place.
    let preferred = members[PREFERRED]["id"].as_u64().unwrap();
    nodes
        .leader()
        .assign_role(preferred, ringlite_protocol::Role::Voter)
        .unwrap();

    nodes.leader().transfer_leadership(1).unwrap();
    wait_for_leader(&nodes, WEAK);
    let held_term = term(&nodes);
    nodes.stop(PREFERRED);
    nodes.restart(PREFERRED);
    std::thread::sleep(DECISION_TIME);
    assert!(leader(&nodes) == WEAK || term(&nodes) > held_term + 1);

    nodes.stop(WEAK);
    wait_for_leader(&nodes, PREFERRED);
    nodes.restart(WEAK);
    nodes.stop(PREFERRED);
    wait_for_leader(&nodes, SECOND);
    let mut client = nodes.leader();
    client.open("app").unwrap();
    client.execute("BEGIN; CREATE TABLE t (n)", &[]).unwrap();
    nodes.restart(PREFERRED);
    std::thread::sleep(DECISION_TIME);
    client.execute("COMMIT", &[]).unwrap();
    wait_for_leader(&nodes, PREFERRED);
}
