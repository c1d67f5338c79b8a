//! Measures the calls of a client's statements, for the slow query log and the statistics.
//!
//! A call lasts from the statement's compilation or first step until its reset, however many runs
//! deliver its rows.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Instant;

use ringlite_syntax::normalise::{fingerprint, normalise};
use ringlite_types::Account;
use rusqlite::ffi;

use super::Statement;
use crate::authorizer::{Call, Observed};
use crate::statistics::{CallEnd, Meter};
use crate::watch::Stopper;

/// A call that has not ended.
pub(super) struct OpenCall {
    stopper: Arc<Stopper>,
    begun_at: Instant,
}

/// How many normalised texts each thread remembers.
const RECENT_MAX: usize = 64;

thread_local! {
    /// Unused meters by their statement's fingerprint. An application that puts its values into the
    /// SQL compiles each call, and normalising would add several percent to a short insert.
    static RECENT: RefCell<[Option<(u64, Meter)>; RECENT_MAX]> =
        const { RefCell::new([const { None }; RECENT_MAX]) };
}

/// The meter of a statement that was just compiled, unless it is an internal one. Not inlined,
/// because the caller may be a run that changes threads.
#[inline(never)]
pub(super) fn meter(call: Call, sql: &str, observed: &Observed) -> Option<Meter> {
    if call != Call::Prepare {
        return None;
    }
    let new = || Meter::new(&normalise(sql, |name| observed.columns.contains(name)));
    let recent = fingerprint(sql).and_then(|text| {
        // The schema decides whether a word in double quotes is a column or a string.
        let key = text ^ observed.columns.digest();
        // This fails while the thread exits.
        let found = RECENT.try_with(|recent| {
            let slot = &mut recent.borrow_mut()[(key >> 32) as usize % RECENT_MAX];
            slot.take_if(|(known, _)| *known != key);
            slot.get_or_insert_with(|| (key, new())).1.clone()
        });
        found.ok()
    });
    Some(recent.unwrap_or_else(new))
}

impl Statement {
    /// Begins a call on the connection that `stopper` belongs to.
    pub(crate) fn begin_call(&mut self, stopper: &Arc<Stopper>, account: Account) {
        if let Some(meter) = &self.meter {
            let begun_at = stopper.watch.statement_begun_at();
            (stopper.tracker).begin(meter, begun_at, account.0, self.has_write_lock());
            let stopper = Arc::clone(stopper);
            self.call = Some(OpenCall { stopper, begun_at });
        }
    }

    /// Withdraws the call, because the statement starts again when it has the write lock.
    pub(crate) fn postpone_call(&mut self) {
        if let (Some(call), Some(meter)) = (self.call.take(), &mut self.meter) {
            call.stopper.tracker.postpone(meter);
        }
    }

    /// Ends the call, if one has begun.
    pub(crate) fn end_call(&mut self) {
        let Some(OpenCall { stopper, begun_at }) = self.call.take() else {
            return;
        };
        let time = stopper.end_statement(begun_at, || match &self.meter {
            Some(meter) => meter.sql().to_owned(),
            None => normalise(&self.text().unwrap_or_default(), |_| false),
        });
        let (writes, may_commit) = (!self.is_readonly(), self.control.is_some());
        let is_uncommitted = writes && !may_commit && self.has_write_lock();
        let rows = || {
            if self.is_write_of_rows {
                self.connection.changes()
            } else {
                0
            }
        };
        let end = CallEnd {
            at: begun_at + time,
            time,
            pages: if writes || may_commit {
                self.take_pages_written()
            } else {
                0
            },
            uncommitted_rows: is_uncommitted.then(rows),
            may_commit,
        };
        if let Some(meter) = &mut self.meter {
            stopper.tracker.end(meter, end);
        }
    }

    /// Whether its connection has a write transaction.
    fn has_write_lock(&self) -> bool {
        // SAFETY: the connection is open. A null name stands for all of its schemas.
        let state = unsafe { ffi::sqlite3_txn_state(self.connection.handle(), std::ptr::null()) };
        state == ffi::SQLITE_TXN_WRITE
    }

    /// The pages that its connection has written since the last call.
    fn take_pages_written(&self) -> u64 {
        let (mut pages, mut unused) = (0, 0);
        // SAFETY: the connection is open, and SQLite writes both numbers.
        unsafe {
            let (connection, what) = (self.connection.handle(), ffi::SQLITE_DBSTATUS_CACHE_WRITE);
            ffi::sqlite3_db_status(connection, what, &raw mut pages, &raw mut unused, 1);
        }
        u64::from(pages.cast_unsigned())
    }
}
