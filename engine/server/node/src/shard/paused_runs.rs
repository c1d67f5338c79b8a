//! The statement runs that have left the event loop, and the channel by which they return.

use std::cell::RefCell;
use std::collections::VecDeque;

use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_sql::Paused;
use ringlite_sql::workers::{WorkerEvent, Workers};

pub(super) struct PausedRuns {
    /// `None` once the shard has stopped.
    workers: RefCell<Option<Workers>>,
    /// The runs that have returned, and that no iteration has processed yet.
    returned: RefCell<VecDeque<WorkerEvent>>,
    receiver: flume::Receiver<WorkerEvent>,
    sender: flume::Sender<WorkerEvent>,
}

impl PausedRuns {
    /// Starts the worker threads.
    pub(super) fn new(cores: &WorkerCores) -> std::io::Result<Self> {
        // The number of sessions bounds the channel, since each has at most one run.
        let (sender, receiver) = flume::unbounded();
        Ok(Self {
            workers: RefCell::new(Some(Workers::start(cores, &sender)?)),
            returned: RefCell::default(),
            receiver,
            sender,
        })
    }

    /// Continues a run on a worker. After the shard has stopped, the run ends here instead.
    pub(super) fn move_to_worker(&self, paused: Paused) {
        match &*self.workers.borrow() {
            Some(workers) => workers.take_over(paused),
            None => drop(paused),
        }
    }

    /// The channel by which other threads return runs and borrowed connections.
    pub(super) fn return_channel(&self) -> &flume::Sender<WorkerEvent> {
        &self.sender
    }

    /// Waits for a run that another thread returns.
    pub(super) async fn receive(&self) -> Option<WorkerEvent> {
        self.receiver.recv_async().await.ok()
    }

    pub(super) fn push_returned(&self, run: WorkerEvent) {
        self.returned.borrow_mut().push_back(run);
    }

    pub(super) fn pop_returned(&self) -> Option<WorkerEvent> {
        self.returned.borrow_mut().pop_front()
    }

    pub(super) fn tick(&self) {
        self.workers.borrow_mut().iter_mut().for_each(Workers::tick);
    }

    /// Ends the worker threads, and waits for them.
    pub(super) fn stop(&self) {
        drop(self.workers.take());
    }
}
