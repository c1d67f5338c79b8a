//! Checks a session's statements against the permissions of its user.

use std::sync::Arc;

use ringlite_types::Error;

use super::connection::SessionConnection;
use crate::access::{Access, Allowed, Needs};
use crate::authorizer;
use crate::statement::{Control, Statement};

/// The permissions that a session has, and those that it has used.
#[derive(Default)]
pub(super) struct PermissionChecks {
    /// `None` for the node itself, which may do everything.
    allowed: Option<Arc<Allowed>>,
    /// The permissions that the open transaction, or the running query, has used.
    used: Needs,
}

impl PermissionChecks {
    /// Reloads the permissions if they may have changed.
    pub(super) fn refresh(&mut self, connection: &SessionConnection, access: Option<&Access>) {
        let is_current = match &self.allowed {
            Some(allowed) => allowed.is_current(),
            None => access.is_none(),
        };
        if !is_current {
            self.reload(connection, access);
        }
    }

    /// Makes a connection that the session has just taken enforce them.
    pub(super) fn apply(&mut self, connection: &SessionConnection, access: Option<&Access>) {
        authorizer::allow(connection.sqlite(), self.allowed.clone());
        self.refresh(connection, access);
    }

    /// Loads the account's permissions in all current databases of the connection.
    pub(super) fn reload(&mut self, connection: &SessionConnection, access: Option<&Access>) {
        self.allowed = access.map(|access| Arc::new(access.allowed_in(&connection.databases())));
        authorizer::allow(connection.sqlite(), self.allowed.clone());
    }

    /// Checks that a statement may run, and that its transaction may continue. A transaction that
    /// has used a permission that is now revoked is rolled back.
    pub(super) fn check(
        &mut self,
        connection: &SessionConnection,
        statement: &Statement,
    ) -> Result<(), Error> {
        if self.allowed.is_none() || statement.control() == Some(Control::RollBack) {
            return Ok(());
        }
        if !connection.in_transaction() {
            self.used = Needs::default();
        }
        self.check_used(connection)?;
        self.check_needs(statement.needs())?;
        self.note_used(statement);
        Ok(())
    }

    /// Records the permissions of a statement. They can grow when its first step recompiles it.
    pub(super) fn note_used(&mut self, statement: &Statement) {
        if self.allowed.is_some() {
            self.used.add_all(statement.needs());
        }
    }

    /// Whether a used permission has been revoked, even if no run has reloaded the permissions
    /// since.
    pub(super) fn has_used_revoked(&self, connection: &SessionConnection, access: &Access) -> bool {
        let allowed = access.allowed_in(&connection.databases());
        allowed.check(&self.used).is_err()
    }

    /// Checks that the user still has the permissions that the transaction or the running query has
    /// used. If not, the transaction is rolled back.
    pub(super) fn check_used(&mut self, connection: &SessionConnection) -> Result<(), Error> {
        let Err(denied) = self.check_needs(&self.used) else {
            return Ok(());
        };
        self.used = Needs::default();
        connection.roll_back().and(Err(denied))
    }

    fn check_needs(&self, needs: &Needs) -> Result<(), Error> {
        self.allowed
            .as_ref()
            .map_or(Ok(()), |allowed| allowed.check(needs))
    }
}
