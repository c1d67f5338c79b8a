//! Transactions as closures: [`Database::write`] and [`Database::read`].

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Instant;

use futures_lite::future::block_on;
use ringlite_node::client::leadership::LEADER_TIMEOUT;
use ringlite_node::sql::direct::Direct;
use ringlite_node::sql::lent::Lent;
use ringlite_node::sql::settings::Settings;
use ringlite_node::wire::read_level::ReadLevel;
use ringlite_replica::{Error, Result, request::Reply};

use super::Database;
use super::tx::Tx;
use super::write_turns::{Turn, judge};

impl Database {
    /// Runs `work` in a write transaction, and commits if it returns `Ok`. On return, the
    /// transaction is durable on a quorum. See [`Tx`] for an example.
    ///
    /// On the leader, the statements run on the calling thread. On a follower, each one is
    /// forwarded to the leader. Concurrent calls on clones of this handle wait only for the write
    /// lock.
    ///
    /// `work` is retried on newer data if leadership is lost before anything was committed. Its
    /// result, error or panic reaches the caller only when all data that it read is committed. It
    /// holds the database's write lock, so it should do nothing but SQL: a transaction that stays
    /// idle for the [idle transaction timeout](crate::NodeBuilder::idle_transaction_timeout) is
    /// rolled back.
    ///
    /// # Errors
    /// Those of `work` and of [`Database::execute`].
    pub fn write<T>(&self, mut work: impl FnMut(&Tx<'_>) -> Result<T>) -> Result<T> {
        let mut patience = Patience::new();
        let settings = self.session.settings.for_transaction();
        loop {
            let written = match self.readers.leadership().is_serving() {
                true => patience.after_local(self.write_here(&settings, &mut work)),
                false => self.write_there(settings, &mut work),
            };
            if let Some(written) = patience.ends_with(written) {
                return written;
            }
        }
    }

    fn write_here<T>(
        &self,
        settings: &Settings,
        work: &mut impl FnMut(&Tx<'_>) -> Result<T>,
    ) -> Result<T> {
        let turn = block_on(self.writes.take())?;
        let (worked, answer) = run_in_turn(turn, settings, work);
        // What it has seen may not be committed yet, and never be.
        judge(answer.recv())?;
        worked.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn write_there<T>(
        &self,
        settings: Settings,
        work: &mut impl FnMut(&Tx<'_>) -> Result<T>,
    ) -> Result<T> {
        let transaction = self.begin_with(settings, &[])?;
        let value = work(&Tx::there(&transaction))?;
        transaction.commit().map(|()| value)
    }

    /// Async version of [`Database::write`]. `work` runs on one of the node's threads. Dropping the
    /// future rolls the transaction back, unless it has already committed.
    ///
    /// # Errors
    /// See [`Database::write`].
    pub async fn write_async<T: Send + 'static>(
        &self,
        mut work: impl FnMut(&Tx<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let mut patience = Patience::new();
        let settings = self.session.settings.for_transaction();
        loop {
            let written;
            (written, work) = match self.readers.leadership().is_serving() {
                true => {
                    let (written, work) = self.write_here_async(settings, work).await?;
                    (patience.after_local(written), work)
                }
                false => {
                    let database = self.clone();
                    let write = move || (database.write_there(settings, &mut work), work);
                    self.readers.run_beside(write).await?
                }
            };
            if let Some(written) = patience.ends_with(written) {
                return written;
            }
        }
    }

    async fn write_here_async<T: Send + 'static, W>(
        &self,
        settings: Settings,
        mut work: W,
    ) -> Result<(Result<T>, W)>
    where
        W: FnMut(&Tx<'_>) -> Result<T> + Send + 'static,
    {
        let turn = match self.writes.take().await {
            Ok(turn) => turn,
            Err(error) => return Ok((Err(error), work)),
        };
        let run = move || (run_in_turn(turn, &settings, &mut work), work);
        let ((worked, answer), work) = self.readers.run_beside(run).await?;
        let written = match judge(answer.recv_async().await) {
            Ok(()) => worked.unwrap_or_else(|panic| resume_unwind(panic)),
            Err(error) => Err(error),
        };
        Ok((written, work))
    }

    /// Runs `work` in a read-only transaction at the given consistency level. All its statements
    /// see the same snapshot.
    ///
    /// `work` runs on the calling thread, concurrently with other reads and writes, subject to the
    /// [read timeout](crate::NodeBuilder::read_timeout). On a follower, all levels except `local`
    /// go to the leader. `work` may be retried on newer data.
    ///
    /// # Errors
    /// Those of `work` and of [`Database::query_with`].
    pub fn read<T>(
        &self,
        level: ReadLevel,
        mut work: impl FnMut(&Tx<'_>) -> Result<T>,
    ) -> Result<T> {
        let patience = Patience::new();
        loop {
            let asks_leader = level == ReadLevel::Linearizable || self.is_leaders(level);
            let read = match asks_leader && !self.readers.leadership().is_serving() {
                true => self.read_there(&mut work),
                false => self.read_here(level, &mut work),
            };
            if let Some(read) = patience.ends_with(read) {
                return read;
            }
        }
    }

    /// Async version of [`Database::read`]. `work` runs on one of the node's threads.
    ///
    /// # Errors
    /// See [`Database::read`].
    pub async fn read_async<T: Send + 'static>(
        &self,
        level: ReadLevel,
        work: impl FnMut(&Tx<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let database = self.clone();
        let read = move || database.read(level, work);
        self.readers.run_beside(read).await?
    }

    fn read_here<T>(
        &self,
        level: ReadLevel,
        work: &mut impl FnMut(&Tx<'_>) -> Result<T>,
    ) -> Result<T> {
        if level == ReadLevel::Linearizable {
            // Before the read: what is committed here from then on is all that was acknowledged
            // before this call.
            self.session.confirm_lead()?;
        }
        let database = self.read_database()?;
        let settings = self.session.settings.get();
        let work = |direct: &Direct| {
            direct.adopt_for_reads(&settings)?;
            work(&Tx::here(direct))
        };
        self.readers
            .transact(self.session.id, level, &database, work)
    }

    fn read_there<T>(&self, work: &mut impl FnMut(&Tx<'_>) -> Result<T>) -> Result<T> {
        let transaction = self.new_transaction(self.session.settings.get().for_reads());
        transaction.begin_to_read()?;
        work(&Tx::reading_there(&transaction))
    }
}

/// What `work` has come to, or that it has panicked.
type Worked<T> = std::thread::Result<Result<T>>;

/// Runs `work` in a transaction of this thread, whose turn it is to write. Also returns where the
/// answer comes that all of it is committed.
fn run_in_turn<T>(
    turn: Turn,
    settings: &Settings,
    work: &mut impl FnMut(&Tx<'_>) -> Result<T>,
) -> (Worked<T>, flume::Receiver<Result<Reply>>) {
    let answer = turn.answer();
    let run = |lent: &Lent| {
        lent.begin_with(settings)?;
        let worked = catch_unwind(AssertUnwindSafe(|| work(&Tx::here(lent.direct()))));
        let ended = lent.end(matches!(worked, Ok(Ok(_))));
        Ok(match worked {
            Ok(Ok(value)) => Ok(ended.map(|()| value)),
            failed => failed,
        })
    };
    let worked = turn.lent().and_then(run);
    // The next one does not wait for the answer.
    drop(turn);
    (worked.unwrap_or_else(|error| Ok(Err(error))), answer)
}

/// Until when a transaction is tried again of which nothing was done for want of a leader.
struct Patience {
    deadline: Instant,
    is_extended: bool,
}

impl Patience {
    fn new() -> Self {
        Self {
            deadline: Instant::now() + LEADER_TIMEOUT,
            is_extended: false,
        }
    }

    /// The first attempt on this node may have waited long for the write lock. The search for the
    /// next leader starts only when it has failed.
    fn after_local<T>(&mut self, ended: Result<T>) -> Result<T> {
        if ended.is_err() && !std::mem::replace(&mut self.is_extended, true) {
            self.deadline = Instant::now() + LEADER_TIMEOUT;
        }
        ended
    }

    /// What to tell, unless it is to be tried again.
    fn ends_with<T>(&self, ended: Result<T>) -> Option<Result<T>> {
        match ended {
            Err(Error::NotLeader { .. }) if Instant::now() < self.deadline => None,
            ended => Some(ended),
        }
    }
}
