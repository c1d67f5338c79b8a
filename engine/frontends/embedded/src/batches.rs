//! Batches on a [`Database`].

use futures_lite::future::block_on;
use ringlite_client::{Batch, BatchError, BatchResult};
use ringlite_router::Mode;

use crate::database::Database;

impl Database {
    /// Runs a batch as one transaction on the leader, and returns the result of each statement.
    ///
    /// # Errors
    /// Those of [`Database::query`]. Also fails if `BEGIN` has opened a transaction on this handle.
    pub fn batch(&self, batch: &Batch) -> Result<Vec<BatchResult>, BatchError> {
        block_on(batch.run(|work| self.session.run(work, Mode::Blocking)))
    }

    /// Async version of [`Database::batch`]. If the future is dropped, the batch may still commit.
    ///
    /// # Errors
    /// See [`Database::batch`].
    pub async fn batch_async(&self, batch: &Batch) -> Result<Vec<BatchResult>, BatchError> {
        batch.run(|work| self.session.run(work, Mode::Async)).await
    }
}
