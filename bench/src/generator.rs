//! The load generator: when a client sends its operations, and which of them count.

use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;
use serde::{Deserialize, Serialize};
use smol::{Timer, future};

use crate::workload::{Statement, Workload};

/// The pauses of SQLite's own busy handler, `sqliteDefaultBusyCallback`.
const BUSY_PAUSES_MS: [u64; 12] = [1, 2, 5, 10, 15, 20, 25, 25, 25, 50, 50, 100];
/// Keeps clients that fail immediately from taking the cores.
pub(crate) const FAILURE_PAUSE: Duration = Duration::from_millis(1);
/// How long after the window a response may arrive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The operation was rejected because another client writes. It is retried.
#[derive(Debug, thiserror::Error)]
#[error("the database is busy")]
pub(crate) struct Busy;

/// One client of a system.
pub(crate) trait Caller {
    /// Runs the statements as one transaction, and waits until it is durable.
    async fn call(&mut self, operation: &[Statement]) -> Result<()>;
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) workload: Workload,
    pub(crate) clients: u32,
    /// The operations per second of all clients, in an open loop. Without it, each client sends its
    /// next operation when the previous one has ended.
    pub(crate) rate: Option<u32>,
    /// The length of the window that counts. A warm-up precedes it.
    pub(crate) length: Duration,
}

/// The results of a load. `bench/loads` prints the same as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outcome {
    pub(crate) latencies_ns: Vec<u64>,
    /// The operations that count for the throughput.
    pub(crate) completed: u64,
    /// Those too that ended before or after the window.
    pub(crate) total: u64,
    pub(crate) busy: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
}

impl Outcome {
    fn record(&mut self, latency: Duration) {
        let nanoseconds = u64::try_from(latency.as_nanos());
        self.latencies_ns.push(nanoseconds.unwrap_or(u64::MAX));
    }

    fn fail(&mut self, error: impl FnOnce() -> String) {
        self.errors += 1;
        self.first_error.get_or_insert_with(error);
    }
}

impl FromIterator<Self> for Outcome {
    fn from_iter<I: IntoIterator<Item = Self>>(outcomes: I) -> Self {
        let mut sum = Self::default();
        for outcome in outcomes {
            sum.latencies_ns.extend(outcome.latencies_ns);
            sum.completed += outcome.completed;
            sum.total += outcome.total;
            sum.busy += outcome.busy;
            sum.errors += outcome.errors;
            sum.first_error = sum.first_error.or(outcome.first_error);
        }
        sum
    }
}

impl Load {
    pub(crate) fn warm_up(&self) -> Duration {
        (self.length / 4).min(Duration::from_secs(1))
    }

    /// Sends the operations of client number `client`. The warm-up begins at `start`.
    ///
    /// In an open loop, latency counts from the time at which an operation was due. So a stall of
    /// the system shows in all operations that had to wait (no coordinated omission).
    pub(crate) async fn drive(
        self,
        mut caller: impl Caller,
        client: u32,
        start: Instant,
    ) -> Outcome {
        let window = start + self.warm_up()..start + self.warm_up() + self.length;
        let interval = self.rate.map(|rate| Duration::from_secs(1) / rate);
        let mut due = start + interval.unwrap_or_default() * client;
        let (mut outcome, mut random) = (Outcome::default(), Rng::new());
        let work = async {
            while due < window.end {
                let operation = self.workload.operation(&mut random);
                match interval {
                    Some(_) => _ = Timer::at(due).await,
                    None => due = Instant::now(),
                }
                let mut pauses_ms = BUSY_PAUSES_MS.into_iter();
                let mut result = caller.call(&operation).await;
                while result.as_ref().is_err_and(anyhow::Error::is::<Busy>) {
                    outcome.busy += u64::from(window.contains(&Instant::now()));
                    Timer::after(Duration::from_millis(pauses_ms.next().unwrap_or(100))).await;
                    result = caller.call(&operation).await;
                }
                let end = Instant::now();
                if let Err(error) = result {
                    outcome.fail(|| format!("{error:#}"));
                    Timer::after(FAILURE_PAUSE).await;
                } else {
                    outcome.total += 1;
                    outcome.completed += u64::from(window.contains(&end));
                    // An operation that ends after the window may be that of a starved client.
                    if interval.map_or(end, |_| due) >= window.start {
                        outcome.record(end - due);
                    }
                }
                due = interval.map_or(end, |interval| due + interval * self.clients);
            }
        };
        future::or(work, async {
            Timer::at(window.end + RESPONSE_TIMEOUT).await;
        })
        .await;
        // Operations that are still due have waited at least until now.
        while due < window.end {
            outcome.record(due.elapsed());
            outcome.fail(|| format!("no response within {RESPONSE_TIMEOUT:?} after the load"));
            due = interval.map_or(window.end, |interval| due + interval * self.clients);
        }
        outcome
    }

    /// Runs these clients as tasks of the calling thread.
    pub(crate) fn in_tasks<C: Caller>(self, clients: Vec<(u32, C)>, start: Instant) -> Outcome {
        let executor = smol::LocalExecutor::new();
        let spawn = |(client, caller)| executor.spawn(self.drive(caller, client, start));
        let tasks = Vec::from_iter(clients.into_iter().map(spawn));
        smol::block_on(executor.run(async {
            let mut outcomes = Vec::new();
            for task in tasks {
                outcomes.push(task.await);
            }
            outcomes.into_iter().collect()
        }))
    }

    /// Spreads the callers over so many threads. Callers that block need one each.
    pub(crate) fn in_threads<C: Caller + Send>(self, callers: Vec<C>, threads: usize) -> Outcome {
        let share = callers.len().div_ceil(threads);
        let (mut clients, start) = (Vec::from_iter((0..).zip(callers)), Instant::now());
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            while clients.len() > share {
                let others = clients.split_off(clients.len() - share);
                threads.push(scope.spawn(move || self.in_tasks(others, start)));
            }
            let own = self.in_tasks(clients, start);
            let others = threads.into_iter().map(|thread| thread.join());
            let others = others.map(|outcome| outcome.expect("a client has panicked"));
            others.chain([own]).collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls a closure with each operation, and then takes the time that it returns.
    struct Scripted<F>(F);

    impl<F: FnMut(&[Statement]) -> Result<Duration>> Caller for Scripted<F> {
        async fn call(&mut self, operation: &[Statement]) -> Result<()> {
            Timer::after(self.0(operation)?).await;
            Ok(())
        }
    }

    fn run(rate: Option<u32>, script: impl FnMut(&[Statement]) -> Result<Duration>) -> Outcome {
        let load = Load {
            workload: Workload::Append,
            clients: 1,
            rate,
            length: Duration::from_millis(400),
        };
        load.in_tasks(vec![(0, Scripted(script))], Instant::now())
    }

    #[test]
    fn an_open_loop_charges_a_stall_to_every_operation_that_was_due() {
        // The first operation stalls until 200 ms after the window.
        let mut stall = Some(Duration::from_millis(700));
        let outcome = run(Some(100), |_| Ok(stall.take().unwrap_or_default()));
        assert_eq!((outcome.total, outcome.completed), (50, 0));
        assert_eq!(outcome.latencies_ns.len(), 40);
        assert!(outcome.latencies_ns.iter().all(|ns| *ns >= 200_000_000));
    }

    #[test]
    fn a_busy_operation_is_retried_and_a_failed_one_is_counted() {
        let mut attempts = Vec::new();
        let outcome = run(Some(4), |operation| {
            attempts.push(operation.to_vec());
            match attempts.len() {
                1 | 2 => Err(Busy.into()),
                3 => Ok(Duration::ZERO),
                _ => anyhow::bail!("the disk is full"),
            }
        });
        assert!(attempts[0] == attempts[2] && attempts[2] != attempts[3]);
        assert_eq!((outcome.total, outcome.errors), (1, 1));
        assert_eq!(outcome.first_error.as_deref(), Some("the disk is full"));
    }
}
