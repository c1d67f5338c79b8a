//! Replicates transactions that are too large for memory.
//!
//! Such a transaction has written its pages to a file on the leader, and waits before its commit,
//! holding the write lock. The pages enter the log in chunks. When all are committed, the
//! transaction commits normally, and its entry makes them take effect. If it fails before that, an
//! entry discards the chunks. See `docs/internals/large-transactions.md`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use ringlite_entries::payload::{DatabaseChange, encode_ahead, encode_discard};
use ringlite_raft::{EntryKind, LogIndex};
use ringlite_types::{DatabaseId, SessionId};
use ringlite_vfs::{Page, PageNumber, Refusal, Verdict};

use super::Catalogue;
use crate::batch::CHUNKS_IN_PART;
use crate::context::Context;
use crate::speculation::{LargeStep, Speculation};
use crate::{DatabaseEffect, Effect, Offer};

/// For this long after another transaction's commit, chunks are half as large and sent one at a
/// time, because the next commit has to wait for the entries before it.
const THROTTLE_TICKS: u64 = 100;

#[derive(Debug)]
struct Sending {
    offer: Offer,
    page_bytes: usize,
    /// How many of its frames were requested, and whether a read is pending.
    requested_frames: usize,
    is_reading: bool,
    /// The frames that were read and are in no entry yet.
    read: VecDeque<(PageNumber, Page)>,
    /// The entry of its newest chunk.
    last: Option<LogIndex>,
    /// Whether it was allowed to commit.
    is_sent: bool,
}

impl Sending {
    /// The frames to read next, so that about `bytes` are buffered.
    fn next_frames(&mut self, bytes: usize) -> Option<Range<usize>> {
        let frames = bytes.div_ceil(self.page_bytes);
        let next = self.requested_frames..self.offer.frames.min(self.requested_frames + frames);
        if self.is_reading || self.read.len() >= frames || next.is_empty() {
            return None;
        }
        (self.requested_frames, self.is_reading) = (next.end, true);
        Some(next)
    }

    /// Takes about `bytes` of the buffered frames, with the last image of each page.
    fn next_chunk(&mut self, bytes: usize) -> DatabaseChange {
        let frames = bytes.div_ceil(self.page_bytes).min(self.read.len());
        let mut pages = BTreeMap::new();
        pages.extend(self.read.drain(..frames));
        DatabaseChange {
            database: self.offer.database,
            page_count: self.offer.page_count,
            pages: pages.into_iter().collect(),
            patches: Vec::new(),
            digests: None,
        }
    }

    fn is_in_log(&self) -> bool {
        self.requested_frames == self.offer.frames && !self.is_reading && self.read.is_empty()
    }
}

/// This leader's large transactions.
#[derive(Debug, Default)]
pub(crate) struct Large {
    sending: BTreeMap<DatabaseId, Sending>,
    /// Databases whose chunks in the log are obsolete. An entry must discard them before any other
    /// entry changes that database.
    discarded: Vec<DatabaseId>,
    /// Chunks are throttled until this tick.
    throttled_until: u64,
}

impl Large {
    /// Whether no transaction is being sent, and no chunks have to be discarded.
    pub(crate) fn is_empty(&self) -> bool {
        self.sending.is_empty() && self.discarded.is_empty()
    }

    /// Checks that a database has no chunks in the log, since an entry that ends a transaction
    /// makes all earlier chunks take effect.
    pub(crate) fn assert_no_chunks(&self, database: DatabaseId) {
        let sending = self.sending.get(&database);
        assert!(
            sending.is_none_or(|sending| sending.last.is_none()),
            "chunks of an uncommitted transaction precede the end of another one"
        );
    }

    /// Forgets the large transaction of a database, which will not commit with the chunks that were
    /// sent.
    fn give_up(&mut self, database: DatabaseId) {
        let given_up = self.sending.remove(&database);
        if given_up.is_some_and(|sending| sending.last.is_some()) && !mutation!(VoidPiecesStay) {
            self.discarded.push(database);
        }
    }

    /// Records a commit in a database: of the large transaction, or of another one after its
    /// failure.
    pub(crate) fn captured(&mut self, database: DatabaseId, follows_sent: bool, now: u64) {
        if !follows_sent {
            self.throttled_until = now + THROTTLE_TICKS;
            return self.give_up(database);
        }
        let sent = self.sending.remove(&database);
        assert!(
            sent.is_some_and(|sending| sending.is_sent),
            "a transaction has committed whose pages are not in the log"
        );
    }

    /// Handles a large transaction that waits before its commit. All earlier commits are captured.
    pub(crate) fn offered(&mut self, context: &mut Context, catalogue: &Catalogue, offer: Offer) {
        let database = offer.database;
        self.give_up(database);
        let Some(state) = catalogue.get(database) else {
            return judge(context, database, Verdict::Refused(Refusal::Stopped));
        };
        let page_bytes = state.page_size.as_usize();
        let bytes = offer.frames as u64 * page_bytes as u64;
        let growth =
            (u64::from(offer.page_count) * page_bytes as u64).saturating_sub(state.bytes());
        if let Err(reason) = context.check_space_for_large(bytes, growth) {
            return self.stop_sending(context, database, reason);
        }
        let sending = Sending {
            offer,
            page_bytes,
            requested_frames: 0,
            is_reading: false,
            read: VecDeque::new(),
            last: None,
            is_sent: false,
        };
        self.sending.insert(database, sending);
    }

    /// Handles the result of reading frames of an offer.
    pub(crate) fn frames_read(
        &mut self,
        context: &mut Context,
        offer: Offer,
        pages: Result<Vec<(PageNumber, Page)>, String>,
    ) {
        let sending = self.sending.get_mut(&offer.database);
        let Some(sending) = sending.filter(|sending| sending.offer.serial == offer.serial) else {
            return;
        };
        match pages {
            Ok(pages) => {
                sending.is_reading = false;
                sending.read.extend(pages);
            }
            Err(reason) => self.stop_sending(context, offer.database, reason),
        }
    }

    pub(crate) fn bytes_sent(&self, database: DatabaseId) -> Option<u64> {
        let sending = self.sending.get(&database)?;
        let frames = sending.requested_frames - sending.read.len();
        Some(frames as u64 * sending.page_bytes as u64)
    }

    /// Advances each large transaction as far as possible, at the end of an iteration.
    pub(crate) fn drive_large(
        &mut self,
        context: &mut Context,
        speculation: &mut Speculation,
        has_long_run: impl Fn(SessionId) -> bool,
    ) {
        if self.is_empty() {
            return;
        }
        // Round-robin: the one with the oldest chunk goes first.
        let sending = self.sending.values();
        let mut offers: Vec<_> = sending.map(|at| (at.last, at.offer)).collect();
        offers.sort_by_key(|(last, _)| *last);
        for (_, offer) in offers {
            if has_long_run(offer.session) {
                self.drive_sending(context, speculation, offer);
            } else {
                self.give_up(offer.database);
            }
        }
        if context.takes_proposals() {
            self.propose_discards(context, speculation);
        }
    }

    fn drive_sending(
        &mut self,
        context: &mut Context,
        speculation: &mut Speculation,
        offer: Offer,
    ) {
        let (database, part_bytes) = (offer.database, context.config.part_bytes);
        let space = context.check_space_for_large(0, 0);
        // Earlier commits of the database go first, or their entry would make the chunks take
        // effect.
        let is_next = !speculation.batch().changes(database) || mutation!(PiecesOvertake);
        let chunk_bytes = part_bytes / CHUNKS_IN_PART;
        let (has_place, chunk_bytes) = if context.now < self.throttled_until {
            (speculation.chunks() == 0, chunk_bytes / 2)
        } else {
            (speculation.takes_chunk(), chunk_bytes)
        };
        let may_propose = is_next && has_place && context.takes_proposals();
        let Some(sending) = self.sending.get_mut(&database) else {
            return;
        };
        if sending.is_sent {
            return;
        }
        if let Err(reason) = space {
            return self.stop_sending(context, database, reason);
        }
        if sending.is_in_log() && sending.last <= Some(context.applied) {
            sending.is_sent = true;
            return judge(context, database, Verdict::Sent);
        }
        let chunk =
            (may_propose && !sending.read.is_empty()).then(|| sending.next_chunk(chunk_bytes));
        if let Some(frames) = sending.next_frames(part_bytes) {
            context
                .effects
                .push_back(Effect::ReadFrames { offer, frames });
        }
        if let Some(chunk) = chunk {
            self.propose_discards(context, speculation);
            let index = propose_step(
                context,
                speculation,
                encode_ahead(&[chunk]),
                LargeStep::Sent(database),
            );
            let sending = self.sending.entry(database);
            sending.and_modify(|sending| sending.last = Some(index));
        }
    }

    /// Proposes the entries that discard obsolete chunks. Call it before proposing anything else
    /// for their databases.
    pub(crate) fn propose_discards(
        &mut self,
        context: &mut Context,
        speculation: &mut Speculation,
    ) {
        for database in std::mem::take(&mut self.discarded) {
            propose_step(
                context,
                speculation,
                encode_discard(database),
                LargeStep::Over(database),
            );
        }
    }

    /// Stops sending a transaction in chunks. If it is too large to commit normally, its client
    /// gets `reason`.
    fn stop_sending(&mut self, context: &mut Context, database: DatabaseId, reason: String) {
        self.give_up(database);
        judge(context, database, Verdict::Whole(Refusal::Because(reason)));
    }
}

fn propose_step(
    context: &mut Context,
    speculation: &mut Speculation,
    payload: bytes::Bytes,
    step: LargeStep,
) -> LogIndex {
    let Ok(index) = context.raft.propose(EntryKind::Data, payload) else {
        unreachable!("a leader accepts proposals");
    };
    speculation.step_proposed(index, step);
    index
}

fn judge(context: &mut Context, database: DatabaseId, verdict: Verdict) {
    context
        .effects
        .push_back(DatabaseEffect::Judge { database, verdict }.into());
}
