//! The inserts of one run. Each goes to a fixed node, and is retried until it succeeds.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use smol::Timer;

use super::samples::Samples;
use crate::error::LoadError;
use crate::load::{self, Caller, Client, Load};
use crate::operation::Operation;
use crate::outcome::Failure;
use crate::pace::Window;
use crate::requests::Requests;

const WARM_UP_MAX: Duration = Duration::from_secs(1);
/// Short, because it adds to the measured pause of a failover.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The load of one run.
#[derive(Clone, Copy)]
pub(super) struct Generator {
    load: Load,
    window: Window,
    /// The end of the warm-up.
    pub(super) opens: Instant,
    pub(super) length: Duration,
}

impl Generator {
    /// A load whose warm-up starts now.
    pub(super) fn new(load: Load, length: Duration) -> Self {
        let begins = Instant::now();
        let opens = begins + WARM_UP_MAX.min(length / 4);
        Self {
            load,
            window: Window::between(begins, opens, load.pace, length),
            opens,
            length,
        }
    }

    /// Sends the load to `target`. An attempt that exceeds `timeout` is retried.
    pub(super) fn run<C: Client>(self, target: SocketAddr, timeout: Option<Duration>) -> Samples {
        let samples = Rc::new(RefCell::new(Samples::new()));
        let last_commit = Rc::new(std::cell::Cell::new(self.opens));
        let Load {
            workload,
            connections,
            ..
        } = self.load;
        let callers = (0..connections).map(|index| {
            let connection = Connection::<C> {
                generator: self,
                target,
                timeout,
                client: None,
                due: self.opens,
                last_commit: Rc::clone(&last_commit),
                samples: Rc::clone(&samples),
            };
            (
                connection,
                Requests::of_connection(workload, self.window, index, connections),
            )
        });
        let outcome = smol::block_on(load::gather(callers));
        let mut samples = samples.replace(Samples::new());
        if outcome.errors() > 0 {
            // The last pause may not have ended.
            samples.pause = samples.pause.max(last_commit.get().elapsed());
        }
        samples.outcome = outcome;
        samples
    }
}

struct Connection<C> {
    generator: Generator,
    target: SocketAddr,
    timeout: Option<Duration>,
    client: Option<C>,
    /// When the current request was due.
    due: Instant,
    /// When any connection last committed, but not before the end of the warm-up.
    last_commit: Rc<std::cell::Cell<Instant>>,
    samples: Rc<RefCell<Samples>>,
}

impl<C: Client> Connection<C> {
    /// A failed or abandoned attempt closes the connection.
    async fn attempt(&mut self, operation: Operation) -> Result<(), LoadError> {
        let timeout = self.timeout;
        let request = async {
            let mut client = match self.client.take() {
                Some(client) => client,
                None => C::to_follower(self.target).await?,
            };
            client.perform(operation).await?;
            self.client = Some(client);
            Ok(())
        };
        let expiry = async {
            timeout.map_or_else(Timer::never, Timer::after).await;
            Err(LoadError::Io(std::io::ErrorKind::TimedOut.into()))
        };
        futures_lite::future::or(request, expiry).await
    }

    fn record_commit(&self) {
        let Generator {
            window,
            opens,
            length,
            ..
        } = self.generator;
        let now = Instant::now();
        let mut samples = self.samples.borrow_mut();
        if now > opens {
            samples.pause = samples.pause.max(now - self.last_commit.replace(now));
        }
        if window.contains(self.due) {
            let progress = (self.due - opens).div_duration_f64(length);
            samples.record_drift(progress, now - self.due);
        }
    }
}

impl<C: Client> Caller for Connection<C> {
    fn note_due(&mut self, due: Instant, has_slept: bool) {
        self.due = due;
        if has_slept && self.generator.window.contains(due) {
            self.samples.borrow_mut().record_lateness(due.elapsed());
        }
    }

    async fn call_async(&mut self, operation: Operation) -> Result<(), Failure> {
        let mut is_retry = false;
        while let Err(error) = self.attempt(operation.clone()).await {
            // An earlier attempt has committed, although its response was lost.
            if is_retry && error.to_string().contains("UNIQUE constraint failed") {
                break;
            }
            is_retry = true;
            self.samples.borrow_mut().record_retry(&error);
            Timer::after(RETRY_PAUSE).await;
        }
        self.record_commit();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pace::Pace;
    use crate::workload::Workload;

    thread_local! {
        static SEEN: RefCell<Vec<Operation>> = const { RefCell::new(Vec::new()) };
    }

    /// Commits each insert, but loses the response.
    struct Lossy;

    impl Client for Lossy {
        async fn to_leader_by(_: SocketAddr) -> Result<Option<Self>, LoadError> {
            Ok(None)
        }

        async fn to_follower(_: SocketAddr) -> Result<Self, LoadError> {
            Ok(Self)
        }

        fn leader(&self) -> SocketAddr {
            ([127, 0, 0, 1], 0).into()
        }

        async fn perform(&mut self, operation: Operation) -> Result<(), LoadError> {
            if SEEN.with_borrow(|seen| seen.contains(&operation)) {
                return Err(LoadError::Refused(
                    "UNIQUE constraint failed: event.id".to_owned(),
                ));
            }
            SEEN.with_borrow_mut(|seen| seen.push(operation));
            std::future::pending().await
        }
    }

    #[test]
    fn latency_includes_the_timeout_and_the_retry() {
        let load = Load {
            workload: Workload::Indexed,
            connections: 10,
            pace: Pace::open_at(10),
        };
        let timeout = Duration::from_millis(20);
        let generator = Generator::new(load, Duration::from_millis(400));
        let samples = generator.run::<Lossy>(Lossy.leader(), Some(timeout));
        // A stalled machine may leave requests unsent. They count with a longer latency.
        assert_eq!(samples.outcome.latencies.len(), 4);
        assert_eq!(samples.retries, samples.outcome.answered_in_all);
        assert!(u128::from(samples.outcome.latencies.min()) >= timeout.as_nanos());
        assert!(samples.pause >= timeout);
    }
}
