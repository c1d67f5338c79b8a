//! The id of a write, and the tag that carries it with each attempt.

use bytes::{Buf as _, BufMut as _};

use crate::{LogIndex, Term};

const KIND_MASK: u32 = 0b11;
const FLAG_SHARES_TERM: u32 = 1 << 2;
const FLAG_KEYED: u32 = 1 << 3;
const FLAG_BITS: u32 = 4;
/// The highest attempt number that fits beside the flags.
pub(crate) const NUMBER_MAX: u32 = u32::MAX >> FLAG_BITS;

/// What the sender knows about earlier attempts of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// There were none, or each was rejected without effect.
    First,
    /// One may have committed. The write is replayed, resumed or run, as its record requires.
    Retry,
    /// As [`Attempt::Retry`], but a write without a record is not run.
    ResumeOnly,
}

/// The key of a record in the table of writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// A writer, which has one write in flight at a time.
    Writer(u64),
    /// The hash of a client's idempotency key.
    Key([u8; 16]),
}

/// Identifies a write across its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    /// The writer or the key.
    pub owner: Owner,
    /// Counts the writes of a writer; 0 for a key.
    pub sequence: u32,
}

impl WriteId {
    /// Whether it stands for a client's idempotency key, which can be repeated at any later time.
    pub fn is_key(self) -> bool {
        matches!(self.owner, Owner::Key(_))
    }
}

/// An idempotency key that its database stores, with the time of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredKey {
    /// The hash of the key and of all that it is scoped to.
    pub hash: [u8; 16],
    /// Identifies the leader's monotonic clock, which starts with its process.
    pub clock: u64,
    /// The reading of that clock.
    pub clock_ms: u64,
}

/// One attempt of a write. [`PendingWrite::tag`](super::PendingWrite::tag) creates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteTag {
    /// The id of its writer.
    pub writer: u64,
    /// Counts the writes of that writer.
    pub sequence: u32,
    /// Counts the attempts of the write.
    pub number: u32,
    /// What is known about earlier ones.
    pub attempt: Attempt,
    /// The only term in which this attempt may run.
    pub term: Term,
    /// Whether an earlier attempt has the same term.
    pub shares_term: bool,
    /// This entry was committed before the first attempt, so the write is in a later one.
    pub after: LogIndex,
    /// The hash of its idempotency key, if it has one.
    pub key: Option<[u8; 16]>,
}

impl WriteTag {
    /// The length of the encoding.
    pub const BYTES: usize = 48;

    /// The write that this is an attempt of.
    pub fn id(&self) -> WriteId {
        match self.key {
            Some(key) => WriteId {
                owner: Owner::Key(key),
                sequence: 0,
            },
            None => WriteId {
                owner: Owner::Writer(self.writer),
                sequence: self.sequence,
            },
        }
    }

    /// Whether an earlier attempt may have committed.
    pub fn is_retry(&self) -> bool {
        self.attempt != Attempt::First
    }

    /// Encodes the tag.
    pub fn to_bytes(&self) -> [u8; Self::BYTES] {
        let kind = match self.attempt {
            Attempt::First => 0,
            Attempt::Retry => 1,
            Attempt::ResumeOnly => 2,
        };
        let flags = (u32::from(self.shares_term) * FLAG_SHARES_TERM)
            | (u32::from(self.key.is_some()) * FLAG_KEYED);
        let mut bytes = [0; Self::BYTES];
        let mut out = &mut bytes[..];
        out.put_u64_le(self.writer);
        out.put_u32_le(self.sequence);
        out.put_u32_le(self.number << FLAG_BITS | flags | kind);
        out.put_u64_le(self.term.0);
        out.put_u64_le(self.after.0);
        out.put_slice(&self.key.unwrap_or_default());
        bytes
    }

    /// Decodes a tag. Returns `None` unless [`WriteTag::to_bytes`] could have produced the bytes.
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != Self::BYTES {
            return None;
        }
        let (writer, sequence, bits) = (bytes.get_u64_le(), bytes.get_u32_le(), bytes.get_u32_le());
        let (term, after) = (Term(bytes.get_u64_le()), LogIndex(bytes.get_u64_le()));
        let key: [u8; 16] = bytes.try_into().ok()?;
        let is_keyed = bits & FLAG_KEYED != 0;
        let kinds = [Attempt::First, Attempt::Retry, Attempt::ResumeOnly];
        (is_keyed || key == [0; 16]).then_some(Self {
            writer,
            sequence,
            number: bits >> FLAG_BITS,
            attempt: *kinds.get((bits & KIND_MASK) as usize)?,
            term,
            shares_term: bits & FLAG_SHARES_TERM != 0,
            after,
            key: is_keyed.then_some(key),
        })
    }
}
