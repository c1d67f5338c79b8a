//! Programs that embed a node of a cluster, and read and write on threads of their own, while the
//! process of their leader is stopped for a while, cut off from the others or killed: what all of
//! them see together is one history.
//!
//! The programs are this test's own executable, started again with [`PART`].

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ringlite::{Client, ClientOptions, Database, Error, Node, ReadLevel, Result, Statements};
use ringlite_tests::netns::Network;
use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};

/// Says which node a program is, where its data are, and who the members are.
const PART: &str = "TEST_PART";
const NODES: u64 = 3;
const THREADS: usize = 2;
/// Longer than an election takes.
const STOP: Duration = Duration::from_millis(900);
const ROUNDS: usize = 6;

/// A call of a program that has told a value of the counter.
#[derive(Clone, Copy, Debug)]
struct Call {
    writes: bool,
    begun: i128,
    ended: i128,
    value: i64,
}

/// The same in all processes.
fn now() -> i128 {
    let time = clock_gettime(ClockId::Monotonic);
    i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
}

fn count(database: &Database) -> Result<i64> {
    let add = "UPDATE counter SET n = n + 1 RETURNING n";
    let counted = database.write(|tx| tx.query_row(add, (), |row| row.get(0)))?;
    Ok(counted.unwrap())
}

fn look(database: &Database, round: usize) -> Result<i64> {
    let sql = "SELECT n FROM counter";
    let first = match round % 2 {
        0 => database.query(sql, ())?.first().map(|row| row.get(0)),
        _ => {
            let read = database.read(ReadLevel::Linearizable, |tx| {
                tx.query_row(sql, (), |row| row.get(0))
            });
            read?.map(Ok)
        }
    };
    first.unwrap()
}

/// Calls until the process is killed, and writes down what each call has told.
fn go_on(database: &Database, writes: bool, log: &Path) {
    let mut log = File::options().append(true).create(true).open(log).unwrap();
    for round in 0..usize::MAX {
        let begun = now();
        let told = if writes {
            count(database)
        } else {
            look(database, round)
        };
        match told {
            Ok(value) => writeln!(log, "{} {begun} {} {value}", u8::from(writes), now()).unwrap(),
            Err(Error::NotLeader { .. } | Error::OutcomeUnknown | Error::Busy { .. }) => {}
            // What this node's roll-back has ended in the middle, or a leader that went away.
            Err(error) => eprintln!("{error}"),
        }
    }
}

#[test]
#[ignore = "it is what the other test starts"]
fn part() {
    let part = std::env::var(PART).unwrap();
    let [id, directory, members] = part.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{part}");
    };
    let id: u64 = id.parse().unwrap();
    let members: Vec<_> = (1..).zip(members.split(',').map(str::to_owned)).collect();
    let node = Node::builder(Path::new(directory).join(format!("node-{id}")))
        .id(id)
        .listen(&members[id as usize - 1].1)
        .cluster(members)
        .lease(true)
        .insecure(true)
        .start()
        .unwrap();
    let database = node.database("app").unwrap();
    let table = "CREATE TABLE IF NOT EXISTS counter (id INTEGER PRIMARY KEY, n);
                 INSERT OR IGNORE INTO counter VALUES (1, 0)";
    while database.write(|tx| tx.execute_batch(table)).is_err() {}
    thread::scope(|scope| {
        for number in 0..THREADS {
            for writes in [true, false] {
                let database = database.clone();
                // The last line of a killed program may have no end.
                let life = std::process::id();
                let log = format!("calls-{id}-{number}-{writes}-{life}");
                scope.spawn(move || go_on(&database, writes, &Path::new(directory).join(log)));
            }
        }
    });
}

/// The programs, which end with this.
struct Programs {
    network: Network,
    directory: PathBuf,
    members: Vec<String>,
    running: Vec<Child>,
}

impl Programs {
    fn start(&self, id: u64) -> Child {
        let (directory, members) = (self.directory.display(), self.members.join(","));
        let host = self.network.wrapper(id as usize);
        Command::new(&host[0])
            .args(&host[1..])
            .arg(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "embedded_callers::part",
                "--ignored",
                "--nocapture",
            ])
            .env(PART, format!("{id} {directory} {members}"))
            .stdout(Stdio::null())
            .spawn()
            .unwrap()
    }

    /// The place of the one that leads.
    fn leader(&self) -> usize {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let leader = self.network.on(0, || {
                let client = Client::connect(&self.members, ClientOptions::default());
                client.and_then(|mut client| client.leader())
            });
            if let Ok(Some(leader)) = leader {
                return leader.id as usize - 1;
            }
            assert!(Instant::now() < deadline, "nobody leads");
        }
    }

    fn signal(&self, at: usize, signal: Signal) {
        let id = Pid::from_child(&self.running[at]);
        kill_process(id, signal).unwrap();
    }

    fn calls(&self) -> Vec<Call> {
        let files = std::fs::read_dir(&self.directory).unwrap();
        let files = files.map(|file| file.unwrap().path());
        let logs = files.filter(|path| path.to_string_lossy().contains("calls-"));
        let read = |path: PathBuf| std::fs::read_to_string(path).unwrap();
        let lines = logs.flat_map(|path| {
            let text = read(path);
            // A killed program may have left a part of a line.
            let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
            whole.lines().map(str::to_owned).collect::<Vec<_>>()
        });
        let call = |line: String| {
            let words: Vec<i128> = line.split(' ').map(|word| word.parse().unwrap()).collect();
            Call {
                writes: words[0] == 1,
                begun: words[1],
                ended: words[2],
                value: words[3] as i64,
            }
        };
        lines.map(call).collect()
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        for program in &mut self.running {
            let _ = program.kill();
            let _ = program.wait();
        }
    }
}

/// Each call has seen all that was told before it began, and each write has made a new value.
fn check(mut calls: Vec<Call>) {
    let mut ended = calls.clone();
    ended.sort_by_key(|call| call.ended);
    calls.sort_by_key(|call| call.begun);
    let (mut told, mut ended) = (0, ended.iter().peekable());
    for call in calls {
        while let Some(before) = ended.next_if(|before| before.ended < call.begun) {
            told = told.max(before.value);
        }
        let least = told + i64::from(call.writes);
        assert!(call.value >= least, "{call:?}, and {told} was told before");
    }
}

#[test]
fn programs_see_one_history_whatever_becomes_of_their_leader() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let network = Network::new(NODES as usize);
    let mut programs = Programs {
        members: (1..=NODES as usize)
            .map(|host| network.address(host))
            .collect(),
        network,
        directory: directory.path().to_owned(),
        running: Vec::new(),
    };
    programs.running = (1..=NODES).map(|id| programs.start(id)).collect();
    for round in 0..ROUNDS {
        thread::sleep(STOP);
        let leader = programs.leader();
        match round % 3 {
            0 => {
                programs.signal(leader, Signal::STOP);
                thread::sleep(STOP);
                programs.signal(leader, Signal::CONT);
            }
            1 => {
                programs.network.cut_off(leader + 1);
                thread::sleep(STOP);
                programs.network.reconnect(leader + 1);
            }
            _ => {
                programs.running[leader].kill().unwrap();
                programs.running[leader].wait().unwrap();
                programs.running[leader] = programs.start(leader as u64 + 1);
            }
        }
    }
    thread::sleep(STOP);
    let calls = programs.calls();
    drop(programs);
    let writes = calls.iter().filter(|call| call.writes).count();
    println!("{writes} writes, {} reads", calls.len() - writes);
    assert!(writes > 50 && calls.len() > 2 * writes, "{}", calls.len());
    let mut values: Vec<_> = calls.iter().filter(|call| call.writes).collect();
    values.sort_by_key(|call| call.value);
    let twice = values.windows(2).find(|two| two[0].value == two[1].value);
    assert!(twice.is_none(), "{twice:?}");
    check(calls);
}
