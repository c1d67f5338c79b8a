//! Tagged writes in a session: recording their progress at each commit, and resuming from it.

use ringlite_replica::{
    request::{Batch, Executed, Outcome, RecordedWork, Reply, RowLimit, Source, Work},
    writes::WriteId,
};

use super::super::progress::{self, BatchEncoder, Progress, ResumePoint};
use super::super::statement::Statement;
use super::SqlSession;
use super::shared_writer::SessionCounts;

/// The first batch of a tagged write's rows may be this large, so that every result that is small
/// enough to be recorded is complete in it.
const FIRST_BATCH_BYTES: usize = 256 << 10;

/// The tagged write that a session is running.
pub(super) struct Recording {
    id: WriteId,
    /// The progress of an earlier attempt.
    earlier: Option<Vec<u8>>,
    /// The user to record with the progress.
    user: Option<i64>,
    answers: BatchEncoder,
}

impl SqlSession {
    /// The next run is this write. Returns its work.
    pub(in super::super) fn record(&mut self, recorded: RecordedWork) -> Work {
        self.has_changed.set(recorded.has_changed_session);
        self.recording = Some(Recording {
            id: recorded.id,
            earlier: recorded.progress,
            user: self.user_to_record(recorded.id),
            answers: BatchEncoder::default(),
        });
        recorded.work
    }

    /// Prepares a run of statements, after the previous query has ended. Returns the outcome if an
    /// earlier attempt has already decided it.
    pub(super) fn begin_recording(&mut self, work: &mut Work) -> Option<Outcome> {
        let id = self.recording.as_ref().map(|recording| recording.id);
        self.stopper.watch.record_as(id);
        let earlier = self.recording.as_mut()?.earlier.take()?;
        let answers_max = match work {
            Work::Batch(batch) => batch.statements.len(),
            _ => 0,
        };
        let unknown = Some(Outcome::Reply(Reply::Expired));
        let (user, earlier) = progress::split_user(&earlier);
        let Some((counts, progress)) = progress::decode(earlier, answers_max) else {
            return unknown;
        };
        // Any other retry is the node's own, within the request that was authorized.
        if id.is_some_and(WriteId::is_key)
            && let Err(denied) = self.check_replay(user, work, &progress)
        {
            return Some(Outcome::Failed(denied));
        }
        let total_changes = match &progress {
            Progress::Script(point) | Progress::PartialBatch(point, ..) => point.total_changes,
            _ => (self.total_changes()).saturating_add_unsigned(counts.changes),
        };
        self.restore_counts(counts, total_changes);
        Some(match progress {
            Progress::Executed => Outcome::Reply(Reply::Executed(counts)),
            Progress::Rows(rows) => Outcome::Reply(Reply::Rows(rows)),
            Progress::Failed(error) => Outcome::Failed(error),
            Progress::Batch(answers) => Outcome::Reply(self.batch_reply(answers)),
            unfinished => return resume(work, unfinished).map_or(unknown, |()| None),
        })
    }

    /// Records the outcome of a run with its last commit, unless that already has its progress.
    pub(super) fn end_recording(&mut self, outcome: Outcome) -> Outcome {
        let watch = &self.stopper.watch;
        let Some(mut recording) = self.recording.take() else {
            if self.cursor.is_none() {
                watch.record_as(None);
            }
            return outcome;
        };
        watch.complete_note(|| {
            let counts = self.executed_counts();
            let progress = match &outcome {
                Outcome::Reply(Reply::Executed(_)) => progress::executed(counts),
                Outcome::Reply(Reply::Rows(rows)) if rows.complete => progress::rows(counts, rows),
                Outcome::Reply(Reply::Batch { answers, .. }) => {
                    recording.answers.finished(counts, answers)
                }
                // An interrupt can hide the result of the statement that has committed.
                Outcome::Failed(error) if !error.is_interrupt() && !error.is_retryable() => {
                    progress::failed(counts, error)
                }
                _ => Vec::new(),
            };
            progress::of_user(recording.user, progress)
        });
        match self.cursor.is_some() && self.has_write_lock() && !self.in_transaction() {
            // The query commits when it ends, which another request will cause.
            true => watch.record_with(recording.id, &progress::lost(self.executed_counts())),
            false => watch.record_as(None),
        }
        match outcome {
            Outcome::NeedsWriteLock(work) => {
                Outcome::NeedsWriteLock(Work::Recorded(Box::new(RecordedWork {
                    work,
                    id: recording.id,
                    progress: None,
                    has_changed_session: self.has_changed.get(),
                })))
            }
            outcome => outcome,
        }
    }

    /// A script is about to run its next statement.
    pub(super) fn record_script(&self, from: usize, parameters_used: usize) {
        if self.recording.is_none() {
            return;
        }
        self.record_unfinished(|counts, total_changes| {
            let point = ResumePoint {
                from,
                parameters_used,
                total_changes,
            };
            progress::script(counts, point)
        });
    }

    /// A batch is about to run its next statement.
    pub(super) fn record_batch(&mut self, batch: &Batch) {
        if let Some(mut recording) = self.recording.take() {
            let (user, answers) = (recording.user, &mut recording.answers);
            self.record_unfinished(|counts, total| {
                progress::of_user(user, answers.partial(counts, total, &batch.progress))
            });
            self.recording = Some(recording);
        }
    }

    fn record_unfinished(&self, encode: impl FnOnce(Executed, i64) -> Vec<u8>) {
        // Another session would lack the settings, temporary tables or attached databases that the
        // remaining statements may depend on.
        let watch = &self.stopper.watch;
        watch.complete_note(|| match self.has_changed.get() {
            true => Vec::new(),
            false => encode(self.executed_counts(), self.total_changes()),
        });
    }

    /// Runs the COMMIT of a lent connection as the write `id`.
    pub(in super::super) fn commit_as<T>(
        &mut self,
        id: Option<WriteId>,
        commit: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let Some(id) = id else {
            return commit(self);
        };
        let progress = progress::executed(self.executed_counts());
        self.stopper.watch.record_with(id, &progress);
        let committed = commit(self);
        self.stopper.watch.record_as(None);
        committed
    }

    /// The row limit of a query that has started.
    pub(super) fn limit_of(&self, statement: &Statement, limit: RowLimit) -> RowLimit {
        let is_recorded = self.recording.is_some() && !statement.is_readonly();
        match limit {
            RowLimit::Batches { bytes } if is_recorded => RowLimit::Batches {
                bytes: bytes.max(FIRST_BATCH_BYTES),
            },
            limit => limit,
        }
    }

    fn total_changes(&self) -> i64 {
        // SAFETY: the connection is open, and the counts are its own.
        unsafe { self.counts.get(self.connection.handle()).1 }
    }

    fn restore_counts(&self, counts: Executed, total_changes: i64) {
        self.set_counts(SessionCounts {
            last_insert_rowid: counts.last_insert_rowid,
            changes: (counts.changes.cast_signed(), total_changes),
        });
    }
}

/// Skips the part of `work` that is committed. Returns `None` if the progress does not fit it.
fn resume(work: &mut Work, progress: Progress) -> Option<()> {
    match (work, progress) {
        (
            Work::Execute(Source::Text {
                sql,
                from,
                parameters_used,
                ..
            }),
            Progress::Script(point),
        ) if sql.is_char_boundary(point.from) => {
            if !mutation!(ScriptRestartsOnRetry) {
                (*from, *parameters_used) = (point.from, point.parameters_used);
            }
            Some(())
        }
        (Work::Batch(batch), Progress::PartialBatch(point, executed, answers)) => {
            let next = batch.statements.get(answers.len())?;
            let fits = next.sql.is_char_boundary(point.from)
                && point.parameters_used <= next.parameters.len();
            let progress = &mut batch.progress;
            (progress.from, progress.parameters_used) = (point.from, point.parameters_used);
            (progress.executed, progress.answers) = (executed, answers);
            progress.has_begun = true;
            fits.then_some(())
        }
        _ => None,
    }
}
