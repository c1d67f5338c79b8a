//! The signal that a shard cannot continue.

use std::cell::{Ref, RefCell};
use std::rc::Rc;

use ringlite_log::{Claim, ClaimReason};
use ringlite_runtime::executor::Signal;
use ringlite_types::ShardPlace;
use ringlite_vfs::VfsError;

/// Halts a shard, and reports whether it has halted. Clones refer to the same shard.
#[derive(Clone)]
pub(super) struct Halt(Rc<State>);

struct State {
    place: ShardPlace,
    reason: RefCell<Option<String>>,
    /// The cluster for which the node leaves its own.
    claim: RefCell<Option<Claim>>,
    raised: Signal,
}

impl Halt {
    pub(super) fn new(place: ShardPlace) -> Self {
        Self(Rc::new(State {
            place,
            reason: RefCell::default(),
            claim: RefCell::default(),
            raised: Signal::default(),
        }))
    }

    /// Logs an error and halts the shard. The first reason is kept.
    pub(super) fn raise(&self, reason: String) {
        error!("{}{reason}", self.0.place.prefix());
        self.raise_silently(reason);
    }

    fn raise_silently(&self, reason: String) {
        self.0.reason.borrow_mut().get_or_insert(reason);
        self.0.raised.raise();
    }

    /// Halts the shard, so that the node joins another cluster at its next start.
    pub(super) fn give_way(&self, claim: Claim, reason: String) {
        if self.0.claim.borrow().is_some() {
            return;
        }
        if claim.reason == ClaimReason::Duplicate {
            self.raise(reason);
        } else {
            warn!("{reason}");
            self.raise_silently(reason);
        }
        self.0.claim.replace(Some(claim));
    }

    /// The claim because of which the shard has halted, if any.
    pub(super) fn claim(&self) -> Option<Claim> {
        self.0.claim.borrow().clone()
    }

    /// Halts the shard because an operation on a database has failed.
    pub(super) fn database_failed(&self, error: &VfsError) {
        self.raise(format!("a database is no longer usable: {error}"));
    }

    /// Marks the shard as halted for a clean stop, which is not an error.
    pub(super) fn stop(&self) {
        let mut reason = self.0.reason.borrow_mut();
        reason.get_or_insert_with(|| "on request".into());
    }

    /// The reason, if the shard has halted.
    pub(super) fn reason(&self) -> Ref<'_, Option<String>> {
        self.0.reason.borrow()
    }

    pub(super) fn is_raised(&self) -> bool {
        self.reason().is_some()
    }

    /// Waits until the shard halts, and returns the reason. Only one task may wait.
    pub(super) async fn wait(&self) -> String {
        loop {
            if let Some(reason) = self.reason().clone() {
                return reason;
            }
            self.0.raised.wait().await;
        }
    }
}
