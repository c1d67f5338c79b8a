//! Graceful shutdown: drains the write queues and closes connections.
//!
//! A follower cannot distinguish a connection closed mid-request from a leader that died after
//! running the request. So a stopping node lets other nodes close their connections, which they do
//! as soon as it no longer leads. Until then it returns 503, which means "not executed".

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;
use ringlite_node::executor;
use ringlite_node::startup::StopStep;

use super::Http;

/// How long other nodes get to close their connections. Older versions never do.
const PEER_TIME_MAX: Duration = Duration::from_secs(2);
/// How long clients get to receive their responses.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Tracks the open connections.
pub(super) struct Shutdown {
    /// Dropped to close the connections.
    serving: RefCell<Option<flume::Sender<()>>>,
    /// Each connection holds a clone.
    closing: flume::Receiver<()>,
}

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
    /// Drives a connection to its end. When the node stops, `close` must make it end after the
    /// current response. `is_peer` says whether it has carried a request of another node.
    pub(super) async fn supervise<C: Future>(
        &self,
        connection: C,
        is_peer: &Cell<bool>,
        close: impl FnOnce(Pin<&mut C>),
    ) -> C::Output {
        let (mut connection, closing) = (pin!(connection), self.closing.clone());
        let stops = async {
            // Nothing is sent: the channel closes.
            let (mut closed, mut is_registered) = (closing.recv_async(), false);
            // This is polled several times for each request, and the channel takes a lock.
            let _ = poll_fn(|context| {
                match std::mem::replace(&mut is_registered, true) && self.serving.borrow().is_some()
                {
                    true => Poll::Pending,
                    false => Pin::new(&mut closed).poll(context),
                }
            })
            .await;
            if is_peer.get() {
                executor::sleep(PEER_TIME_MAX).await;
            }
            None
        };
        let ends = async { Some(connection.as_mut().await) };
        if let Some(output) = ends.or(stops).await {
            return output;
        }
        close(connection.as_mut());
        connection.await
    }

    async fn close(&self) {
        self.serving.take();
        let deadline = Instant::now() + CLOSE_TIME_MAX;
        while self.closing.receiver_count() > 1 && Instant::now() < deadline {
            executor::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Performs the steps of the node's stop. HTTP ends when this returns.
pub(super) async fn run(http: &Http, steps: flume::Receiver<StopStep>) {
    let completed = loop {
        match steps.recv_async().await {
            Ok(StopStep::Drain(stop_shards)) => {
                http.queues.drain().await;
                http.batches.stop().await;
                drop(stop_shards);
            }
            Ok(StopStep::Close(completed)) => break completed,
            Err(_) => return,
        }
    };
    // Dropping the node stops it once more. A step that the channel still accepted then would
    // never be completed.
    drop(steps);
    http.queues.abandon();
    http.shutdown.close().await;
    drop(completed);
}
