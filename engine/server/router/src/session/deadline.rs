//! Sessions whose calls are interrupted at a deadline.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;
use ringlite_session::Scope;
use ringlite_types::{Error, Result};
use rusqlite::ffi;

use super::NodeSession;
use crate::route::Route;

/// How long an interrupted call may take to learn whether it has committed. A call that waits for a
/// leader notices the interrupt within 250 ms.
const GRACE: Duration = Duration::from_millis(300);

impl NodeSession {
    /// A new session with this one's databases and PRAGMAs, and this deadline.
    #[must_use]
    pub fn fork_until(&self, deadline: Instant) -> Self {
        let scope = Scope {
            deadline: Some(deadline),
            ..Scope::clone(&self.scope)
        };
        Self::new(self.shard(), scope, self.calls.settings())
    }

    pub(super) fn set_alarm(&mut self) {
        self.alarm = self.scope.deadline.map(|deadline| {
            let calls = self.interrupt_handle();
            (self.shard().handle.link).set_alarm(deadline, move || {
                calls.interrupt();
                // An idle transaction can no longer commit, and must not keep the write lock.
                calls.local.upgrade().inspect(|local| local.close());
                calls.remote.upgrade().inspect(|remote| remote.close());
            })
        });
    }

    pub(crate) fn check_deadline(&self) -> Result<()> {
        match self.scope.deadline {
            Some(deadline) if deadline <= Instant::now() => Err(Error::Sqlite {
                code: ffi::SQLITE_INTERRUPT,
                message: "the call was interrupted, because its deadline has passed".into(),
            }),
            _ => Ok(()),
        }
    }

    /// Awaits a call. `None` if not even the interrupt at the deadline has ended it.
    pub(crate) async fn until_deadline<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let call = pin!(call);
        let Some(deadline) = self.scope.deadline else {
            return Some(call.await);
        };
        let expires = async {
            let time = (deadline + GRACE).saturating_duration_since(Instant::now());
            self.shard().handle.link.sleep(time).await;
            None
        };
        async { Some(call.await) }.or(Box::pin(expires)).await
    }

    /// Waits before another attempt of a request that has had no effect.
    pub(crate) async fn pause(&self, route: &mut Route) -> Result<()> {
        self.shard().pause(route.pause(Some(self.shard()))?).await;
        self.check_deadline()
    }
}
