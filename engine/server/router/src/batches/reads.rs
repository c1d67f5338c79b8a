//! Batches that only read, on this node's copy of the database.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future;
use ringlite_node::shard::readers::ReadDatabase;
use ringlite_protocol::position::Position;
use ringlite_sql::Access;
use ringlite_syntax::statement_text::{is_single_query, is_single_select};
use ringlite_types::{Account, Batch, BatchUse, Error, LogIndex, MemberRole, Result};
use ringlite_users::{Permissions, USERS_DATABASE};
use rusqlite::ffi;

use super::{BatchResults, BatchRunner, as_result, errors};
use crate::shard_client::ShardClient;

/// Where a batch that only reads may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchLevel {
    /// On this node's copy.
    Local {
        /// The staleness bound.
        freshness: Option<Duration>,
    },
    /// Like `Local` on a standby that keeps up, and linearizably on other nodes.
    OfRole {
        /// The staleness bound.
        freshness: Option<Duration>,
        /// Whether only the leader may serve the linearizable read.
        needs_leader: bool,
    },
    /// On this node's copy if it has reached a position, and otherwise linearizably.
    After {
        /// That of a write.
        position: Position,
        /// The staleness bound.
        freshness: Option<Duration>,
    },
    /// On any node, linearizably.
    Linearizable,
    /// On the leader, linearizably.
    Leader,
}

impl BatchRunner {
    /// Runs a batch on this node's copy, if `level` allows that. `None`: it is for the leader.
    pub(super) async fn read_at(
        &self,
        level: BatchLevel,
        owner: (Account, &str),
        batch: &Batch,
    ) -> Result<Option<BatchResults>> {
        if level == BatchLevel::Leader {
            return Ok(None);
        }
        let shard = self.shard(owner.1)?;
        // Reads of the copy are boxed, so that the future of a request for the leader stays small.
        let read_stale = |freshness| Box::pin(self.read_stale(shard, freshness, owner, batch));
        let index = match level {
            BatchLevel::Local { freshness } => {
                return read_stale(freshness).await;
            }
            BatchLevel::OfRole { freshness, .. } if is_current_standby(shard).await => {
                return read_stale(freshness).await;
            }
            BatchLevel::After {
                position,
                freshness,
            } => {
                let index = shard.positions().index_of(position)?;
                shard
                    .readers
                    .check_freshness(freshness)
                    .is_ok()
                    .then_some(index)
            }
            BatchLevel::OfRole { needs_leader, .. } if needs_leader => return Ok(None),
            _ => None,
        };
        // A session on the leader reads while its leadership is confirmed, and not afterwards.
        let is_for_event_loop = index.is_none() && shard.leadership().is_serving();
        let mut statements = batch.statements.iter();
        if is_for_event_loop
            || shard.readers.is_busy()
            || !statements.all(|statement| is_single_query(&statement.sql))
        {
            return Ok(None);
        }
        Ok(Box::pin(self.read_current(shard, index, owner, batch)).await)
    }

    /// Runs a batch once this node has caught up. The leader takes whatever cannot be served here,
    /// and reports errors that are not those of a statement.
    async fn read_current(
        &self,
        shard: &ShardClient,
        index: Option<LogIndex>,
        (account, database): (Account, &str),
        batch: &Batch,
    ) -> Option<BatchResults> {
        let node = self.router.node();
        // Without TLS there are no users. A read after a position needs no newer ones.
        let users_shard = self.router.shard(USERS_DATABASE)?;
        let has_users = node.transport.tls().is_some()
            && index.is_none()
            && !std::ptr::eq(shard, &**users_shard);
        let users = async { !has_users || users_shard.handle.catch_up(None).await.is_ok() };
        let (copy, has_current_users) =
            future::zip(shard.current_copy(database, index), users).await;
        let permissions = node.shards.users().permissions(account, Some(database));
        let copy = copy.filter(|_| has_current_users && permissions != Permissions::NONE)?;
        let results = self
            .read_copy(shard, account, copy, batch.clone())
            .await
            .ok()??;
        // A statement that does not compile here may be a write to a table that is newer.
        let is_for_leader = |error: &Error| {
            matches!(error.code() & 0xff, ffi::SQLITE_IOERR | ffi::SQLITE_CORRUPT)
                || !only_selects(batch)
        };
        let is_served = !errors(&results).any(is_for_leader);
        is_served.then_some(results)
    }

    /// Runs a batch on this node's copy as it is. `None`: it is for the leader.
    async fn read_stale(
        &self,
        shard: &ShardClient,
        freshness: Option<Duration>,
        (account, database): (Account, &str),
        batch: &Batch,
    ) -> Result<Option<BatchResults>> {
        let fresh = shard.readers.check_freshness(freshness);
        let is_read = only_selects(batch);
        if is_read {
            fresh.clone()?;
        }
        match self.read(account, database, batch.clone()).await? {
            // A statement that does not compile here may be a write to a new table.
            Some(results) if is_read || errors(&results).next().is_none() => {
                fresh.map(|()| Some(results))
            }
            _ => Ok(None),
        }
    }

    /// Runs a batch on this node's copy. `None`: there is no copy, or a statement would write.
    ///
    /// # Errors
    /// The batch as a whole has failed.
    pub async fn read(
        &self,
        account: Account,
        database: &str,
        batch: Batch,
    ) -> Result<Option<BatchResults>> {
        let shard = self.shard(database)?;
        let database = match shard.local_copy(database).await {
            Err(error) if error.code() == ffi::SQLITE_NOTFOUND => return Ok(None),
            opened => opened?,
        };
        self.read_copy(shard, account, database, batch).await
    }

    async fn read_copy(
        &self,
        shard: &ShardClient,
        account: Account,
        database: Arc<ReadDatabase>,
        batch: Batch,
    ) -> Result<Option<BatchResults>> {
        let access = Access::of(self.router.node().shards.users(), account);
        let read = shard.readers.batch_async(access, database, batch).await;
        read.or_else(|error| as_result(error).map(Some))
    }
}

/// Whether a batch cannot write, by its use or by its text alone.
pub fn only_selects(batch: &Batch) -> bool {
    let mut statements = batch.statements.iter();
    batch.usage == BatchUse::Query || statements.all(|at| is_single_select(&at.sql))
}

/// Whether this node is a standby and keeps up. A spare may not know its role, because it gets no
/// log.
async fn is_current_standby(shard: &ShardClient) -> bool {
    !shard.readers.lags()
        && shard.status().await.is_ok_and(|status| {
            let mut members = status.members.iter().map(|at| &at.member);
            members.any(|member| member.id == status.id && member.role == MemberRole::Standby)
        })
}
