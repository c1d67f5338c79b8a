//! Replicates transactions that are too large for memory.
//!
//! Such a transaction has written its pages to a file on the leader, and waits before its commit,
//! holding the write lock. The pages enter the log in chunks. When all are committed, the
//! transaction commits normally, and its entry makes them take effect. If it fails before that, an
//! entry discards the chunks. See `docs/internals/large-transactions.md`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use ringlite_raft::{EntryKind, FormatLevel, LogIndex};
use ringlite_vfs::{Page, PageNumber, Refusal, Verdict};

use crate::batch::PIECES_IN_PART;
use crate::payload::{DatabaseChange, encode_ahead, encode_discard};
use crate::speculation::LargeStep;
use crate::{DatabaseEffect, DatabaseId, Effect, Offer, Replica};

/// The format level from which on all members keep pieces on their disks, and can discard them.
const LARGE_LEVEL: FormatLevel = FormatLevel(3);

/// For so long after a commit of another transaction pieces are half as large, and go one at a
/// time: the next commit waits for what is before it in the log.
const GIVES_WAY_TICKS: u64 = 100;

#[derive(Debug)]
struct Sending {
    offer: Offer,
    page_bytes: usize,
    /// How many of its frames were asked for, and whether the answer is still to come.
    asked_frames: usize,
    is_reading: bool,
    /// What was read and is in no entry yet.
    read: VecDeque<(PageNumber, Page)>,
    /// The entry of its newest piece.
    last: Option<LogIndex>,
    /// Whether it was told to commit.
    is_sent: bool,
}

impl Sending {
    /// The frames to be read next, so that about `bytes` are at hand.
    fn next_frames(&mut self, bytes: usize) -> Option<Range<usize>> {
        let frames = bytes.div_ceil(self.page_bytes);
        let next = self.asked_frames..self.offer.frames.min(self.asked_frames + frames);
        if self.is_reading || self.read.len() >= frames || next.is_empty() {
            return None;
        }
        (self.asked_frames, self.is_reading) = (next.end, true);
        Some(next)
    }

    /// About so many bytes of what was read, with the last image of each page.
    fn next_piece(&mut self, bytes: usize) -> DatabaseChange {
        let frames = bytes.div_ceil(self.page_bytes).min(self.read.len());
        let mut pages = BTreeMap::new();
        pages.extend(self.read.drain(..frames));
        DatabaseChange {
            database: self.offer.database,
            page_count: self.offer.page_count,
            pages: pages.into_iter().collect(),
        }
    }

    fn is_in_log(&self) -> bool {
        self.asked_frames == self.offer.frames && !self.is_reading && self.read.is_empty()
    }
}

/// The large transactions of this leadership.
#[derive(Debug, Default)]
pub(crate) struct Large {
    sending: BTreeMap<DatabaseId, Sending>,
    /// Databases with pieces in the log that are void, which no entry says yet. It has to before
    /// any other one changes them.
    void: Vec<DatabaseId>,
    /// Pieces give way until this tick.
    gives_way_until: u64,
}

impl Large {
    /// Whether there is none.
    pub(crate) fn is_empty(&self) -> bool {
        self.sending.is_empty() && self.void.is_empty()
    }

    /// An entry ends a transaction of a database, and so makes all pieces count that are before it.
    pub(crate) fn assert_no_pieces(&self, database: DatabaseId) {
        let sending = self.sending.get(&database);
        assert!(
            sending.is_none_or(|sending| sending.last.is_none()),
            "pieces of a transaction that has not committed are before the end of another one"
        );
    }

    /// The transaction of a database will not commit, or not with what was sent.
    fn give_up(&mut self, database: DatabaseId) {
        let given_up = self.sending.remove(&database);
        if given_up.is_some_and(|sending| sending.last.is_some()) && !mutation!(VoidPiecesStay) {
            self.void.push(database);
        }
    }

    /// Something has committed in a database: the large transaction, or another one after its
    /// failure.
    pub(crate) fn captured(&mut self, database: DatabaseId, follows_sent: bool, now: u64) {
        if !follows_sent {
            self.gives_way_until = now + GIVES_WAY_TICKS;
            return self.give_up(database);
        }
        let sent = self.sending.remove(&database);
        assert!(
            sent.is_some_and(|sending| sending.is_sent),
            "a transaction has committed whose pages are not in the log"
        );
    }
}

impl Replica {
    /// A large transaction waits before its commit. All that was committed before it is captured.
    pub(crate) fn offered(&mut self, offer: Offer) {
        let database = offer.database;
        self.databases.large.give_up(database);
        let Some(state) = self.databases.catalogue.get(database) else {
            return self.judge(database, Verdict::Refused(Refusal::Stopped));
        };
        let page_bytes = state.page_size.as_usize();
        let bytes = offer.frames as u64 * page_bytes as u64;
        let growth =
            (u64::from(offer.page_count) * page_bytes as u64).saturating_sub(state.bytes());
        if self.format_level() < LARGE_LEVEL {
            let reason = "the transaction changes more than a transaction may until all members \
                          have a version with format level 3, and was rolled back: make it \
                          smaller, or finish the upgrade";
            return self.stop_sending(database, reason.into());
        }
        if let Err(reason) = self.check_room_for_large(bytes, growth) {
            return self.stop_sending(database, reason);
        }
        let sending = Sending {
            offer,
            page_bytes,
            asked_frames: 0,
            is_reading: false,
            read: VecDeque::new(),
            last: None,
            is_sent: false,
        };
        self.databases.large.sending.insert(database, sending);
    }

    /// Frames of an offer were read, or could not be.
    pub(crate) fn frames_read(
        &mut self,
        offer: Offer,
        pages: Result<Vec<(PageNumber, Page)>, String>,
    ) {
        let sending = self.databases.large.sending.get_mut(&offer.database);
        let Some(sending) = sending.filter(|sending| sending.offer.serial == offer.serial) else {
            return;
        };
        match pages {
            Ok(pages) => {
                sending.is_reading = false;
                sending.read.extend(pages);
            }
            Err(reason) => self.stop_sending(offer.database, reason),
        }
    }

    /// How many bytes of a database's large transaction are on their way into the log, or there.
    pub fn bytes_sent(&self, database: DatabaseId) -> Option<u64> {
        let sending = self.databases.large.sending.get(&database)?;
        let frames = sending.asked_frames - sending.read.len();
        Some(frames as u64 * sending.page_bytes as u64)
    }

    /// At the end of a turn: each large transaction gets on as far as it may.
    pub(crate) fn drive_large(&mut self) {
        if self.databases.large.is_empty() {
            return;
        }
        // They take turns.
        let sending = self.databases.large.sending.values();
        let mut offers: Vec<_> = sending.map(|at| (at.last, at.offer)).collect();
        offers.sort_by_key(|(last, _)| *last);
        for (_, offer) in offers {
            match self.clients.is_away(offer.session) {
                true => self.drive_sending(offer),
                false => self.databases.large.give_up(offer.database),
            }
        }
        if self.takes_proposals() {
            self.propose_void();
        }
    }

    fn drive_sending(&mut self, offer: Offer) {
        let (database, part_bytes) = (offer.database, self.config.part_bytes);
        let has_room = self.check_room_for_large(0, 0);
        // What it has committed before comes first: its entry would else make the pieces count.
        let is_next = !self.speculation.batch().changes(database) || mutation!(PiecesOvertake);
        let piece_bytes = part_bytes / PIECES_IN_PART;
        let (has_place, piece_bytes) = match self.now < self.databases.large.gives_way_until {
            true => (self.speculation.pieces() == 0, piece_bytes / 2),
            false => (self.speculation.takes_piece(), piece_bytes),
        };
        let may_propose = is_next && has_place && self.takes_proposals();
        let Some(sending) = self.databases.large.sending.get_mut(&database) else {
            return;
        };
        if sending.is_sent {
            return;
        }
        if let Err(reason) = has_room {
            return self.stop_sending(database, reason);
        }
        if sending.is_in_log() && sending.last <= Some(self.applied) {
            sending.is_sent = true;
            return self.judge(database, Verdict::Sent);
        }
        let piece =
            (may_propose && !sending.read.is_empty()).then(|| sending.next_piece(piece_bytes));
        if let Some(frames) = sending.next_frames(part_bytes) {
            self.effects.push_back(Effect::ReadFrames { offer, frames });
        }
        if let Some(piece) = piece {
            self.propose_void();
            let index = self.propose_step(encode_ahead(&[piece]), LargeStep::Sent(database));
            let sending = self.databases.large.sending.entry(database);
            sending.and_modify(|sending| sending.last = Some(index));
        }
    }

    /// Says in the log which pieces are void. To be called before anything else of their databases
    /// is proposed.
    pub(crate) fn propose_void(&mut self) {
        for database in std::mem::take(&mut self.databases.large.void) {
            self.propose_step(encode_discard(database), LargeStep::Over(database));
        }
    }

    fn propose_step(&mut self, payload: bytes::Bytes, step: LargeStep) -> LogIndex {
        let Ok(index) = self.raft.propose(EntryKind::Data, payload) else {
            unreachable!("a leader takes proposals");
        };
        self.speculation.step_proposed(index, step);
        index
    }

    /// A transaction cannot be sent ahead. If it is too large to commit as a small one does, its
    /// client hears the reason.
    fn stop_sending(&mut self, database: DatabaseId, reason: String) {
        self.databases.large.give_up(database);
        self.judge(database, Verdict::Whole(Refusal::Because(reason)));
    }

    fn judge(&mut self, database: DatabaseId, verdict: Verdict) {
        self.effects
            .push_back(DatabaseEffect::Judge { database, verdict }.into());
    }
}
