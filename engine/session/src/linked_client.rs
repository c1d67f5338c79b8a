//! Asynchronous sessions for a process without a node. They share one link to the leader, and their
//! writes have ids, as those of a follower do.

mod connection;
mod finder;

use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::request::{Reply, SessionOptions, Work};
use ringlite_replica::{Error, Result};
use ringlite_runtime::transport::Transport;
use ringlite_syntax::statement_text::may_commit;

pub(crate) use self::finder::LeaderFinder;
use crate::failure::explain_lost_query;
use crate::remote_session::{RemoteSession, Upstream};
use crate::route::{LEADER_TIMEOUT, Route, WriteId};
use crate::scope::{Scope, sql_of};
use crate::workers;

/// A session that follows the leader over the network. It runs one request at a time, and dropping
/// it rolls back its transaction.
pub(crate) struct LinkedClient {
    finder: Arc<LeaderFinder>,
    scope: Arc<Scope>,
    remote: Arc<RemoteSession>,
}

impl LinkedClient {
    /// Connects to the leader of a database, and creates that if it does not exist.
    pub(crate) async fn connect(
        addresses: Vec<String>,
        transport: Transport,
        database: &str,
    ) -> Result<Self> {
        let options = SessionOptions {
            repeats_reads: true,
            ..SessionOptions::HANDLE
        };
        let scope = Scope {
            database: database.to_owned(),
            options,
            ..Scope::default()
        };
        let finder = LeaderFinder::new(addresses, transport, database);
        let client = Self::new(Arc::new(finder), scope);
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            client.finder.connect().await?;
            match route.settle(client.remote.open_now().await) {
                Some(opened) => return opened.map(|()| client),
                None => pause(route.pause(None)?).await,
            }
        }
    }

    fn new(finder: Arc<LeaderFinder>, scope: Scope) -> Self {
        let scope = Arc::new(scope);
        let remote = RemoteSession::new(Upstream::Network(Arc::clone(&finder)), &scope);
        Self {
            finder,
            scope,
            remote,
        }
    }

    /// A new session on the same link, with this one's PRAGMAs. It takes no round trip.
    pub(crate) fn fork(&self) -> Self {
        let scope = (self.scope).derive(self.scope.options, self.scope.settings.get());
        Self::new(Arc::clone(&self.finder), scope)
    }

    /// The name of its database.
    pub(crate) fn database(&self) -> &str {
        &self.scope.database
    }

    /// Whether the last response left a transaction open.
    pub(crate) fn in_transaction(&self) -> bool {
        self.remote.in_transaction()
    }

    /// Runs SQL text on the leader, exactly once. Dropping the future cancels a read.
    pub(crate) async fn run(&self, work: &Work) -> Result<Reply> {
        let (sql, settings) = (sql_of(work), self.scope.settings.get());
        let id = match may_commit(sql, false) || may_commit(sql, true) {
            true => WriteId::Automatic,
            false => WriteId::None,
        };
        let mut route = Route::new(LEADER_TIMEOUT, id);
        let reply = self.follow(work, &mut route).await;
        if route.is_in_doubt() && self.scope.settings.get() != settings {
            // The recorded reply of a script with PRAGMAs was returned without running them.
            for sql in self.scope.setup() {
                let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
                drop(
                    self.follow(&Work::query(&sql, Vec::new()), &mut route)
                        .await,
                );
            }
        }
        reply.map_err(|error| explain_lost_query(work, error))
    }

    async fn follow(&self, work: &Work, route: &mut Route) -> Result<Reply> {
        let mut is_first = true;
        loop {
            // A transaction and an open query stay on their link, which reports their loss.
            let continues = matches!(work, Work::Continue | Work::Interrupt);
            if !(continues || self.in_transaction())
                && let Err(error) = self.finder.connect().await
            {
                return Err(match route.is_in_doubt() {
                    true => Error::OutcomeUnknown,
                    false => error,
                });
            }
            let tag = route.tag_from(self.finder.write_ids());
            let attempted = self.remote.run_linked(work, tag).await;
            match route.settle(attempted) {
                None if !continues => {}
                None | Some(Ok(Reply::NotCommitted)) => {
                    return Err(Error::NotLeader { leader: None });
                }
                Some(Ok(Reply::Expired)) => return Err(Error::OutcomeUnknown),
                Some(result) => return result,
            }
            let time = route.pause(None)?;
            // After a first failure, finding the next leader is all the wait that is needed.
            if !std::mem::take(&mut is_first) {
                pause(time).await;
            }
        }
    }
}

impl Drop for LinkedClient {
    fn drop(&mut self) {
        self.remote.close();
    }
}

/// A timer that needs no runtime. Only retries use it.
async fn pause(time: Duration) {
    drop(workers::run(move || std::thread::sleep(time)).await);
}
