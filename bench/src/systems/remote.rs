//! A cluster of servers, and its clients. One thread drives all connections with epoll, as the
//! clients of most languages do.

use std::cell::OnceCell;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::slice;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::process::Signal;
use smol::net::TcpStream;
use smol::{LocalExecutor, Timer, block_on, future};

use super::{Leader, System};
use crate::generator::{Busy, Caller, Load, Outcome};
use crate::process::{Process, retry};
use crate::workload::{Operation, Statement, Workload};

/// They make sure that all nodes are connected.
pub(super) const WRITES_BEFORE_FAILOVER: usize = 100;
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// A node may keep a request that it cannot serve yet.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection in one protocol.
pub(super) trait Client: Sized {
    /// Statements that run after the tables are filled.
    const AFTER_FILLING: &[&str] = &[];
    /// Whether a node is one process, whose counters then cover all its work.
    const IS_ONE_PROCESS: bool = true;

    async fn connect(address: SocketAddr) -> Result<Self>;

    /// Whether the node at `address`, to which this is connected, is the leader.
    async fn leads(&mut self, address: SocketAddr) -> Result<bool>;

    /// Sends statements in one request. They are atomic, or part of the open transaction.
    async fn request(&mut self, statements: &[Statement]) -> Result<()>;
}

pub(super) async fn dial(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

pub(super) struct Remote<C> {
    nodes: Vec<Process>,
    addresses: Vec<SocketAddr>,
    client: PhantomData<C>,
}

impl<C: Client> Remote<C> {
    /// Waits for a leader.
    pub(super) fn new(nodes: Vec<Process>, addresses: &[SocketAddr]) -> Result<Self> {
        let mut remote = Self {
            nodes,
            addresses: addresses.to_vec(),
            client: PhantomData,
        };
        remote.leader_index()?;
        Ok(remote)
    }

    fn leader_index(&mut self) -> Result<usize> {
        let Self {
            nodes, addresses, ..
        } = self;
        // The end of a node is final, so it leaves the loop as an inner error.
        retry(|| match nodes.iter_mut().try_for_each(Process::check) {
            Ok(()) => block_on(find_leader::<C>(addresses)).map(|(index, _)| Ok(index)),
            Err(error) => Ok(Err(error)),
        })?
    }
}

/// The leader's position among `addresses`, and a connection to it.
async fn find_leader<C: Client>(addresses: &[SocketAddr]) -> Result<(usize, C)> {
    let mut failure = anyhow::anyhow!("no node is the leader");
    for (index, &address) in addresses.iter().enumerate() {
        let attempt = async {
            let mut client = C::connect(address).await?;
            anyhow::Ok(client.leads(address).await?.then_some(client))
        };
        match attempt.await {
            Ok(Some(client)) => return Ok((index, client)),
            Ok(None) => {}
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// A client of a load.
struct Session<'a, C> {
    /// `None` after a failure, which may have left a transaction open.
    client: Option<C>,
    addresses: &'a [SocketAddr],
    distance: Duration,
    /// Whether each statement is a request of its own.
    is_interactive: bool,
}

impl<C: Client> Caller for Session<'_, C> {
    async fn call(&mut self, operation: &[Statement]) -> Result<()> {
        let result = self.send(operation).await;
        if result.as_ref().is_err_and(|error| !error.is::<Busy>()) {
            self.client = None;
        }
        result
    }
}

impl<C: Client> Session<'_, C> {
    async fn send(&mut self, operation: &[Statement]) -> Result<()> {
        if !self.is_interactive {
            return self.request(operation).await;
        }
        let [begin, commit] = begin_and_commit();
        for statement in [&begin].into_iter().chain(operation).chain([&commit]) {
            self.request(slice::from_ref(statement)).await?;
        }
        Ok(())
    }

    async fn request(&mut self, statements: &[Statement]) -> Result<()> {
        if !self.distance.is_zero() {
            Timer::after(self.distance).await;
        }
        let client = match &mut self.client {
            Some(client) => client,
            empty => empty.insert(find_leader(self.addresses).await?.1),
        };
        client.request(statements).await
    }
}

impl<C: Client> System for Remote<C> {
    fn execute(&mut self, operations: Vec<Operation>) -> Result<()> {
        if operations.is_empty() {
            return Ok(());
        }
        let leader = self.leader()?.address;
        block_on(async {
            let mut client = C::connect(leader).await?;
            for operation in operations {
                client.request(&operation).await?;
            }
            Ok(())
        })
    }

    fn prepare(&mut self, mut operations: Vec<Operation>) -> Result<()> {
        let after = C::AFTER_FILLING.iter();
        operations.extend(after.map(|&sql| vec![Statement::write(sql, Vec::new())]));
        self.execute(operations)
    }

    fn load(&mut self, load: Load, distance: Duration) -> Result<Outcome> {
        let leader = self.leader()?.address;
        let targets = self.addresses.iter().copied();
        let targets = targets.filter(|node| (*node != leader) == load.workload.is_for_followers());
        let mut clients = Vec::new();
        for (number, address) in (0..load.clients).zip(targets.cycle()) {
            let session = Session {
                client: Some(block_on(C::connect(address))?),
                addresses: &self.addresses,
                distance,
                is_interactive: load.workload == Workload::PgbenchInteractive,
            };
            clients.push((number, session));
        }
        Ok(load.in_tasks(clients, Instant::now()))
    }

    fn processes(&self) -> Vec<u32> {
        let nodes = self.nodes.iter().filter(|_| C::IS_ONE_PROCESS);
        nodes.map(|node| node.child.id()).collect()
    }

    fn leader(&mut self) -> Result<Leader> {
        let index = self.leader_index()?;
        Ok(Leader {
            address: self.addresses[index],
            process: self.nodes[index].child.id(),
        })
    }

    /// Attempts overlap, so that one that waits for the frozen node delays no other.
    fn fail_over(&mut self, signal: Signal) -> Result<Duration> {
        let append = Workload::Append.operation(&mut fastrand::Rng::new());
        self.execute(vec![append.clone(); WRITES_BEFORE_FAILOVER])?;
        let leader = self.leader_index()?;
        let mut others = self.addresses.clone();
        others.remove(leader);
        self.nodes[leader].signal(signal)?;
        let (stopped, first) = (Instant::now(), OnceCell::new());
        let attempt = async |address| {
            if let Ok((_, mut client)) = find_leader::<C>(&[address]).await
                && client.request(&append).await.is_ok()
            {
                first.get_or_init(|| stopped.elapsed());
            }
        };
        let executor = LocalExecutor::new();
        block_on(executor.run(async {
            while first.get().is_none() && stopped.elapsed() < FAILOVER_TIMEOUT {
                for &address in &others {
                    let timeout = async { _ = Timer::after(ATTEMPT_TIMEOUT).await };
                    executor
                        .spawn(future::or(attempt(address), timeout))
                        .detach();
                }
                Timer::after((stopped.elapsed() / 50).max(Duration::from_millis(1))).await;
            }
        }));
        first.get().copied().context("no node has accepted a write")
    }
}

/// Fails if a statement must return a row, and none has come.
pub(super) fn check_rows(statements: &[Statement], rows: usize) -> Result<()> {
    if rows == 0 && statements.iter().any(Statement::has_rows) {
        bail!("a query has returned no row");
    }
    Ok(())
}

pub(super) fn begin_and_commit() -> [Statement; 2] {
    ["BEGIN IMMEDIATE", "COMMIT"].map(|sql| Statement::write(sql, Vec::new()))
}
