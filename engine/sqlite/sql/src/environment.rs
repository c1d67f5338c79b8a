//! The state that all sessions of a shard share.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ringlite_changes::epochs::Tenure;

use super::functions::Functions;
use crate::statistics::Totals;

/// The state that all sessions of a shard share.
#[derive(Clone)]
pub struct Environment {
    pub(super) foreign_keys: ForeignKeysDefault,
    /// Whether `PRAGMA foreign_keys` has no effect within a transaction, as in SQLite.
    pub(super) pins_foreign_keys: Arc<AtomicBool>,
    pub(super) functions: Functions,
    pub(super) statement_totals: Option<Arc<Totals>>,
    /// The directory for temporary files.
    pub temporary_directory: Arc<Path>,
    leader_period: Arc<AtomicU64>,
    pub(super) tenure: Arc<Tenure>,
}

impl Environment {
    pub(super) fn new(temporary_directory: &Path) -> Self {
        Self {
            foreign_keys: ForeignKeysDefault::default(),
            pins_foreign_keys: Arc::default(),
            functions: Functions::default(),
            statement_totals: None,
            temporary_directory: temporary_directory.into(),
            leader_period: Arc::default(),
            tenure: Arc::default(),
        }
    }

    /// Changes whenever the databases become writable or read-only.
    pub(super) fn leader_period(&self) -> u64 {
        self.leader_period.load(Ordering::Relaxed)
    }

    pub(super) fn end_leader_period(&self) {
        self.leader_period.fetch_add(1, Ordering::Relaxed);
        self.tenure.begin();
    }
}

impl Default for Environment {
    fn default() -> Self {
        Self::new(Path::new(""))
    }
}

/// Whether foreign keys are enforced in sessions that have not chosen. Clones share the value.
#[derive(Clone, Debug)]
pub(crate) struct ForeignKeysDefault(Arc<AtomicBool>);

impl Default for ForeignKeysDefault {
    fn default() -> Self {
        Self(Arc::new(AtomicBool::new(true)))
    }
}

impl ForeignKeysDefault {
    pub(super) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }
}
