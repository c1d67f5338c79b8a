//! The statements that a client has prepared.
//!
//! Some clients prepare each text once on each connection and never finalize it. So only those are
//! kept compiled that were used lately. Of the others the text is kept, and compiled again when the
//! client runs it.

use std::sync::Arc;

use ringlite_replica::{BusyReason, Error, request::StatementId};
use rusqlite::ffi;

use super::super::statement::Statement;

/// How many a session may have.
const STATEMENTS_MAX: usize = 32_768;
/// What all of their texts may take together.
const TEXT_BYTES_MAX: usize = 16 << 20;
/// How many are kept compiled, and the memory that these may take, as SQLite tells it.
const COMPILED_MAX: usize = 1_024;
const COMPILED_BYTES_MAX: usize = 16 << 20;

/// A statement that does not run.
pub(super) struct Prepared {
    pub(super) statement: Statement,
    /// The memory that it took when it was compiled, in bytes.
    pub(super) bytes: usize,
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

/// All of a session. The place of one is its id.
#[derive(Default)]
pub(super) struct PreparedStatements {
    slots: Vec<Slot>,
    /// No place before this one is free.
    first_free: usize,
    text_bytes: usize,
    compiled: usize,
    compiled_bytes: usize,
    /// How often any was used.
    uses: u64,
}

impl PreparedStatements {
    /// Whether there may be one more, with a text of so many bytes.
    pub(super) fn check_room(&self, text_bytes: usize) -> Result<(), Error> {
        let is_full = self.next_free() >= STATEMENTS_MAX;
        match is_full || self.text_bytes + text_bytes > TEXT_BYTES_MAX {
            true => Err(Error::busy(BusyReason::PreparedStatements)),
            false => Ok(()),
        }
    }

    fn next_free(&self) -> usize {
        let behind = self.slots[self.first_free..].iter();
        let taken = behind.take_while(|slot| !matches!(slot, Slot::Free));
        self.first_free + taken.count()
    }

    /// Keeps a new one.
    pub(super) fn add(&mut self, statement: Statement) -> StatementId {
        let place = self.next_free();
        if place == self.slots.len() {
            self.slots.push(Slot::Free);
        }
        self.first_free = place + 1;
        self.text_bytes += text_bytes(&statement);
        let id = StatementId(u32::try_from(place).unwrap_or(u32::MAX));
        self.put_back(id, statement);
        id
    }

    /// One that is compiled.
    pub(super) fn get(&self, id: StatementId) -> Option<&Prepared> {
        match self.slots.get(id.0 as usize)? {
            Slot::Compiled(prepared) => Some(prepared),
            _ => None,
        }
    }

    /// Takes one out to run it. `compile` is for a text.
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

    /// It does not run any more.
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
            self.keep_texts();
        }
    }

    /// Keeps only the texts of those that were used longest ago: of half of them, so that this is
    /// seldom needed.
    fn keep_texts(&mut self) {
        let mut used: Vec<_> = self
            .slots
            .iter()
            .filter_map(|slot| match slot {
                Slot::Compiled(prepared) => Some(prepared.used),
                _ => None,
            })
            .collect();
        used.sort_unstable();
        let newest_half = used[used.len() / 2];
        for slot in &mut self.slots {
            if let Slot::Compiled(prepared) = slot
                && (prepared.used < newest_half || prepared.bytes > COMPILED_BYTES_MAX)
                && let Some(text) = prepared.statement.text()
            {
                self.compiled -= 1;
                self.compiled_bytes -= prepared.bytes;
                *slot = Slot::Text(text);
            }
        }
    }

    /// Frees a place.
    pub(super) fn finalize(&mut self, id: StatementId) -> Result<(), Error> {
        let place = id.0 as usize;
        let slot = self.slots.get_mut(place);
        let slot = slot.ok_or_else(|| no_statement(id))?;
        match std::mem::replace(slot, Slot::Free) {
            Slot::Compiled(prepared) => {
                self.compiled -= 1;
                self.compiled_bytes -= prepared.bytes;
                self.text_bytes -= text_bytes(&prepared.statement);
            }
            Slot::Text(text) => self.text_bytes -= text.len(),
            Slot::Running => unreachable!("the query was ended"),
            Slot::Free => return Err(no_statement(id)),
        }
        self.first_free = self.first_free.min(place);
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
