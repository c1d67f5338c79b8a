//! The follower's side: it expands deltas in the order of their arrival, and asks for whole pages
//! when that fails or is slower.

use std::collections::VecDeque;

use bytes::Bytes;
use ringlite_raft::{Entry, EntryId, LogIndex, NodeId, Term};

use super::unapplied::Unapplied;
use super::{BasePage, Bases, Delta, DeltaAppend, DeltaMessage, Reader, entry};
use crate::{Effect, Replica};

/// Appends beyond this many are dropped while bases are read. The leader's window bounds their
/// size.
const WAITING_APPENDS_MAX: usize = 4_096;
/// After so long without its bases, a delta is given up.
const READ_TICKS_MAX: u64 = 20;
/// Pages that came ahead of their commit serve as bases for so many entries, 8 MiB of them.
const AHEAD_ENTRIES_MAX: u64 = 32;
/// The most entries for which one request suspends deltas.
const PAUSE_ENTRIES_MAX: u64 = 4_096;
/// The same after a wrong base, which says nothing about the speed of the link.
const WRONG_BASE_PAUSE_ENTRIES_MAX: u64 = 15;
/// After so many bytes of pages, further deltas wait for the next turn.
const TURN_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default)]
pub(super) struct Receiving {
    /// The appends that Raft has not seen yet, oldest first, with their senders.
    waiting: VecDeque<(NodeId, DeltaAppend)>,
    /// The first waiting entry, while its bases are being read, and the deadline for that.
    reading: Option<(EntryId, u64)>,
    /// The bytes of pages in the deltas that this turn has begun to expand.
    turn_bytes: usize,
    unapplied: Unapplied,
    /// The entry that the leader of a term was asked to resend.
    awaited: Option<(Term, LogIndex)>,
    /// For how many entries the next request suspends deltas. It grows quickly with each setback
    /// and shrinks slowly with each success, so rare setbacks cost few bytes and frequent ones
    /// little time.
    pause_entries: u64,
}

impl Receiving {
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn first_entry(&self) -> Option<&Entry> {
        let (_, append) = self.waiting.front()?;
        append.entries.front().map(|(entry, _)| entry)
    }
}

impl Replica {
    pub(super) fn receive_append(&mut self, from: NodeId, append: DeltaAppend) {
        let waiting = &mut self.deltas.receiving.waiting;
        if waiting.len() < WAITING_APPENDS_MAX {
            waiting.push_back((from, append));
        }
        self.expand_waiting();
    }

    /// Whether appends wait only for the next turn.
    pub(crate) fn has_deltas_to_expand(&self) -> bool {
        self.deltas.receiving.is_waiting() && self.deltas.receiving.reading.is_none()
    }

    /// Begins a turn with the appends that the last one has left.
    pub(crate) fn expand_left(&mut self) {
        self.deltas.receiving.turn_bytes = 0;
        self.expand_waiting();
    }

    /// Drops the appends of a peer whose connection broke. Passed on later, they would make Raft
    /// wait for a dead leader.
    pub(crate) fn drop_appends_from(&mut self, peer: NodeId) {
        let receiving = &mut self.deltas.receiving;
        if matches!(receiving.waiting.front(), Some((from, _)) if *from == peer) {
            receiving.reading = None;
        }
        receiving.waiting.retain(|(from, _)| *from != peer);
    }

    /// Passes the waiting appends to Raft, until one needs bases.
    fn expand_waiting(&mut self) {
        while self.deltas.receiving.reading.is_none()
            && self.deltas.receiving.turn_bytes < TURN_BYTES_MAX
            && let Some((from, mut append)) = self.deltas.receiving.waiting.pop_front()
        {
            // The bases of entries that are logged already may be gone, and are not needed.
            while let Some((entry, true)) = append.entries.front()
                && (entry.index <= self.raft.commit() || self.holds(entry.id()))
            {
                append.prev = entry.id();
                append.entries.pop_front();
            }
            let is_current = append.term >= self.raft.status().term;
            let follows_log = is_current && self.holds(append.prev);
            let starts_with_delta = matches!(append.entries.front(), Some((_, true)));
            if starts_with_delta && follows_log {
                self.deltas.receiving.waiting.push_front((from, append));
                self.begin_expansion();
            } else if !(starts_with_delta && self.follows_awaited(&append)) {
                // If it does not follow the log, Raft rejects even an append without entries.
                self.pass_to_raft(from, append.take_plain());
                if follows_log && !append.entries.is_empty() {
                    self.deltas.receiving.waiting.push_front((from, append));
                }
            }
        }
    }

    fn holds(&self, entry: EntryId) -> bool {
        self.raft.entry_id(entry.index) == Some(entry)
    }

    /// Whether an append left before the leader learned of the need to resend. Rejecting it would
    /// cause a second resend. If the request was lost, the leader's next empty append is rejected.
    fn follows_awaited(&self, append: &DeltaAppend) -> bool {
        self.deltas.receiving.awaited.is_some_and(|(term, index)| {
            term == append.term && self.raft.last() < index && index <= append.prev.index
        })
    }

    /// Collects the bases of the first waiting entry, which is a delta that follows the log.
    fn begin_expansion(&mut self) {
        let visible = self.visible_up_to();
        let receiving = &mut self.deltas.receiving;
        let Some(entry) = receiving.first_entry().cloned() else {
            return;
        };
        let Ok(delta) = Delta::parse(&entry.payload) else {
            return self.give_up_expansion(PAUSE_ENTRIES_MAX);
        };
        let unapplied = &mut receiving.unapplied;
        unapplied.advance(&self.raft, visible, entry.index.prev());
        let catalogue = self.databases.catalogue();
        let pages = delta.bases().map(|(database, number)| BasePage {
            database,
            number,
            at: catalogue.get(database).and_then(|state| state.applied()),
            image: unapplied.image(database, number).cloned(),
        });
        receiving.turn_bytes += delta.page_bytes();
        let bases = Bases::new(entry.id(), Reader::Follower, pages.collect());
        self.read_bases(bases);
    }

    /// The entries after this one have pages that the databases do not show yet.
    fn visible_up_to(&self) -> LogIndex {
        let oldest = LogIndex(self.applied.0.saturating_sub(AHEAD_ENTRIES_MAX));
        let unfinished = self.first_unfinished();
        unfinished.map_or(self.applied, |first| first.prev().max(oldest))
    }

    fn read_bases(&mut self, bases: Bases) {
        self.deltas.receiving.reading = Some((bases.entry, self.now + READ_TICKS_MAX));
        self.effects.push_back(Effect::ReadBases(bases));
    }

    /// Continues with the first waiting entry, unless it was given up meanwhile.
    pub(super) fn resume_expansion(&mut self, mut bases: Bases) {
        let receiving = &mut self.deltas.receiving;
        let is_awaited = receiving.reading.take_if(|(id, _)| *id == bases.entry);
        let (Some(_), Some(&(leader, _)), Some(entry)) = (
            is_awaited,
            receiving.waiting.front(),
            receiving.first_entry(),
        ) else {
            return;
        };
        let delta = entry.payload.clone();
        if bases.reader == Reader::Follower && !bases.is_complete() {
            self.deltas.counts.cold += 1;
            bases.reader = Reader::ColdFollower {
                leader,
                whole_bytes: entry::payload_bytes(&delta).unwrap_or(0),
            };
            return self.read_bases(bases);
        }
        self.finish_expansion(&delta, &bases);
        self.expand_waiting();
    }

    fn finish_expansion(&mut self, delta: &[u8], bases: &Bases) {
        let image = |database, number| bases.image(database, number);
        let Ok((payload, sections)) = Delta::parse(delta).and_then(|delta| delta.expand(image))
        else {
            return self.give_up_expansion(WRONG_BASE_PAUSE_ENTRIES_MAX);
        };
        self.deltas.counts.expanded += 1;
        // A copy, so that the store does not keep the link's receive buffers alive.
        let kept = Bytes::copy_from_slice(delta);
        self.deltas.store.push(bases.entry, kept);
        let receiving = &mut self.deltas.receiving;
        receiving.unapplied.add(bases.entry, sections);
        if let Some((_, append)) = receiving.waiting.front_mut()
            && let Some((entry, is_delta)) = append.entries.front_mut()
        {
            (entry.payload, *is_delta) = (payload, false);
        }
        match bases.is_link_faster {
            true => self.ask_for_whole_pages(PAUSE_ENTRIES_MAX, false),
            false => receiving.pause_entries -= receiving.pause_entries.div_ceil(16),
        }
    }

    /// Drops the first waiting append, and has it sent again with whole pages.
    fn give_up_expansion(&mut self, pause_entries_max: u64) {
        self.deltas.counts.failed += 1;
        self.ask_for_whole_pages(pause_entries_max, true);
        if let Some((from, mut append)) = self.deltas.receiving.waiting.pop_front() {
            self.deltas.receiving.awaited = Some((append.term, append.prev.index.next()));
            // It has no entries, but may be a probe that the leader waits for.
            self.pass_to_raft(from, append.take_plain());
        }
    }

    /// Asks for whole pages from the first waiting entry on.
    fn ask_for_whole_pages(&mut self, pause_entries_max: u64, needs_resend: bool) {
        let receiving = &mut self.deltas.receiving;
        let Some((leader, append)) = receiving.waiting.front() else {
            return;
        };
        let index = append.prev.index.next();
        let pause_entries = receiving.pause_entries.min(pause_entries_max);
        let request = DeltaMessage::WholePages {
            up_to: LogIndex(index.0 + pause_entries).min(LogIndex::MAX),
            resend_from: needs_resend.then_some(index),
        };
        receiving.pause_entries = 4 * pause_entries + 3;
        self.effects.push_back(Effect::Send {
            to: *leader,
            message: request.encode(append.term),
            after: None,
        });
    }

    pub(super) fn expire_expansion(&mut self) {
        let (now, visible) = (self.now, self.visible_up_to());
        let receiving = &mut self.deltas.receiving;
        receiving.unapplied.forget_up_to(visible);
        if receiving.reading.take_if(|(_, end)| *end < now).is_some() {
            self.give_up_expansion(PAUSE_ENTRIES_MAX);
            self.expand_waiting();
        }
    }
}
