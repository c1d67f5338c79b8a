//! The share of the memory budget that a batch takes.

use std::sync::Mutex;

use ringlite_os::lock;
use ringlite_types::{MemoryMeter, Result};

use super::{Exhausted, Reservation, large_budget_bytes};

/// The memory of a batch's statements and results, within the node's budget.
#[derive(Debug, Default)]
pub struct BatchMemory {
    /// The size of the request, which has its own reservation.
    request_bytes: usize,
    statement_bytes: usize,
    reservation: Mutex<Reservation>,
}

impl BatchMemory {
    /// Takes over the reservation of the parsed statements.
    pub fn new(request_bytes: usize, statements: Reservation) -> Self {
        Self {
            request_bytes,
            statement_bytes: statements.bytes(),
            reservation: Mutex::new(statements),
        }
    }

    /// The bytes that are reserved.
    pub fn bytes(&self) -> usize {
        lock(&self.reservation).bytes()
    }
}

impl MemoryMeter for BatchMemory {
    fn set(&self, bytes: usize) -> Result<()> {
        let bytes = self.statement_bytes + bytes;
        if self.request_bytes + bytes > large_budget_bytes() {
            return Err(Exhausted::Always.into());
        }
        Ok(lock(&self.reservation).resize(bytes)?)
    }
}
