//! Ctrl-C, which stops the statement or the command that runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::statement_error::StatementError;

/// Whether Ctrl-C has come since the last line was typed.
#[derive(Clone, Default)]
pub(crate) struct Stop(Arc<Flags>);

#[derive(Default)]
struct Flags {
    is_asked: AtomicBool,
    /// Whether it had come before the current request, which is then part of the cleanup.
    was_asked: AtomicBool,
}

impl Stop {
    /// Returns whether it was asked before.
    pub(super) fn set(&self, is_asked: bool) -> bool {
        self.0.is_asked.swap(is_asked, Ordering::Relaxed)
    }

    pub(crate) fn check(&self) -> Result<(), StatementError> {
        if self.0.is_asked.load(Ordering::Relaxed) {
            return Err(StatementError::Stopped);
        }
        Ok(())
    }

    /// Only a Ctrl-C after this call cancels the next request.
    pub(super) fn begin_request(&self) {
        self.0
            .was_asked
            .store(self.check().is_err(), Ordering::Relaxed);
    }

    /// Any Ctrl-C prevents or cancels the next request.
    pub(super) fn begin_request_unless_asked(&self) -> Result<(), StatementError> {
        self.0.was_asked.store(false, Ordering::Relaxed);
        self.check()
    }

    pub(super) fn cancels_request(&self) -> bool {
        !self.0.was_asked.load(Ordering::Relaxed) && self.check().is_err()
    }
}
