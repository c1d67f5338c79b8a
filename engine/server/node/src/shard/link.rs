//! The follower's end of the link to a shard's leader; see [`ringlite_protocol::link`].
//!
//! Any thread makes calls on the link. The shard's event loop connects it, moves its bytes, and
//! ends it when the leader changes.

mod connection;
pub(crate) mod transport;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub use connection::Connection;
use connection::Dialer;
use futures_lite::FutureExt as _;
use ringlite_os::lock;
use ringlite_os::transport::Transport;
use ringlite_raft::NodeId;
use ringlite_runtime::executor::{self, Receiver, Sender};

use super::leadership::Leadership;
use super::positions::Positions;

const ALARM_REPEATS: [Duration; 3] = [
    Duration::from_millis(10),
    Duration::from_millis(50),
    Duration::from_millis(200),
];

/// Work for the event loop.
enum Job {
    Connect(Arc<Connection>),
    /// Calls the function at this time and a few times after it, as long as the sender lives.
    Alarm(Instant, Box<dyn Fn() + Send>, flume::Receiver<()>),
}

/// The link of one shard to its current leader.
pub struct LeaderLink {
    leadership: Arc<Leadership>,
    positions: Arc<Positions>,
    state: Mutex<State>,
    jobs: Sender<Job>,
}

#[derive(Default)]
struct State {
    /// This node's id, until it stops.
    node: Option<NodeId>,
    current: Option<Arc<Connection>>,
    /// Each connection's task holds a receiver.
    running: Option<flume::Sender<()>>,
    /// Until the event loop takes it.
    jobs: Option<Receiver<Job>>,
}

impl LeaderLink {
    pub(super) fn new(leadership: Arc<Leadership>, positions: Arc<Positions>) -> Self {
        let (jobs, receiver) = executor::channel();
        let state = State {
            jobs: Some(receiver),
            ..State::default()
        };
        Self {
            leadership,
            positions,
            state: Mutex::new(state),
            jobs,
        }
    }

    /// The link to the current leader, which may still be connecting. `None` if no other node is
    /// known to lead, or this one is stopping.
    pub fn connection(&self) -> Option<Arc<Connection>> {
        let mut state = lock(&self.state);
        let leader = self.leadership.leader_id()?;
        if state.node? == leader {
            return None;
        }
        if let Some(current) = &state.current
            && current.leader.id == leader
            && current.link.is_open()
        {
            return Some(Arc::clone(current));
        }
        let leader = self.leadership.leader()?;
        let connection = Arc::new(Connection::new(leader, &self.leadership, &self.positions));
        self.jobs.send(Job::Connect(Arc::clone(&connection))).ok()?;
        state.current = Some(Arc::clone(&connection));
        Some(connection)
    }

    /// Waits for `time`, or until leadership changes. It needs no thread or runtime of the caller.
    pub async fn pause(&self, time: Duration) {
        let changed = self.leadership.next_change();
        changed.or(self.sleep(time)).await;
    }

    /// Waits for `time`, or until the shard has stopped.
    pub async fn sleep(&self, time: Duration) {
        let (timer, expired) = flume::bounded(1);
        let _alarm = self.set_alarm(Instant::now() + time, move || _ = timer.try_send(()));
        _ = expired.recv_async().await;
    }

    /// Calls `ring` on the event loop at `time`, and again a few times for requests that were on
    /// their way. Dropping the result cancels that.
    pub fn set_alarm(&self, time: Instant, ring: impl Fn() + Send + 'static) -> flume::Sender<()> {
        let (owner, is_owned) = flume::bounded(0);
        drop(self.jobs.send(Job::Alarm(time, Box::new(ring), is_owned)));
        owner
    }

    /// Spawns the task that connects links and runs timers, on the shard's event loop.
    pub fn start(&self, node: NodeId, shard: u32, transport: Transport) {
        /// Wakes the waiting callers however the event loop ends.
        struct Stops(Arc<Leadership>);
        impl Drop for Stops {
            fn drop(&mut self) {
                self.0.set_stopped();
            }
        }
        let (running, is_running) = flume::bounded(0);
        let mut state = lock(&self.state);
        (state.node, state.running) = (Some(node), Some(running));
        let jobs = state.jobs.take().expect("a shard starts once");
        let stops = Stops(Arc::clone(&self.leadership));
        let dialer = Dialer {
            node,
            shard,
            transport,
        };
        let serve = async move {
            let _stops = stops;
            while let Some(job) = jobs.recv().await {
                spawn_job(job, dialer.clone(), is_running.clone());
            }
        };
        executor::spawn(serve).detach();
    }

    /// Starts no more calls. Waits a bounded time for those in flight.
    pub(crate) async fn drain(&self) {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);
        const TIME_MAX: Duration = Duration::from_secs(5);
        let started = Instant::now();
        let running = {
            let mut state = lock(&self.state);
            state.node = None;
            state.current.iter().for_each(|at| at.link.drain());
            state.running.take()
        };
        // The task that spawns the connections has one receiver.
        while running.as_ref().is_some_and(|at| at.receiver_count() > 1)
            && started.elapsed() < TIME_MAX
        {
            executor::sleep(POLL_INTERVAL).await;
        }
    }
}

/// A connection that is never run must not keep its calls waiting.
impl Drop for Job {
    fn drop(&mut self) {
        if let Self::Connect(connection) = self {
            connection.link.close();
        }
    }
}

fn spawn_job(job: Job, dialer: Dialer, is_running: flume::Receiver<()>) {
    let is_running = matches!(job, Job::Connect(_)).then_some(is_running);
    let run = async move {
        let _is_running = is_running;
        match &job {
            Job::Connect(connection) => Box::pin(connection.run(&dialer)).await,
            Job::Alarm(time, ring, is_owned) => {
                let rings = async {
                    let first = time.saturating_duration_since(Instant::now());
                    for pause in [first].into_iter().chain(ALARM_REPEATS) {
                        executor::sleep(pause).await;
                        ring();
                    }
                };
                rings.or(async { _ = is_owned.recv_async().await }).await;
            }
        }
    };
    executor::spawn(run).detach();
}
