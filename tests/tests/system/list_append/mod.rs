//! Transactions are atomic and strictly serialisable over dqlite's protocol, Hrana and rqlite's
//! API, and as batches and procedures, under cancellations, idle timeouts, kills and leadership
//! transfers. Some have savepoints, an attached database or an idempotency key.
//!
//! `LIST_APPEND_ROUNDS` sets how often each fault happens. `LIST_APPEND_SEED` chooses the
//! transactions, but not their timing.

mod history;
mod one_trip;
mod protocols;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use ringlite::{Client, ClientError, ClientOptions, Value};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_tests::nodes::wait_until;
use ringlite_tests::{process, scene};

use self::history::{Element, Key, Lists, Outcome, Step, Transaction};
use self::protocols::{Caller, Failure, Plan, Protocol};

const PROGRAM: &str = env!("CARGO_BIN_EXE_procedure-node");
/// The first has the lists with even keys, and the second those with odd keys.
const DATABASES: [&str; 2] = ["even", "odd"];
const NODES: usize = 3;
const PROTOCOLS: [Protocol; 5] = [
    Protocol::Dqlite,
    Protocol::Hrana,
    Protocol::Rqlite,
    Protocol::Batch,
    Protocol::Procedure,
];
const CLIENTS_PER_PROTOCOL: usize = 2;
const IDLE_TIMEOUT: Duration = Duration::from_millis(200);
/// The longest pause between two cancellations while transactions commit.
const CANCEL_PAUSE_MAX: Duration = Duration::from_millis(300);
/// Transactions use this many keys at a time, so they often conflict.
const ACTIVE_KEYS: u64 = 4;
/// The keys move on after this many appends, so the lists stay short.
const APPENDS_PER_KEY: u64 = 40;
/// Each protocol commits this many transactions between two faults.
const COMMITS_PER_PHASE: u64 = 10;
/// Makes a statement slow enough to move to a worker, and to be cancelled while it runs.
const SLOW_CONDITION: &str = "(WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
                              LIMIT 30000) SELECT count(*) FROM n)";

struct Workload {
    addresses: Vec<String>,
    start: Instant,
    last_element: AtomicU64,
    history: Mutex<Vec<Transaction>>,
    /// By protocol.
    commits: [AtomicU64; PROTOCOLS.len()],
    cancellations: AtomicU64,
    has_ended: AtomicBool,
}

/// Ends the threads also after a failure.
struct EndOnDrop<'a>(&'a Workload);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, SeqCst);
    }
}

impl Workload {
    fn plan(&self, protocol: Protocol, random: &mut Rng) -> (Vec<Step>, Plan) {
        let home = random.u64(..2);
        // The other transactions begin before their first statement, and so cannot attach.
        let attaches =
            matches!(protocol, Protocol::Dqlite | Protocol::Hrana) && random.u8(..3) == 0;
        let plan_step = |number| {
            let first_key = self.last_element.load(SeqCst) / APPENDS_PER_KEY;
            let key = first_key + random.u64(..ACTIVE_KEYS);
            let key = if attaches { key } else { key / 2 * 2 + home };
            let table = if key % 2 == home {
                "lists"
            } else {
                "other.lists"
            };
            self.plan_step(number, key, table, random)
        };
        let mut steps = Vec::from_iter((0..4).map(plan_step));
        let has_savepoint = random.u8(..3) == 0;
        if has_savepoint {
            let start = random.usize(..steps.len());
            let end = match random.u8(..3) {
                0 => (Step::Release, "RELEASE part".to_owned()),
                _ => (Step::RollbackTo, "ROLLBACK TO part".to_owned()),
            };
            steps.insert(random.usize(start + 1..=steps.len()), end);
            steps.insert(start, (Step::Savepoint, "SAVEPOINT part".to_owned()));
        }
        let accepts_key = match protocol {
            Protocol::Dqlite | Protocol::Batch | Protocol::Procedure => false,
            Protocol::Hrana => !attaches && !has_savepoint,
            Protocol::Rqlite => true,
        };
        let (steps, statements) = steps.into_iter().unzip();
        let plan = Plan {
            database: DATABASES[home as usize],
            attached: attaches.then_some(DATABASES[1 - home as usize]),
            idempotency_key: (accepts_key && random.bool()).then(|| random.u64(..)),
            statements,
        };
        (steps, plan)
    }

    /// Most transactions read first. The node learns that they then write, and reserves the lock.
    fn plan_step(&self, number: u8, key: Key, table: &str, random: &mut Rng) -> (Step, String) {
        let condition = match random.u8(..8) {
            0 if number > 0 => SLOW_CONDITION,
            _ => "true",
        };
        if random.u8(..10) < if number == 0 { 8 } else { 4 } {
            let list = format!("(SELECT list FROM {table} WHERE key = {key})");
            let sql = format!("SELECT coalesce({list}, '') WHERE {condition}");
            return (Step::Read(key, None), sql);
        }
        let element = self.last_element.fetch_add(1, SeqCst) + 1;
        let sql = format!(
            "INSERT INTO {table} SELECT {key}, ' {element}' WHERE {condition} \
             ON CONFLICT DO UPDATE SET list = list || excluded.list"
        );
        (Step::Append(key, element), sql)
    }

    fn transact(&self, protocol: Protocol, random: Rng) {
        let mut caller = Caller::new(&self.addresses, random);
        while !self.has_ended.load(SeqCst) {
            let (mut steps, plan) = self.plan(protocol, &mut caller.random);
            let start = self.start.elapsed();
            let (outcome, cause) = match caller.run(protocol, &plan) {
                Ok(()) | Err(Failure::ResultLost) => (Outcome::Committed, String::new()),
                Err(Failure::Aborted(cause)) => (Outcome::Aborted, cause),
                Err(Failure::Unknown(cause)) => (Outcome::Unknown, cause),
            };
            let end = self.start.elapsed();
            for (step, result) in steps.iter_mut().zip(&caller.results) {
                if let Step::Read(_, list) = step {
                    *list = Some(parse(result.as_ref().expect("a read returns a string")));
                }
            }
            self.commits[protocol as usize]
                .fetch_add((outcome == Outcome::Committed).into(), SeqCst);
            self.history.lock().unwrap().push(Transaction {
                steps,
                outcome,
                start,
                end,
                note: format!("{protocol:?} {plan:?} {cause}"),
            });
            thread::sleep(Duration::from_millis(caller.random.u64(..20)));
        }
    }

    /// Cancels whichever transaction holds the write lock, as `ringlite cluster cancel` does. The
    /// pauses grow while nothing commits, since on a busy machine they would end every transaction.
    fn cancel(&self, mut random: Rng) {
        let mut at_one_leader = || -> Result<(), ClientError> {
            let mut client = Client::connect(&self.addresses, ClientOptions::default())?;
            let mut pause_max = CANCEL_PAUSE_MAX;
            while !self.has_ended.load(SeqCst) {
                let commits = self.commits_in(0);
                thread::sleep(pause_max.mul_f64(random.f64()));
                client.stop_writer(random.choice(DATABASES).unwrap())?;
                self.cancellations.fetch_add(1, SeqCst);
                pause_max = if self.commits_in(0) == commits {
                    pause_max + CANCEL_PAUSE_MAX
                } else {
                    CANCEL_PAUSE_MAX
                };
            }
            Ok(())
        };
        while !self.has_ended.load(SeqCst) {
            drop(at_one_leader());
        }
    }

    fn wait_for_progress(&self) {
        for (protocol, commits) in PROTOCOLS.iter().zip(self.commits_in(COMMITS_PER_PHASE)) {
            wait_until(&format!("more commits over {protocol:?}"), || {
                if self.commits[*protocol as usize].load(SeqCst) >= commits {
                    Ok(())
                } else {
                    Err(format!("{:?}", self.history.lock().unwrap().last()))
                }
            });
        }
    }

    /// The count of each protocol after so many more commits.
    fn commits_in(&self, more: u64) -> [u64; PROTOCOLS.len()] {
        self.commits.each_ref().map(|it| it.load(SeqCst) + more)
    }

    fn inject_faults(&self, cluster: &mut LocalCluster) {
        self.wait_for_progress();
        let follower = scene::leader_of(cluster) % NODES + 1;
        scene::make_leader(cluster, follower);
        for offset in [0, 1] {
            self.wait_for_progress();
            let victim = (scene::leader_of(cluster) - 1 + offset) % NODES + 1;
            cluster.kill(victim);
            self.wait_for_progress();
            cluster.start_node(victim).unwrap();
        }
    }
}

fn parse(list: &str) -> Vec<Element> {
    Vec::from_iter(list.split_whitespace().map(|it| it.parse().unwrap()))
}

/// Restarts all nodes first, so that no transaction with an unknown outcome can commit later.
fn final_lists(cluster: &mut LocalCluster) -> Lists {
    cluster.kill_all();
    (1..=NODES).for_each(|id| cluster.start_node(id).unwrap());
    let read = |client: &mut Client| client.query("SELECT key, list FROM lists", &[]);
    let rows = DATABASES.map(|name| scene::persist(&cluster.addresses(), name, read).rows);
    let lists = rows.iter().flatten().map(|row| match row.as_slice() {
        [Value::Integer(key), Value::Text(list)] => (key.cast_unsigned(), parse(list)),
        _ => panic!("{row:?}"),
    });
    lists.collect()
}

#[test]
fn histories_under_faults_have_no_anomaly() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let idle = format!("--idle-transaction-timeout={}ms", IDLE_TIMEOUT.as_millis());
    let launch = Launch::program(PROGRAM).with_arguments(["--election-timeout=1s", &idle]);
    let mut cluster = scene::launch_nodes(directory.path(), NODES, launch);
    let workload = &Workload {
        addresses: cluster.addresses(),
        start: Instant::now(),
        last_element: AtomicU64::default(),
        history: Mutex::default(),
        commits: Default::default(),
        cancellations: AtomicU64::default(),
        has_ended: AtomicBool::default(),
    };
    let schema = "CREATE TABLE IF NOT EXISTS lists (key INTEGER PRIMARY KEY, list TEXT)";
    for name in DATABASES {
        scene::persist(&workload.addresses, name, |it| it.execute(schema, &[]));
    }
    let mut random = Rng::with_seed(process::size("LIST_APPEND_SEED", 1) as u64);
    thread::scope(|scope| {
        let _end = EndOnDrop(workload);
        for protocol in PROTOCOLS.repeat(CLIENTS_PER_PROTOCOL) {
            let random = random.fork();
            scope.spawn(move || workload.transact(protocol, random));
        }
        scope.spawn(move || workload.cancel(random));
        for _ in 0..process::size("LIST_APPEND_ROUNDS", 3) {
            workload.inject_faults(&mut cluster);
        }
    });

    let (lists, history) = (final_lists(&mut cluster), workload.history.lock().unwrap());
    let count = |outcome| history.iter().filter(|it| it.outcome == outcome).count();
    let [committed, aborted, unknown] =
        [Outcome::Committed, Outcome::Aborted, Outcome::Unknown].map(count);
    let cancellations = workload.cancellations.load(SeqCst);
    println!(
        "{committed} committed, {aborted} aborted, {unknown} unknown; {cancellations} cancels"
    );
    if let Err((anomaly, indexes)) = history::check(&history, &lists) {
        let involved = indexes
            .iter()
            .map(|index| format!("{:?}\n", history[*index]));
        panic!(
            "{anomaly:?}:\n{}final lists: {lists:?}",
            String::from_iter(involved)
        );
    }
    assert!(cancellations > 0, "no transaction was cancelled");
}
