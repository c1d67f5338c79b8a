//! Checks a session's statements against the permissions of its user.

use std::sync::Arc;

use ringlite_replica::Error;

use super::super::access::{Access, Needs};
use super::super::authorizer;
use super::super::statement::{Control, Statement};
use super::{SqlSession, empty_statement};

impl SqlSession {
    /// From now on it runs for somebody else, or for the node itself.
    pub(in super::super) fn run_for(&mut self, access: Option<Access>) {
        if self.access.is_none() && access.is_none() {
            return;
        }
        self.access = access;
        self.allow_now();
    }

    /// Before it runs: rights may have changed.
    pub(super) fn look_at_rights(&self) {
        let is_current = match &*self.allowed.borrow() {
            Some(allowed) => allowed.is_current(),
            None => self.access.is_none(),
        };
        if !is_current {
            self.allow_now();
        }
    }

    /// Looks at the rights in all databases that it has now.
    pub(super) fn allow_now(&self) {
        let look = |access: &Access| Arc::new(access.look(&self.databases()));
        let allowed = self.access.as_ref().map(look);
        authorizer::allow(&self.connection, allowed.clone());
        self.allowed.replace(allowed);
    }

    /// Whether a statement may run, and the transaction that it is in may go on: one that has used
    /// a right which is revoked is rolled back.
    pub(super) fn check_rights(&self, statement: &Statement) -> Result<(), Error> {
        let allowed = self.allowed.borrow();
        let Some(allowed) = &*allowed else {
            return Ok(());
        };
        if statement.control() == Some(Control::RollBack) {
            return Ok(());
        }
        if !self.in_transaction() {
            self.used.take();
        }
        self.check_used()?;
        allowed.check(statement.needs())?;
        self.note_used(statement);
        Ok(())
    }

    /// Records the permissions of a statement. They can grow when its first step recompiles it.
    pub(super) fn note_used(&self, statement: &Statement) {
        if self.access.is_some() {
            self.used.borrow_mut().add_all(statement.needs());
        }
    }

    /// Whether its open transaction has used a right that is revoked.
    pub(in super::super) fn has_lost_rights(&self) -> bool {
        let lacks = |access: &Access| {
            let allowed = access.look(&self.databases());
            allowed.check(&self.used.borrow()).is_err()
        };
        self.in_transaction() && self.access.as_ref().is_some_and(lacks)
    }

    /// Whether what the transaction or the running query has used is still allowed.
    pub(super) fn check_used(&self) -> Result<(), Error> {
        let allowed = self.allowed.borrow();
        let checked = allowed
            .as_ref()
            .map(|allowed| allowed.check(&self.used.borrow()));
        let Some(Err(refused)) = checked else {
            return Ok(());
        };
        self.used.replace(Needs::default());
        if self.in_transaction() {
            let (statement, _) = Statement::prepare(&self.connection, "ROLLBACK")?;
            self.step(&mut statement.ok_or_else(empty_statement)?)?;
        }
        Err(refused)
    }
}
