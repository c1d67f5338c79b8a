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

use super::select_text::SelectText;
use super::session::Session;
use super::write_queue::Parked;
use crate::request::{BatchUse, MayWrite, RequestId, SessionId, Source, Work};
use crate::{DatabaseId, Effect, Replica};

/// How long a transaction waits for its turn, or keeps it and idles, if it is not known to write.
const PATIENCE_TICKS: u64 = 5;
/// How long one keeps it that is known to write: a client may be slow.
const WRITER_IDLE_TICKS: u64 = 100;
/// How many texts are remembered.
const TEXTS_MAX: usize = 1_024;
/// The habit of a text changes once its transactions have done the other thing about so often.
const WEIGHT_MAX: i8 = 4;

/// What has become of transactions, by the text that they began with.
#[derive(Debug, Default)]
pub(super) struct WritePredictor(BTreeMap<SelectText, i8>);

impl WritePredictor {
    /// Whether such a transaction is likely to write; `None` if there was none yet.
    fn writes(&self, text: SelectText) -> Option<bool> {
        self.0.get(&text).map(|weight| *weight > 0)
    }

    fn note(&mut self, text: SelectText, has_written: bool) {
        if self.0.len() >= TEXTS_MAX && !self.0.contains_key(&text) {
            self.0.clear();
        }
        // A conflict costs more than a moment's wait.
        let change = if has_written { 2 } else { -1 };
        let weight = self.0.entry(text).or_default();
        *weight = (*weight + change).clamp(-WEIGHT_MAX, WEIGHT_MAX);
    }
}

impl Replica {
    /// Keeps the first SELECT of a transaction until its turn to write has come, if it is to wait
    /// for that; gives it back if it can run.
    pub(super) fn wait_for_turn(&mut self, id: RequestId, work: Work) -> Option<Work> {
        let session = self.clients.sessions.get_mut(&id.session);
        let Some(text) = session.and_then(|session| session.opens_with(&work)) else {
            return Some(work);
        };
        if self.clients.predictor.writes(text) == Some(false) {
            return Some(work);
        }
        if self.may_write(id.session) {
            self.take_turn(id.session);
            return Some(work);
        }
        let Some(session) = self.clients.sessions.get(&id.session) else {
            return Some(work);
        };
        if self.clients.queues.admits(id.session, &session.databases) {
            // Nobody writes: it is the disk, or the members, that writers wait for.
            return Some(work);
        }
        self.park(id, work, Some(text));
        None
    }

    /// Its session keeps the turn to write beyond the run that comes.
    fn take_turn(&mut self, id: SessionId) {
        let Some(session) = self.clients.sessions.get_mut(&id) else {
            return;
        };
        if let Some(transaction) = &mut session.transaction {
            transaction.keeps_turn = true;
            self.clients.queues.hold(id, &session.databases);
        }
    }

    /// The turn of a transaction has come that has waited to read. Meanwhile it may have turned out
    /// that such ones do not write.
    pub(super) fn turn_to_read(&mut self, parked: Parked, text: SelectText) {
        if self.clients.predictor.writes(text) != Some(false) {
            self.take_turn(parked.request.session);
        }
        self.read(parked);
    }

    fn read(&mut self, parked: Parked) {
        if let Some(session) = self.clients.sessions.get_mut(&parked.request.session) {
            session.runs(&parked.work);
        }
        self.effects.push_back(Effect::Run {
            request: parked.request,
            work: parked.work,
            may_write: MayWrite::OnCore,
        });
    }

    /// A transaction that began with this text has written, or is over without.
    pub(super) fn learn(&mut self, text: SelectText, has_written: bool) {
        self.clients.predictor.note(text, has_written);
    }

    /// Ends the patience of those who wait to read, and of others with those who only read.
    pub(super) fn pass_turns(&mut self) {
        let now = self.now;
        let predictor = &self.clients.predictor;
        let impatient = self.clients.queues.take_if(|parked| {
            let patience = match predictor.writes(parked.opens_with?) {
                Some(true) => parked.wait_ticks,
                _ => PATIENCE_TICKS.min(parked.wait_ticks),
            };
            Some(parked.deadline + patience <= now + parked.wait_ticks)
        });
        for parked in impatient {
            self.read(parked);
        }
        let mut idle = Vec::new();
        for (_, id) in self.clients.queues.holders() {
            let session = self.clients.sessions.get(&id);
            let Some((session, text)) = session.and_then(|at| Some((at, at.only_keeps_turn()?)))
            else {
                continue;
            };
            let patience = match self.clients.predictor.writes(text) {
                Some(true) => WRITER_IDLE_TICKS,
                _ => PATIENCE_TICKS,
            };
            if session.held == 0
                && session.last_active_tick + patience <= now
                && self.is_waited_for(&session.databases)
            {
                idle.push(id);
            }
        }
        for id in idle {
            if let Some(session) = self.clients.sessions.get_mut(&id)
                && let Some(transaction) = &mut session.transaction
            {
                transaction.keeps_turn = false;
                self.clients.queues.release(id, &session.databases);
            }
        }
    }

    /// Whether somebody waits for whoever writes in one of these databases: another writer, or the
    /// WAL, which has to begin anew.
    pub(super) fn is_waited_for(&self, databases: &[DatabaseId]) -> bool {
        self.clients.queues.longest(databases) > 0
            || databases.iter().any(|database| self.is_parked(*database))
    }
}

impl Session {
    /// Takes note of the text that the open transaction begins with, if `work` is its first SELECT
    /// and nothing else has told yet whether it writes.
    fn opens_with(&mut self, work: &Work) -> Option<SelectText> {
        let is_undecided = self.options.repeats_reads
            && !self.standing.has_snapshot
            && !self.standing.has_write_lock;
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

    /// The text that its transaction began with, if that has its turn to write and has only read.
    fn only_keeps_turn(&self) -> Option<SelectText> {
        let writes = self.long_run().is_some_and(|run| run.writes);
        let transaction = self.transaction.filter(|at| at.keeps_turn)?;
        let only_reads = !writes && !self.standing.has_write_lock;
        transaction.opens_with.filter(|_| only_reads)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_known_by_what_its_transactions_have_done() {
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
    fn so_many_texts_are_remembered() {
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
