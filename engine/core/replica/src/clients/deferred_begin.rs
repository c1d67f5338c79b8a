//! Decides when a transaction that began with a plain `BEGIN` acquires the write lock.
//!
//! A plain `BEGIN` does not say whether the transaction will write. A writer should hold the lock
//! before it reads, so that its reads stay valid, and a reader should not wait at all. The first
//! `SELECT` therefore waits for the lock if earlier transactions that began with the same text
//! usually wrote. An unknown text waits only briefly. An idle transaction that has only read
//! releases the lock when others wait.
//!
//! A transaction that writes without holding the lock waits for it then, and its reads are
//! validated if others have written in the meantime.

use std::collections::BTreeMap;

use ringlite_types::{BatchUse, DatabaseId, RequestId, SessionId, Source, Work};

use super::select_text::SelectText;
use super::session::Session;
use super::write_queue::Parked;
use super::{Admission, Clients};
use crate::context::Context;
use crate::request::MayWrite;

/// How long a transaction that is not known to write waits for the lock, or keeps it while idle.
const BRIEF_WAIT_TICKS: u64 = 5;
/// How long a transaction that is known to write keeps the lock while idle. Its client may be slow.
const WRITER_IDLE_TICKS: u64 = 100;
/// The maximum number of texts that are remembered.
const TEXTS_MAX: usize = 1_024;
/// The prediction for a text changes after about this many transactions have contradicted it.
const WEIGHT_MAX: i8 = 4;

/// Predicts whether a transaction writes, from earlier ones that began with the same text.
#[derive(Debug, Default)]
pub(super) struct WritePredictor(BTreeMap<SelectText, i8>);

impl WritePredictor {
    /// Whether such a transaction is likely to write; `None` for an unknown text.
    fn writes(&self, text: SelectText) -> Option<bool> {
        self.0.get(&text).map(|weight| *weight > 0)
    }

    fn note(&mut self, text: SelectText, has_written: bool) {
        if self.0.len() >= TEXTS_MAX && !self.0.contains_key(&text) {
            self.0.clear();
        }
        // A conflict costs more than a brief wait.
        let change = if has_written { 2 } else { -1 };
        let weight = self.0.entry(text).or_default();
        *weight = (*weight + change).clamp(-WEIGHT_MAX, WEIGHT_MAX);
    }
}

impl Clients {
    /// Queues the first SELECT of a transaction for the write lock, if it should wait for that.
    /// Returns the work if it can run now.
    pub(super) fn wait_before_read(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
        id: RequestId,
        work: Work,
    ) -> Option<Work> {
        let session = self.sessions.get_mut(&id.session);
        let Some(text) = session.and_then(|session| session.opens_with(&work)) else {
            return Some(work);
        };
        if self.predictor.writes(text) == Some(false) {
            return Some(work);
        }
        if self.may_write(context, admission, id.session) {
            self.reserve_lock(id.session);
            return Some(work);
        }
        let Some(session) = self.sessions.get(&id.session) else {
            return Some(work);
        };
        if self.queues.admits(id.session, &session.databases) {
            // The lock is free. Writers are waiting for the disk or the members instead.
            return Some(work);
        }
        self.park(context, id, work, Some(text));
        None
    }

    /// Reserves the write lock for a session's transaction, beyond its next run.
    fn reserve_lock(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        if let Some(transaction) = &mut session.transaction {
            transaction.reserves_lock = true;
            self.queues.hold(id, &session.databases);
        }
    }

    /// Runs a first SELECT that has reached the front of the write queue. Meanwhile the prediction
    /// may have changed to read-only.
    pub(super) fn read_with_lock(
        &mut self,
        context: &mut Context,
        parked: Parked,
        text: SelectText,
    ) {
        if self.predictor.writes(text) != Some(false) {
            self.reserve_lock(parked.request.session);
        }
        self.run_parked(context, parked, MayWrite::OnEventLoop);
    }

    /// Records that a transaction which began with this text has written, or has ended without a
    /// write.
    pub(super) fn learn(&mut self, text: SelectText, has_written: bool) {
        self.predictor.note(text, has_written);
    }

    /// Runs the first SELECTs that have waited long enough, and takes the lock from idle
    /// transactions that have only read.
    pub(super) fn expire_reservations(&mut self, context: &mut Context, admission: &Admission<'_>) {
        let now = context.now;
        let (predictor, sessions) = (&self.predictor, &self.sessions);
        let timed_out = self.queues.take_if(|parked| {
            // The rollback of its transaction may be running, and will reject it.
            if (sessions.get(&parked.request.session)).is_some_and(Session::is_running) {
                return None;
            }
            let limit_ticks = match predictor.writes(parked.opens_with?) {
                Some(true) => parked.wait_ticks,
                _ => BRIEF_WAIT_TICKS.min(parked.wait_ticks),
            };
            Some(parked.deadline + limit_ticks <= now + parked.wait_ticks)
        });
        for parked in timed_out {
            self.run_parked(context, parked, MayWrite::OnEventLoop);
        }
        let mut idle = Vec::new();
        for (_, id) in self.queues.holders() {
            let session = self.sessions.get(&id);
            let Some((session, text)) = session.and_then(|at| Some((at, at.unused_reservation()?)))
            else {
                continue;
            };
            let limit_ticks = match self.predictor.writes(text) {
                Some(true) => WRITER_IDLE_TICKS,
                _ => BRIEF_WAIT_TICKS,
            };
            if session.held == 0
                && session.last_active_tick + limit_ticks <= now
                && self.is_waited_for(context, admission, &session.databases)
            {
                idle.push(id);
            }
        }
        for id in idle {
            if let Some(session) = self.sessions.get_mut(&id)
                && let Some(transaction) = &mut session.transaction
            {
                transaction.reserves_lock = false;
                self.queues.release(id, &session.databases);
            }
        }
    }

    /// Whether another writer or a WAL restart waits for the write lock of one of these databases.
    pub(super) fn is_waited_for(
        &self,
        context: &Context,
        admission: &Admission<'_>,
        databases: &[DatabaseId],
    ) -> bool {
        self.queues.longest(databases) > 0
            || databases
                .iter()
                .any(|database| admission.is_paused(context, *database))
    }
}

impl Session {
    /// Records and returns the text that the open transaction begins with, if `work` is its first
    /// SELECT and it is still unknown whether it writes.
    fn opens_with(&mut self, work: &Work) -> Option<SelectText> {
        let is_undecided = self.options.repeats_reads
            && !self.connection_state.has_snapshot
            && !self.connection_state.has_write_lock;
        let transaction = self.transaction.as_mut().filter(|_| is_undecided)?;
        let text = match work.unrecorded() {
            Work::Execute(source) | Work::Query { source, .. } => match source {
                Source::Text { sql, from, .. } => SelectText::of(sql.get(*from..)?),
                Source::Prepared { statement, .. } => self.selects.get(statement).copied(),
            },
            // Any other batch cannot be followed by a write in its transaction, or reads nothing.
            Work::Batch(batch) if batch.usage == BatchUse::Both => {
                SelectText::of(&batch.statements.first()?.sql)
            }
            _ => return None,
        };
        transaction.opens_with = text;
        text
    }

    /// The text that its transaction began with, if that has reserved the write lock but only read.
    fn unused_reservation(&self) -> Option<SelectText> {
        let writes = self.long_run().is_some_and(|run| run.writes);
        let transaction = self.transaction.filter(|at| at.reserves_lock)?;
        let only_reads = !writes && !self.connection_state.has_write_lock;
        transaction.opens_with.filter(|_| only_reads)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prediction_follows_earlier_transactions() {
        let mut predictor = WritePredictor::default();
        let text = SelectText::of("SELECT 1").unwrap();
        assert_eq!(predictor.writes(text), None);
        predictor.note(text, false);
        assert_eq!(predictor.writes(text), Some(false));
        predictor.note(text, true);
        assert_eq!(predictor.writes(text), Some(true));
        (0..20).for_each(|_| predictor.note(text, true));
        (0..4).for_each(|_| predictor.note(text, false));
        assert_eq!(predictor.writes(text), Some(false));
    }

    #[test]
    fn the_number_of_texts_is_bounded() {
        let mut predictor = WritePredictor::default();
        for number in 0..3 * TEXTS_MAX {
            let text = SelectText::of(&format!("select {number}")).unwrap();
            predictor.note(text, true);
            assert_eq!(predictor.writes(text), Some(true));
        }
        assert!(predictor.0.len() <= TEXTS_MAX);
    }

    #[test]
    fn only_a_select_waits_to_read() {
        for sql in [
            "SELECT 1",
            "\n select 1",
            "WITH a AS (SELECT 1) SELECT * FROM a",
        ] {
            assert!(SelectText::of(sql).is_some(), "{sql}");
        }
        for sql in ["COMMIT", "ROLLBACK", "PRAGMA user_version", "", "SELEC"] {
            assert!(SelectText::of(sql).is_none(), "{sql}");
        }
    }
}
