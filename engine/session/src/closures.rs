//! Transactions as closures, which run again if a leader change prevents them.
//!
//! Whether a closure runs again depends on what happened to its transaction, never on the error
//! that it returns.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use futures_lite::future::block_on;
use ringlite_node::shard::readers::ReadDatabase;
use ringlite_node::sql::direct::Direct;
use ringlite_node::sql::settings::Settings;
use ringlite_node::wire::read_level::ReadLevel;
use ringlite_replica::Error;

use crate::failure::{Attempted, Failure};
use crate::local_session::PendingReply;
use crate::read_transaction::ReadTransaction;
use crate::reads::Need;
use crate::route::{LEADER_TIMEOUT, Route, WriteId};
use crate::session::Session;
use crate::transaction::Transaction;
use crate::workers::Mode;
use crate::write_queue::WritePermit;

/// Where the statements of a closure run.
#[derive(Clone, Copy)]
pub enum Connection<'a> {
    /// On the calling thread.
    Direct(&'a Direct),
    /// In a write transaction on a shard.
    Write(&'a Transaction),
    /// In a read-only transaction on a shard.
    Read(&'a ReadTransaction),
}

/// A closure that has run on a borrowed connection. What it read or wrote may not be committed yet.
struct Speculative<T, E> {
    result: std::thread::Result<Result<T, E>>,
    /// Whether SQLite has committed the transaction.
    committed: Result<bool, Error>,
    route: Route,
    reply: PendingReply,
}

impl Session {
    /// Runs `work` in a write transaction, and commits if it succeeds.
    ///
    /// # Errors
    /// Those of `work` and of [`Session::run`].
    pub fn write<T, E: From<Error>>(
        &self,
        mut work: impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let settings = self.scope.settings.for_transaction();
        self.retry(|| {
            if !self.runs_closures_locally() {
                return self.write_in_transaction(settings, &mut work);
            }
            let permit = block_on(self.writers.acquire())?;
            let speculative = self.write_directly(permit, &settings, &mut work);
            block_on(self.await_commit(speculative, Mode::Blocking))
        })
    }

    /// [`Session::write`] that runs `work` on one of the node's threads.
    ///
    /// # Errors
    /// See [`Session::write`].
    pub async fn write_async<T: Send + 'static, E: From<Error> + Send + 'static>(
        self: &Arc<Self>,
        mut work: impl FnMut(Connection<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let settings = self.scope.settings.for_transaction();
        let (readers, mut route) = (
            &self.shard().readers,
            Route::new(LEADER_TIMEOUT, WriteId::None),
        );
        loop {
            let session = Arc::clone(self);
            let attempted;
            if !self.runs_closures_locally() {
                let run = move || (session.write_in_transaction(settings, &mut work), work);
                (attempted, work) = readers.run_beside(run).await?;
            } else {
                attempted = match self.writers.acquire().await {
                    Ok(permit) => {
                        let run =
                            move || (session.write_directly(permit, &settings, &mut work), work);
                        let speculative;
                        (speculative, work) = readers.run_beside(run).await?;
                        self.await_commit(speculative, Mode::Async).await
                    }
                    Err(error) => Err(error.into()),
                };
            }
            if let Some(result) = route.settle(attempted) {
                return result?;
            }
            let pause = route.pause(Some(self.shard()))?;
            self.remote.sleep(pause, Mode::Async).await?;
        }
    }

    /// Runs `work` in a read-only transaction.
    ///
    /// # Errors
    /// Those of `work` and of [`Session::query`].
    pub fn read<T, E: From<Error>>(
        &self,
        level: ReadLevel,
        mut work: impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.retry(|| {
            let Need::Current(index) = self.need(level)? else {
                let database = self.local_copy(level)?;
                return self.read_copy(level, &database, &mut work);
            };
            if self.scope.attached.is_empty()
                && let Some(database) = block_on(self.current_copy(index))?
            {
                let read = self.read_copy(ReadLevel::LOCAL, &database, &mut work);
                let can_forward = !self.shard().leadership().is_serving();
                if matches!(read, Ok(Ok(_))) || !(can_forward && database.is_corrupt()) {
                    return read;
                }
            }
            let transaction = block_on(self.begin_read()).map_err(Failure::Final)?;
            let read = ReadTransaction::new(transaction);
            match work(Connection::Read(&read)) {
                _ if read.is_lost() => Err(Failure::NotExecuted),
                result => Ok(result),
            }
        })
    }

    /// Runs a closure on this node's copy.
    fn read_copy<T, E>(
        &self,
        level: ReadLevel,
        database: &ReadDatabase,
        work: &mut impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Attempted<Result<T, E>> {
        // The reader needs to know only that the closure has failed.
        let mut own_error = None;
        let read = self.read_directly(level, database, |direct| {
            let result = work(Connection::Direct(direct));
            own_error = None;
            result.map_err(|error| {
                own_error = Some(error);
                Error::AlreadyOpen
            })
        });
        match (read, own_error) {
            (Err(Error::AlreadyOpen), Some(error)) => Ok(Err(error)),
            (read, _) => Ok(Ok(read?)),
        }
    }

    /// [`Session::read`] on one of the node's threads.
    ///
    /// # Errors
    /// See [`Session::read`].
    pub async fn read_async<T: Send + 'static, E: From<Error> + Send + 'static>(
        self: &Arc<Self>,
        level: ReadLevel,
        work: impl FnMut(Connection<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let session = Arc::clone(self);
        let read = move || session.read(level, work);
        self.shard().readers.run_beside(read).await?
    }

    /// The connections that the calling thread can use have one database.
    fn runs_closures_locally(&self) -> bool {
        self.shard().leadership().is_serving() && self.scope.attached.is_empty()
    }

    fn retry<T, E: From<Error>>(
        &self,
        mut attempt: impl FnMut() -> Attempted<Result<T, E>>,
    ) -> Result<T, E> {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            if let Some(result) = route.settle(attempt()) {
                return result?;
            }
            std::thread::sleep(route.pause(Some(self.shard()))?);
        }
    }

    fn write_in_transaction<T, E>(
        &self,
        settings: Settings,
        work: &mut impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Attempted<Result<T, E>> {
        // An error here comes after the whole wait for a leader.
        let begun = block_on(self.begin_write(settings, &[], Mode::Blocking));
        let transaction = begun.map_err(Failure::Final)?;
        let result = work(Connection::Write(&transaction));
        if transaction.is_lost() {
            return Err(Failure::NotExecuted);
        }
        if result.is_ok() {
            block_on(transaction.commit(Mode::Blocking))?;
        }
        Ok(result)
    }

    /// Runs `work` on this thread. The next writer starts without waiting for the commit.
    #[expect(clippy::needless_pass_by_value, reason = "the permit ends here")]
    fn write_directly<T, E: From<Error>>(
        &self,
        permit: WritePermit,
        settings: &Settings,
        work: &mut impl FnMut(Connection<'_>) -> Result<T, E>,
    ) -> Speculative<T, E> {
        let (connection, reply) = permit.connection();
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::Automatic);
        let (result, committed) = match connection.begin_with(settings) {
            Err(error) => (Ok(Err(error.clone().into())), Err(error)),
            Ok(()) => {
                let run = AssertUnwindSafe(|| work(Connection::Direct(connection.direct())));
                let result = catch_unwind(run);
                let commits = matches!(result, Ok(Ok(_)));
                if commits && let Some(tag) = route.tag(self.shard()) {
                    connection.set_tag(tag);
                }
                match connection.end(commits) {
                    Err(error) if commits => (result, Err(error)),
                    _ => (result, Ok(commits)),
                }
            }
        };
        Speculative {
            result,
            committed,
            route,
            reply,
        }
    }

    /// Releases the result, error or panic of a closure once all that it saw is committed.
    async fn await_commit<T, E>(
        &self,
        speculative: Speculative<T, E>,
        mode: Mode,
    ) -> Attempted<Result<T, E>> {
        // The reply is for all transactions that shared the connection.
        let attempted = match speculative.reply.wait().await {
            Ok(_) => Ok(()),
            // The last of them was idle for too long, and has got that error itself.
            Err(error) if error.code() == rusqlite::ffi::SQLITE_ABORT_ROLLBACK => Ok(()),
            Err(Error::OutcomeUnknown) if speculative.committed != Ok(true) => {
                return Err(Failure::NotExecuted);
            }
            Err(Error::OutcomeUnknown) => Err(Failure::Unknown {
                in_transaction: true,
            }),
            Err(error) => Err(Failure::Final(error)),
        };
        (self.finish_commit(attempted, speculative.route, mode)).await?;
        speculative.committed?;
        Ok((speculative.result).unwrap_or_else(|panic| resume_unwind(panic)))
    }
}
