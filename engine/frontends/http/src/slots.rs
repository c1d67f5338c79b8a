//! A semaphore that bounds how many expensive requests run concurrently.

use std::time::Duration;

use ringlite_runtime::executor;
use ringlite_types::{BusyReason, Error, Result};

pub(super) struct Slots {
    free: flume::Receiver<()>,
    release: flume::Sender<()>,
    /// The cause in the error of a request that gets no slot.
    exhausted: BusyReason,
}

/// Released when it is dropped, on any thread.
pub(super) struct Slot(flume::Sender<()>);

impl Slots {
    pub(super) fn new(count: usize, exhausted: BusyReason) -> Self {
        let (release, free) = flume::bounded(count);
        while release.try_send(()).is_ok() {}
        Self {
            free,
            release,
            exhausted,
        }
    }

    /// Waits for a free slot for at most `timeout`.
    pub(super) async fn take(&self, timeout: Duration) -> Result<Slot> {
        let freed = async { Ok(self.free.recv_async().await) };
        match executor::with_timeout(timeout, freed).await {
            Ok(_) => Ok(Slot(self.release.clone())),
            Err(_) => Err(Error::busy(self.exhausted)),
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // This fails only after HTTP has stopped.
        let _ = self.0.try_send(());
    }
}
