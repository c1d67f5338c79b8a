//! The order of a clean stop: HTTP drains its write queues, the backup uploads the last changes,
//! the shards stop, and then HTTP delivers the responses that are still in flight.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ringlite_os::lock;

use super::error::NodeError;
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

/// Work between the last writes and the stop of the shards.
#[derive(Default)]
enum LastTask {
    #[default]
    None,
    Waiting(Box<dyn FnOnce(StopShards) + Send>),
    /// The task stops the shards, however often a stop is requested.
    Started,
}

/// Work after the shards have stopped, whose error becomes that of the node.
type Epilogue = Box<dyn FnOnce() -> Result<(), NodeError> + Send>;

/// Continues the stop of the shards when it is dropped.
pub struct StopShards {
    commands: Commands,
    last_task: Arc<Mutex<LastTask>>,
}

impl Drop for StopShards {
    fn drop(&mut self) {
        let last_task = std::mem::replace(&mut *lock(&self.last_task), LastTask::Started);
        match last_task {
            // The shards may have stopped already.
            LastTask::None => drop(self.commands.send(ShardCommand::Stop)),
            LastTask::Waiting(task) => task(Self {
                commands: self.commands.clone(),
                last_task: Arc::default(),
            }),
            LastTask::Started => {}
        }
    }
}

/// Coordinates a node's stop with its HTTP thread and its backup, if it has them.
#[derive(Clone, Default)]
pub(super) struct Stopping {
    http: Arc<OnceLock<flume::Sender<StopStep>>>,
    last_task: Arc<Mutex<LastTask>>,
    epilogue: Arc<Mutex<Option<Epilogue>>>,
}

impl Stopping {
    /// Registers the HTTP thread. To be called once.
    pub(super) fn subscribe(&self) -> flume::Receiver<StopStep> {
        let (steps, receiver) = flume::unbounded();
        let registered = self.http.set(steps);
        debug_assert!(registered.is_ok(), "HTTP is served once");
        receiver
    }

    pub(super) fn set_last_task(&self, task: impl FnOnce(StopShards) + Send + 'static) {
        *lock(&self.last_task) = LastTask::Waiting(Box::new(task));
    }

    pub(super) fn set_epilogue(&self, task: Epilogue) {
        *lock(&self.epilogue) = Some(task);
    }

    pub(super) fn run_epilogue(&self) -> Result<(), NodeError> {
        let task = lock(&self.epilogue).take();
        task.map_or(Ok(()), |task| task())
    }

    /// Starts the stop, without blocking. `commands` are those of the first shard.
    pub(super) fn begin(&self, commands: &Commands) {
        self.send(StopStep::Drain(StopShards {
            commands: commands.clone(),
            last_task: Arc::clone(&self.last_task),
        }));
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
        if let Some(steps) = self.http.get() {
            drop(steps.send(step));
        }
    }
}
