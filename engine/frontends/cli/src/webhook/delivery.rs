//! Moves the mirror along the stream: the leader sends the events, and the other nodes follow the
//! position that it stores.

mod resynchronisation;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ringlite_changes::{ChangeBatch, ChangeCursor};
use ringlite_router::{ChangeReader, ChangeStart, StreamProgress, poll_until};
use ringlite_types::{Error, ErrorKind};

use super::failure::{Failure, Result};
use super::health::Activity;
use super::mirror::{Gap, Mirror, State};
use super::outbox::{Header, Outbox};
use super::report::{Loss, is_position_current};
use super::term::Term;

/// The transactions in one request, as in rqlite.
const COMMITS_MAX: usize = 10;
/// How often the position is stored. A failover repeats what was delivered since.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 64 << 10;
/// The transactions that a follower applies in one transaction of its mirror.
const FOLLOWED_COMMITS_MAX: usize = 256;

/// What a node remembers from one [`Delivery`] to the next.
#[derive(Default)]
pub(super) struct History {
    /// Whether this node was the last one to deliver, so that its mirror lacks nothing.
    pub(super) has_delivered: bool,
    /// Whether changes have expired since the delivery last caught up.
    has_expired: bool,
    /// When to try again after a copy has failed.
    copy_at: Option<Instant>,
}

pub(super) struct Delivery<'a> {
    pub(super) term: &'a Term<'a>,
    pub(super) mirror: &'a mut Mirror,
    pub(super) outbox: Outbox<'a>,
    pub(super) history: &'a mut History,
}

/// The batches after a position.
struct Batches {
    reader: ChangeReader,
    ready: VecDeque<ChangeBatch>,
}

impl Delivery<'_> {
    /// Takes the next step. Returns whether there may be another one without waiting.
    pub(super) fn advance(&mut self, progress: &StreamProgress) -> Result<bool> {
        let term = self.term;
        let state = self.mirror.state()?;
        let state = match state.filter(|state| state.database == term.database) {
            Some(state) if state.period == term.period => state,
            other => return self.resynchronise(other.as_ref(), progress),
        };
        let stored = progress
            .delivered
            .filter(|_| is_position_current(progress) != Some(false));
        let stored = stored.map_or(0, |cursor| cursor.batch);
        let is_behind = state.cursor.batch < stored;
        if !(term.is_leader || is_behind || self.can_close_gap(&state)) {
            return Ok(false);
        }
        match Batches::after(term, state.cursor)? {
            None => return self.resynchronise(Some(&state), progress),
            Some(batches) if is_behind => self.follow(state, batches, stored)?,
            Some(batches) if self.can_close_gap(&state) => self.close_gap(state, batches)?,
            Some(batches) => self.deliver(state, batches)?,
        }
        Ok(true)
    }

    fn can_close_gap(&self, state: &State) -> bool {
        let is_due = self.history.copy_at.is_none_or(|at| Instant::now() >= at);
        is_due && state.gap.is_some_and(|gap| gap.until <= state.cursor.batch)
    }

    /// Applies what another leader has delivered.
    fn follow(&mut self, mut state: State, mut batches: Batches, end: u64) -> Result<()> {
        self.history.has_delivered = false;
        self.mirror.begin()?;
        let mut commits = 0;
        while state.cursor.batch < end && commits < FOLLOWED_COMMITS_MAX {
            loop {
                let batch = batches.next_committed()?;
                for change in &batch.changes {
                    self.mirror.apply(change, &mut |_| Ok(()))?;
                }
                if batch.is_last {
                    state.cursor = cursor_of(&batch);
                    self.mirror.note_delivered(identity_of(&batch))?;
                    break;
                }
            }
            commits += 1;
        }
        self.mirror.commit(&state)
    }

    /// Runs until the leadership ends, or the mirror needs attention.
    fn deliver(&mut self, mut state: State, mut batches: Batches) -> Result<()> {
        let (term, mut store_at) = (self.term, Instant::now());
        self.history.has_delivered = true;
        while !self.can_close_gap(&state) {
            term.check_leadership()?;
            term.health.succeed(Activity::Reading);
            term.health.set_delivered(term.period, state.cursor.batch);
            if Instant::now() >= store_at {
                term.store(Some(state.cursor))?;
                store_at = Instant::now() + STORE_INTERVAL;
            }
            let (mut next, mut commits) = (batches.next(store_at)?, 0);
            if next.is_some() {
                self.mirror.begin()?;
            }
            while let Some(first) = next.take() {
                self.add_commit(&mut state, first, &mut batches)?;
                commits += 1;
                if commits < COMMITS_MAX {
                    next = batches.next(Instant::now())?;
                }
            }
            if commits > 0 {
                self.outbox.flush()?;
                self.mirror.commit(&state)?;
            }
            self.history.has_expired &= commits == COMMITS_MAX;
        }
        Ok(())
    }

    fn add_commit(
        &mut self,
        state: &mut State,
        mut batch: ChangeBatch,
        batches: &mut Batches,
    ) -> Result<()> {
        self.outbox.begin(Header {
            index: batch.transaction,
            time_ms: batch.time_ms(),
            first_cursor: identity_of(&batch).to_string(),
        })?;
        loop {
            for change in &batch.changes {
                let needs_rows = self
                    .mirror
                    .apply(change, &mut |event| self.outbox.push(event))?;
                if let Some(gap) = state.gap.as_mut().filter(|_| needs_rows) {
                    self.share(gap);
                }
            }
            if batch.is_last {
                break;
            }
            batch = batches.next_committed()?;
        }
        state.cursor = cursor_of(&batch);
        self.outbox.end(identity_of(&batch).to_string());
        self.mirror.note_delivered(identity_of(&batch))
    }

    /// Events were derived from an incomplete mirror, so the receiver is incomplete too.
    fn share(&self, gap: &mut Gap) {
        if !std::mem::replace(&mut gap.is_shared, true) && !gap.is_initial {
            self.term.lose(Loss::NotMirrored);
        }
    }
}

impl Batches {
    fn open(term: &Term<'_>, start: ChangeStart) -> std::result::Result<Self, Error> {
        let (reader, ready) = (term.open(start)?, VecDeque::new());
        Ok(Self { reader, ready })
    }

    /// Returns `None` if the cursor has expired.
    fn after(term: &Term<'_>, cursor: ChangeCursor) -> Result<Option<Self>> {
        match Self::open(term, ChangeStart::After(cursor)) {
            Err(error) if error.kind() == ErrorKind::CursorExpired => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }

    fn peek(&mut self, deadline: Instant) -> Result<Option<&ChangeBatch>> {
        if self.ready.is_empty() {
            let batches = poll_until(deadline, || self.reader.poll(READ_BYTES))?;
            self.ready.extend(batches.into_iter().flatten());
        }
        Ok(self.ready.front())
    }

    fn next(&mut self, deadline: Instant) -> Result<Option<ChangeBatch>> {
        self.peek(deadline)?;
        Ok(self.ready.pop_front())
    }

    /// A committed batch is missing only while a former leader rolls back.
    fn next_committed(&mut self) -> Result<ChangeBatch> {
        self.next(Instant::now())?.ok_or(Failure::Interrupted)
    }
}

fn cursor_of(batch: &ChangeBatch) -> ChangeCursor {
    batch.cursor.expect("only a copy has batches without one")
}

/// The cursor that the receiver gets. Unlike the position, it stays the same after a restore.
fn identity_of(batch: &ChangeBatch) -> ChangeCursor {
    batch.original_cursor.unwrap_or_else(|| cursor_of(batch))
}
