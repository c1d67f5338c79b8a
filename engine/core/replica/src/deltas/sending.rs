//! The leader's side: which entries get a delta, and which members are sent it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringlite_entries::payload::Section;
use ringlite_entries::{delta, payload};
use ringlite_raft::{EntryId, Input as ToRaft, LogIndex, Message, NodeId, Term};

use super::{BasePage, Bases, DeltaAppend, DeltaMessage, Deltas, Reader};
use crate::Effect;
use crate::context::Context;
use crate::databases::Catalogue;

/// Deltas are tried again after this long, however few entries a slow link has carried meanwhile.
const PAUSE_TICKS_MAX: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Sending {
    /// The entries whose bases are being read, oldest first.
    unencoded: VecDeque<Vec<Section>>,
    /// The members that have requested whole pages.
    pauses: BTreeMap<NodeId, Pause>,
    /// The members that get no deltas, because their links are fast.
    fast_links: BTreeSet<NodeId>,
}

/// A member's request for whole pages.
#[derive(Debug)]
struct Pause {
    term: Term,
    up_to: LogIndex,
    /// From this tick on it holds only for the entry that has to be resent.
    ends_at: u64,
    resent: Option<LogIndex>,
}

impl Deltas {
    pub(crate) fn set_fast_links(&mut self, peers: BTreeSet<NodeId>) {
        self.sending.fast_links = peers;
    }

    pub(crate) fn has_slow_link(&self, context: &Context) -> bool {
        self.behind_slow_links(context).next().is_some()
    }

    /// The other members that receive the log, and whose links are not known to be fast.
    fn behind_slow_links(&self, context: &Context) -> impl Iterator<Item = NodeId> {
        let members = context.raft.configuration().members().iter();
        let receivers = members.filter(|it| it.id != context.raft.id() && it.role.replicates());
        (receivers.map(|member| member.id)).filter(|id| !self.sending.fast_links.contains(id))
    }

    /// Requests the bases of the entries from `first` on, which were just proposed and hold
    /// `page_bytes`. The catalogue must not know of them yet, so that it names the state before.
    pub(crate) fn request_bases(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        first: LogIndex,
        page_bytes: usize,
    ) {
        if page_bytes > delta::PAGE_BYTES_MAX || !self.is_delta_wanted(context, first) {
            return;
        }
        let indexes = (first.0..=context.raft.last().0).map(LogIndex);
        for entry in indexes.filter_map(|index| context.raft.entry(index)) {
            let sections = payload::decode(&entry.payload).unwrap_or_default();
            let mut pages = Vec::new();
            for change in sections.iter().filter_map(Section::change) {
                let database = change.database;
                let state = catalogue.get(database);
                let at = state.and_then(|state| state.logged());
                // A follower may not have applied the creation of an empty database yet.
                if at.is_some_and(|at| at.page_count() > 1) {
                    pages.extend(change.page_changes().map(|(number, _)| BasePage {
                        database,
                        number,
                        at,
                        image: None,
                        unapplied: None,
                    }));
                }
            }
            self.sending.unencoded.push_back(sections);
            let bases = Bases::new(entry.id(), Reader::Leader, pages);
            context.effects.push_back(Effect::ReadBases(bases));
        }
    }

    /// Whether a member could use the delta of a new entry, now or when it reconnects.
    fn is_delta_wanted(&self, context: &Context, index: LogIndex) -> bool {
        let Some(entry) = context.raft.entry_id(index) else {
            return false;
        };
        self.behind_slow_links(context)
            .any(|member| !self.wants_whole_pages(context, member, entry.term, index))
    }

    fn wants_whole_pages(
        &self,
        context: &Context,
        member: NodeId,
        term: Term,
        index: LogIndex,
    ) -> bool {
        let pause = self.sending.pauses.get(&member);
        pause
            .filter(|pause| pause.term == term)
            .is_some_and(|pause| {
                pause.resent == Some(index) || (index <= pause.up_to && context.now < pause.ends_at)
            })
    }

    pub(super) fn encode_delta(&mut self, context: &Context, bases: &Bases) {
        let sections = self.sending.unencoded.pop_front();
        let EntryId { index, .. } = bases.entry;
        let (Some(sections), Some(entry)) = (sections, context.raft.entry(index)) else {
            unreachable!("the bases of entry {index} come before the next input");
        };
        let image = |database, number| bases.image(database, number);
        if let Some(delta) = delta::encode(&entry.payload, &sections, image)
            && delta.len() < entry.payload.len()
        {
            self.store
                .push(bases.entry, delta, context.config.delta_bytes_max);
        }
    }

    /// Replaces the payloads of an append by their deltas, as far as the receiver accepts them.
    pub(crate) fn with_deltas(&self, context: &Context, to: NodeId, message: Message) -> Message {
        if self.sending.fast_links.contains(&to) {
            return message;
        }
        let mut append = match DeltaAppend::from_plain(message) {
            Ok(append) => append,
            Err(other) => return other,
        };
        let term = append.term;
        for (entry, is_delta) in &mut append.entries {
            if let Some(delta) = self.store.get(entry.id())
                && !self.wants_whole_pages(context, to, term, entry.index)
            {
                (entry.payload, *is_delta) = (delta.clone(), true);
            }
        }
        if append.entries.iter().any(|(_, is_delta)| *is_delta) {
            DeltaMessage::Append(append).encode(term)
        } else {
            append.take_plain()
        }
    }

    /// Handles a follower's request for whole pages.
    pub(super) fn send_whole_pages(
        &mut self,
        context: &mut Context,
        peer: NodeId,
        term: Term,
        up_to: LogIndex,
        resend_from: Option<LogIndex>,
    ) {
        if term != context.raft.status().term || mutation!(WholePagesNeverSent) {
            return;
        }
        let pause = Pause {
            term,
            up_to,
            ends_at: context.now + PAUSE_TICKS_MAX,
            resent: resend_from,
        };
        let pauses = &mut self.sending.pauses;
        pauses.retain(|_, pause| pause.term == term);
        pauses.insert(peer, pause);
        if let Some(from) = resend_from {
            context.raft.step(ToRaft::Resend { peer, from });
        }
    }
}
