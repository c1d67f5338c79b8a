//! Reads, asynchronously on the event loop, the data that a suspended statement needs from disk.

use std::os::fd::BorrowedFd;
use std::rc::Rc;

use ringlite_vfs::Missing;

use super::Shard;
use crate::executor;
use crate::sql::Paused;
use crate::sql::workers::Back;

/// So often the core has something read for a run before the run leaves it: enough for a search in
/// a tree, while a scan goes on where waiting disturbs nobody. Its client is not listened to
/// meanwhile.
const FETCHES_MAX: u8 = 4;

impl Shard {
    /// A run has left the core. If all it lacks is a page, it comes back when the page cache has
    /// that: two changes of the thread would cost about as much as the read.
    pub(super) fn go_on_away(self: &Rc<Self>, mut paused: Paused) {
        match paused.missing() {
            Some(missing) if paused.fetches < FETCHES_MAX => {
                paused.fetches += 1;
                executor::spawn(Rc::clone(self).fetch(paused, missing)).detach();
            }
            _ => self.give_to_workers(paused),
        }
    }

    async fn fetch(self: Rc<Self>, paused: Paused, missing: Missing) {
        // SAFETY: the descriptor is one of the connection of the paused run, which is in the middle
        // of a read of it, so that it is open for as long as the run is paused, which is longer
        // than this borrows it.
        let file = unsafe { BorrowedFd::borrow_raw(missing.file) };
        // If this fails, the run's own read does too, and tells its client.
        let _ = executor::read_at(file, missing.bytes, missing.offset).await;
        self.come_back(Back::WantsCore(paused));
        // A client waits, and the page is here.
        self.turn();
    }
}
