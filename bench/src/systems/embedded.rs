//! Ringlite with a node in this process, and the other nodes as servers.

use std::hint::black_box;
use std::slice;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use ringlite::{Client, Database, Node, Rows, Statements as _, Value};
use rustix::process::Signal;

use super::dqlite_wire::value;
use super::remote::{WRITES_BEFORE_FAILOVER, check_rows};
use super::{Kind, NODES, Site, System, served};
use crate::generator::{Caller, Load, Outcome};
use crate::process::{Process, attached, retry};
use crate::tables::DATABASE;
use crate::workload::{Operation, Statement, Workload};

/// The threads that run the clients of single writes, as tasks.
const TASK_THREADS: usize = 2;

/// Node 1 is the leader.
pub(super) struct Embedded {
    node: Node,
    others: Vec<Process>,
}

pub(super) fn start(kind: Kind, site: &Site<'_>) -> Result<Embedded> {
    let own = if kind == Kind::RingliteFollower { 2 } else { 1 };
    let (mut builder, mut others) = (Node::builder(site.data(own)), Vec::new());
    if kind != Kind::RingliteSingle {
        // The leader gets the first core, whether or not it is in this process.
        let cores = ringlite_runtime::machine::cores::cores(site.directory);
        let core = |id: usize| cores.get(id - 1).or(cores.last()).copied().unwrap_or(0);
        for id in (1..=NODES).filter(|id| *id != own) {
            let mut command = attached(&site.program);
            served::serve(site, id, &mut command).arg(format!("--cores={}", core(id)));
            others.push(site.spawn(id, &mut command)?);
        }
        let addresses = site.clients.iter().map(ToString::to_string);
        builder = (builder.id(own as u64).core(core(own)))
            .listen(site.clients[own - 1].to_string())
            .cluster((1..).zip(addresses));
    }
    let embedded = Embedded {
        node: builder.start()?,
        others,
    };
    embedded.restore_leader()?;
    Ok(embedded)
}

impl Embedded {
    /// After an election, a load would measure another role than its name says.
    fn restore_leader(&self) -> Result<()> {
        retry(|| {
            let leader = self.node.wait_for_leader(Duration::from_secs(1))?;
            if self.others.is_empty() || leader.id.0 == 1 {
                return Ok(());
            }
            Client::connect_to(&leader.address)?.transfer_leadership(1)?;
            bail!("node 1 has not become the leader")
        })
    }
}

impl System for Embedded {
    fn execute(&mut self, operations: Vec<Operation>) -> Result<()> {
        if operations.is_empty() {
            return Ok(());
        }
        let database = self.node.database(DATABASE)?;
        operations.iter().try_for_each(|it| run(&database, it))
    }

    /// Reads and transactions run in the calling thread, so each client is a thread, with a clone
    /// of one handle. A single write only waits, which a task with its own handle can do as well.
    fn load(&mut self, load: Load, _: Duration) -> Result<Outcome> {
        use Workload::{Append, Bulk, Indexed};
        self.restore_leader()?;
        if load.clients > 1 && matches!(load.workload, Append | Indexed | Bulk) {
            let tasks = (0..load.clients).map(|_| self.node.database(DATABASE).map(Task));
            return Ok(load.in_threads(tasks.collect::<Result<_, _>>()?, TASK_THREADS));
        }
        let database = self.node.database(DATABASE)?;
        let threads = Vec::from_iter((0..load.clients).map(|_| Thread(database.clone())));
        let count = threads.len();
        Ok(load.in_threads(threads, count))
    }

    fn processes(&self) -> Vec<u32> {
        let others = self.others.iter().map(|node| node.child.id());
        others.chain([std::process::id()]).collect()
    }

    fn fail_over(&mut self, signal: Signal) -> Result<Duration> {
        let append = Workload::Append.operation(&mut fastrand::Rng::new());
        let database = self.node.database(DATABASE)?;
        (0..WRITES_BEFORE_FAILOVER).try_for_each(|_| run(&database, &append))?;
        self.restore_leader()?;
        self.others[0].signal(signal)?;
        let stopped = Instant::now();
        // The handle itself finds the next leader.
        run(&database, &append)?;
        Ok(stopped.elapsed())
    }
}

struct Thread(Database);

impl Caller for Thread {
    async fn call(&mut self, operation: &[Statement]) -> Result<()> {
        run(&self.0, operation)
    }
}

struct Task(Database);

impl Caller for Task {
    async fn call(&mut self, operation: &[Statement]) -> Result<()> {
        let [statement] = operation else {
            bail!("a task sends only single statements");
        };
        self.0
            .execute_async(&statement.sql, values(statement))
            .await?;
        Ok(())
    }
}

fn run(database: &Database, operation: &[Statement]) -> Result<()> {
    match operation {
        [only] if only.has_rows() => take(only, &database.query(&only.sql, values(only))?),
        [only] => Ok(database.execute(&only.sql, values(only)).map(drop)?),
        _ => database
            .write(|tx| {
                for statement in operation {
                    if statement.has_rows() {
                        tx.query_row(&statement.sql, values(statement), |row| row.get::<Value>(0))?;
                    } else {
                        tx.execute(&statement.sql, values(statement))?;
                    }
                }
                Ok(())
            })
            .map_err(anyhow::Error::from),
    }
}

/// Takes each value out of the rows, as the client of SQLite does.
fn take(statement: &Statement, rows: &Rows) -> Result<()> {
    for row in rows.iter() {
        for column in 0..rows.columns().len() {
            black_box(row.get::<Value>(column)?);
        }
    }
    check_rows(slice::from_ref(statement), rows.len())
}

fn values(statement: &Statement) -> Vec<Value> {
    statement.parameters.iter().map(value).collect()
}
