//! Decides when a shard's next tick is due: after every tick while it is busy, and less often while
//! it is idle.

use std::rc::Rc;

use ringlite_raft::LogIndex;
use ringlite_replica::Status;
use ringlite_runtime::executor;
use ringlite_types::NodeAddress;

use super::activity::Activity;
use super::clock::Clock;

/// While the shard is idle, the timer fires once in this many ticks, and the replica gets them
/// together. That is enough for a leader's heartbeats, and an idle node uses almost no CPU time.
pub(super) const IDLE_TICKS: u32 = 5;

/// The term, the last index, the commit index and the leader.
type RaftProgress = (u64, LogIndex, LogIndex, Option<NodeAddress>);

pub(super) struct Timer {
    activity: Rc<Activity>,
    idle_ticks: u32,
    /// The progress at the start of the previous wait.
    previous: Option<RaftProgress>,
}

impl Timer {
    pub(super) fn new(activity: Rc<Activity>, heartbeat_ticks: u32) -> Self {
        Self {
            activity,
            // Followers expect heartbeats even from an idle shard.
            idle_ticks: IDLE_TICKS.min(heartbeat_ticks),
            previous: None,
        }
    }

    /// Waits until the next ticks are due, or until the shard stops being idle.
    pub(super) async fn wait(&mut self, clock: &Clock, status: Status, has_requests: bool) {
        // The next tick brings a follower up to date, so the shard is idle only after one tick
        // without any change.
        let has_leader = status.leader.is_some();
        let progress = Some((status.term, status.last, status.commit, status.leader));
        let is_idle = has_leader && self.previous == progress && !has_requests;
        self.previous = progress;
        let ticks = if is_idle { self.idle_ticks } else { 1 };
        self.activity.set_idle(is_idle);
        let sleep = executor::sleep(clock.until(ticks));
        futures_lite::future::or(sleep, self.activity.became_busy()).await;
        if clock.passed() < ticks {
            // The status may not show the new activity yet.
            self.previous = None;
        }
    }
}
