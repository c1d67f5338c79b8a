//! Tagged writes in a session: recording their progress at each commit, and resuming from it.

use ringlite_replica::request::Outcome;
use ringlite_types::pragmas::Settings;
use ringlite_types::{
    Batch, Executed, Nanoseconds, RecordedWork, Reply, RowLimit, SessionCounts, Source,
    StatementResult, StoredKey, Work, WriteId, split_declared_types,
};

use super::connection::SessionConnection;
use super::replay::check_replay;
use crate::access::Access;
use crate::progress::{self, BatchEncoder, Progress, ResumePoint};
use crate::statement::Statement;
use crate::{authorizer, counts};

/// The first batch of a tagged write's rows may be this large, so that every result that is small
/// enough to be recorded is complete in it.
const FIRST_BATCH_BYTES: usize = 256 << 10;

/// The tagged write that a session is running.
struct TaggedWrite {
    id: WriteId,
    /// Set if the database stores its progress, instead of the log.
    key: Option<StoredKey>,
    /// The progress of an earlier attempt.
    earlier: Option<Vec<u8>>,
    /// Whether an earlier run or attempt has committed a part of it.
    has_committed: bool,
    /// The connection's number of commits before this run.
    commit_count: u64,
    /// The user to record with the progress.
    user: Option<i64>,
    /// Encodes the results of a batch.
    answers: BatchEncoder,
}

/// Records the progress of a session's tagged writes.
#[derive(Default)]
pub(super) struct Recording {
    write: Option<TaggedWrite>,
    /// Whether the write has used state that only this session has.
    has_used_session_state: bool,
}

impl Recording {
    /// Makes the next run this write. Returns its work.
    pub(super) fn set_write(
        &mut self,
        connection: &SessionConnection,
        access: Option<&Access>,
        recorded: RecordedWork,
    ) -> Work {
        self.has_used_session_state = recorded.has_changed_session;
        self.write = Some(TaggedWrite {
            id: recorded.id,
            key: recorded.key,
            has_committed: recorded.has_committed || recorded.progress.is_some(),
            commit_count: connection.watch().commits.count(),
            earlier: recorded.progress,
            user: user_to_record(access, recorded.id),
            answers: BatchEncoder::default(),
        });
        recorded.work
    }

    /// The key under which the database stores the write's progress.
    pub(super) fn key(&self) -> Option<StoredKey> {
        self.write.as_ref()?.key
    }

    /// Continues from the progress that the database has stored.
    pub(super) fn set_earlier(&mut self, progress: Vec<u8>) {
        if let Some(write) = &mut self.write {
            (write.earlier, write.has_committed) = (Some(progress), true);
        }
    }

    /// Whether any attempt has committed a part of the write.
    pub(super) fn has_committed(&self, connection: &SessionConnection) -> bool {
        self.write.as_ref().is_some_and(|write| {
            write.has_committed || write.commit_count != connection.watch().commits.count()
        })
    }

    /// Whether an earlier attempt has left nothing to run.
    pub(super) fn is_decided(&self) -> bool {
        let earlier = self.write.as_ref().and_then(|it| it.earlier.as_deref());
        earlier.is_some_and(|it| !progress::is_partial(it))
    }

    /// The progress of a keyed batch that has finished with these results.
    pub(super) fn response<'a>(
        &self,
        results: impl IntoIterator<Item = &'a StatementResult>,
    ) -> Vec<u8> {
        let user = self.write.as_ref().and_then(|write| write.user);
        progress::of_user(user, progress::response(results))
    }

    /// The progress of a keyed batch once its current statement has ended with `result`. `rest` is
    /// the offset of the next statement, if that is in the same text.
    pub(super) fn progress_after(
        &mut self,
        connection: &SessionConnection,
        batch: &Batch,
        result: &StatementResult,
        rest: Option<usize>,
    ) -> Vec<u8> {
        let earlier = batch.progress.answers.iter().map(|it| &it.0);
        let is_last = earlier.len() + 1 == batch.statements.len()
            || batch.is_transaction && matches!(result, StatementResult::Failed(_));
        if is_last && rest.is_none() {
            return self.response(earlier.chain([result]));
        }
        let Some(write) = (self.write.as_mut()).filter(|_| !self.has_used_session_state) else {
            return Vec::new();
        };
        let (counts, total) = (connection.executed_counts(), connection.counts().changes.1);
        let (answers, progress) = (&mut write.answers, &batch.progress);
        let progress = match rest {
            Some(from) => answers.partial(counts, total, progress, from),
            None => answers.partial_after(counts, total, progress, result),
        };
        progress::of_user(write.user, progress)
    }

    /// Records that a statement is about to start.
    pub(super) fn note_statement(&mut self, statement: &Statement) {
        self.has_used_session_state |= statement.uses_session_state();
    }

    /// Prepares a run of statements, after the previous query has ended. Returns the outcome if an
    /// earlier attempt has already decided it.
    pub(super) fn begin_run(
        &mut self,
        connection: &SessionConnection,
        access: Option<&Access>,
        declares_types: bool,
        work: &mut Work,
    ) -> Option<Outcome> {
        let id = self.write.as_ref().map(|write| write.id);
        let recorded = id.filter(|_| self.key().is_none());
        connection.watch().commits.record_as(recorded);
        let earlier = self.write.as_mut()?.earlier.take()?;
        let answers_max = match work {
            Work::Batch(batch) => batch.statements.len(),
            _ => 0,
        };
        let unknown = Some(Outcome::Reply(Reply::Expired));
        let (user, earlier) = progress::split_user(&earlier);
        let Some((counts, progress)) = progress::decode(earlier, answers_max) else {
            return unknown;
        };
        // Any other retry comes from the node itself, within the request that was authorized.
        if id.is_some_and(WriteId::is_key)
            && let Err(denied) = check_replay(connection, access, user, work, &progress)
        {
            return Some(Outcome::Failed(denied));
        }
        let total_changes = match &progress {
            Progress::Script(point) | Progress::PartialBatch(point, ..) => point.total_changes,
            _ => connection
                .counts()
                .changes
                .1
                .saturating_add_unsigned(counts.changes),
        };
        let is_standalone = matches!(work, Work::Batch(batch) if batch.is_standalone);
        connection.set_counts(SessionCounts {
            last_insert_rowid: match counts.last_insert_rowid {
                0 if is_standalone => counts::UNSET.last_insert_rowid,
                rowid => rowid,
            },
            changes: (counts.changes.cast_signed(), total_changes),
        });
        Some(match progress {
            Progress::Executed => Outcome::Reply(Reply::Executed(counts)),
            Progress::Rows(mut rows) => {
                if declares_types {
                    rows.columns = split_declared_types(&rows.columns);
                }
                Outcome::Reply(Reply::Rows(rows))
            }
            Progress::Failed(error) => Outcome::Failed(error),
            Progress::Batch(answers) => Outcome::Reply(batch_reply(connection, answers)),
            unfinished => return resume(work, unfinished).map_or(unknown, |()| None),
        })
    }

    /// Records the outcome of a run with its last commit, unless that already has its progress.
    pub(super) fn end_run(
        &mut self,
        connection: &SessionConnection,
        has_cursor: bool,
        outcome: Outcome,
    ) -> Outcome {
        let (watch, has_committed) = (connection.watch(), self.has_committed(connection));
        let Some(mut write) = self.write.take() else {
            if !has_cursor {
                watch.commits.record_as(None);
            }
            return outcome;
        };
        watch.commits.complete_note(|| {
            let counts = connection.executed_counts();
            let progress = match &outcome {
                Outcome::Reply(Reply::Executed(_)) => progress::executed(counts),
                Outcome::Reply(Reply::Rows(rows)) if rows.complete => progress::rows(counts, rows),
                Outcome::Reply(Reply::Batch { answers, .. }) => {
                    write.answers.finished(counts, answers)
                }
                // An interrupt can hide the result of the statement that has committed.
                Outcome::Failed(error) if !error.is_interrupt() && !error.is_retryable() => {
                    progress::failed(counts, error)
                }
                _ => Vec::new(),
            };
            progress::of_user(write.user, progress)
        });
        if has_cursor && connection.has_write_lock() && !connection.in_transaction() {
            // The query commits when it ends, which another request will cause.
            let progress = progress::lost(connection.executed_counts());
            watch.commits.record_with(write.id, &progress);
        } else {
            watch.commits.record_as(None);
        }
        match outcome {
            Outcome::NeedsWriteLock(work) => {
                Outcome::NeedsWriteLock(Work::Recorded(Box::new(RecordedWork {
                    work,
                    id: write.id,
                    key: write.key,
                    progress: write.earlier,
                    has_changed_session: self.has_used_session_state,
                    has_committed,
                })))
            }
            outcome => outcome,
        }
    }

    /// Records the progress of a script that is about to run its next statement.
    pub(super) fn record_script(
        &self,
        connection: &SessionConnection,
        from: usize,
        parameters_used: usize,
    ) {
        if self.write.is_none() {
            return;
        }
        record_unfinished(
            connection,
            self.has_used_session_state,
            |counts, total_changes| {
                let point = ResumePoint {
                    from,
                    parameters_used,
                    total_changes,
                };
                progress::script(counts, point)
            },
        );
    }

    /// Records the progress of a batch that is about to run its next statement.
    pub(super) fn record_batch(&mut self, connection: &SessionConnection, batch: &Batch) {
        if let Some(TaggedWrite { user, answers, .. }) = &mut self.write {
            record_unfinished(connection, self.has_used_session_state, |counts, total| {
                let progress = &batch.progress;
                progress::of_user(
                    *user,
                    answers.partial(counts, total, progress, progress.from),
                )
            });
        }
    }

    /// The row limit of a query that has started.
    pub(super) fn row_limit(&self, statement: &Statement, limit: RowLimit) -> RowLimit {
        let is_recorded = self.write.is_some() && !statement.is_readonly();
        match limit {
            RowLimit::Batches { bytes } if is_recorded => RowLimit::Batches {
                bytes: bytes.max(FIRST_BATCH_BYTES),
            },
            limit => limit,
        }
    }
}

/// The reply to a batch that has these results, whether they are new or replayed.
pub(super) fn batch_reply(
    connection: &SessionConnection,
    answers: Vec<(StatementResult, Nanoseconds)>,
) -> Reply {
    Reply::Batch {
        answers,
        has_state: connection.is_irreplaceable()
            || authorizer::settings(connection.sqlite()) != Settings::NONE,
        counts: counts::or_zero(connection.counts()),
    }
}

/// The user to store with a key. The key's hash covers only the name, which can be reused.
fn user_to_record(access: Option<&Access>, id: WriteId) -> Option<i64> {
    access.filter(|_| id.is_key())?.user_id()
}

fn record_unfinished(
    connection: &SessionConnection,
    has_used_session_state: bool,
    encode: impl FnOnce(Executed, i64) -> Vec<u8>,
) {
    // Another session would lack the settings, temporary tables or attached databases that the
    // remaining statements may depend on.
    connection.watch().commits.complete_note(|| {
        if has_used_session_state {
            Vec::new()
        } else {
            encode(connection.executed_counts(), connection.counts().changes.1)
        }
    });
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
