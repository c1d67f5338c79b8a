//! The order of a clean stop: HTTP drains its write queues, the shards stop, and then HTTP delivers
//! the responses that are still in flight.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::shard::commands::{Commands, ShardCommand};

/// Longer than the HTTP thread waits for its connections. It only matters if that thread hangs.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(10);

/// A step of a clean stop that the HTTP thread performs. Dropping the value completes the step.
pub enum StopStep {
    /// Run the queued writes. The shards are still serving.
    Drain(StopShards),
    /// Close the connections. The shards have stopped.
    Close(flume::Sender<()>),
}

/// Stops the shards when it is dropped.
pub struct StopShards(Commands);

impl Drop for StopShards {
    fn drop(&mut self) {
        // The shards may have stopped already.
        drop(self.0.send(ShardCommand::Stop));
    }
}

/// Coordinates a node's stop with its HTTP thread, if it has one.
#[derive(Clone, Default)]
pub(super) struct Stopping(Arc<OnceLock<flume::Sender<StopStep>>>);

impl Stopping {
    /// Registers the HTTP thread. To be called once.
    pub(super) fn subscribe(&self) -> flume::Receiver<StopStep> {
        let (steps, receiver) = flume::unbounded();
        let registered = self.0.set(steps);
        debug_assert!(registered.is_ok(), "HTTP is served once");
        receiver
    }

    /// Starts the stop, without blocking. `commands` are those of the first shard.
    pub(super) fn begin(&self, commands: &Commands) {
        self.send(StopStep::Drain(StopShards(commands.clone())));
    }

    /// Waits for HTTP to deliver its last responses, after the shards have stopped.
    pub(super) fn finish(&self) {
        let (step, completed) = flume::bounded(1);
        self.send(StopStep::Close(step));
        // Nothing is sent: the channel closes.
        let _ = completed.recv_timeout(CLOSE_TIME_MAX);
    }

    /// Without an HTTP thread the step is dropped here, which completes it.
    fn send(&self, step: StopStep) {
        if let Some(steps) = self.0.get() {
            drop(steps.send(step));
        }
    }
}
