//! Applies the entries of the log to the databases and the members.

use std::collections::BTreeMap;

use ringlite_raft::{EntryId, LogIndex, MemberRole};

use crate::database::Database;
use crate::fields::{Fields, Parsed, WORD_BYTES};
use crate::segment::{COMMAND, CONFIGURATION, Entry};

/// The version byte of commands and configurations.
const VERSION: u8 = 1;
const OPEN: u8 = 1;
const FRAMES: u8 = 2;
const UNDO: u8 = 3;
const CHECKPOINT: u8 = 4;

/// The state of a dqlite node after the last entry of its log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// That entry. It is the default for a spare that has never had a log.
    pub last: EntryId,
    /// The members in order of addition. Empty for such a spare.
    pub members: Vec<Member>,
    /// The databases by name.
    pub databases: BTreeMap<String, Database>,
}

/// A member of a dqlite cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its node id.
    pub id: u64,
    /// Its address.
    pub address: String,
    /// Its role.
    pub role: MemberRole,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) contents: Contents,
    /// The pages of a transaction that is not complete. Only early versions of dqlite split one.
    pending: Vec<(u64, Vec<u8>)>,
}

impl State {
    /// Applies those of the entries, numbered from `first`, that follow the last one.
    pub(crate) fn apply_all(&mut self, first: u64, entries: &[Entry<'_>]) -> Parsed<()> {
        for (index, entry) in (first..).zip(entries) {
            if LogIndex(index) > self.contents.last.index {
                let applied = self.apply(entry);
                applied.map_err(|defect| format!("entry {index} is invalid: {defect}"))?;
                self.contents.last = crate::entry_id(entry.term, index);
            }
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Parsed<Contents> {
        if self.contents.members.is_empty() && self.contents.last.index > LogIndex::ZERO {
            return Err("its log has no list of members, so its start is missing".to_owned());
        }
        (self.contents.databases).retain(|_, database| !database.is_empty());
        Ok(self.contents)
    }

    fn apply(&mut self, entry: &Entry<'_>) -> Parsed<()> {
        if entry.kind == CONFIGURATION {
            self.contents.members = members_in(entry.payload)?;
        } else if entry.kind == COMMAND {
            let mut rest = Fields(entry.payload);
            match *rest.bytes(WORD_BYTES)? {
                [VERSION, FRAMES, ..] => self.apply_frames(rest)?,
                [VERSION, UNDO, ..] => self.pending.clear(),
                [VERSION, OPEN | CHECKPOINT, ..] => {}
                _ => return Err("its command is unknown".to_owned()),
            }
        }
        Ok(())
    }

    fn apply_frames(&mut self, mut rest: Fields<'_>) -> Parsed<()> {
        let name = rest.text(WORD_BYTES)?;
        // A transaction id and a size, which dqlite does not use either.
        rest.bytes(12)?;
        let is_commit = rest.bytes(4)?[0] != 0;
        let (count, page_bytes, _) = (rest.u32()?, rest.u16()?, rest.u16()?);
        let mut numbers = Fields(rest.bytes((count as usize).saturating_mul(WORD_BYTES))?);
        for _ in 0..count {
            let page = rest.bytes(page_bytes.into())?.to_vec();
            self.pending.push((numbers.u64()?, page));
        }
        if !is_commit {
            return Ok(());
        }
        let database = self.contents.databases.entry(name.to_owned()).or_default();
        for (number, page) in self.pending.drain(..) {
            database.put(number, page)?;
        }
        database.commit()
    }
}

/// A configuration has a version byte, a count, and each member's id, address and role.
pub(crate) fn members_in(configuration: &[u8]) -> Parsed<Vec<Member>> {
    let mut rest = Fields(configuration);
    if rest.u8()? != VERSION {
        return Err("its list of members has an unknown version".to_owned());
    }
    let mut members = Vec::new();
    for _ in 0..rest.u64()? {
        let (id, address) = (rest.u64()?, rest.text(1)?.to_owned());
        // These numbers differ from those of the protocol.
        let role = match rest.u8()? {
            0 => MemberRole::Standby,
            1 => MemberRole::Voter,
            2 => MemberRole::Spare,
            role => return Err(format!("a member has the role {role}")),
        };
        members.push(Member { id, address, role });
    }
    Ok(members)
}
