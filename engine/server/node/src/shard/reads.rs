//! A shard's side of the reads and watches that run on other threads.

use std::rc::Rc;
use std::sync::Arc;

use ringlite_protocol::read_level::ReadLevel;
use ringlite_replica::Replica;
use ringlite_replica::request::Request;
use ringlite_sql::Access;
use ringlite_sql::memory::gathered_bytes_max;
use ringlite_types::{Account, Error, Reply, Result, SessionId, SessionOptions};

use super::Shard;
use super::readers::ReadDatabase;

/// How often a follower requests the commit index for one append. The next tick brings it anyway.
const COMMIT_REQUESTS_MAX: usize = 4;

impl Shard {
    /// Publishes the shard's state to other threads, at the end of an iteration.
    pub(super) fn publish(&self) {
        let (applied, serving) = self.with_replica(Replica::serves_at);
        if serving {
            self.users.mark_current();
        }
        // A new link may be to the leader, and have a newer address for it.
        if self.members.take_has_new_links() {
            self.publisher.invalidate();
        }
        self.publisher.publish(&self.sql.borrow());
        self.watches.publish(applied);
        if !serving && self.handle().watchers.exist() {
            let unapplied = self.with_replica(Replica::last_unapplied);
            self.watches.set_unapplied(unapplied);
        }
        self.publisher.guide_other_shards();
    }

    /// While there are watchers, a follower requests the commit index after each append. It would
    /// otherwise learn it only with the next append or tick.
    pub(super) async fn follow_commits(self: Rc<Self>) {
        loop {
            self.watches.appended().await;
            for _ in 0..COMMIT_REQUESTS_MAX {
                let index = self.with_replica(Replica::last_unapplied);
                let request = Request::CatchUp { index };
                let submit = || self.submit(SessionId(0), SessionOptions::default(), request);
                if index.is_none() || submit().reply().await.is_err() {
                    break;
                }
            }
        }
    }

    /// Runs one read-only statement on a reader thread, at a level below `linearizable`.
    pub async fn read(
        &self,
        account: Account,
        level: ReadLevel,
        database: &str,
        sql: String,
    ) -> Result<Reply> {
        let handle = self.handle();
        handle.hasten(level);
        if let ReadLevel::After(position) = level {
            let index = handle.positions.index_of(position)?;
            handle.catch_up(Some(index)).await?;
        }
        let database = self.read_database(database)?;
        let access = Access::of(self.shards.users(), account);
        let readers = &self.readers;
        let read = readers.query_counted(access, level, database, sql, gathered_bytes_max());
        read.await.map(|(rows, _memory)| Reply::Rows(rows))
    }

    /// Fails if this node was removed from the cluster, so that its data no longer changes.
    pub(crate) fn check_is_member(&self) -> Result<()> {
        if self.with_replica(Replica::is_removed) {
            return Err(Error::Removed);
        }
        Ok(())
    }

    /// Opens a database for readers on other threads.
    pub fn read_database(&self, name: &str) -> Result<Arc<ReadDatabase>> {
        self.check_is_member()?;
        if let Some(known) = self.readers.find(name) {
            return Ok(known);
        }
        let driver = self.driver.borrow();
        let replica = driver.replica();
        replica.check_whole(name)?;
        let sql = self.sql.borrow();
        let found = replica
            .find_database(name)
            .and_then(|id| Some((id, sql.database(id).ok()?)));
        let Some((id, handle)) = found else {
            return Err(Error::misuse(
                rusqlite::ffi::SQLITE_NOTFOUND,
                format!("there is no database named {name:?} on this node"),
            ));
        };
        let watch = self.watches.of(id, replica.serves_at().0);
        let database = ReadDatabase::new(id, handle.clone(), sql.environment(), watch);
        let database = Arc::new(database);
        self.readers.insert(name, Arc::clone(&database));
        Ok(database)
    }
}
