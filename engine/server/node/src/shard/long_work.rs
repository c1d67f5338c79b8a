//! Moves large transactions into the log, and reports the progress of long-running ones.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ringlite_replica::{Input, Offer, Replica};

use super::Shard;
use super::replica_handle::ReplicaHandle;
pub(super) use ringlite_protocol::status::LongWork;
use ringlite_runtime::executor;
use ringlite_sql::{Sql, Verb};

/// How often the shard checks whether its background writers have caught up.
const WRITERS_POLL: Duration = Duration::from_millis(1);

/// Reads frames of a large transaction on the blocking pool, and passes them to the replica.
pub(super) fn read_frames(sql: &Sql, replica: &ReplicaHandle, offer: Offer, frames: Range<usize>) {
    let read = sql.read_frames(offer, frames);
    let replica = replica.clone();
    executor::spawn(async move { replica.push(executor::unblock(read).await) }).detach();
}

/// Backpressure from the threads that write the chunks of large transactions to temporary files.
pub(super) struct ChunkWriters {
    /// Whether a task is waiting for those threads.
    is_waiting: Cell<bool>,
    replica: ReplicaHandle,
    sql: Rc<RefCell<Sql>>,
}

impl ChunkWriters {
    pub(super) fn new(replica: &ReplicaHandle, sql: &Rc<RefCell<Sql>>) -> Rc<Self> {
        Rc::new(Self {
            is_waiting: Cell::new(false),
            replica: replica.clone(),
            sql: Rc::clone(sql),
        })
    }

    /// Stops applying entries while the threads write the chunks that this iteration has applied.
    pub(super) fn pause_applying_while_busy(self: &Rc<Self>) {
        if !self.sql.borrow().are_writers_busy() || self.is_waiting.replace(true) {
            return;
        }
        self.replica.pause_applying();
        let writers = Rc::clone(self);
        executor::spawn(async move {
            while writers.sql.borrow().are_writers_busy() {
                executor::sleep(WRITERS_POLL).await;
            }
            writers.is_waiting.set(false);
            writers.replica.resume_applying();
        })
        .detach();
    }
}

impl Shard {
    /// Waits until the received chunks of all restores are on disk, and reports failed restores to
    /// the replica. So a client sends no faster than the disk writes, and gets an error if a write
    /// fails.
    pub(crate) async fn wait_for_restores(&self) {
        while !self.halted.is_raised() && self.sql.borrow().has_queued_chunks() {
            executor::sleep(WRITERS_POLL).await;
        }
        for restore in self.sql.borrow().failed_restores() {
            self.replica.push(Input::RestoreFailed { restore });
        }
    }

    /// The long-running transactions and checkpoints in this shard's databases.
    pub(crate) fn long_work(&self) -> Vec<LongWork> {
        self.with_replica(|replica| list(replica, &self.sql.borrow()))
    }
}

fn list(replica: &Replica, sql: &Sql) -> Vec<LongWork> {
    let writes = sql.long_writes();
    let mut all = Vec::new();
    for database in replica.databases() {
        if replica.is_checkpointing_large(database.id) {
            all.push(LongWork {
                database: database.name.clone(),
                what: Verb::Other.name().to_owned(),
                stage: LongWork::CHECKPOINTING.to_owned(),
                ..LongWork::default()
            });
        }
        let sent_bytes = replica.bytes_sent(database.id);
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
