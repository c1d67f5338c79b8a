//! The handle by which the parts of a shard read the replica's state and give it inputs.

use std::cell::RefCell;
use std::rc::Rc;

use ringlite_peers::Peers;
use ringlite_replica::{Driver, Input, Replica};
use ringlite_types::NodeAddress;

use super::activity::Activity;

/// Read access to a shard's replica, and its input queue. Only the event loop performs effects.
#[derive(Clone)]
pub(super) struct ReplicaHandle {
    driver: Rc<RefCell<Driver>>,
    activity: Rc<Activity>,
}

impl ReplicaHandle {
    pub(super) fn new(driver: &Rc<RefCell<Driver>>, activity: &Rc<Activity>) -> Self {
        Self {
            driver: Rc::clone(driver),
            activity: Rc::clone(activity),
        }
    }

    /// Reads the replica's state. `read` must not give it an input.
    pub(super) fn with<T>(&self, read: impl FnOnce(&Replica) -> T) -> T {
        read(self.driver.borrow().replica())
    }

    /// The leader, if it is serving. Its address comes from the link to it, which learns of a new
    /// address before the log does; a spare receives no log at all.
    pub(super) fn leader(&self, peers: &Peers) -> Option<NodeAddress> {
        self.with(|replica| {
            let leader = replica.serving_leader()?;
            peers.address_of(leader).or_else(|| replica.leader())
        })
    }

    /// Queues an input for the next iteration.
    pub(super) fn push(&self, input: Input) {
        // The messages between idle nodes are heartbeats, which need no finer ticks.
        if !matches!(input, Input::Receive { .. }) {
            self.activity.mark_busy();
        }
        self.push_quietly(input);
    }

    /// Queues an input without ending the shard's idle state.
    pub(super) fn push_quietly(&self, input: Input) {
        self.driver.borrow_mut().push(input);
        self.activity.request_iteration();
    }

    /// Gives the replica an input immediately: the result of a step of this iteration, or an input
    /// that cannot wait for the next one.
    pub(super) fn step(&self, input: Input) {
        self.driver.borrow_mut().answer(input);
    }

    /// Stops applying entries, until [`Self::resume_applying`].
    pub(super) fn pause_applying(&self) {
        self.driver.borrow_mut().set_writers_busy(true);
    }

    pub(super) fn resume_applying(&self) {
        self.driver.borrow_mut().set_writers_busy(false);
        self.activity.request_iteration();
    }
}
