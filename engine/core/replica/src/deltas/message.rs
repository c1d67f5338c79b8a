//! The bodies of [`Message::Application`]: appends with deltas, and requests for whole pages.

use std::collections::VecDeque;

use bytes::Bytes;
use ringlite_entries::delta::{DeltaError, payload_bytes, require, take_bytes, take_number};
use ringlite_raft::{
    Entry, EntryId, EntryKind, FRAME_BODY_BYTES_MAX, LogIndex, Message, PAYLOAD_BYTES_MAX, Term,
};
use ringlite_types::varint::put_number;

const APPEND: u8 = 1;
const WHOLE_PAGES: u8 = 2;
/// Added to the kind of an entry whose payload is a delta.
const IS_DELTA: u8 = 0x80;

/// A message between replicas about deltas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeltaMessage {
    /// From the leader.
    Append(DeltaAppend),
    /// From a follower.
    WholePages {
        /// The leader is to send no delta of entries up to this one.
        up_to: LogIndex,
        /// The follower has dropped the entries from this one on.
        resend_from: Option<LogIndex>,
    },
}

/// A [`Message::Append`] in which payloads may be deltas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeltaAppend {
    pub(super) term: Term,
    pub(super) prev: EntryId,
    pub(super) commit: LogIndex,
    pub(super) matched_by_all: LogIndex,
    /// Each with whether its payload is a delta.
    pub(super) entries: VecDeque<(Entry, bool)>,
}

impl DeltaAppend {
    /// Converts an append without deltas. Any other message is returned as the error.
    pub(super) fn from_plain(message: Message) -> Result<Self, Message> {
        match message {
            Message::Append {
                term,
                prev,
                commit,
                matched_by_all,
                entries,
            } => Ok(Self {
                term,
                prev,
                commit,
                matched_by_all,
                entries: entries.into_iter().map(|entry| (entry, false)).collect(),
            }),
            other => Err(other),
        }
    }

    /// Splits off the leading entries that are not deltas, possibly none, as a plain append.
    pub(super) fn take_plain(&mut self) -> Message {
        let plain = self.entries.iter().take_while(|(_, is_delta)| !is_delta);
        let count = plain.count();
        let entries: Vec<_> = self.entries.drain(..count).map(|(at, _)| at).collect();
        let last = entries.last().map_or(self.prev, Entry::id);
        Message::Append {
            term: self.term,
            prev: std::mem::replace(&mut self.prev, last),
            commit: self.commit,
            matched_by_all: self.matched_by_all,
            entries,
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        let lengths = self.entries.iter().map(|(at, _)| at.payload.len() + 16);
        out.reserve(lengths.sum::<usize>() + 32);
        out.push(APPEND);
        put_number(out, self.commit.0);
        put_number(out, self.matched_by_all.0);
        put_number(out, self.prev.index.0);
        put_number(out, self.prev.term.0);
        for (entry, is_delta) in &self.entries {
            out.push(entry.kind.to_byte() | if *is_delta { IS_DELTA } else { 0 });
            put_number(out, entry.term.0);
            put_number(out, entry.payload.len() as u64);
            out.extend_from_slice(&entry.payload);
        }
    }

    /// Parses `from`, which is the end of `body`. Raft checks the order of the terms.
    fn take(term: Term, body: &Bytes, from: &mut &[u8]) -> Result<Self, DeltaError> {
        let (commit, matched_by_all) = (take_index(from)?, take_index(from)?);
        let prev = EntryId {
            index: take_index(from)?,
            term: Term(take_number(from)?),
        };
        let mut entries = VecDeque::new();
        let (mut index, mut expanded_bytes) = (prev.index, 0);
        while let Some(&kind) = from.split_off_first() {
            let is_delta = kind & IS_DELTA != 0;
            let kind = EntryKind::from_byte(kind & !IS_DELTA).ok_or(DeltaError::Malformed)?;
            let (term, bytes) = (Term(take_number(from)?), take_number(from)?);
            let payload = body.slice_ref(take_bytes(from, bytes)?);
            expanded_bytes += if is_delta {
                payload_bytes(&payload)?
            } else {
                bytes
            };
            require(bytes <= PAYLOAD_BYTES_MAX && expanded_bytes <= FRAME_BODY_BYTES_MAX)?;
            require(index < LogIndex::MAX)?;
            index = index.next();
            let entry = Entry {
                term,
                index,
                kind,
                payload,
            };
            entries.push_back((entry, is_delta));
        }
        Ok(Self {
            term,
            prev,
            commit,
            matched_by_all,
            entries,
        })
    }
}

impl DeltaMessage {
    /// The message of a sender in `term`.
    pub fn encode(&self, term: Term) -> Message {
        let mut out = Vec::new();
        match self {
            Self::Append(append) => append.put(&mut out),
            Self::WholePages { up_to, resend_from } => {
                out.push(WHOLE_PAGES);
                put_number(&mut out, up_to.0);
                put_number(&mut out, resend_from.map_or(0, |index| index.0));
            }
        }
        let body = out.into();
        Message::Application { term, body }
    }

    /// Parses the body of a message. Payloads share its memory.
    ///
    /// # Errors
    /// It is malformed, or would expand to more than a plain append may hold.
    pub fn decode(term: Term, body: &Bytes) -> Result<Self, DeltaError> {
        let from = &mut &body[..];
        let message = match from.split_off_first() {
            Some(&APPEND) => Self::Append(DeltaAppend::take(term, body, from)?),
            Some(&WHOLE_PAGES) => Self::WholePages {
                up_to: take_index(from)?,
                resend_from: Some(take_index(from)?).filter(|index| *index > LogIndex::ZERO),
            },
            _ => return Err(DeltaError::Malformed),
        };
        require(from.is_empty())?;
        Ok(message)
    }
}

/// The commit index in the body of an append, without parsing its entries.
pub(crate) fn commit_of(body: &[u8]) -> Option<LogIndex> {
    take_index(&mut body.strip_prefix(&[APPEND])?).ok()
}

fn take_index(from: &mut &[u8]) -> Result<LogIndex, DeltaError> {
    let index = LogIndex(take_number(from)?);
    require(index <= LogIndex::MAX)?;
    Ok(index)
}
