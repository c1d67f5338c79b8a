//! The follower's side: it expands deltas in the order of their arrival, and requests whole pages
//! when that fails or is slower.

use std::collections::VecDeque;

use bytes::Bytes;
use ringlite_entries::delta;
use ringlite_entries::payload::{PageChange, Section};
use ringlite_raft::{Entry, EntryId, Input as ToRaft, LogIndex, NodeId, Term};

use super::unapplied::Unapplied;
use super::{BasePage, Bases, Delta, DeltaAppend, DeltaMessage, Deltas, Reader};
use crate::Effect;
use crate::context::Context;
use crate::databases::Databases;

/// Appends beyond this many are dropped while they wait. The leader's window bounds their
/// size.
const WAITING_APPENDS_MAX: usize = 4_096;
/// A delta is abandoned if its bases have not been read after this long.
const READ_TICKS_MAX: u64 = 20;
/// Staged pages serve as bases for this many entries, which is 8 MiB.
const STAGED_ENTRIES_MAX: u64 = 32;
/// The most entries for which one request suspends deltas.
const PAUSE_ENTRIES_MAX: u64 = 4_096;
/// The same after a wrong base, which says nothing about the speed of the link.
const WRONG_BASE_PAUSE_ENTRIES_MAX: u64 = 15;
/// After this many bytes of pages, further deltas wait for the next iteration.
const ITERATION_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default)]
pub(super) struct Receiving {
    /// The appends that Raft has not seen yet, oldest first, with their senders.
    waiting: VecDeque<(NodeId, DeltaAppend)>,
    /// The first waiting entry, while its bases are being read, and the deadline for that.
    reading: Option<(EntryId, u64)>,
    /// The bytes of pages in the deltas that this iteration has begun to expand.
    iteration_bytes: usize,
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

impl Deltas {
    pub(super) fn receive_append(
        &mut self,
        context: &mut Context,
        databases: &Databases,
        from: NodeId,
        append: DeltaAppend,
    ) {
        let waiting = &mut self.receiving.waiting;
        if waiting.len() < WAITING_APPENDS_MAX {
            waiting.push_back((from, append));
        }
        self.expand_waiting(context, databases);
    }

    /// The sections of an entry that is about to be applied, if expanding has produced them.
    pub(crate) fn take_sections(&mut self, entry: EntryId) -> Option<Vec<Section>> {
        self.receiving.unapplied.take_sections(entry)
    }

    /// The size of the decoded pages of entries that were not applied at the last tick.
    pub(crate) fn unapplied_page_bytes(&self) -> usize {
        self.receiving.unapplied.bytes()
    }

    /// Whether appends wait only for the next iteration.
    pub(crate) fn has_deltas_to_expand(&self) -> bool {
        self.receiving.is_waiting() && self.receiving.reading.is_none()
    }

    /// Starts an iteration with the appends that the last one has deferred.
    pub(crate) fn expand_deferred(&mut self, context: &mut Context, databases: &Databases) {
        self.receiving.iteration_bytes = 0;
        self.expand_waiting(context, databases);
    }

    /// Drops the appends of a peer whose connection broke. Passed on later, they would make Raft
    /// wait for a dead leader.
    pub(crate) fn drop_appends_from(&mut self, peer: NodeId) {
        let receiving = &mut self.receiving;
        if matches!(receiving.waiting.front(), Some((from, _)) if *from == peer) {
            receiving.reading = None;
        }
        receiving.waiting.retain(|(from, _)| *from != peer);
    }

    /// Passes the waiting appends to Raft, until one needs bases or they are throttled.
    fn expand_waiting(&mut self, context: &mut Context, databases: &Databases) {
        while self.receiving.reading.is_none()
            && self.receiving.iteration_bytes < ITERATION_BYTES_MAX
            && !databases.are_appends_throttled(context)
            && let Some((from, mut append)) = self.receiving.waiting.pop_front()
        {
            // The bases of entries that are logged already may be gone, and are not needed.
            while let Some((entry, true)) = append.entries.front()
                && (entry.index <= context.raft.commit() || holds(context, entry.id()))
            {
                append.prev = entry.id();
                append.entries.pop_front();
            }
            let is_current = append.term >= context.raft.status().term;
            let follows_log = is_current && holds(context, append.prev);
            let starts_with_delta = matches!(append.entries.front(), Some((_, true)));
            if starts_with_delta && follows_log {
                self.receiving.waiting.push_front((from, append));
                self.begin_expansion(context, databases);
            } else if !(starts_with_delta && self.follows_awaited(context, &append)) {
                // If it does not follow the log, Raft rejects even an append without entries.
                context.raft.step(ToRaft::Receive {
                    from,
                    message: append.take_plain(),
                });
                if follows_log && !append.entries.is_empty() {
                    self.receiving.waiting.push_front((from, append));
                }
            }
        }
    }

    /// Whether an append was sent before the leader learned of the need to resend. Rejecting it
    /// would cause a second resend. If the request was lost, the leader's next empty append is
    /// rejected.
    fn follows_awaited(&self, context: &Context, append: &DeltaAppend) -> bool {
        self.receiving.awaited.is_some_and(|(term, index)| {
            term == append.term && context.raft.last() < index && index <= append.prev.index
        })
    }

    /// Collects the bases of the first waiting entry, which is a delta that follows the log.
    fn begin_expansion(&mut self, context: &mut Context, databases: &Databases) {
        let visible = visible_up_to(context, databases);
        let receiving = &mut self.receiving;
        let Some(entry) = receiving.first_entry().cloned() else {
            return;
        };
        let Ok(delta) = Delta::parse(&entry.payload) else {
            return self.give_up_expansion(context, PAUSE_ENTRIES_MAX);
        };
        let unapplied = &mut receiving.unapplied;
        unapplied.advance(context, visible, entry.index.prev());
        let catalogue = &databases.catalogue;
        let pages = delta.bases().map(|(database, number)| {
            let (image, unapplied) = match unapplied.change(database, number).cloned() {
                Some(PageChange::Whole(page)) => (Some(page), None),
                Some(PageChange::Patch(patch)) => (None, Some(patch)),
                None => (None, None),
            };
            BasePage {
                database,
                number,
                at: catalogue.get(database).and_then(|state| state.applied()),
                image,
                unapplied,
            }
        });
        receiving.iteration_bytes += delta.page_bytes();
        let bases = Bases::new(entry.id(), Reader::Follower, pages.collect());
        self.read_bases(context, bases);
    }

    fn read_bases(&mut self, context: &mut Context, bases: Bases) {
        self.receiving.reading = Some((bases.entry, context.now + READ_TICKS_MAX));
        context.effects.push_back(Effect::ReadBases(bases));
    }

    /// Continues with the first waiting entry, unless it was abandoned meanwhile.
    pub(super) fn resume_expansion(
        &mut self,
        context: &mut Context,
        databases: &Databases,
        mut bases: Bases,
    ) {
        let receiving = &mut self.receiving;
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
            self.counts.cold += 1;
            bases.reader = Reader::ColdFollower {
                leader,
                whole_bytes: delta::payload_bytes(&delta).unwrap_or(0),
            };
            return self.read_bases(context, bases);
        }
        bases.add_unapplied();
        self.finish_expansion(context, &delta, &bases);
        self.expand_waiting(context, databases);
    }

    fn finish_expansion(&mut self, context: &mut Context, delta: &[u8], bases: &Bases) {
        let image = |database, number| bases.image(database, number);
        let Ok((payload, sections)) = Delta::parse(delta).and_then(|delta| delta.expand(image))
        else {
            return self.give_up_expansion(context, WRONG_BASE_PAUSE_ENTRIES_MAX);
        };
        self.counts.expanded += 1;
        // A copy, so that the store does not keep the link's receive buffers alive.
        let kept = Bytes::copy_from_slice(delta);
        self.store
            .push(bases.entry, kept, context.config.delta_bytes_max);
        let receiving = &mut self.receiving;
        receiving
            .unapplied
            .add(&context.config, bases.entry, sections);
        if let Some((_, append)) = receiving.waiting.front_mut()
            && let Some((entry, is_delta)) = append.entries.front_mut()
        {
            (entry.payload, *is_delta) = (payload, false);
        }
        if bases.is_link_faster {
            self.request_whole_pages(context, PAUSE_ENTRIES_MAX, false);
        } else {
            receiving.pause_entries -= receiving.pause_entries.div_ceil(16);
        }
    }

    /// Drops the first waiting append, and has it sent again with whole pages.
    fn give_up_expansion(&mut self, context: &mut Context, pause_entries_max: u64) {
        self.counts.failed += 1;
        self.request_whole_pages(context, pause_entries_max, true);
        if let Some((from, mut append)) = self.receiving.waiting.pop_front() {
            self.receiving.awaited = Some((append.term, append.prev.index.next()));
            // It has no entries, but may be a probe that the leader waits for.
            context.raft.step(ToRaft::Receive {
                from,
                message: append.take_plain(),
            });
        }
    }

    /// Requests whole pages from the first waiting entry on.
    fn request_whole_pages(
        &mut self,
        context: &mut Context,
        pause_entries_max: u64,
        needs_resend: bool,
    ) {
        let receiving = &mut self.receiving;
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
        context.effects.push_back(Effect::Send {
            to: *leader,
            message: request.encode(append.term),
            after: None,
        });
    }

    pub(super) fn expire_expansion(&mut self, context: &mut Context, databases: &Databases) {
        let (now, visible) = (context.now, visible_up_to(context, databases));
        let receiving = &mut self.receiving;
        receiving.unapplied.forget_up_to(visible);
        if receiving.reading.take_if(|(_, end)| *end < now).is_some() {
            self.give_up_expansion(context, PAUSE_ENTRIES_MAX);
            self.expand_waiting(context, databases);
        }
    }
}

fn holds(context: &Context, entry: EntryId) -> bool {
    context.raft.entry_id(entry.index) == Some(entry)
}

/// The entries after this one have pages that the databases do not show yet.
fn visible_up_to(context: &Context, databases: &Databases) -> LogIndex {
    let oldest = LogIndex(context.applied.0.saturating_sub(STAGED_ENTRIES_MAX));
    let unfinished = databases.first_unfinished();
    unfinished.map_or(context.applied, |first| first.prev().max(oldest))
}
