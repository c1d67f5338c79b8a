//! The load generator: one thread drives all connections, which wait for their answers by epoll as
//! the clients of most languages do. (On a ring each answer would interrupt the thread, at the cost
//! of the node that sends it.)

use std::cell::{OnceCell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use smol::{LocalExecutor, Task, Timer};

use crate::error::{LoadError, MeasureError};
use crate::operation::Operation;
use crate::outcome::{Failure, Outcome};
use crate::pace::{Pace, Window};
use crate::requests::Requests;
use crate::workload::{ROW_BYTES, Workload};

/// How long a connection may look for the leader.
const LEADER_PATIENCE: Duration = Duration::from_secs(10);
const LEADER_PAUSE: Duration = Duration::from_millis(10);
/// Writes before the leader is stopped, so that all nodes are connected.
pub(crate) const WRITES_BEFORE_FAILOVER: usize = 100;
/// The same as `LEADER_PAUSE` while it is measured how soon there is one.
const NEXT_LEADER_PAUSE: Duration = Duration::from_millis(1);
/// That pause grows to this fraction of the time since the leader was stopped.
const NEXT_LEADER_RESOLUTION: u32 = 50;
/// A node may take a request that it cannot serve yet, and keep it.
const ATTEMPT_PATIENCE: Duration = Duration::from_secs(1);
/// How long nodes may take to start and to elect their first leader.
const START_PATIENCE: Duration = Duration::from_secs(60);
/// How often one of the operations that make a system ready is tried.
const PREPARATION_ATTEMPTS: usize = 20;
const PREPARATION_PAUSE: Duration = Duration::from_millis(100);

/// How a system is loaded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Load {
    pub(crate) workload: Workload,
    pub(crate) connections: usize,
    pub(crate) pace: Pace,
}

/// A connection to the leader of a system.
pub(crate) trait Client: Sized + 'static {
    /// Connects to the leader that the node at `address` names; `None` if it names none.
    async fn to_leader_by(address: SocketAddr) -> Result<Option<Self>, LoadError>;

    /// Connects to a node that does not lead.
    async fn to_follower(_: SocketAddr) -> Result<Self, LoadError> {
        Err(LoadError::Unsupported)
    }

    /// Where it is connected to.
    fn leader(&self) -> SocketAddr;

    /// Does one operation, and waits until it is durable.
    async fn perform(&mut self, operation: Operation) -> Result<(), LoadError>;
}

/// Connects to the leader. Asks the nodes in turn until one names it, or `patience` is at its end.
async fn connect<C: Client>(addresses: &[SocketAddr], patience: Duration) -> Result<C, LoadError> {
    let deadline = Instant::now() + patience;
    let mut failure = None;
    while Instant::now() < deadline {
        for address in addresses {
            match C::to_leader_by(*address).await {
                Ok(Some(client)) => return Ok(client),
                Ok(None) => {}
                Err(error) => failure = Some(error),
            }
        }
        Timer::after(LEADER_PAUSE).await;
    }
    Err(failure.unwrap_or(LoadError::NoLeader { waited: patience }))
}

/// Waits until clients find a leader, and returns its address.
pub(crate) fn wait_for_leader<C: Client>(
    addresses: &[SocketAddr],
) -> Result<SocketAddr, MeasureError> {
    let found = smol::block_on(connect::<C>(addresses, START_PATIENCE));
    Ok(found?.leader())
}

/// Makes the tables and rows that the workloads need. What fails is tried again, as a cluster that
/// has just started may change its leader.
pub(crate) fn prepare<C: Client>(
    addresses: &[SocketAddr],
    operations: Vec<Operation>,
) -> Result<(), MeasureError> {
    smol::block_on(async {
        let mut client = connect::<C>(addresses, LEADER_PATIENCE).await?;
        for operation in operations {
            let mut attempt = 1;
            while let Err(error) = client.perform(operation.clone()).await {
                // Etcd needs no tables.
                if matches!(error, LoadError::Unsupported) {
                    break;
                }
                if attempt == PREPARATION_ATTEMPTS {
                    return Err(error.into());
                }
                attempt += 1;
                Timer::after(PREPARATION_PAUSE).await;
                if !error.leaves_connection() {
                    client = connect(addresses, LEADER_PATIENCE).await?;
                }
            }
        }
        Ok(())
    })
}

/// Loads the system at `addresses` for `length`, after a warm-up.
pub(crate) fn run<C: Client>(
    addresses: &[SocketAddr],
    load: Load,
    length: Duration,
) -> Result<Outcome, MeasureError> {
    smol::block_on(async {
        let mut clients = Vec::with_capacity(load.connections);
        for index in 0..load.connections {
            let mut client = connect::<C>(addresses, LEADER_PATIENCE).await?;
            let followers = addresses.iter().filter(|at| **at != client.leader());
            if load.workload.is_for_followers()
                && let Some(follower) = followers.cycle().nth(index)
            {
                client = C::to_follower(*follower).await?;
            }
            clients.push(client);
        }
        let window = Window::after_warm_up(load.pace, length);
        let callers = (0..).zip(clients).map(|(index, client)| {
            let connection = Connection {
                client,
                addresses: addresses.into(),
                is_lost: false,
            };
            let (workload, connections) = (load.workload, load.connections);
            let requests = Requests::of_connection(workload, window, index, connections);
            (connection, requests)
        });
        Ok(gather(callers).await)
    })
}

/// Writes, has `stop` kill or freeze the leader, and returns the time until the other nodes
/// acknowledge a write. Attempts overlap, so that one that waits for a frozen node delays no other.
pub(crate) fn fail_over<C: Client>(
    addresses: &[SocketAddr],
    stop: impl FnOnce(SocketAddr) -> std::io::Result<()>,
) -> Result<Duration, MeasureError> {
    let insert = || Operation::Insert(vec![0; ROW_BYTES]);
    let (executor, first) = (LocalExecutor::new(), Rc::new(OnceCell::new()));
    smol::block_on(executor.run(async {
        let mut client = connect::<C>(addresses, LEADER_PATIENCE).await?;
        for _ in 0..WRITES_BEFORE_FAILOVER {
            client.perform(insert()).await?;
        }
        stop(client.leader()).map_err(MeasureError::Disturbance)?;
        let stopped = Instant::now();
        while stopped.elapsed() < START_PATIENCE {
            for &address in addresses.iter().filter(|node| **node != client.leader()) {
                let first = Rc::clone(&first);
                let attempt = async move {
                    if let Ok(Some(mut next)) = C::to_leader_by(address).await
                        && next.perform(insert()).await.is_ok()
                    {
                        first.get_or_init(|| stopped.elapsed());
                    }
                };
                let too_late = async { _ = Timer::after(ATTEMPT_PATIENCE).await };
                let attempt = futures_lite::future::or(attempt, too_late);
                executor.spawn(attempt).detach();
            }
            Timer::after(NEXT_LEADER_PAUSE.max(stopped.elapsed() / NEXT_LEADER_RESOLUTION)).await;
            if let Some(time) = first.get() {
                return Ok(*time);
            }
        }
        let waited = START_PATIENCE;
        Err(LoadError::NoLeader { waited }.into())
    }))
}

/// Does one operation at a time for one connection, without blocking the others of its thread.
pub(crate) trait Caller: 'static {
    /// Reports when the next operation was due, and whether the connection slept until then.
    fn note_due(&mut self, _due: Instant, _has_slept: bool) {}

    /// Does it, and waits until it is done.
    async fn call_async(&mut self, operation: Operation) -> Result<(), Failure>;

    /// Gets ready for the next one after a failure.
    async fn recover(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}

/// Lets callers send their requests side by side until the window closes and the last ones are
/// answered, or have not been for long.
pub(crate) async fn gather<C: Caller>(callers: impl Iterator<Item = (C, Requests)>) -> Outcome {
    let outcome = Rc::new(RefCell::new(Outcome::new()));
    let executor = LocalExecutor::new();
    let tasks: Vec<Task<()>> = callers
        .map(|(caller, requests)| executor.spawn(drive(caller, requests, Rc::clone(&outcome))))
        .collect();
    let all = async {
        for task in tasks {
            task.await;
        }
    };
    executor.run(all).await;
    outcome.replace(Outcome::new())
}

async fn drive<C: Caller>(mut caller: C, mut requests: Requests, outcome: Rc<RefCell<Outcome>>) {
    let deadline = requests.deadline();
    let work = async {
        while let Some((due, operation)) = requests.next_due() {
            let is_early = due > Instant::now();
            if is_early {
                Timer::at(due).await;
            }
            caller.note_due(due, is_early);
            requests.send(due);
            let answer = caller.call_async(operation).await;
            let failed = answer.is_err();
            requests.answered(answer, &mut outcome.borrow_mut());
            if failed {
                if let Err(failure) = caller.recover().await {
                    outcome.borrow_mut().fail(failure, 1);
                }
                Timer::after(requests.pause()).await;
                requests.resume();
            }
        }
    };
    let too_late = async {
        Timer::at(deadline).await;
    };
    futures_lite::future::or(work, too_late).await;
    requests.end(&mut outcome.borrow_mut());
}

/// A connection to the leader, wherever that is.
struct Connection<C: Client> {
    client: C,
    addresses: Rc<[SocketAddr]>,
    /// Whether the last failure was one of the connection, or the node leads no more.
    is_lost: bool,
}

impl<C: Client> Caller for Connection<C> {
    async fn call_async(&mut self, operation: Operation) -> Result<(), Failure> {
        let answer = self.client.perform(operation).await;
        self.is_lost = matches!(&answer, Err(error) if !error.leaves_connection());
        Ok(answer?)
    }

    /// Finds the leader again.
    async fn recover(&mut self) -> Result<(), Failure> {
        if self.is_lost {
            self.client = connect(&self.addresses, LEADER_PATIENCE).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Never answers.
    struct Silent;

    impl Caller for Silent {
        async fn call_async(&mut self, _: Operation) -> Result<(), Failure> {
            std::future::pending().await
        }
    }

    #[test]
    fn what_was_due_behind_a_request_without_an_answer_counts() {
        let window = Window::after_warm_up(Pace::open_at(1_000), Duration::from_millis(100));
        let mut requests = Requests::of_connection(Workload::Insert, window, 0, 1);
        requests.patience = Duration::from_millis(10);
        let outcome = smol::block_on(gather([(Silent, requests)].into_iter()));
        let failures = |kind: &str| outcome.failures[kind].count;
        assert_eq!((failures("no answer"), failures("not sent")), (1, 100));
        assert_eq!(outcome.latencies.len(), 100);
        assert!(outcome.latencies.min() > 100_000_000);
    }
}
