//! Write records, and their encoding in a commit note and in an entry.

use std::collections::BTreeMap;

use ringlite_types::varint::{put_number, take_number};
use ringlite_types::{Owner, WriteId};

const FORM_KEY: u64 = 0;
const FORM_WRITER: u64 = 1;
const FORM_REFERENCE: u64 = 2;
/// A reference with ordinal 0 and step 1.
const FORM_NEXT: u64 = 3;
const FORM_BITS: u32 = 2;

/// How an encoded record names its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Full(WriteId),
    /// By the previous record of the same writer, which takes 1 to 3 bytes instead of 9 or more.
    Reference {
        /// How many entries earlier that record is.
        distance: u64,
        /// Its position among the records of that entry.
        ordinal: u32,
        /// The increase of the sequence number.
        step: u32,
    },
}

pub(super) fn put_record(out: &mut Vec<u8>, name: Name, progress: &[u8]) {
    let mut put_header = |form| put_number(out, (progress.len() as u64) << FORM_BITS | form);
    match name {
        Name::Full(WriteId { owner, sequence }) => match owner {
            Owner::Key(key) => {
                put_header(FORM_KEY);
                out.extend_from_slice(&key);
            }
            Owner::Writer(writer) => {
                put_header(FORM_WRITER);
                out.extend_from_slice(&writer.to_le_bytes());
                put_number(out, sequence.into());
            }
        },
        Name::Reference {
            distance,
            ordinal,
            step,
        } => {
            let is_next = (ordinal, step) == (0, 1);
            put_header(if is_next { FORM_NEXT } else { FORM_REFERENCE });
            put_number(out, distance);
            if !is_next {
                put_number(out, ordinal.into());
                put_number(out, step.into());
            }
        }
    }
    out.extend_from_slice(progress);
}

pub(super) fn take_record<'a>(from: &mut &'a [u8]) -> Option<(Name, &'a [u8])> {
    let header: u64 = take_number(from)?;
    let name = match header % (1 << FORM_BITS) {
        FORM_KEY => Name::Full(WriteId {
            owner: Owner::Key(take_array(from)?),
            sequence: 0,
        }),
        FORM_WRITER => Name::Full(WriteId {
            owner: Owner::Writer(u64::from_le_bytes(take_array(from)?)),
            sequence: take_number(from)?,
        }),
        FORM_REFERENCE => Name::Reference {
            distance: take_number(from)?,
            ordinal: take_number(from)?,
            step: take_number(from)?,
        },
        _ => Name::Reference {
            distance: take_number(from)?,
            ordinal: 0,
            step: 1,
        },
    };
    let progress_bytes = usize::try_from(header >> FORM_BITS).ok()?;
    Some((name, from.split_off(..progress_bytes)?))
}

fn take_array<const N: usize>(from: &mut &[u8]) -> Option<[u8; N]> {
    from.split_off(..N)?.try_into().ok()
}

/// The content of the [note](ringlite_vfs::CommitNote) for a commit of a write. Empty
/// `progress` means that the write can be neither replayed nor resumed.
pub fn commit_note(id: WriteId, progress: &[u8]) -> Vec<u8> {
    let mut note = Vec::with_capacity(progress.len() + 20);
    put_record(&mut note, Name::Full(id), progress);
    note
}

/// Records that are not applied yet: the newest one of each owner.
#[derive(Debug, Default)]
pub struct Records {
    by_owner: BTreeMap<Owner, (u32, Vec<u8>)>,
    /// An upper bound of the length of their encoding.
    bytes: usize,
}

impl Records {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.by_owner.is_empty()
    }

    /// An upper bound of the length of their encoding.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether this owner has one.
    pub fn has(&self, owner: Owner) -> bool {
        self.by_owner.contains_key(&owner)
    }

    /// Adds the record in a commit's note, and returns its owner.
    pub fn add_note(&mut self, mut note: &[u8]) -> Owner {
        let Some((Name::Full(id), progress)) = take_record(&mut note) else {
            unreachable!("`commit_note` encodes every note");
        };
        self.add(id, progress.to_vec());
        id.owner
    }

    /// Adds a record, in place of an older one of its owner.
    pub fn add(&mut self, id: WriteId, progress: Vec<u8>) {
        const NAME_BYTES_MAX: usize = 24;
        let newest = self.by_owner.entry(id.owner).or_insert_with(|| {
            self.bytes += NAME_BYTES_MAX;
            (0, Vec::new())
        });
        if id.sequence >= newest.0 {
            self.bytes = self.bytes + progress.len() - newest.1.len();
            *newest = (id.sequence, progress);
        }
    }

    /// Moves the record of `owner`, if there is one, into `newer`, unless that supersedes it.
    pub fn supersede(&mut self, owner: Owner, newer: &mut Self) -> bool {
        let Some((sequence, progress)) = self.by_owner.remove(&owner) else {
            return false;
        };
        if newer.by_owner.get(&owner).is_none_or(|at| at.0 < sequence) {
            newer.add(WriteId { owner, sequence }, progress);
        }
        true
    }

    /// Adds records that are newer than these.
    pub fn append(&mut self, newer: Self) {
        if self.is_empty() {
            *self = newer;
            return;
        }
        for (owner, (sequence, progress)) in newer.by_owner {
            self.add(WriteId { owner, sequence }, progress);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (WriteId, &[u8])> {
        let records = self.by_owner.iter();
        records
            .map(|(&owner, &(sequence, ref progress))| (WriteId { owner, sequence }, &**progress))
    }
}
