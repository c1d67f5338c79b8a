//! A count of a workload's commits, so that tests wait for load instead of sleeping.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::nodes::wait_until;

/// Many more than a workload has in flight, so that most of them began after the wait did.
const COMMITS: usize = 60;

/// Counts acknowledged commits. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<AtomicUsize>);

impl Progress {
    /// Counts one commit.
    pub fn advance(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// The commits so far.
    pub fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Waits until the workload has committed several dozen more times.
    ///
    /// # Panics
    /// If it stalls.
    pub fn wait(&self) {
        let goal = self.count() + COMMITS;
        wait_until("progress of the workload", || match self.count() {
            count if count >= goal => Ok(()),
            count => Err(format!("{count} of {goal} commits")),
        });
    }
}

/// Sets a workload's stop flag when it is dropped, so that a failed check does not wait for the
/// workload forever.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
