//! The session on this node's shard in which the closures of a handle run.

use std::sync::{Arc, Mutex};

use ringlite_os::lock;
use ringlite_session::Scope;
use ringlite_session::machine::Failure;
use ringlite_types::{Error, Result, SessionOptions};

use crate::local_session::LocalSession;
use crate::session::{InterruptHandle, NodeSession};
use crate::shard_client::ShardClient;

#[derive(Default)]
pub(crate) struct ClosureSession {
    /// It is opened at its first use, and again after it has ended.
    local: Mutex<Option<Arc<LocalSession>>>,
    /// The closures that have sessions of their own instead, as on a follower.
    others: Mutex<Vec<InterruptHandle>>,
}

impl ClosureSession {
    pub(crate) async fn get(
        &self,
        shard: &Arc<ShardClient>,
        scope: &Scope,
    ) -> Result<Arc<LocalSession>> {
        if let Some(session) = lock(&self.local).clone() {
            return Ok(session);
        }
        let options = SessionOptions {
            write_wait_ticks: scope.options.write_wait_ticks,
            ..SessionOptions::HANDLE
        };
        let session = Arc::new(LocalSession::new(shard, options));
        session.open(&scope.database, false).wait().await?;
        Ok(Arc::clone(lock(&self.local).get_or_insert(session)))
    }

    /// Classifies the error that `session` has returned instead of a connection.
    pub(crate) fn failure(&self, session: &Arc<LocalSession>, error: Error) -> Failure {
        let is_gone = matches!(error, Error::NoDatabaseOpened | Error::DatabaseGone { .. });
        if is_gone || error.ends_session() {
            lock(&self.local).take_if(|current| Arc::ptr_eq(current, session));
        }
        if is_gone {
            // A new session may succeed.
            Failure::NotExecuted
        } else {
            error.into()
        }
    }

    /// Lets interrupts reach the session of one closure, for as long as it exists.
    pub(crate) fn include(&self, session: &NodeSession) {
        let mut others = lock(&self.others);
        others.retain(InterruptHandle::has_session);
        others.push(session.interrupt_handle());
    }

    pub(crate) fn interrupt(&self) {
        let others = lock(&self.others).clone();
        others.iter().for_each(InterruptHandle::interrupt);
        lock(&self.local)
            .iter()
            .for_each(|session| session.interrupt());
    }
}
