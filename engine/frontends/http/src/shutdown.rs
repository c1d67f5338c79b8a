//! Graceful shutdown: drains the write queues and closes connections.
//!
//! A follower cannot distinguish a connection closed mid-request from a leader that died after
//! running the request. So a stopping node lets other nodes close their connections, which they do
//! as soon as it no longer leads. Until then it returns 503, which means "not executed".
//!
//! The HTTP thread outlives the shards, and takes over their connections when they have stopped.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use ringlite_node::startup::StopStep;
use ringlite_runtime::executor;

use super::placement::Arrival;
use super::{Http, connection};

/// How long other nodes get to close their connections.
const PEER_TIME_MAX: Duration = Duration::from_secs(2);
/// How long clients get to receive their responses.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Tracks the open connections of one executor.
pub(super) struct Shutdown {
    /// Dropped to close the connections.
    serving: RefCell<Option<flume::Sender<()>>>,
    /// Each connection holds a clone.
    closing: flume::Receiver<()>,
}

/// Counts a connection as open.
pub(super) struct Registration(flume::Receiver<()>);

impl Default for Shutdown {
    fn default() -> Self {
        let (serving, closing) = flume::bounded(0);
        Self {
            serving: RefCell::new(Some(serving)),
            closing,
        }
    }
}

impl Shutdown {
    pub(super) fn register(&self) -> Registration {
        Registration(self.closing.clone())
    }

    pub(super) fn is_closing(&self) -> bool {
        self.serving.borrow().is_none()
    }

    /// Returns when a connection has to leave this executor after its current response.
    pub(super) async fn stops(&self, open: &Registration, waits_for_peer: impl Fn() -> bool) {
        // Nothing is sent: the channel closes.
        let (mut closed, mut is_registered) = (open.0.recv_async(), false);
        // This is polled several times for each request, and the channel takes a lock.
        let _ = poll_fn(|context| {
            if std::mem::replace(&mut is_registered, true) && !self.is_closing() {
                Poll::Pending
            } else {
                Pin::new(&mut closed).poll(context)
            }
        })
        .await;
        if waits_for_peer() {
            executor::sleep(PEER_TIME_MAX).await;
        }
    }

    /// Waits until all connections have left.
    pub(super) async fn close(&self) {
        self.serving.take();
        let deadline = Instant::now() + CLOSE_TIME_MAX;
        while self.closing.receiver_count() > 1 && Instant::now() < deadline {
            executor::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Performs the steps of the node's stop. HTTP ends when this returns.
pub(super) async fn run(
    http: &Rc<Http>,
    steps: flume::Receiver<StopStep>,
    arrivals: &flume::Receiver<Arrival>,
) {
    let completed = loop {
        match steps.recv_async().await {
            Ok(StopStep::Drain(stop_shards)) => {
                http.thread().queues.drain().await;
                http.shared.batches.stop().await;
                drop(stop_shards);
            }
            Ok(StopStep::Close(completed)) => break completed,
            Err(_) => return,
        }
    };
    // Dropping the node stops it once more. A step that the channel still accepted then would
    // never be completed.
    drop(steps);
    http.thread().queues.abandon();
    for arrival in arrivals.try_iter() {
        connection::receive(http, arrival);
    }
    http.shutdown.close().await;
    drop(completed);
}
