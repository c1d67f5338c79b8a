//! The owner of a node's threads.

use std::net::SocketAddr;

use super::error::NodeError;
use super::handle::NodeHandle;
use super::lifecycle::{self, OtherShards, ShardThread};
use super::shutdown::{StopShards, StopStep, Stopping};
use crate::server::Handoff;
use crate::server::http::HttpFactory;

/// A node that has been started. Dropping it stops the node and waits for its threads.
pub struct RunningNode {
    pub(super) thread: Option<ShardThread>,
    pub(super) others: OtherShards,
    pub(super) listens_at: Option<SocketAddr>,
    pub(super) handoff: Handoff,
    pub(super) handle: NodeHandle,
    pub(super) stopping: Stopping,
}

impl RunningNode {
    /// The handle by which other threads reach the node.
    pub fn handle(&self) -> &NodeHandle {
        &self.handle
    }

    /// The address that the node listens on, if any.
    pub fn listens_at(&self) -> Option<SocketAddr> {
        self.listens_at
    }

    /// Starts accepting HTTP connections. To be called once.
    pub fn open_http(&self, factory: HttpFactory) {
        self.handoff.open_http(factory);
    }

    /// The steps of a stop that the HTTP thread performs. To be called once.
    pub fn stop_steps(&self) -> flume::Receiver<StopStep> {
        self.stopping.subscribe()
    }

    /// Makes a clean stop call `task` before the shards stop. They stop when the task drops its
    /// argument. The task must not block. To be called once.
    pub fn before_stop(&self, task: impl FnOnce(StopShards) + Send + 'static) {
        self.stopping.set_last_task(task);
    }

    /// Runs `task` after the shards have stopped, for any reason. To be called once.
    pub fn after_stop(&self, task: impl FnOnce() -> Result<(), NodeError> + Send + 'static) {
        self.stopping.set_epilogue(Box::new(task));
    }

    /// Returns a function that stops the node from any thread.
    pub fn stopper(&self) -> impl Fn() + Send + Sync + use<> {
        let (stopping, commands) = (self.stopping.clone(), self.handle.commands.clone());
        move || stopping.begin(&commands)
    }

    /// Waits until the node has stopped, and returns its fatal error, if any.
    pub fn wait(mut self) -> Result<(), NodeError> {
        self.join()
    }

    /// Stops the node and waits for it.
    pub fn stop(self) -> Result<(), NodeError> {
        self.stopping.begin(&self.handle.commands);
        self.wait()
    }

    fn join(&mut self) -> Result<(), NodeError> {
        // The drop after `wait` or `stop` must not wait again: the HTTP thread may end without
        // taking another step.
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        let first = lifecycle::join_shard(thread);
        let ended = self.others.wait().and(first);
        self.stopping.finish();
        self.handle.transport.close();
        ended.and(self.stopping.run_epilogue())
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.stopping.begin(&self.handle.commands);
        let _logs = self.handle.cores.logs();
        if let Err(error) = self.join() {
            error!("{error}");
        }
    }
}
