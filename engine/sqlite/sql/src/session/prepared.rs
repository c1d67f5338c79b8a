//! The texts of the statements that a client has prepared. Each connection compiles them on demand.

use std::sync::Arc;

use ringlite_types::{BusyReason, Error, StatementId};
use rusqlite::ffi;

use crate::memory::{Charge, Consumer, has_room_for_statement};

/// The most statements that a session may prepare.
const STATEMENTS_MAX: usize = 32_768;
/// The limit for the total size of their texts.
const TEXT_BYTES_MAX: usize = 16 << 20;
/// A session may keep this much, or a single statement, even if those of all sessions together have
/// reached their limit.
const TEXT_BYTES_ASSURED: usize = 4 << 10;

/// The prepared statements of a session. The id of each is its index in `slots`.
pub(crate) struct PreparedTexts {
    slots: Vec<Option<Arc<str>>>,
    /// No slot before this one is free.
    first_free: usize,
    /// The size of their texts.
    texts: Charge,
}

impl PreparedTexts {
    pub(super) fn new() -> Self {
        Self {
            slots: Vec::new(),
            first_free: 0,
            texts: Charge::new(Consumer::PreparedStatements, 0),
        }
    }

    /// Adds a statement in the first free slot, if it is within the limits.
    pub(super) fn add(&mut self, text: Arc<str>) -> Result<StatementId, Error> {
        let taken = self.slots[self.first_free..].iter();
        let index = self.first_free + taken.take_while(|slot| slot.is_some()).count();
        let bytes = self.texts.bytes() + text.len();
        let has_memory = bytes <= TEXT_BYTES_ASSURED
            || self.texts.bytes() == 0
            || has_room_for_statement(text.len());
        if index >= STATEMENTS_MAX || bytes > TEXT_BYTES_MAX || !has_memory {
            return Err(Error::busy(BusyReason::PreparedStatements));
        }
        if index == self.slots.len() {
            self.slots.push(None);
        }
        (self.slots[index], self.first_free) = (Some(text), index + 1);
        self.texts.set(bytes);
        Ok(StatementId(index as u32))
    }

    pub(crate) fn get(&self, id: StatementId) -> Result<&Arc<str>, Error> {
        let slot = self.slots.get(id.0 as usize);
        slot.and_then(Option::as_ref)
            .ok_or_else(|| no_statement(id))
    }

    /// Removes a statement, and frees its id.
    pub(crate) fn finalize(&mut self, id: StatementId) -> Result<(), Error> {
        let index = id.0 as usize;
        let text = self.slots.get_mut(index).and_then(Option::take);
        let text = text.ok_or_else(|| no_statement(id))?;
        self.texts.set(self.texts.bytes() - text.len());
        self.first_free = self.first_free.min(index);
        Ok(())
    }
}

fn no_statement(id: StatementId) -> Error {
    Error::misuse(
        ffi::SQLITE_NOTFOUND,
        format!("no statement with the given id ({})", id.0),
    )
}
