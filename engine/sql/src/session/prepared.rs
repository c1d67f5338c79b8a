//! The statements that a client has prepared.
//!
//! Some clients prepare each text once on each connection and never finalize it. So only recently
//! used statements stay compiled. For the others only the text is kept, and it is compiled again
//! when the client runs it.

use std::sync::Arc;

use ringlite_replica::{BusyReason, Error, request::StatementId};
use rusqlite::ffi;

use crate::memory::{Charge, Consumer, has_room_for_statement};
use crate::statement::Statement;

/// The most statements that a session may prepare.
const STATEMENTS_MAX: usize = 32_768;
/// The limit for the total size of their texts.
const TEXT_BYTES_MAX: usize = 16 << 20;
/// A session may keep this much, or a single statement, even if those of all sessions together have
/// reached their limit.
const TEXT_BYTES_ASSURED: usize = 4 << 10;
/// The limits for statements that stay compiled: their number, and their memory as SQLite reports
/// it.
const COMPILED_MAX: usize = 1_024;
const COMPILED_BYTES_MAX: usize = 16 << 20;

/// A compiled statement that is not running.
pub(super) struct Prepared {
    pub(super) statement: Statement,
    /// Its memory use when it was last compiled.
    pub(super) bytes: usize,
    /// The value of [`PreparedStatements::uses`] at its last use.
    used: u64,
}

#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each execution an allocation"
)]
enum Slot {
    Free,
    Compiled(Prepared),
    Text(Arc<str>),
    Running,
}

/// The prepared statements of a session. The id of each is its index in `slots`.
pub(super) struct PreparedStatements {
    slots: Vec<Slot>,
    /// No slot before this one is free.
    first_free: usize,
    /// The size of their texts.
    texts: Charge,
    compiled: usize,
    compiled_bytes: usize,
    /// Counts the uses of all statements, to order them by recency.
    uses: u64,
}

impl PreparedStatements {
    pub(super) fn new() -> Self {
        Self {
            slots: Vec::new(),
            first_free: 0,
            texts: Charge::new(Consumer::PreparedStatements, 0),
            compiled: 0,
            compiled_bytes: 0,
            uses: 0,
        }
    }

    /// Checks that another statement with a text of this length is within the limits.
    pub(super) fn check_capacity(&self, text_bytes: usize) -> Result<(), Error> {
        let is_full = self.next_free() >= STATEMENTS_MAX;
        let own_bytes = self.texts.bytes() + text_bytes;
        if is_full || own_bytes > TEXT_BYTES_MAX {
            return Err(Error::busy(BusyReason::PreparedStatements));
        }
        match own_bytes <= TEXT_BYTES_ASSURED
            || self.texts.bytes() == 0
            || has_room_for_statement(text_bytes)
        {
            true => Ok(()),
            false => Err(Error::busy(BusyReason::PreparedStatements)),
        }
    }

    fn next_free(&self) -> usize {
        let rest = self.slots[self.first_free..].iter();
        let taken = rest.take_while(|slot| !matches!(slot, Slot::Free));
        self.first_free + taken.count()
    }

    /// Adds a statement, in the first free slot.
    pub(super) fn add(&mut self, statement: Statement) -> StatementId {
        let index = self.next_free();
        if index == self.slots.len() {
            self.slots.push(Slot::Free);
        }
        self.first_free = index + 1;
        self.texts.set(self.texts.bytes() + text_bytes(&statement));
        let id = StatementId(u32::try_from(index).unwrap_or(u32::MAX));
        self.put_back(id, statement);
        id
    }

    /// The statement with this id, if it is compiled and not running.
    pub(super) fn get(&self, id: StatementId) -> Option<&Prepared> {
        match self.slots.get(id.0 as usize)? {
            Slot::Compiled(prepared) => Some(prepared),
            _ => None,
        }
    }

    /// Takes a statement out to run it. `compile` is called if only its text was kept.
    pub(super) fn take(
        &mut self,
        id: StatementId,
        compile: impl FnOnce(&str) -> Result<Statement, Error>,
    ) -> Result<Statement, Error> {
        let slot = self.slots.get_mut(id.0 as usize);
        let slot = slot.ok_or_else(|| no_statement(id))?;
        match std::mem::replace(slot, Slot::Running) {
            Slot::Compiled(prepared) => {
                self.compiled -= 1;
                self.compiled_bytes -= prepared.bytes;
                Ok(prepared.statement)
            }
            Slot::Text(text) => compile(&text).inspect_err(|_| *slot = Slot::Text(text)),
            other => {
                *slot = other;
                Err(no_statement(id))
            }
        }
    }

    /// Returns a statement after its run.
    pub(super) fn put_back(&mut self, id: StatementId, mut statement: Statement) {
        let Some(slot) = self.slots.get_mut(id.0 as usize) else {
            return;
        };
        self.uses += 1;
        let bytes = statement.memory_bytes();
        *slot = Slot::Compiled(Prepared {
            statement,
            bytes,
            used: self.uses,
        });
        self.compiled += 1;
        self.compiled_bytes += bytes;
        if self.compiled > COMPILED_MAX || self.compiled_bytes > COMPILED_BYTES_MAX {
            self.evict();
        }
    }

    /// Replaces the least recently used statements with their texts. It evicts half of them, so
    /// that it is seldom needed.
    fn evict(&mut self) {
        let mut used: Vec<_> = self
            .slots
            .iter()
            .filter_map(|slot| match slot {
                Slot::Compiled(prepared) => Some(prepared.used),
                _ => None,
            })
            .collect();
        used.sort_unstable();
        self.evict_before(used[used.len() / 2]);
    }

    pub(super) fn has_compiled(&self) -> bool {
        self.compiled > 0
    }

    /// Replaces the statements that were last used before `oldest_kept` with their texts.
    pub(super) fn evict_before(&mut self, oldest_kept: u64) {
        for slot in &mut self.slots {
            if let Slot::Compiled(prepared) = slot
                && (prepared.used < oldest_kept || prepared.bytes > COMPILED_BYTES_MAX)
                && let Some(text) = prepared.statement.text()
            {
                self.compiled -= 1;
                self.compiled_bytes -= prepared.bytes;
                *slot = Slot::Text(text);
            }
        }
    }

    /// Removes a statement, and frees its id.
    pub(super) fn finalize(&mut self, id: StatementId) -> Result<(), Error> {
        let index = id.0 as usize;
        let slot = self.slots.get_mut(index);
        let slot = slot.ok_or_else(|| no_statement(id))?;
        match std::mem::replace(slot, Slot::Free) {
            Slot::Compiled(prepared) => {
                self.compiled -= 1;
                self.compiled_bytes -= prepared.bytes;
                self.texts
                    .set(self.texts.bytes() - text_bytes(&prepared.statement));
            }
            Slot::Text(text) => self.texts.set(self.texts.bytes() - text.len()),
            Slot::Running => unreachable!("the query was ended"),
            Slot::Free => return Err(no_statement(id)),
        }
        self.first_free = self.first_free.min(index);
        Ok(())
    }
}

fn text_bytes(statement: &Statement) -> usize {
    statement.text().map_or(0, |text| text.len())
}

fn no_statement(id: StatementId) -> Error {
    Error::misuse(
        ffi::SQLITE_NOTFOUND,
        format!("no statement with the given id ({})", id.0),
    )
}
