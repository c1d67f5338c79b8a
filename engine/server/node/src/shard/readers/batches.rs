//! Batches of reads for an event loop. A short one runs there, and needs no other thread.

use std::sync::Arc;

use ringlite_protocol::read_level::ReadLevel;
use ringlite_sql::reader::{BatchRead, BegunRead, ReadFailure, Reader};
use ringlite_sql::{Access, RunLimits};
use ringlite_types::pragmas::Settings;
use ringlite_types::{Batch, Error, Nanoseconds, Result, SessionId, StatementResult};

use super::Readers;
use super::database::{AwaitedRead, ReadDatabase};

/// `None`: a statement would write.
type Results = Option<Vec<(StatementResult, Nanoseconds)>>;

impl Readers {
    /// Runs a batch on this node's data. `None`: a statement would write.
    pub async fn batch_async(
        self: &Arc<Self>,
        access: Option<Access>,
        database: Arc<ReadDatabase>,
        batch: Batch,
    ) -> Result<Results> {
        // A paused read has a connection and a snapshot, so it should not wait for a thread.
        if self.threads.has_free_thread()
            && database.can_pause_read()
            && let Some(read) = self.begin_here(access.clone(), &database, &batch).await?
        {
            self.confirm(ReadLevel::LOCAL)?;
            return results_of(read);
        }
        let run = move |reader: &mut Reader, limits: &RunLimits| {
            Ok(results_of(reader.batch(batch.clone(), limits)))
        };
        (self.read_async((SessionId(0), access), ReadLevel::LOCAL, database, run)).await
    }

    /// `None` if a rollback has ended the connection.
    async fn begin_here(
        &self,
        access: Option<Access>,
        database: &Arc<ReadDatabase>,
        batch: &Batch,
    ) -> Result<Option<BatchRead>> {
        let read = self.interrupts.new_read(SessionId(0));
        let (reader, running) = database.begin(read, access, &Settings::NONE)?;
        let _awaited;
        let (reader, results) = match reader.begin_batch(read, batch.clone(), &self.limits) {
            BegunRead::Ended(ended) => ended,
            BegunRead::Paused(paused) => {
                let database = Arc::clone(database);
                _awaited = AwaitedRead { database, read };
                let (ended, received) = flume::bounded(1);
                // The caller may have left.
                let finish = move || drop(ended.send(paused.finish()));
                self.threads.run(Box::new(finish))?;
                let returned = received.recv_async().await.map_err(|_| Error::Stopped)?;
                returned.take_back()
            }
        };
        drop(running);
        if reader.is_ended() {
            return Ok(None);
        }
        reader.release();
        Ok(Some(results))
    }
}

fn results_of(read: BatchRead) -> Result<Results> {
    match read {
        Ok(results) => results.map(Some),
        Err(ReadFailure::Writes) => Ok(None),
        Err(ReadFailure::Connection(error)) => Err(error),
    }
}
