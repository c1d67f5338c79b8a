//! The session on this node's shard in which the closures of a handle run.

use std::sync::{Arc, Mutex};

use ringlite_os::lock;
use ringlite_session::Scope;
use ringlite_session::machine::Failure;
use ringlite_types::{Error, Result, SessionOptions};

use crate::local_session::LocalSession;
use crate::shard_client::ShardClient;

/// It is opened at its first use, and again after it has ended.
#[derive(Default)]
pub(crate) struct ClosureSession(Mutex<Option<Arc<LocalSession>>>);

impl ClosureSession {
    pub(crate) async fn get(
        &self,
        shard: &Arc<ShardClient>,
        scope: &Scope,
    ) -> Result<Arc<LocalSession>> {
        if let Some(session) = lock(&self.0).clone() {
            return Ok(session);
        }
        let options = SessionOptions {
            write_wait_ticks: scope.options.write_wait_ticks,
            ..SessionOptions::HANDLE
        };
        let session = Arc::new(LocalSession::new(shard, options));
        session.open(&scope.database, false).wait().await?;
        Ok(Arc::clone(lock(&self.0).get_or_insert(session)))
    }

    /// Classifies the error that `session` has returned instead of a connection.
    pub(crate) fn failure(&self, session: &Arc<LocalSession>, error: Error) -> Failure {
        let is_gone = matches!(error, Error::NoDatabaseOpened | Error::DatabaseGone { .. });
        if is_gone || error.ends_session() {
            lock(&self.0).take_if(|current| Arc::ptr_eq(current, session));
        }
        if is_gone {
            // A new session may succeed.
            Failure::NotExecuted
        } else {
            error.into()
        }
    }

    pub(crate) fn interrupt(&self) {
        lock(&self.0).iter().for_each(|session| session.interrupt());
    }
}
