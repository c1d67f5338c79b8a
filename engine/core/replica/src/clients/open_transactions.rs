//! The work that a leadership transfer would end: transactions, and queries with unread rows.

use ringlite_types::SessionId;

use super::Clients;
use super::session::Session;
use crate::context::Context;

/// A transaction that is older than this is not expected to end within a transfer's deadline.
const LASTING_TICKS: u64 = 10;

impl Session {
    fn has_open_work(&self) -> bool {
        let state = &self.connection_state;
        state.in_transaction || state.has_snapshot || self.long_run().is_some()
    }
}

impl Clients {
    pub(crate) fn is_in_transaction(&self, session: SessionId) -> bool {
        (self.sessions.get(&session)).is_some_and(Session::has_open_work)
    }

    pub(crate) fn has_open_transaction(&self) -> bool {
        self.sessions.values().any(Session::has_open_work)
    }

    /// A borrowed connection does not count: it serves many short transactions in one run.
    pub(crate) fn has_lasting_transaction(&self, context: &Context) -> bool {
        let open = self.sessions.values();
        let mut open = open.filter(|session| session.has_open_work() && !session.is_borrowed());
        open.any(|session| {
            let since = (session.snapshot_since_tick).unwrap_or(session.last_active_tick);
            since + LASTING_TICKS < context.now
        })
    }
}
