//! Gives the mirror a new position where the stream does not lead to it: at the first start, after
//! a restore, and after changes have expired. The receiver gets the differences as one transaction.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant, SystemTime};

use ringlite_changes::ChangeCursor;
use ringlite_router::{ChangeStart, StreamProgress};

use super::super::failure::{Failure, Result};
use super::super::health::Activity;
use super::super::mirror::{Comparison, Gap, State};
use super::super::outbox::Header;
use super::super::report::{Loss, is_position_current};
use super::super::term::Term;
use super::{Batches, Delivery, cursor_of, identity_of};

/// A copy reads all captured tables, so one that has failed is not retried soon.
const COPY_RETRY_INTERVAL: Duration = Duration::from_secs(60);

impl Delivery<'_> {
    /// `old` is the mirror's state, which is of another period or has expired. Returns whether
    /// there is a new one.
    pub(super) fn resynchronise(
        &mut self,
        old: Option<&State>,
        progress: &StreamProgress,
    ) -> Result<bool> {
        let term = self.term;
        let same = old.filter(|old| old.period == term.period);
        let is_current = is_position_current(progress).unwrap_or(old.is_none() || same.is_some());
        let is_ahead = |it: ChangeCursor| same.is_none_or(|old| old.cursor.batch < it.batch);
        let is_handled = is_current && progress.delivered.is_some_and(is_ahead);
        if !(term.is_leader || is_handled) {
            return Ok(false);
        }
        let stored = progress.delivered.map(|it| Batches::after(term, it));
        let stored = stored.transpose()?.flatten();
        let has_position = stored.is_some();
        let mut batches = match stored {
            Some(batches) => batches,
            None if term.is_leader => Batches::open(term, ChangeStart::Oldest)?,
            None => return Ok(false),
        };
        let mut state = State {
            database: term.database.into(),
            period: term.period,
            cursor: batches.reader.cursor().ok_or(Failure::Interrupted)?,
            gap: None,
        };
        let mut gap = Gap::default();
        if !(is_handled && has_position) {
            let loss = match old {
                None if progress.delivered.is_none() => None,
                None if !is_current => Some(Loss::Restored),
                Some(old) if !is_current && old.period.database != progress.database => {
                    (!self.history.has_delivered).then_some(Loss::Restored)
                }
                Some(_) if !is_current => Some(Loss::CaptureOff),
                _ => Some(Loss::Expired),
            };
            self.skip(&mut state.cursor, &mut batches, loss, progress)?;
            if let Some(loss) = loss {
                let known = progress
                    .delivered
                    .into_iter()
                    .chain(same.map(|it| it.cursor));
                let start = known
                    .map(|it| it.batch)
                    .max()
                    .filter(|_| loss == Loss::Expired);
                let lost = start.map_or(0..0, |start| start..state.cursor.batch);
                term.health.lose_gap(loss, term.period, lost);
                term.store(None)?;
            }
            gap.is_shared = old.is_some();
            gap.is_initial = old.is_none() && progress.delivered.is_none();
        }
        state.gap = Some(gap);
        self.close_gap(state, batches).map(|()| true)
    }

    /// Moves the cursor past the transactions that are not to be sent one by one.
    fn skip(
        &mut self,
        cursor: &mut ChangeCursor,
        batches: &mut Batches,
        loss: Option<Loss>,
        progress: &StreamProgress,
    ) -> Result<()> {
        // Under load, the oldest changes expire again while the differences are being sent.
        let is_repeated =
            loss == Some(Loss::Expired) && std::mem::replace(&mut self.history.has_expired, true);
        let end = if is_repeated {
            progress.expired.midpoint(progress.last)
        } else {
            0
        };
        let mut is_whole = true;
        while let Some(next) = batches.peek(Instant::now())? {
            // A restored file has an outdated position. The receiver would drop what it has seen.
            if is_whole && cursor.batch >= end && !self.mirror.was_delivered(identity_of(next))? {
                break;
            }
            (*cursor, is_whole) = (cursor_of(next), next.is_last);
            batches.ready.pop_front();
        }
        is_whole.then_some(()).ok_or(Failure::Interrupted)
    }

    /// Compares the mirror with the database. `batches` are those after the state's cursor.
    pub(super) fn close_gap(&mut self, mut state: State, mut batches: Batches) -> Result<()> {
        let (term, mut gap) = (self.term, state.gap.unwrap_or_default());
        let is_sent = gap.is_shared && term.is_leader;
        let is_new = (self.mirror.state()?).is_none_or(|old| old.cursor != state.cursor);
        self.mirror.begin()?;
        if !is_sent {
            self.mirror.clear()?;
        }
        let mut comparison = Comparison::new(self.mirror)?;
        match collect(term, &mut comparison, state.cursor.batch, &mut batches) {
            Ok(end) => {
                let header = correction_header(state.cursor.batch);
                let cursor = header.first_cursor.clone();
                self.outbox.begin(header)?;
                let outbox = &mut self.outbox;
                let is_complete = if is_sent {
                    comparison.finish(Some(&mut |event| outbox.push(event)))?
                } else {
                    comparison.finish(None)?
                };
                self.outbox.end(cursor);
                self.outbox.flush()?;
                gap.until = end;
                state.gap = (!is_complete).then_some(gap);
                term.health.succeed(Activity::Copying);
            }
            Err(failure) if failure.is_transient() || failure.is_corrupt_mirror() => {
                return Err(failure);
            }
            // Row changes can be delivered without the mirror's rows.
            Err(failure) => {
                let error = format!("cannot mirror the captured tables: {failure}");
                term.health.fail(Activity::Copying, &error);
                self.history.copy_at = Some(Instant::now() + COPY_RETRY_INTERVAL);
                self.mirror.begin()?;
                if is_new && !gap.is_shared {
                    self.mirror.clear()?;
                }
            }
        }
        self.mirror.commit(&state)
    }
}

/// Reads a copy, and the changes from `position` up to it. Returns the last batch of those.
fn collect(
    term: &Term<'_>,
    comparison: &mut Comparison<'_>,
    mut position: u64,
    batches: &mut Batches,
) -> Result<u64> {
    let mut copy = Batches::open(term, ChangeStart::Copy)?;
    let end = term.progress()?.last;
    while position < end {
        let batch = batches.next_committed()?;
        (batch.changes.iter()).try_for_each(|change| comparison.undo(change))?;
        position = cursor_of(&batch).batch;
    }
    loop {
        let batch = copy.next_committed()?;
        (batch.changes.iter()).try_for_each(|change| comparison.add(change))?;
        if batch.is_last {
            return term.progress().map(|_| end);
        }
    }
}

/// The differences depend on the mirror, so each attempt has a cursor that no receiver has seen.
fn correction_header(batch: u64) -> Header {
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    // The keys of the hasher come from the operating system.
    let random = RandomState::new().hash_one(());
    Header {
        index: batch,
        time_ms: time.unwrap_or_default().as_millis() as u64,
        first_cursor: format!("{random:016x}-{batch}"),
    }
}
