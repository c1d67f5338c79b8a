//! Sessions of the node that run what callers ask, and are kept for the next ones.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;
use ringlite_node::executor;
use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::shard::handles::ShardHandle;
use ringlite_node::shard::waiting::Asker;
use ringlite_node::sql::Access;
use ringlite_node::startup::NodeHandle;
use ringlite_node::users::Rights;
use ringlite_replica::{
    Error, Result,
    request::{
        Account, Batch, BatchAnswer, Nanoseconds, Reply, Request, RequestId, SessionId,
        SessionOptions, Work,
    },
};
use rusqlite::ffi;

use super::Http;

/// Sessions of one account on one database that are opened at once: each takes some 150 KB.
const OPEN_AT_ONCE: usize = 32;
/// Further ones are opened for whoever has waited for so long.
const PATIENCE: Duration = Duration::from_millis(5);
/// How many of them are kept, and for how long.
const IDLE_MAX: usize = 64;
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a clean stop waits for running writes.
const FINISH_TIME_MAX: Duration = Duration::from_secs(5);
const FINISH_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The result of each statement of a request, and its duration.
pub(super) type Results = Vec<(BatchAnswer, Nanoseconds)>;

/// Whose they are, and on which database.
type Key = (Account, String);

pub(super) struct Sessions {
    node: NodeHandle,
    pools: RefCell<HashMap<Key, Rc<Pool>>>,
    phase: Cell<Phase>,
    /// Each running write holds a clone.
    writes: Rc<()>,
}

/// How far the node's stop has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Serving,
    /// New writes go to the next leader.
    FinishingWrites,
    /// Everything does. A shard that stops leaves its commands unanswered until it has flushed.
    Stopping,
}

/// The sessions of one account on one database.
struct Pool {
    /// Those that nobody uses, and since when.
    idle: flume::Sender<(SessionId, Instant)>,
    next: flume::Receiver<(SessionId, Instant)>,
    open: Cell<usize>,
}

impl Default for Pool {
    fn default() -> Self {
        let (idle, next) = flume::unbounded();
        Self {
            idle,
            next,
            open: Cell::new(0),
        }
    }
}

impl Pool {
    /// A session that is open; `None` if there should be one more.
    async fn take(&self) -> Option<SessionId> {
        let waits = self.next.is_empty() && self.open.get() >= OPEN_AT_ONCE;
        let known = match waits {
            false => self.next.try_recv().ok(),
            true => {
                let next = async { self.next.recv_async().await.ok() };
                let late = async {
                    executor::sleep(PATIENCE).await;
                    None
                };
                next.or(late).await
            }
        };
        if known.is_none() {
            self.open.set(self.open.get() + 1);
        }
        known.map(|(id, _)| id)
    }
}

/// A session that is at work. It ends if nobody awaits the answer any more.
struct Busy<'a> {
    sessions: &'a Sessions,
    database: &'a str,
    pool: Option<Rc<Pool>>,
    id: Option<SessionId>,
}

impl Busy<'_> {
    /// The next caller may have it.
    fn give_back(mut self) {
        if let Some(pool) = &self.pool
            && pool.next.len() < IDLE_MAX
            && let Some(id) = self.id.take()
        {
            // The pool has the other end.
            let _ = pool.idle.send((id, Instant::now()));
        }
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        let Some(id) = self.id else {
            return;
        };
        if let Some(pool) = &self.pool {
            pool.open.set(pool.open.get() - 1);
            if pool.open.get() == 0 {
                // It may be of a database that there never was.
                let mut all = self.sessions.pools.borrow_mut();
                all.retain(|_, other| !Rc::ptr_eq(other, pool));
            }
        }
        self.sessions.close(self.database, id);
    }
}

/// A session that one request has for itself. Dropping it closes it, which rolls back.
pub(super) struct Dedicated<'a> {
    busy: Busy<'a>,
    id: SessionId,
    account: Account,
}

impl Dedicated<'_> {
    /// Opens the database, and creates it if the account may.
    pub(super) async fn open(&self) -> Result<()> {
        let owner = (self.account, self.busy.database);
        self.busy.sessions.open(owner, self.id).await.map(drop)
    }

    pub(super) async fn ask(&self, request: Request) -> Result<Reply> {
        let owner = (self.account, self.busy.database);
        self.busy.sessions.ask(owner, self.id, request).await
    }
}

impl Sessions {
    pub(super) fn new(node: NodeHandle) -> Self {
        Self {
            node,
            pools: RefCell::default(),
            phase: Cell::new(Phase::Serving),
            writes: Rc::default(),
        }
    }

    /// Admits a write. A clean stop waits for as long as the returned value lives.
    pub(super) fn begin_write(&self, database: &str) -> Result<Rc<()>> {
        match self.phase.get() {
            Phase::Serving => Ok(Rc::clone(&self.writes)),
            _ => Err(self.unavailable(database)),
        }
    }

    /// Lets the running writes finish, and then uses the shards no more. A request with several
    /// commits that is stopped halfway has an unknown outcome.
    pub(super) async fn stop(&self) {
        self.phase.set(Phase::FinishingWrites);
        let deadline = Instant::now() + FINISH_TIME_MAX;
        while Rc::strong_count(&self.writes) > 1 && Instant::now() < deadline {
            executor::sleep(FINISH_POLL_INTERVAL).await;
        }
        self.phase.set(Phase::Stopping);
    }

    /// The error of a request that a stopping node does not execute.
    fn unavailable(&self, database: &str) -> Error {
        let shard = self.node.shards.of(database);
        match shard.is_none_or(|shard| shard.readers.leadership().is_stopped()) {
            true => Error::Stopped,
            false => Error::NotLeader { leader: None },
        }
    }

    /// The shard of a database, if it takes commands.
    fn shard_of(&self, database: &str) -> Result<&ShardHandle> {
        if self.phase.get() == Phase::Stopping {
            return Err(self.unavailable(database));
        }
        let shard = self.node.shards.of(database);
        shard.ok_or(Error::NotLeader { leader: None })
    }

    fn close(&self, database: &str, id: SessionId) {
        if let Some(shard) = self.node.shards.of(database) {
            drop(shard.commands.send(ShardCommand::CloseSession(id)));
        }
    }

    /// Opens a database in a new session. Returns whether that has created it.
    async fn open(&self, owner @ (account, name): (Account, &str), id: SessionId) -> Result<bool> {
        let may_create = self.may_create(account, name)?;
        let open = |create| {
            let database = name.to_owned();
            self.ask(owner, id, Request::Open { database, create })
        };
        match open(false).await {
            Err(error) if may_create && error.code() == ffi::SQLITE_NOTFOUND => {
                open(true).await?;
                info!("an HTTP request created the new database {name:?}");
                Ok(true)
            }
            opened => opened.map(|_| false),
        }
    }

    /// Runs statements at this node, if it leads the shard of the database. Sets `has_created` if
    /// the database did not exist.
    pub(super) async fn run(
        &self,
        account: Account,
        database: &str,
        batch: Batch,
        has_created: &Cell<bool>,
    ) -> Result<Results> {
        let key = (account, database.to_owned());
        let pool = Rc::clone(self.pools.borrow_mut().entry(key).or_default());
        loop {
            let known = pool.take().await;
            let id = known.unwrap_or_else(|| self.new_id());
            let busy = Busy {
                sessions: self,
                database,
                pool: Some(Rc::clone(&pool)),
                id: Some(id),
            };
            if known.is_none() && Box::pin(self.open((account, database), id)).await? {
                has_created.set(true);
            }
            let work = Work::Batch(batch.clone());
            match self.ask((account, database), id, Request::Sql(work)).await {
                // The node has lost and regained its leadership, or the database is another one.
                Err(Error::NoDatabaseOpened | Error::DatabaseGone { .. }) if known.is_some() => {}
                Ok(Reply::Batch { answers, has_state }) => {
                    // The next caller is another one.
                    if !has_state {
                        busy.give_back();
                    }
                    return Ok(answers);
                }
                Ok(other) => unreachable!("statements are answered one by one, not by {other:?}"),
                Err(error) => return as_result(error),
            }
        }
    }

    fn new_id(&self) -> SessionId {
        SessionId(self.node.sessions.fetch_add(1, Ordering::Relaxed))
    }

    /// Closes those that nobody has used for a while.
    fn close_idle(&self) {
        self.pools.borrow_mut().retain(|(_, database), pool| {
            for (id, since) in pool.next.drain() {
                if since.elapsed() < IDLE_TIME_MAX {
                    // The pool has the other end.
                    let _ = pool.idle.send((id, since));
                } else {
                    pool.open.set(pool.open.get() - 1);
                    self.close(database, id);
                }
            }
            pool.open.get() > 0
        });
    }

    /// A new session at the shard of the database, outside the pools.
    pub(super) fn dedicated<'a>(&'a self, account: Account, database: &'a str) -> Dedicated<'a> {
        let id = self.new_id();
        let busy = Busy {
            sessions: self,
            database,
            pool: None,
            id: Some(id),
        };
        Dedicated { busy, id, account }
    }

    fn may_create(&self, account: Account, database: &str) -> Result<bool> {
        let users = self.node.shards.users();
        let rights = users.rights(account, Some(database));
        match rights {
            Rights::NONE => Err(users.refused(account, rights, Some(database)).into()),
            rights => Ok(rights.has(Rights::CREATE)),
        }
    }

    async fn ask(
        &self,
        (account, database): (Account, &str),
        session: SessionId,
        request: Request,
    ) -> Result<Reply> {
        let (reply, answer) = flume::bounded(1);
        let shard = self.shard_of(database)?;
        let asked = shard.commands.send(ShardCommand::Ask {
            id: RequestId { session, serial: 0 },
            options: SessionOptions {
                account,
                ..SessionOptions::HANDLE
            },
            request,
            asker: Asker::of(reply),
        });
        asked.map_err(|_| Error::Stopped)?;
        answer.recv_async().await.map_err(|_| Error::Stopped)?
    }

    /// Runs statements on this node's data. `None`: the database is not here, or a statement would
    /// write.
    pub(super) async fn read(
        &self,
        account: Account,
        database: &str,
        batch: Batch,
    ) -> Result<Option<Results>> {
        let shard = self.shard_of(database)?;
        let name = database.to_owned();
        let (reply, opened) = flume::bounded(1);
        let asked = shard.commands.send(ShardCommand::Read { name, reply });
        asked.map_err(|_| Error::Stopped)?;
        let database = match opened.recv_async().await.map_err(|_| Error::Stopped)? {
            Err(error) if error.code() == ffi::SQLITE_NOTFOUND => return Ok(None),
            opened => opened?,
        };
        let access = Access::of(self.node.shards.users(), account);
        let read = shard.readers.batch_async(access, database, batch).await;
        read.or_else(|error| as_result(error).map(Some))
    }
}

/// An SQL error that ends a whole batch, such as a failed COMMIT or a timeout, becomes its only
/// result. Other errors are failures of the request.
fn as_result(error: Error) -> Result<Results> {
    match error {
        Error::Sqlite { code, .. } | Error::Misuse { code, .. } if code != ffi::SQLITE_AUTH => {
            Ok(vec![(BatchAnswer::Failed(error), 0)])
        }
        error => Err(error),
    }
}

/// Closes sessions that nobody uses any more, for as long as there is HTTP.
pub(super) async fn expire(http: Rc<Http>) {
    loop {
        executor::sleep(IDLE_TIME_MAX / 2).await;
        http.sessions.close_idle();
    }
}
