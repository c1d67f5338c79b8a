//! Ringlite with a node in this process: no network between the callers and it.

use std::hint::black_box;
use std::path::Path;
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use ringlite::{Client, Database, Node, ReadLevel, Row, Statements as _, Value};
use ringlite_types::statistics::StageTimes;
use rustix::process::Signal;

use crate::error::MeasureError;
use crate::load::{Caller, Load, WRITES_BEFORE_FAILOVER, gather};
use crate::operation::{DATABASE, Operation, READ, Statement};
use crate::outcome::{Failure, Outcome};
use crate::pace::Window;
use crate::process::Process;
use crate::requests::Requests;
use crate::systems::remote::free_addresses;
use crate::systems::{Kind, System, served};
use crate::threads::{self, Call};
use crate::workload::{ROW_BYTES, Workload};

/// Threads that the asynchronous callers are spread over.
const THREADS: usize = 2;
const START_PATIENCE: Duration = Duration::from_secs(60);
const START_PAUSE: Duration = Duration::from_millis(50);

/// A node in this process, and the others of its cluster as processes.
pub(super) struct Embedded {
    node: Node,
    /// The id of `node`. Node 1 leads.
    id: usize,
    others: Vec<Process>,
    shares_handle: bool,
    /// They stay open, as those of a program do.
    handles: Vec<Database>,
}

impl Embedded {
    /// Starts the nodes of `kind` with their data below `directory`. The leader gets the first
    /// core, whether or not it is in this process.
    pub(super) fn start(directory: &Path, kind: Kind) -> Result<Self, MeasureError> {
        let (nodes, lease) = (kind.nodes(), kind == Kind::EmbeddedLeased);
        let own = match kind {
            Kind::SharedHandle { leads: false } => 2,
            _ => 1,
        };
        let builder = Node::builder(directory.join(format!("node-{own}"))).lease(lease);
        let mut others = Vec::new();
        let node = if nodes == 1 {
            builder.start()?
        } else {
            let addresses = free_addresses(nodes, 1)?.concat();
            let cores = ringlite_runtime::machine::cores::cores(directory);
            let core = |id: usize| cores.get(id - 1).or(cores.last()).copied().unwrap_or(0);
            let program = std::env::current_exe().map_err(MeasureError::Processes)?;
            for id in (1..=nodes).filter(|id| *id != own) {
                let mut words = served::arguments(directory, &addresses, id);
                words.extend(["--cores".to_owned(), core(id).to_string()]);
                words.extend(lease.then(|| served::LEASE.to_owned()));
                let log = directory.join(format!("node-{id}.log"));
                let other = Process::start(&program, &words, &log, false);
                others.push(other.map_err(MeasureError::Processes)?);
            }
            let node = builder
                .id(own as u64)
                .core(core(own))
                .listen(addresses[own - 1].clone())
                .cluster((1..).zip(addresses.clone()))
                .start()?;
            lead(&node)?;
            node
        };
        Ok(Self {
            node,
            id: own,
            others,
            shares_handle: matches!(kind, Kind::SharedHandle { .. }),
            handles: Vec::new(),
        })
    }

    /// Handles of the database, each with a session of its own.
    fn handles(&mut self, count: usize) -> Result<&[Database], MeasureError> {
        while self.handles.len() < count {
            self.handles.push(self.node.database(DATABASE)?);
        }
        Ok(&self.handles[..count])
    }

    /// A thread of the program. All have the same handle.
    fn thread(&mut self, workload: Workload) -> Result<Thread, MeasureError> {
        let level = match workload {
            Workload::ReadLeader => ReadLevel::Leader,
            Workload::ReadLocal => ReadLevel::LOCAL,
            _ => ReadLevel::Linearizable,
        };
        let database = self.handles(1)?[0].clone();
        Ok(Thread { database, level })
    }

    /// Runs many callers as tasks of a few threads, each with its own handle unless they share one.
    fn spread(&mut self, load: Load, length: Duration) -> Result<Outcome, MeasureError> {
        let count = if self.shares_handle {
            1
        } else {
            load.connections
        };
        let handles = self.handles(count)?.iter().cloned().cycle();
        let sessions: Vec<_> = handles.take(load.connections).enumerate().collect();
        let window = Window::after_warm_up(load.pace, length);
        std::thread::scope(|scope| {
            let threads: Vec<ScopedJoinHandle<'_, _>> = sessions
                .chunks(load.connections.div_ceil(THREADS))
                .map(|chunk| {
                    let chunk = chunk.to_vec();
                    scope.spawn(move || {
                        let callers = chunk.into_iter().map(|(index, database)| {
                            let (workload, connections) = (load.workload, load.connections);
                            let requests =
                                Requests::of_connection(workload, window, index, connections);
                            (database, requests)
                        });
                        smol::block_on(gather(callers))
                    })
                })
                .collect();
            let mut total = Outcome::new();
            for thread in threads {
                let outcome = thread.join();
                total.merge(outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            }
            Ok(total)
        })
    }
}

impl System for Embedded {
    fn prepare(&mut self, workloads: &[Workload], tables: usize) -> Result<(), MeasureError> {
        let mut thread = self.thread(Workload::Insert)?;
        for operation in Operation::other_tables(tables).chain(Operation::preparation(workloads)) {
            thread.call(operation).map_err(MeasureError::Prepare)?;
        }
        Ok(())
    }

    fn load(&mut self, load: Load, length: Duration) -> Result<Outcome, MeasureError> {
        if load.connections > 1 && !blocks(load.workload) {
            return self.spread(load, length);
        }
        let thread = self.thread(load.workload)?;
        let mut threads = vec![thread; load.connections];
        Ok(threads::run(&mut threads, load, length))
    }

    fn processes(&self) -> Vec<u32> {
        let mut processes: Vec<_> = self.others.iter().map(Process::id).collect();
        processes.insert(self.id - 1, std::process::id());
        processes
    }

    fn leader_process(&mut self) -> Result<Option<u32>, MeasureError> {
        // After an election, the load would measure another role than its name says.
        if !self.others.is_empty() {
            lead(&self.node)?;
        }
        Ok(Some(self.processes()[0]))
    }

    fn fail_over(&mut self, signal: Signal) -> Result<Duration, MeasureError> {
        assert_ne!(self.id, 1, "the leader is another process");
        let mut thread = self.thread(Workload::Insert)?;
        let mut insert = || thread.call(Operation::Insert(vec![0; ROW_BYTES]));
        for _ in 0..WRITES_BEFORE_FAILOVER {
            insert().map_err(MeasureError::Prepare)?;
        }
        lead(&self.node)?;
        (self.others[0].signal(signal)).map_err(MeasureError::Disturbance)?;
        let stopped = Instant::now();
        // The handle itself finds the next leader.
        insert().map_err(MeasureError::Prepare)?;
        Ok(stopped.elapsed())
    }

    fn stages(&self) -> Result<Vec<StageTimes>, MeasureError> {
        Ok(self.node.stages()?)
    }
}

/// Waits until node 1 leads, which it is asked to where another one was elected.
fn lead(node: &Node) -> Result<(), MeasureError> {
    let start = Instant::now();
    loop {
        let leader = node.wait_for_leader(START_PATIENCE)?;
        if leader.id.0 == 1 {
            return Ok(());
        }
        let asked = Client::connect_to(&leader.address)
            .and_then(|mut client| client.transfer_leadership(1));
        let waited = start.elapsed();
        if waited > START_PATIENCE {
            return Err(MeasureError::NotReady {
                system: "ringlite",
                waited,
                words: asked.map_or_else(|error| error.to_string(), |()| "it moved on".to_owned()),
            });
        }
        std::thread::sleep(START_PAUSE);
    }
}

/// Whether its operations run on the thread that asks: reads and transactions do. Whoever writes
/// with a single statement only waits, which tasks can do as well.
pub(super) fn blocks(workload: Workload) -> bool {
    workload.only_reads()
        || matches!(
            workload,
            Workload::FewRows | Workload::ReadsAndWrites | Workload::NewOrder
        )
}

/// A thread of the program, which blocks in each call.
#[derive(Clone)]
struct Thread {
    database: Database,
    level: ReadLevel,
}

impl Call for Thread {
    fn call(&mut self, operation: Operation) -> Result<(), Failure> {
        if let Operation::Read(key) = operation {
            let rows = self.database.query_with(self.level, READ, [key])?;
            return rows
                .first()
                .map_or_else(no_row, |row| Ok(take_value(&row)?));
        }
        let statements: Vec<_> = operation.into_statements().into_iter().map(said).collect();
        if let [(has_rows, sql, parameters)] = statements.as_slice() {
            if *has_rows {
                let rows = self.database.query(sql, parameters.as_slice())?;
                return (rows.first()).map_or_else(no_row, |row| Ok(take_value(&row)?));
            }
            self.database.execute(sql, parameters.as_slice())?;
            return Ok(());
        }
        self.database.write(|tx| {
            for (reads, sql, parameters) in &statements {
                if *reads {
                    tx.query_row(sql, parameters.as_slice(), take_value)?;
                } else {
                    tx.execute(sql, parameters.as_slice())?;
                }
            }
            Ok(())
        })?;
        Ok(())
    }
}

/// Lets the others of its thread go on meanwhile.
impl Caller for Database {
    async fn call_async(&mut self, operation: Operation) -> Result<(), Failure> {
        for statement in operation.into_statements() {
            let (reads, sql, parameters) = said(statement);
            if reads {
                let rows = self.query_async(sql, parameters).await?;
                rows.first()
                    .map_or_else(no_row, |row| Ok(take_value(&row)?))?;
            } else {
                self.execute_async(sql, parameters).await?;
            }
        }
        Ok(())
    }
}

/// A statement with the values of its parameters, and whether it returns rows.
fn said(statement: Statement) -> (bool, &'static str, Vec<Value>) {
    let reads = statement.has_rows();
    let parameters = statement.parameters.into_iter().map(Value::from);
    (reads, statement.sql, parameters.collect())
}

/// Takes the value out of a row, as a program does that has asked for it.
fn take_value(row: &Row<'_>) -> ringlite::Result<()> {
    black_box(row.get::<Value>(0)?);
    Ok(())
}

fn no_row() -> Result<(), Failure> {
    Err(Failure {
        kind: "answer".to_owned(),
        words: "no row has the key".to_owned(),
    })
}
