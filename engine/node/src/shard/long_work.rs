//! Moves large transactions into the log, and reports the progress of long-running ones.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ringlite_replica::{Offer, Replica};

use super::Shard;
use crate::executor;
use crate::sql::Verb;
pub(super) use crate::status::LongWork;

/// How often the shard checks whether its background writers have caught up.
const WRITERS_POLL: Duration = Duration::from_millis(1);

impl Shard {
    /// Reads frames of a large transaction on another thread.
    pub(super) fn read_frames(self: &Rc<Self>, offer: Offer, frames: Range<usize>) {
        let read = self.sql.borrow().read_frames(offer, frames);
        let shard = Rc::clone(self);
        executor::spawn(async move { shard.push(executor::unblock(read).await) }).detach();
    }

    /// Holds back applying while other threads write the pieces that this turn has applied.
    pub(super) fn watch_writers(self: &Rc<Self>) {
        if !self.sql.borrow().are_writers_busy() || self.watches_writers.replace(true) {
            return;
        }
        self.driver.borrow_mut().set_writers_busy(true);
        let shard = Rc::clone(self);
        executor::spawn(async move {
            while shard.sql.borrow().are_writers_busy() {
                executor::sleep(WRITERS_POLL).await;
            }
            shard.watches_writers.set(false);
            shard.driver.borrow_mut().set_writers_busy(false);
            shard.work.raise();
        })
        .detach();
    }

    /// Lets the runs go on that have waited before a large commit.
    pub(super) fn resume_judged(&self) {
        let judged = self.sql.borrow_mut().take_judged();
        for paused in judged {
            self.give_to_workers(paused);
        }
    }

    /// The long work of this node in the shard's databases.
    pub(crate) fn long_work(&self) -> Vec<LongWork> {
        let writes = self.sql.borrow().long_writes();
        let mut all = Vec::new();
        for database in self.with_replica(Replica::databases) {
            if self.with_replica(|replica| replica.is_filing_large(database.id)) {
                all.push(LongWork {
                    database: database.name.clone(),
                    what: Verb::Other.name().to_owned(),
                    stage: LongWork::CHECKPOINTING.to_owned(),
                    ..LongWork::default()
                });
            }
            let sent_bytes = self.with_replica(|replica| replica.bytes_sent(database.id));
            let write = writes.iter().find(|write| write.database == database.id);
            all.extend(write.map(|write| {
                LongWork {
                    database: database.name,
                    what: write.verb.name().to_owned(),
                    stage: sent_bytes
                        .map_or(LongWork::RUNNING, |_| LongWork::REPLICATING)
                        .to_owned(),
                    seconds: Some(write.time.as_secs()),
                    read_bytes: Some(write.read_bytes),
                    written_bytes: Some(write.written_bytes),
                    sent_bytes,
                }
            }));
        }
        all
    }
}
