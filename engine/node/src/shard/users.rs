//! Publishes committed changes of users, before they are acknowledged and before the next request
//! runs.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ringlite_replica::{DatabaseEffect, DatabaseId, Effect, Error, Input, ShardPlace, rows::Value};

use super::Shard;
use super::commands::ShardCommand;
use crate::client::{Client, ClientOptions};
use crate::executor;
use crate::sql::RunLimits;
use crate::sql::reader::{ReadFailure, Reader};
use crate::status::RaftState;
use crate::users::{HAS_TABLES, READ_ALL, Table, USERS_DATABASE};

/// How often a node that may have missed the first user looks whether it has caught up.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// How long the leader may take to say how far it is.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// More than the users of any cluster take.
const TABLE_BYTES_MAX: usize = 64 << 20;

/// The database of the users, if it is one of this shard.
pub(super) struct UsersDatabase {
    id: Cell<Option<DatabaseId>>,
    /// Whether what is committed there does not count yet: what a start replays does at its end.
    is_awaited: Cell<bool>,
}

impl UsersDatabase {
    pub(super) fn new(place: ShardPlace) -> Self {
        Self {
            id: Cell::default(),
            is_awaited: Cell::new(place.owns(USERS_DATABASE)),
        }
    }
}

impl Shard {
    /// Whether an effect may change who the users are. To be asked before it is performed.
    pub(super) fn changes_users(&self, effect: &Effect) -> bool {
        let watched = &self.users_database;
        let is_theirs = |id: DatabaseId| watched.id.get() == Some(id);
        match effect {
            Effect::RemoveDatabase { database } if is_theirs(*database) => {
                watched.id.set(None);
                true
            }
            Effect::Database(effect) => match effect {
                DatabaseEffect::Open { id, name, .. }
                | DatabaseEffect::Create { id, name, .. }
                | DatabaseEffect::FinishRestore { id, name, .. }
                    if name == USERS_DATABASE =>
                {
                    watched.id.set(Some(*id));
                    true
                }
                DatabaseEffect::ShowCommitted { database, .. } => is_theirs(*database),
                DatabaseEffect::Apply { change, .. } => is_theirs(change.database),
                _ => false,
            },
            _ => false,
        }
    }

    /// Everything that was known to be committed is applied. Where there are no users, the first
    /// may have been added since this node was there last: others wait until that is known.
    pub(crate) fn begin_with_users(self: &Rc<Self>) {
        if !self.users_database.is_awaited.get() {
            return;
        }
        match self.read_users() {
            Ok(None) if self.shards.users().is_protected() => {
                executor::spawn(Rc::clone(self).catch_up_with_users()).detach();
            }
            _ => self.trust_users(),
        }
    }

    /// From now on everybody has the rights that are committed here.
    pub(super) fn trust_users(&self) {
        if self.users_database.is_awaited.replace(false) {
            self.learn_users();
        }
    }

    /// Waits until this node has applied what the leader has committed. Should it become the leader
    /// itself, it has.
    async fn catch_up_with_users(self: Rc<Self>) {
        let mut committed = None;
        while self.users_database.is_awaited.get() && !self.has_halted() {
            match committed {
                None => committed = self.committed_at_leader().await,
                Some(index) if self.status().applied.0 >= index => return self.trust_users(),
                Some(_) => {}
            }
            executor::sleep(LOOK_AGAIN_AFTER).await;
        }
    }

    async fn committed_at_leader(&self) -> Option<u64> {
        let address = self.leader()?.address;
        let tls = self.peers.tls().cloned();
        let asked = executor::unblock(move || {
            let options = ClientOptions {
                connect_timeout: LEADER_TIMEOUT,
                request_timeout: LEADER_TIMEOUT,
                ..ClientOptions::default()
            };
            Client::dial_to(&address, options, tls)?.node_status()
        });
        let status = asked.await.ok()?;
        let shard = status.shard(self.place().number as usize)?;
        (shard.role == RaftState::Leader).then_some(shard.commit_index)
    }

    /// Takes note of who the users are.
    pub(super) fn learn_users(&self) {
        if self.users_database.is_awaited.get() {
            return;
        }
        match self.read_users() {
            Ok(table) => {
                if table.is_some() && self.peers.tls().is_none() {
                    error!(
                        "the cluster has users, but this node has no TLS, so no client can \
                         connect: start it with --tls-ca, --tls-cert and --tls-key"
                    );
                }
                self.shards.users().set(table);
                for shard in self.shards.all().unwrap_or_default() {
                    // One that has stopped serves nobody.
                    drop(shard.commands.send(ShardCommand::RightsChanged));
                }
            }
            Err(error) => error!(
                "cannot read the users, so the previous permissions stay in effect on this node: \
                 {error}"
            ),
        }
    }

    /// Nobody waits for a lock of somebody who can do nothing with it.
    pub(super) fn revoke_rights(&self) {
        for session in self.sql.borrow().sessions_without_rights() {
            self.push(Input::RightsRevoked { session });
        }
    }

    /// The users that there are; `None`: there have never been any.
    fn read_users(&self) -> Result<Option<Table>, Error> {
        let Some(id) = self.users_database.id.get() else {
            return Ok(None);
        };
        let handle = match self.sql.borrow().database(id) {
            Ok(database) => database.clone(),
            // It is gone.
            Err(_) => return Ok(None),
        };
        let mut reader = Reader::connect(id, &handle)?;
        let mut read =
            |sql| match reader.query(sql, &[], TABLE_BYTES_MAX, &RunLimits::default(), true) {
                Ok(rows) => rows,
                Err(ReadFailure::Connection(error)) => Err(error),
                Err(ReadFailure::Writes) => unreachable!("the statement reads"),
            };
        // Somebody's own database may have the name.
        match read(HAS_TABLES)?.rows.first().map(Vec::as_slice) {
            Some([Value::Integer(2)]) => read(READ_ALL).map(|rows| Some(Table::from_rows(&rows))),
            _ => Ok(None),
        }
    }
}
