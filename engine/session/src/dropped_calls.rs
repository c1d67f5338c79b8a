//! Calls whose futures were dropped within a transaction that a `BEGIN` statement has opened.
//!
//! A rollback is reported only once: to the request that caused it, or to the next one. If that
//! request's future is dropped, the rest of the transaction would autocommit. So the call after a
//! dropped one first checks that the transaction is still open.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringlite_replica::request::{Reply, Work};
use ringlite_replica::{Error, Result};
use ringlite_syntax::statement_text::{ends_transaction, may_commit};

/// Whether the transaction may end because the caller has asked for that.
pub(crate) fn may_end_transaction(sql: &str) -> bool {
    ends_transaction(sql) || may_commit(sql, true)
}

/// The request that checks whether the transaction is still open.
pub(crate) fn probe() -> Work {
    Work::query("SELECT 1", Vec::new())
}

/// The error of a call whose check has found no transaction.
pub(crate) fn rolled_back(probed: Result<Reply>) -> Error {
    probed.err().unwrap_or_else(|| Error::Sqlite {
        code: rusqlite::ffi::SQLITE_ABORT_ROLLBACK,
        message: "the transaction was rolled back during a cancelled call: run it again".to_owned(),
    })
}

/// Tracks the dropped calls of a session that several callers may share.
#[derive(Default)]
pub(crate) struct DroppedCalls {
    /// Counts the statements with which a caller may have ended a transaction itself. A call that
    /// was made before one of them needs no check.
    epoch: AtomicU64,
    /// One more than the epoch of the latest dropped call, or 0.
    dropped_in: AtomicU64,
}

/// A call within a transaction. It counts as dropped unless it is finished.
pub(crate) struct Call<'a> {
    calls: &'a DroppedCalls,
    epoch: Option<u64>,
}

impl DroppedCalls {
    /// Whether the call with this SQL must check the transaction first. Later calls need not.
    pub(crate) fn take(&self, sql: &str) -> bool {
        self.dropped_in.load(Relaxed) != 0
            && self.dropped_in.swap(0, Relaxed) == self.epoch.load(Relaxed) + 1
            && !sql.eq_ignore_ascii_case("ROLLBACK")
    }

    /// Registers a call within a transaction. If it is dropped during its check, the next call
    /// repeats the check.
    pub(crate) fn begin_call(&self, sql: &str, needs_check: bool) -> Call<'_> {
        let may_end = may_end_transaction(sql);
        let epoch = self.epoch.fetch_add(may_end.into(), Relaxed) + u64::from(may_end);
        Call {
            calls: self,
            epoch: (needs_check || !may_end).then_some(epoch),
        }
    }
}

impl Call<'_> {
    /// Records that the caller has received the result.
    pub(crate) fn finish(mut self) {
        self.epoch = None;
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if let Some(epoch) = self.epoch {
            self.calls.dropped_in.fetch_max(epoch + 1, Relaxed);
        }
    }
}
