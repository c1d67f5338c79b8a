//! Publishes committed changes of users, before they are acknowledged and before the next request
//! runs.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ringlite_peers::Peers;
use ringlite_protocol::status::RaftState;
use ringlite_replica::{DatabaseEffect, Effect, Input, Replica};
use ringlite_runtime::executor;
use ringlite_sql::reader::{ReadFailure, Reader};
use ringlite_sql::{RunLimits, Sql};
use ringlite_types::{DatabaseId, Error, RowBatch, Value};
use ringlite_users::{HAS_TABLES, READ_ALL, Table, USERS_DATABASE};
use ringlite_wire::{Client, ClientOptions};

use super::Shard;
use super::commands::ShardCommand;
use super::halt::Halt;
use super::handles::Shards;
use super::replica_handle::ReplicaHandle;

/// How often a node that may have missed the first user checks whether it has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for requesting the leader's commit index.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// More than the users of any cluster need.
const TABLE_BYTES_MAX: usize = 64 << 20;

/// Tracks the user database, if it belongs to this shard.
pub(super) struct UsersDatabase {
    id: Cell<Option<DatabaseId>>,
    /// Whether this node's copy may be out of date, and so is not published yet. That is the case
    /// at least until the replay at startup has ended.
    may_be_stale: Cell<bool>,
    /// Whether the last read of the users has failed.
    retries_read: Cell<bool>,
    /// What is published in its place, on a spare.
    copy: RefCell<Option<LeaderCopy>>,
    replica: ReplicaHandle,
    sql: Rc<RefCell<Sql>>,
    peers: Rc<Peers>,
    shards: Shards,
    halt: Halt,
}

/// The users that the leader has returned.
pub(super) struct LeaderCopy {
    /// `None` if there are none.
    pub(super) table: Option<Table>,
    /// A log that is applied up to here has these users, or newer ones.
    pub(super) committed: u64,
}

impl UsersDatabase {
    pub(super) fn new(
        replica: &ReplicaHandle,
        sql: &Rc<RefCell<Sql>>,
        peers: &Rc<Peers>,
        shards: &Shards,
        halt: &Halt,
    ) -> Rc<Self> {
        Rc::new(Self {
            id: Cell::default(),
            may_be_stale: Cell::new(peers.place().owns(USERS_DATABASE)),
            retries_read: Cell::new(false),
            copy: RefCell::default(),
            replica: replica.clone(),
            sql: Rc::clone(sql),
            peers: Rc::clone(peers),
            shards: shards.clone(),
            halt: halt.clone(),
        })
    }

    /// Whether an effect may change the users. Must be called before the effect is performed.
    pub(super) fn is_changed_by(&self, effect: &Effect) -> bool {
        let is_users = |id: DatabaseId| self.id.get() == Some(id);
        match effect {
            Effect::RemoveDatabase { database } if is_users(*database) => {
                self.id.set(None);
                true
            }
            Effect::Database(effect) => match effect {
                DatabaseEffect::Open { id, name, .. }
                | DatabaseEffect::Create { id, name, .. }
                | DatabaseEffect::FinishRestore { id, name, .. }
                    if name == USERS_DATABASE =>
                {
                    self.id.set(Some(*id));
                    true
                }
                DatabaseEffect::ShowCommitted { database, .. }
                | DatabaseEffect::FileChecked { database, .. } => is_users(*database),
                DatabaseEffect::Apply { change, .. } => is_users(change.database),
                _ => false,
            },
            _ => false,
        }
    }

    /// Called once all entries known to be committed are applied. If there are no users, the first
    /// one may have been added while this node was down, so clients wait until the node has caught
    /// up.
    pub(super) fn load(self: &Rc<Self>) {
        if !self.may_be_stale.get() {
            return;
        }
        match self.is_readable().then(|| self.read_users()) {
            Some(Ok(None)) if self.shards.users().is_protected() => {
                executor::spawn(Rc::clone(self).catch_up()).detach();
            }
            _ => self.mark_current(),
        }
    }

    /// Puts the users and permissions that are committed on this node into effect.
    pub(super) fn mark_current(self: &Rc<Self>) {
        if self.may_be_stale.replace(false) {
            self.copy.take();
            self.publish();
        }
    }

    /// Puts the leader's users into effect, until this node's own are at least as new.
    pub(super) fn adopt(self: &Rc<Self>, copy: LeaderCopy) {
        if (self.copy.take()).is_none_or(|before| before.table != copy.table) {
            self.set(copy.table.clone());
        }
        self.copy.replace(Some(copy));
        if !self.may_be_stale.replace(true) {
            executor::spawn(Rc::clone(self).catch_up()).detach();
        }
    }

    pub(super) fn uses_copy(&self) -> bool {
        self.copy.borrow().is_some()
    }

    /// Waits until this node has applied the leader's commit index. Becoming leader also ends the
    /// wait.
    async fn catch_up(self: Rc<Self>) {
        let mut committed = None;
        while self.may_be_stale.get() && !self.halt.is_raised() {
            let of_copy = self.copy.borrow().as_ref().map(|copy| copy.committed);
            match committed.max(of_copy) {
                None => committed = self.committed_at_leader().await,
                Some(index) if self.replica.with(Replica::serves_at).0.0 >= index => {
                    return self.mark_current();
                }
                Some(_) => {}
            }
            executor::sleep(POLL_INTERVAL).await;
        }
    }

    async fn committed_at_leader(&self) -> Option<u64> {
        let leader = self.replica.with(Replica::leader_id)?;
        let address = self.peers.address_of(leader)?.address;
        let transport = self.peers.transport().clone();
        let request = executor::unblock(move || {
            let options = ClientOptions {
                connect_timeout: LEADER_TIMEOUT,
                request_timeout: LEADER_TIMEOUT,
                ..ClientOptions::default()
            };
            Client::dial_to(&address, options, transport)?.node_status()
        });
        let status = request.await.ok()?;
        let shard = status.shard(self.peers.place().number as usize)?;
        // A leader's commit index is current once it serves, or has committed its no-op entry.
        let is_current = shard.is_serving_leader() || shard.commit_index == shard.last_index;
        (shard.role == RaftState::Leader && is_current).then_some(shard.commit_index)
    }

    /// Reads the users, and publishes them to all shards of the node.
    pub(super) fn publish(self: &Rc<Self>) {
        if self.may_be_stale.get() {
            return;
        }
        if !self.is_readable() {
            // The other databases stay current, but no change of the users takes effect.
            let wrong = self.replica.with(Replica::wrong_files);
            let users = self.shards.users();
            if users.is_protected() && wrong.iter().any(|it| it.name == USERS_DATABASE) {
                users.forget();
                self.announce_change();
            }
            return;
        }
        match self.read_users() {
            Ok(table) => {
                self.retries_read.set(false);
                if table.is_some() && self.peers.transport().tls().is_none() {
                    error!(
                        "the cluster has users, but this node has no TLS, so no client can \
                         connect: start it with --tls-ca, --tls-cert and --tls-key"
                    );
                }
                self.set(table);
            }
            Err(error) if !self.retries_read.replace(true) => {
                let effect = if self.shards.users().is_starting() {
                    "this node rejects all clients"
                } else {
                    "the previous permissions stay in effect on this node"
                };
                error!(
                    "cannot read the users, so {effect} until it can: {error}. If the file stays \
                     corrupt because no other member has it, stop the node, move {USERS_DATABASE} \
                     out of its directory, run `ringlite recover`, and add the users again"
                );
                executor::spawn(Rc::clone(self).retry_read()).detach();
            }
            Err(_) => {}
        }
    }

    /// A corrupt page may be repaired, and memory may become free, without a change of the users.
    async fn retry_read(self: Rc<Self>) {
        while self.retries_read.get() && !self.halt.is_raised() {
            executor::sleep(READ_RETRY_INTERVAL).await;
            self.publish();
        }
    }

    /// False while the file of the users is incomplete or wrong, or a snapshot replaces it. It
    /// could lack all users, or have one that was removed.
    fn is_readable(&self) -> bool {
        let has_database = |id: &DatabaseId| self.replica.with(|it| it.has_database(*id));
        self.id.get().filter(has_database).is_none_or(|id| {
            let is_right = self.replica.with(|it| it.database_of(id)).is_some();
            is_right && self.sql.borrow().database(id).is_ok()
        })
    }

    fn set(&self, table: Option<Table>) {
        self.shards.users().set(table);
        self.announce_change();
    }

    fn announce_change(&self) {
        for shard in self.shards.all().unwrap_or_default() {
            // A stopped shard has no sessions to check.
            drop(shard.commands.send(ShardCommand::PermissionsChanged));
        }
    }

    /// Reads the users. `None` if there have never been any.
    fn read_users(&self) -> Result<Option<Table>, Error> {
        let Some(id) = self.id.get() else {
            return Ok(None);
        };
        let handle = match self.sql.borrow().database(id) {
            Ok(database) => database.clone(),
            // The database was dropped.
            Err(_) => return Ok(None),
        };
        let mut reader = Reader::connect(id, &handle)?;
        read_table(
            |sql| match reader.query(sql, &[], TABLE_BYTES_MAX, &RunLimits::default()) {
                Ok(rows) => rows,
                Err(ReadFailure::Connection(error)) => Err(error),
                Err(ReadFailure::Writes) => unreachable!("the statement reads"),
            },
        )
    }
}

/// Reads the users from their database. `None` if it has none.
pub(super) fn read_table<E>(
    mut query: impl FnMut(&'static str) -> Result<RowBatch, E>,
) -> Result<Option<Table>, E> {
    // An application's own database may have the same name.
    match query(HAS_TABLES)?.rows.first().map(Vec::as_slice) {
        Some([Value::Integer(2)]) => query(READ_ALL).map(|rows| Some(Table::from_rows(&rows))),
        _ => Ok(None),
    }
}

impl Shard {
    /// Ends the transactions that have used revoked permissions, so that no writer waits for a lock
    /// whose holder can no longer use it.
    pub(super) fn revoke_permissions(&self) {
        for session in self.sql.borrow().sessions_with_revoked_permissions() {
            // A queued request could otherwise end this transaction, and begin another.
            self.step(Input::PermissionsRevoked { session });
            self.activity.request_iteration();
        }
    }
}
