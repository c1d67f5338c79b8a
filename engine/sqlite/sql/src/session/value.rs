//! A session as a value: all that its client can observe between two transactions, except for
//! temporary objects and attached databases.

use std::sync::Arc;

use ringlite_replica::Positions;
use ringlite_types::pragmas::Settings;
use ringlite_types::{Error, SessionCounts, SessionOptions};

use super::configuration::Configuration;
use super::permissions::PermissionChecks;
use super::pool::Pool;
use super::prepared::PreparedTexts;
use crate::access::Access;
use crate::memory::Reservation;
use crate::statistics::Postponed;

/// A session, without a connection. [`Session::connect`] gives it one.
pub(crate) struct Session {
    pub(crate) pool: Arc<Pool>,
    pub(crate) options: SessionOptions,
    /// The account for which it runs. `None` for the node itself.
    pub(super) access: Option<Access>,
    pub(super) permissions: PermissionChecks,
    /// While it has a connection, that has the current values of these three.
    pub(crate) settings: Settings,
    pub(super) cache_size: Option<i64>,
    pub(super) counts: SessionCounts,
    pub(super) configuration: Configuration,
    pub(crate) prepared: PreparedTexts,
    /// Its statement that waits for the write lock.
    pub(crate) postponed: Option<Postponed>,
    /// The snapshots that its request has read before it had to wait for the write lock.
    pub(crate) earlier_snapshots: Positions,
    /// The state that would end with its request: the text of the batch that has created each
    /// part, and the error that this then gets.
    pub(super) leftovers: Vec<(usize, Error)>,
    /// If the rows of its run count in the memory budget: those that are not delivered yet.
    pub(crate) rows_memory: Option<Reservation>,
}

impl Session {
    pub(crate) fn new(
        pool: Arc<Pool>,
        options: SessionOptions,
        access: Option<Access>,
    ) -> Box<Self> {
        Box::new(Self {
            pool,
            options,
            access,
            permissions: PermissionChecks::default(),
            settings: Settings::NONE,
            cache_size: None,
            counts: SessionCounts::default(),
            configuration: Configuration::default(),
            prepared: PreparedTexts::new(),
            postponed: None,
            leftovers: Vec::new(),
            earlier_snapshots: Positions::default(),
            rows_memory: None,
        })
    }

    /// Whether all settings have the values of a new session.
    pub(crate) fn has_initial_settings(&self) -> bool {
        let default = self.pool.environment().foreign_keys.get();
        self.settings.iter().all(|it| it.is_initial(default))
    }
}
