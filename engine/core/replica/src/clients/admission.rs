//! The conditions outside `clients/` that decide whether a write may start.

use ringlite_types::{DatabaseId, Error, Owner, SessionId};

use crate::context::Context;
use crate::databases::{Databases, Dispute};
use crate::members::Members;
use crate::speculation::Speculation;

/// One database may use at most this fraction of the limit on uncommitted bytes.
const DATABASE_SHARES: usize = 4;

/// A read-only view of the other parts, limited to the questions that admitting a write raises.
pub(crate) struct Admission<'a> {
    databases: &'a Databases,
    members: &'a Members,
    speculation: &'a Speculation,
}

impl<'a> Admission<'a> {
    pub(crate) fn new(
        databases: &'a Databases,
        members: &'a Members,
        speculation: &'a Speculation,
    ) -> Self {
        Self {
            databases,
            members,
            speculation,
        }
    }

    /// Whether more may commit locally: the uncommitted bytes are within their limit, the disks
    /// have space, and no leadership transfer stops it.
    pub(super) fn has_capacity(&self, context: &Context) -> bool {
        let bytes_max = context.config.uncommitted_bytes_max;
        // Large transactions do not block others, unless there are several of them.
        let has_capacity = self.speculation.bytes() < bytes_max
            && self.speculation.batch().large_bytes() < 2 * bytes_max
            && !self.speculation.batch().is_full_of_records()
            && self.members.check_writes(context).is_ok()
            && !self.members.waits_for_full_voter(context);
        has_capacity && !self.is_transferring()
    }

    /// Whether more may commit in this database: it is within its share of the uncommitted bytes,
    /// and its WAL has capacity.
    pub(super) fn has_capacity_in(&self, context: &Context, database: DatabaseId) -> bool {
        let share_bytes = context
            .config
            .uncommitted_bytes_max
            .div_ceil(DATABASE_SHARES);
        self.speculation.batch().bytes_of(database) < share_bytes
            && !self.databases.is_parked(context, database)
            && self.databases.dispute_of(context, database) == Dispute::None
    }

    /// Whether the voters' copies of a database differ, without a majority for any.
    pub(super) fn is_disputed(&self, context: &Context, database: DatabaseId) -> bool {
        self.databases.dispute_of(context, database) == Dispute::Found
    }

    pub(super) fn is_paused(&self, context: &Context, database: DatabaseId) -> bool {
        self.databases.is_parked(context, database)
    }

    pub(super) fn is_checkpointing_large(&self, database: DatabaseId) -> bool {
        self.databases.checkpoints.is_checkpointing_large(database)
    }

    pub(super) fn is_throttling(&self, context: &Context, database: DatabaseId) -> bool {
        self.databases.is_throttling(context, database)
    }

    pub(super) fn check_writable(&self, context: &Context) -> Result<(), Error> {
        self.members.check_writes(context)
    }

    /// Whether a leadership transfer stops writers. One that waits for transactions lets those
    /// finish that have already arrived.
    pub(super) fn is_transferring(&self) -> bool {
        let transfer = &self.members.transfer;
        transfer.is_transferring_leadership() && !transfer.awaits_transactions()
    }

    pub(super) fn has_held_request(&self, session: SessionId) -> bool {
        self.members.held.has_session(session)
    }

    pub(super) fn has_uncommitted_record(&self, owner: Owner) -> bool {
        self.speculation.has_record(owner)
    }
}
