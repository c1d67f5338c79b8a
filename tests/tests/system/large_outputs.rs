//! The table of writes holds the largest outputs of many concurrent callers, so that each of them
//! gets its result after a failover.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::thread;
use std::time::Instant;

use futures_lite::future::block_on;
use ringlite::{AsyncClient, ProcedureError};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_tests::nodes::wait_until;
use ringlite_tests::procedures::{DRAW, expand, may_have_committed};
use ringlite_tests::{process, scene};

const PROGRAM: &str = env!("CARGO_BIN_EXE_procedure-node");
const DATABASE: &str = "app";
const CALLERS: usize = 192;

#[derive(Default)]
struct Load {
    last_call: AtomicI64,
    /// The token that each call has returned.
    tokens: Mutex<BTreeMap<i64, i64>>,
    /// The calls that have found no leader in time.
    unknown: Mutex<Vec<i64>>,
    has_ended: AtomicBool,
}

/// Ends the threads also after a failure.
struct EndOnDrop<'a>(&'a Load);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, SeqCst);
    }
}

impl Load {
    fn call(&self, mut client: AsyncClient) {
        while !self.has_ended.load(SeqCst) {
            let (call, started_at) = (self.last_call.fetch_add(1, SeqCst), Instant::now());
            match block_on(client.call(DRAW, &call)) {
                Ok(output) => {
                    let token = u64::from_str_radix(&output[..16], 16)
                        .unwrap()
                        .cast_signed();
                    assert!(output == expand(token), "call {call} has a corrupt output");
                    self.tokens.lock().unwrap().insert(call, token);
                }
                Err(ProcedureError::Database(error)) => {
                    let is_unknown = may_have_committed(&error, started_at);
                    self.unknown
                        .lock()
                        .unwrap()
                        .extend(is_unknown.then_some(call));
                }
                Err(rejected) => panic!("{rejected}"),
            }
        }
    }

    /// Waits for more outputs than the table could hold.
    fn wait_for_progress(&self) {
        let count = || self.tokens.lock().unwrap().len();
        let wanted = count() + 3 * CALLERS;
        wait_until(&format!("{wanted} outputs"), || {
            (count() >= wanted)
                .then_some(())
                .ok_or_else(|| count().to_string())
        });
    }

    fn kill_leader(&self, cluster: &mut LocalCluster) {
        self.wait_for_progress();
        let leader = scene::leader_of(cluster);
        cluster.kill(leader);
        self.wait_for_progress();
        cluster.start_node(leader).unwrap();
    }
}

#[test]
fn a_killed_leader_leaves_no_outcome_unknown() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let launch = Launch::program(PROGRAM).with_arguments(["--election-timeout=1s"]);
    let mut cluster = scene::launch_nodes(directory.path(), 3, launch);
    let mut client = block_on(AsyncClient::connect(&cluster.addresses(), DATABASE)).unwrap();
    block_on(client.execute_batch("CREATE TABLE tokens (call, token)")).unwrap();
    let load = &Load::default();
    thread::scope(|scope| {
        let _end = EndOnDrop(load);
        for _ in 0..CALLERS {
            let session = client.new_session();
            scope.spawn(move || load.call(session));
        }
        for _ in 0..process::size("LARGE_OUTPUTS_KILLS", 2) {
            load.kill_leader(&mut cluster);
        }
    });

    let (tokens, unknown) = (load.tokens.lock().unwrap(), load.unknown.lock().unwrap());
    println!(
        "{} outputs; {} calls found no leader",
        tokens.len(),
        unknown.len()
    );
    let stored = client.query_as("SELECT call, token FROM tokens ORDER BY call", ());
    let mut stored: Vec<(i64, i64)> = block_on(stored).unwrap();
    stored.retain(|(call, _)| !unknown.contains(call));
    assert_eq!(stored, Vec::from_iter(tokens.clone()));
}
