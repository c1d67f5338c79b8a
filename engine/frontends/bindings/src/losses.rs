//! Protects the calls of threads that share a connection, while they wait for it.
//!
//! Statements fail from the loss of a transaction until its rollback. A statement that was issued
//! in the transaction may get the connection only after another thread's rollback, or after its
//! failed `BEGIN`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::Result;

/// Counts the lost transactions that a connection has ended. Reading it needs no lock.
#[derive(Clone, Debug, Default)]
pub struct Losses(Arc<AtomicU64>);

impl Losses {
    /// The count, which a call takes before it waits for the connection.
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Checks that count once the call has the connection.
    ///
    /// # Errors
    /// The call's transaction was lost meanwhile.
    pub fn check(&self, count_at_call: u64) -> Result<()> {
        if self.count() == count_at_call {
            Ok(())
        } else {
            Err(ringlite_session::machine::transaction_aborted().into())
        }
    }

    pub(crate) fn add_one(&self) {
        self.0.fetch_add(1, Ordering::Release);
    }
}
