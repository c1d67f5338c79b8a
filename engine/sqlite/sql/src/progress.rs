//! The progress of a tagged write at one of its commits, from which a retry replays or resumes it.
//!
//! `docs/FORMAT.md` specifies the encoding.

use ringlite_os::printable::shorten;
use ringlite_types::varint::{put_number, take_number};
use ringlite_types::{
    BatchProgress, Column, ColumnKind, Error, Executed, Nanoseconds, PackedRows, RowBatch,
    StatementResult, ValueRef, join_declared_type,
};

/// The encoded rows of one write, with their column names, may be this long.
const ROWS_BYTES_MAX: usize = 4 << 10;
/// The same in the stored response of an idempotency key.
const RESPONSE_ROWS_BYTES_MAX: usize = 64 << 10;
/// If the results of a batch exceed the limit for rows by this much, further ones are only counted.
const OTHER_RESULTS_BYTES_MAX: usize = 12 << 10;
const MESSAGE_CHARACTERS_MAX: usize = 500;

/// Progress and results start with a number that has their kind in its low bits.
const KIND_BITS: u32 = 3;
const EXECUTED: u64 = 0;
const ROWS: u64 = 1;
const FAILED: u64 = 2;
const LOST: u64 = 3;
// Kinds of progress only.
const SCRIPT: u64 = 4;
const BATCH_OF_ONE: u64 = 5;
const BATCH: u64 = 6;
const PARTIAL_BATCH: u64 = 7;
// Kinds of results only.
const REPEATED: u64 = 4;
const UNKNOWN: u64 = 5;

const COLUMN_KINDS: [ColumnKind; 3] =
    [ColumnKind::Plain, ColumnKind::DateTime, ColumnKind::Boolean];

/// Where an unfinished write continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ResumePoint {
    /// The byte offset in the script, or in the batch's next statement.
    pub(super) from: usize,
    pub(super) parameters_used: usize,
    pub(super) total_changes: i64,
}

type Results = Vec<(StatementResult, Nanoseconds)>;

/// Decoded progress.
#[derive(Debug, PartialEq)]
pub(super) enum Progress {
    Executed,
    Rows(RowBatch),
    Failed(Error),
    Batch(Results),
    Script(ResumePoint),
    /// With the counters of the last write in the next statement's text.
    PartialBatch(ResumePoint, Executed, Results),
}

/// The progress of a script or statement that has finished.
pub(super) fn executed(counts: Executed) -> Vec<u8> {
    begin(EXECUTED, counts)
}

/// The progress of a write whose rows are not kept.
pub(super) fn lost(counts: Executed) -> Vec<u8> {
    begin(LOST, counts)
}

/// The progress of a query that has finished.
pub(super) fn rows(counts: Executed, rows: &RowBatch) -> Vec<u8> {
    rows_within(counts, rows, ROWS_BYTES_MAX)
}

/// The progress of a procedure. Its output has a limit of its own, and is never lost.
pub(super) fn output(counts: Executed, output: &RowBatch) -> Vec<u8> {
    rows_within(counts, output, usize::MAX)
}

fn rows_within(counts: Executed, rows: &RowBatch, bytes_max: usize) -> Vec<u8> {
    let mut out = begin(ROWS, counts);
    let values = rows.rows.iter().flatten().map(ValueRef::from);
    match put_rows(&mut out, &rows.columns, &[], values, bytes_max) {
        Some(_) => out,
        None => lost(counts),
    }
}

/// The progress of a request whose failed statement has committed, as with `OR FAIL`.
pub(super) fn failed(counts: Executed, error: &Error) -> Vec<u8> {
    let mut out = begin(FAILED, counts);
    put_error(&mut out, error);
    out
}

/// The progress of a script with statements left.
pub(super) fn script(counts: Executed, point: ResumePoint) -> Vec<u8> {
    let mut out = begin(SCRIPT, counts);
    put_point(&mut out, point);
    out
}

/// The progress of a batch that has finished, as a database stores it for an idempotency key.
pub(super) fn response<'a>(results: impl IntoIterator<Item = &'a StatementResult>) -> Vec<u8> {
    let mut encoder = BatchEncoder {
        is_response: true,
        ..BatchEncoder::default()
    };
    results.into_iter().for_each(|result| encoder.add(result));
    encoder.append_to(begin(BATCH, Executed::default()))
}

/// Whether progress is that of a batch with statements left.
pub(super) fn is_partial(bytes: &[u8]) -> bool {
    take_kind(&mut split_user(bytes).1).is_some_and(|(kind, _)| kind == PARTIAL_BATCH)
}

/// Prepends the id of the write's user.
pub(super) fn of_user(user: Option<i64>, progress: Vec<u8>) -> Vec<u8> {
    let Some(user) = user.filter(|_| !progress.is_empty()) else {
        return progress;
    };
    let mut out = Vec::with_capacity(progress.len() + 4);
    put_kind(&mut out, LOST, 0);
    put_signed(&mut out, user);
    out.extend_from_slice(&progress);
    out
}

/// The reverse of [`of_user`].
pub(super) fn split_user(bytes: &[u8]) -> (Option<i64>, &[u8]) {
    let mut rest = bytes;
    match (take_kind(&mut rest), take_signed(&mut rest)) {
        (Some((LOST, 0)), Some(user)) if !rest.is_empty() => (Some(user), rest),
        _ => (None, bytes),
    }
}

/// Encodes the results of a batch incrementally, since each of its statements may commit.
#[derive(Clone, Default)]
pub(super) struct BatchEncoder {
    /// Whether it keeps more rows, and the rowid of each result with rows.
    is_response: bool,
    /// How many results it has seen.
    count: usize,
    bytes: Vec<u8>,
    rows_bytes: usize,
    rowid: i64,
    /// The changes and the rowid increase of the last result, if it had no rows.
    last: Option<(u64, i64)>,
    /// How many more results had the same. They are not in `bytes` yet.
    repeats: u64,
    /// How many results did not fit, and whether one of them was a failure.
    omitted: u64,
    omits_failure: bool,
}

impl BatchEncoder {
    /// The progress of a batch that has finished.
    pub(super) fn finished(&mut self, counts: Executed, results: &Results) -> Vec<u8> {
        if matches!(&results[..], [(StatementResult::Executed(only), _)] if *only == counts) {
            return begin(BATCH_OF_ONE, counts);
        }
        self.add_new(results);
        self.append_to(begin(BATCH, counts))
    }

    /// The progress of a batch that continues at the offset `from` of its current text.
    pub(super) fn partial(
        &mut self,
        counts: Executed,
        total_changes: i64,
        progress: &BatchProgress,
        from: usize,
    ) -> Vec<u8> {
        self.add_new(&progress.answers);
        let point = ResumePoint {
            from,
            parameters_used: progress.parameters_used,
            total_changes,
        };
        self.append_to(begin_partial(counts, point, progress.executed))
    }

    /// The progress of a batch that continues after its current text, if that has this result.
    pub(super) fn partial_after(
        &mut self,
        counts: Executed,
        total_changes: i64,
        progress: &BatchProgress,
        result: &StatementResult,
    ) -> Vec<u8> {
        self.add_new(&progress.answers);
        // The commit may still fail, which would change the result.
        let mut ahead = self.clone();
        ahead.add(result);
        let point = ResumePoint {
            from: 0,
            parameters_used: 0,
            total_changes,
        };
        ahead.append_to(begin_partial(counts, point, Executed::default()))
    }

    fn add_new(&mut self, results: &Results) {
        for (result, _) in &results[self.count..] {
            self.add(result);
        }
        self.count = results.len();
    }

    fn append_to(&self, mut out: Vec<u8>) -> Vec<u8> {
        out.extend_from_slice(&self.bytes);
        if self.repeats > 0 {
            put_kind(&mut out, REPEATED, self.repeats);
        }
        if self.omitted > 0 {
            let kind = if self.omits_failure { UNKNOWN } else { LOST };
            put_kind(&mut out, kind, self.omitted);
        }
        out
    }

    fn add(&mut self, result: &StatementResult) {
        let is_lost =
            matches!(result, StatementResult::Failed(error) if *error == Error::ResultLost);
        let rows_bytes_max = if self.is_response {
            RESPONSE_ROWS_BYTES_MAX
        } else {
            ROWS_BYTES_MAX
        };
        if self.bytes.len() >= rows_bytes_max + OTHER_RESULTS_BYTES_MAX {
            self.omitted += 1;
            self.omits_failure |= matches!(result, StatementResult::Failed(_)) && !is_lost;
            return;
        }
        let counts = match result {
            StatementResult::Executed(counts) => {
                let before = std::mem::replace(&mut self.rowid, counts.last_insert_rowid);
                Some((counts.changes, self.rowid.wrapping_sub(before)))
            }
            _ => None,
        };
        if counts.is_some() && counts == self.last {
            self.repeats += 1;
            return;
        }
        self.last = counts;
        let out = &mut self.bytes;
        if self.repeats > 0 {
            put_kind(out, REPEATED, std::mem::take(&mut self.repeats));
        }
        match (result, counts) {
            (_, Some((changes, step))) => {
                put_kind(out, EXECUTED, changes);
                put_signed(out, step);
            }
            (StatementResult::Rows(rows), _) => {
                let (start, bytes_max) = (out.len(), rows_bytes_max - self.rows_bytes);
                put_kind(out, ROWS, self.is_response.into());
                if self.is_response {
                    put_signed(out, rows.last_insert_rowid);
                }
                match put_rows(out, &rows.columns, &rows.declared, rows.values(), bytes_max) {
                    Some(bytes) => self.rows_bytes += bytes,
                    None => {
                        out.truncate(start);
                        put_kind(out, LOST, 1);
                    }
                }
            }
            (StatementResult::Failed(Error::OutcomeUnknown), _) => put_kind(out, UNKNOWN, 1),
            (StatementResult::Failed(error), _) if !is_lost => {
                put_kind(out, FAILED, 0);
                put_error(out, error);
            }
            _ => put_kind(out, LOST, 1),
        }
    }
}

/// Decodes progress, with the session's counters at that commit. Returns `None` if it is empty or
/// malformed, or has more than `results_max` results.
pub(super) fn decode(mut bytes: &[u8], results_max: usize) -> Option<(Executed, Progress)> {
    let from = &mut bytes;
    let (kind, changes) = take_kind(from)?;
    let counts = Executed {
        changes,
        last_insert_rowid: take_signed(from)?,
    };
    let progress = match kind {
        EXECUTED => Progress::Executed,
        ROWS => Progress::Rows(take_rows(from)?.unpack()),
        FAILED => Progress::Failed(take_error(from)?),
        LOST => Progress::Failed(Error::ResultLost),
        SCRIPT => Progress::Script(take_point(from)?),
        BATCH_OF_ONE => Progress::Batch(vec![(StatementResult::Executed(counts), 0)]),
        BATCH => {
            let mut results = take_results(from, results_max)?;
            if let Some((StatementResult::Rows(rows), _)) = results.last_mut()
                && rows.last_insert_rowid == 0
            {
                rows.last_insert_rowid = counts.last_insert_rowid;
            }
            Progress::Batch(results)
        }
        _ => {
            let point = take_point(from)?;
            let executed = Executed {
                changes: take_number(from)?,
                last_insert_rowid: take_signed(from)?,
            };
            Progress::PartialBatch(point, executed, take_results(from, results_max)?)
        }
    };
    from.is_empty().then_some((counts, progress))
}

fn take_results(from: &mut &[u8], results_max: usize) -> Option<Results> {
    let mut results = Vec::new();
    let (mut counts, mut step) = (Executed::default(), 0);
    while !from.is_empty() {
        let (kind, number) = take_kind(from)?;
        let (same, count) = match kind {
            EXECUTED => {
                (counts.changes, step) = (number, take_signed(from)?);
                (None, 1)
            }
            REPEATED => (None, number),
            ROWS => {
                let rowid = if number == 0 { 0 } else { take_signed(from)? };
                let mut rows = Box::new(take_rows(from)?);
                rows.last_insert_rowid = rowid;
                (Some(StatementResult::Rows(rows)), 1)
            }
            FAILED => (Some(StatementResult::Failed(take_error(from)?)), 1),
            LOST => (Some(StatementResult::Failed(Error::ResultLost)), number),
            UNKNOWN => (Some(StatementResult::Failed(Error::OutcomeUnknown)), number),
            _ => return None,
        };
        if count > (results_max - results.len()) as u64 {
            return None;
        }
        for _ in 0..count {
            let result = same.clone().unwrap_or_else(|| {
                counts.last_insert_rowid = counts.last_insert_rowid.wrapping_add(step);
                StatementResult::Executed(counts)
            });
            results.push((result, 0));
        }
    }
    Some(results)
}

fn begin(kind: u64, counts: Executed) -> Vec<u8> {
    let mut out = Vec::with_capacity(16);
    put_kind(&mut out, kind, counts.changes);
    put_signed(&mut out, counts.last_insert_rowid);
    out
}

fn begin_partial(counts: Executed, point: ResumePoint, within_text: Executed) -> Vec<u8> {
    let mut out = begin(PARTIAL_BATCH, counts);
    put_point(&mut out, point);
    put_number(&mut out, within_text.changes);
    put_signed(&mut out, within_text.last_insert_rowid);
    out
}

fn put_kind(out: &mut Vec<u8>, kind: u64, number: u64) {
    put_number(out, (number << KIND_BITS) | kind);
}

fn take_kind(from: &mut &[u8]) -> Option<(u64, u64)> {
    let both: u64 = take_number(from)?;
    Some((both % (1 << KIND_BITS), both >> KIND_BITS))
}

fn put_signed(out: &mut Vec<u8>, number: i64) {
    put_number(out, ((number << 1) ^ (number >> 63)).cast_unsigned());
}

fn take_signed(from: &mut &[u8]) -> Option<i64> {
    let zigzag: u64 = take_number(from)?;
    Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

/// Appends bytes after their length, which shares a number with `kind`.
fn put_bytes(out: &mut Vec<u8>, kind: u64, bytes: &[u8]) {
    put_kind(out, kind, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_text(from: &mut &[u8]) -> Option<(u64, String)> {
    let (kind, length) = take_kind(from)?;
    let bytes = from.split_off(..usize::try_from(length).ok()?)?;
    Some((kind, std::str::from_utf8(bytes).ok()?.to_owned()))
}

fn put_point(out: &mut Vec<u8>, point: ResumePoint) {
    put_number(out, point.from as u64);
    put_number(out, point.parameters_used as u64);
    put_signed(out, point.total_changes);
}

fn take_point(from: &mut &[u8]) -> Option<ResumePoint> {
    Some(ResumePoint {
        from: take_number(from)?,
        parameters_used: take_number(from)?,
        total_changes: take_signed(from)?,
    })
}

fn put_error(out: &mut Vec<u8>, error: &Error) {
    put_signed(out, error.code().into());
    let message = error.to_string();
    let message = shorten(&message, MESSAGE_CHARACTERS_MAX);
    let is_misuse = matches!(error, Error::Misuse { .. });
    put_bytes(out, is_misuse.into(), message.as_bytes());
}

fn take_error(from: &mut &[u8]) -> Option<Error> {
    let code = i32::try_from(take_signed(from)?).ok()?;
    match take_text(from)? {
        (0, message) => Some(Error::Sqlite { code, message }),
        (1, what) => Some(Error::misuse(code, what)),
        _ => None,
    }
}

const NULL: u64 = 0;
const INTEGER: u64 = 1;
const REAL: u64 = 2;
const TEXT: u64 = 3;
const BLOB: u64 = 4;
const END: u64 = 5;

/// Appends a result, and returns its length. Returns `None` if that would exceed `bytes_max`.
fn put_rows<'a>(
    out: &mut Vec<u8>,
    columns: &[Column],
    declared: &[String],
    values: impl Iterator<Item = ValueRef<'a>>,
    bytes_max: usize,
) -> Option<usize> {
    let start = out.len();
    let fits = |out: &Vec<u8>, more: usize| (out.len() - start + more <= bytes_max).then_some(());
    put_number(out, columns.len() as u64);
    for (index, column) in columns.iter().enumerate() {
        let kind = COLUMN_KINDS.iter().position(|kind| *kind == column.kind)?;
        let declared = declared.get(index).map_or("", String::as_str);
        let name = join_declared_type(column);
        fits(out, name.len() + declared.len())?;
        put_bytes(out, kind as u64, name.as_bytes());
        put_bytes(out, 0, declared.as_bytes());
    }
    for value in values {
        fits(out, PackedRows::bytes_of(value))?;
        match value {
            ValueRef::Null => put_kind(out, NULL, 0),
            ValueRef::Integer(value) => {
                put_kind(out, INTEGER, 0);
                put_signed(out, value);
            }
            ValueRef::Real(value) => put_bytes(out, REAL, &value.to_le_bytes()),
            ValueRef::Text(text) => put_bytes(out, TEXT, text),
            ValueRef::Blob(blob) => put_bytes(out, BLOB, blob),
        }
    }
    put_kind(out, END, 0);
    fits(out, 0).map(|()| out.len() - start)
}

fn take_rows(from: &mut &[u8]) -> Option<PackedRows> {
    let (mut columns, mut declared) = (Vec::new(), Vec::new());
    for _ in 0..take_number::<u16>(from)? {
        let (kind, name) = take_text(from)?;
        let kind = *COLUMN_KINDS.get(kind as usize)?;
        columns.push(Column {
            name,
            kind,
            declared_type: None,
        });
        declared.push(take_text(from)?.1);
    }
    let width = columns.len();
    let mut rows = PackedRows::new(columns.into(), declared);
    let mut column = 0;
    loop {
        let (kind, length) = take_kind(from)?;
        let bytes = from.split_off(..usize::try_from(length).ok()?)?;
        let value = match kind {
            NULL => ValueRef::Null,
            INTEGER => ValueRef::Integer(take_signed(from)?),
            REAL => ValueRef::Real(f64::from_le_bytes(bytes.try_into().ok()?)),
            TEXT => ValueRef::Text(bytes),
            BLOB => ValueRef::Blob(bytes),
            END if column == 0 => return Some(rows),
            _ => return None,
        };
        rows.push(column, value);
        column = (column + 1).checked_rem(width)?;
    }
}

/// Decodes arbitrary bytes as progress.
#[cfg(any(feature = "fuzzing", test))]
pub fn fuzz(bytes: &[u8]) {
    if let Some((counts, Progress::Batch(results))) = decode(split_user(bytes).1, 1_000) {
        let encoded = BatchEncoder::default().finished(counts, &results);
        let again = decode(&encoded, 1_000);
        assert!(matches!(again, Some((_, Progress::Batch(all))) if all.len() == results.len()));
    }
}

#[cfg(test)]
mod tests;
