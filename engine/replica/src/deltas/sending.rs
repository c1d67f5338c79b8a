//! The leader's side: which entries get a delta, and which members are sent it.

use core::net::SocketAddr;
use std::collections::{BTreeMap, VecDeque};

use ringlite_raft::{EntryId, FormatLevel, Input as ToRaft, LogIndex, Message, NodeId, Term};

use super::{BasePage, Bases, DeltaAppend, DeltaMessage, Reader, entry};
use crate::member::Member;
use crate::payload::{self, Section};
use crate::{Effect, Replica};

/// Deltas are tried again after so long, however few entries a slow link has carried meanwhile.
const PAUSE_TICKS_MAX: u64 = 100;

/// Over loopback, copying so many bytes of pages is faster than encoding and expanding them.
const LOOPBACK_WHOLE_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Sending {
    /// The entries whose bases are being read, oldest first.
    unencoded: VecDeque<Vec<Section>>,
    /// The members that have asked for whole pages.
    pauses: BTreeMap<NodeId, Pause>,
    /// Whether all members are reached over the loopback interface.
    is_loopback: bool,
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

impl Replica {
    /// The configuration has changed to these members.
    pub(crate) fn note_links(&mut self, members: &[Member]) {
        let is_loopback = |member: &Member| match member.address.parse::<SocketAddr>() {
            Ok(address) => address.ip().is_loopback(),
            Err(_) => member.address.starts_with("localhost:"),
        };
        self.deltas.sending.is_loopback = members.iter().all(is_loopback);
    }

    /// Asks for the bases of the entries from `first` on, which were just proposed and hold
    /// `page_bytes`. The catalogue must not know of them yet, so that it names the state before.
    pub(crate) fn request_bases(&mut self, first: LogIndex, page_bytes: usize) {
        let is_cheap = self.deltas.sending.is_loopback && page_bytes <= LOOPBACK_WHOLE_BYTES_MAX;
        if is_cheap || page_bytes > entry::PAGE_BYTES_MAX || !self.is_delta_wanted(first) {
            return;
        }
        let indexes = (first.0..=self.raft.last().0).map(LogIndex);
        for entry in indexes.filter_map(|index| self.raft.entry(index)) {
            let sections = payload::decode(&entry.payload).unwrap_or_default();
            let mut pages = Vec::new();
            for change in sections.iter().filter_map(Section::change) {
                let database = change.database;
                let state = self.databases.catalogue().get(database);
                let at = state.and_then(|state| state.logged());
                // A follower may not have applied the creation of an empty database yet.
                if at.is_some_and(|at| at.page_count() > 1) {
                    pages.extend(change.pages.iter().map(|&(number, _)| BasePage {
                        database,
                        number,
                        at,
                        image: None,
                    }));
                }
            }
            self.deltas.sending.unencoded.push_back(sections);
            let bases = Bases::new(entry.id(), Reader::Leader, pages);
            self.effects.push_back(Effect::ReadBases(bases));
        }
    }

    /// Whether a member could use the delta of a new entry, now or when it reconnects.
    fn is_delta_wanted(&self, index: LogIndex) -> bool {
        let Some(entry) = self.raft.entry_id(index) else {
            return false;
        };
        self.raft.configuration().members().iter().any(|member| {
            let level = self.format_level_max_of(member.id);
            member.id != self.raft.id()
                && member.role.replicates()
                && self.shares_deltas(level.unwrap_or(self.format_level()))
                && !self.wants_whole_pages(member.id, entry.term, index)
        })
    }

    fn shares_deltas(&self, peer_level: FormatLevel) -> bool {
        peer_level.min(self.config.raft.format_level_max) >= FormatLevel::COMPRESSION
    }

    fn wants_whole_pages(&self, member: NodeId, term: Term, index: LogIndex) -> bool {
        let pause = self.deltas.sending.pauses.get(&member);
        pause
            .filter(|pause| pause.term == term)
            .is_some_and(|pause| {
                pause.resent == Some(index) || (index <= pause.up_to && self.now < pause.ends_at)
            })
    }

    pub(super) fn encode_delta(&mut self, bases: &Bases) {
        let sections = self.deltas.sending.unencoded.pop_front();
        let EntryId { index, .. } = bases.entry;
        let (Some(sections), Some(entry)) = (sections, self.raft.entry(index)) else {
            unreachable!("the bases of entry {index} come before the next input");
        };
        let image = |database, number| bases.image(database, number);
        if let Some(delta) = entry::encode(&entry.payload, &sections, image)
            && delta.len() < entry.payload.len()
        {
            self.deltas.store.push(bases.entry, delta);
        }
    }

    /// Replaces the payloads of an append by their deltas, as far as the receiver takes them.
    pub(crate) fn with_deltas(&self, to: NodeId, message: Message) -> Message {
        let level = self.format_level_max_of(to);
        if !level.is_some_and(|level| self.shares_deltas(level)) {
            return message;
        }
        let mut append = match DeltaAppend::from_plain(message) {
            Ok(append) => append,
            Err(other) => return other,
        };
        let term = append.term;
        for (entry, is_delta) in &mut append.entries {
            if let Some(delta) = self.deltas.store.get(entry.id())
                && !self.wants_whole_pages(to, term, entry.index)
            {
                (entry.payload, *is_delta) = (delta.clone(), true);
            }
        }
        match append.entries.iter().any(|(_, is_delta)| *is_delta) {
            true => DeltaMessage::Append(append).encode(term),
            false => append.take_plain(),
        }
    }

    /// A follower asks for whole pages.
    pub(super) fn send_whole_pages(
        &mut self,
        peer: NodeId,
        term: Term,
        up_to: LogIndex,
        resend_from: Option<LogIndex>,
    ) {
        if term != self.raft.status().term || mutation!(WholePagesNeverSent) {
            return;
        }
        let pause = Pause {
            term,
            up_to,
            ends_at: self.now + PAUSE_TICKS_MAX,
            resent: resend_from,
        };
        let pauses = &mut self.deltas.sending.pauses;
        pauses.retain(|_, pause| pause.term == term);
        pauses.insert(peer, pause);
        if let Some(from) = resend_from {
            self.raft.step(ToRaft::Resend { peer, from });
        }
    }
}
