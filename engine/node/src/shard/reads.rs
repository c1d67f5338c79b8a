//! Publishes a shard's state to the reader threads.

use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::{
    Error, Replica, Result,
    request::{Account, Reply},
};

use super::Shard;
use super::readers::{Published, ReadDatabase};
use crate::sql::Access;
use crate::wire::read_level::ReadLevel;

/// What a client may read at once at a level below `linearizable`: it is one message.
const READ_BYTES_MAX: usize = 64 << 20;

impl Shard {
    /// Tells the readers on other threads where the shard stands.
    pub(super) fn publish(&self) {
        let position = self.with_replica(Replica::log_position);
        self.readers.write_ids().publish(position);
        let now = self.with_replica(|at| {
            let (applied, serving) = at.serves_at();
            (applied, serving, at.leader_id())
        });
        let (applied, serving, _) = now;
        let before = self.published.replace(Some(now));
        if serving {
            self.trust_users();
        }
        if before.is_none_or(|before| (before.1, before.2) != (now.1, now.2)) {
            self.publish_leader();
        }
        if before != Some(now) {
            let published = Published {
                applied: applied.0,
                serving,
            };
            self.readers.publish(published);
            self.handle().watchers.applied.raise(applied.0);
            (self.sql.borrow()).set_format_level(self.with_replica(Replica::format_level));
            (self.sql.borrow()).set_cluster(self.handle().positions.cluster());
        }
        self.watches.publish(applied);
        if !serving && self.handle().watchers.exist() {
            self.watches
                .note_log(self.with_replica(Replica::last_unapplied));
        }
        self.guide();
    }

    /// Tells readers until when nobody else can lead.
    pub(super) fn publish_lead(&self) {
        let until = match self.with_replica(Replica::leads_alone_for) {
            0 => Duration::ZERO,
            u64::MAX => Duration::MAX,
            ticks => self.clock.end_of(ticks),
        };
        self.readers.leads_alone_until(until);
    }

    fn publish_leader(&self) {
        let leader = self.leader();
        if leader == self.readers.leadership().leader() {
            return;
        }
        info!(
            "{}{}",
            self.place().prefix(),
            leader.as_ref().map_or_else(
                || "no leader is known".to_owned(),
                |leader| format!("{leader} leads")
            )
        );
        self.readers.leadership().set_leader(leader);
    }

    /// Tells the other shards of the node what they are to follow, if that has changed.
    fn guide(&self) {
        let place = self.place();
        if place.count == 1 || !place.is_first() {
            return;
        }
        let stamp = self.with_replica(Replica::guidance_stamp);
        if stamp.is_some() && self.guided.replace(stamp) != stamp {
            self.shards.guide(self.with_replica(Replica::guidance));
        }
    }

    /// Runs one statement that reads, at a level below `linearizable`, on another thread.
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
        let read = readers.query_counted(access, level, database, sql, READ_BYTES_MAX);
        read.await.map(|(rows, _memory)| Reply::Rows(rows))
    }

    /// Opens a database for readers on other threads.
    pub fn read_database(&self, name: &str) -> Result<Arc<ReadDatabase>> {
        if self.with_replica(Replica::is_removed) {
            return Err(Error::Removed);
        }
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
