//! Transactions as closures: [`Database::write`] and [`Database::read`].

use ringlite_protocol::read_level::ReadLevel;
use ringlite_types::Error;

use crate::database::Database;
use crate::tx::Tx;

impl Database {
    /// Runs `work` in a write transaction, and commits if it returns `Ok`. On return, the
    /// transaction is durable on a quorum. See [`Tx`] for an example.
    ///
    /// On the leader, the statements run on the calling thread. On a follower, each one is
    /// forwarded to the leader, while the transaction holds the write lock: a
    /// [procedure](Database::call) needs only one round trip. Concurrent calls wait for the write
    /// lock like statements. A write to the same database within `work` fails immediately.
    ///
    /// If the leader fails, `work` runs again only if its transaction was not committed. Its
    /// result, error or panic reaches the caller only when all data that it read is committed. It
    /// holds the database's write lock, so it should do nothing but SQL: a transaction that stays
    /// idle for the [idle transaction timeout](crate::NodeBuilder::idle_transaction_timeout) while
    /// others wait is rolled back.
    ///
    /// # Errors
    /// Those of `work` and of [`Database::execute`].
    pub fn write<T>(&self, work: impl FnMut(&Tx<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.try_write(work)
    }

    /// [`Database::write`] with the application's own error type.
    ///
    /// ```no_run
    /// use ringlite::Statements;
    ///
    /// # fn example(database: &ringlite::Database) -> Result<(), Box<dyn std::error::Error>> {
    /// database.try_write(|tx| -> Result<(), Box<dyn std::error::Error>> {
    ///     let sold = tx.execute("UPDATE stock SET count = count - 1 WHERE count > 0", ())?;
    ///     if sold.changes == 0 {
    ///         return Err("sold out".into());
    ///     }
    ///     Ok(())
    /// })
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Database::write`].
    pub fn try_write<T, E: From<Error>>(
        &self,
        mut work: impl FnMut(&Tx<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.session
            .write(|connection| work(&Tx::for_write(connection)))
    }

    /// Async version of [`Database::write`]. `work` runs on one of the node's threads. Dropping the
    /// future before `work` has returned interrupts its statement and rolls the transaction back.
    /// After that, the transaction may still commit.
    ///
    /// # Errors
    /// See [`Database::write`].
    pub async fn write_async<T: Send + 'static>(
        &self,
        work: impl FnMut(&Tx<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.try_write_async(work).await
    }

    /// [`Database::write_async`] with the application's own error type.
    ///
    /// # Errors
    /// See [`Database::write`].
    pub async fn try_write_async<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        mut work: impl FnMut(&Tx<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        self.session
            .write_async(move |connection| work(&Tx::for_write(connection)))
            .await
    }

    /// Runs `work` in a read-only transaction at the given consistency level. All its statements
    /// see the same snapshot.
    ///
    /// `work` runs on the calling thread, concurrently with other reads and writes, subject to the
    /// [read timeout](crate::NodeBuilder::read_timeout). A follower that lags forwards the
    /// statements to the leader, except at the level `local`. `work` may be retried on newer data.
    ///
    /// # Errors
    /// Those of `work` and of [`Database::query_with`].
    pub fn read<T>(
        &self,
        level: ReadLevel,
        work: impl FnMut(&Tx<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.try_read(level, work)
    }

    /// [`Database::read`] with the application's own error type.
    ///
    /// # Errors
    /// See [`Database::read`].
    pub fn try_read<T, E: From<Error>>(
        &self,
        level: ReadLevel,
        mut work: impl FnMut(&Tx<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let session = &self.session;
        session.read(level, |connection| {
            work(&Tx::for_read(connection, session.is_on_leader()))
        })
    }

    /// Async version of [`Database::read`]. `work` runs on one of the node's threads. Dropping the
    /// future interrupts its statements.
    ///
    /// # Errors
    /// See [`Database::read`].
    pub async fn read_async<T: Send + 'static>(
        &self,
        level: ReadLevel,
        work: impl FnMut(&Tx<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.try_read_async(level, work).await
    }

    /// [`Database::read_async`] with the application's own error type.
    ///
    /// # Errors
    /// See [`Database::read`].
    pub async fn try_read_async<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        level: ReadLevel,
        mut work: impl FnMut(&Tx<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let database = self.clone();
        (self.session)
            .read_async(level, move |connection| {
                work(&Tx::for_read(connection, database.session.is_on_leader()))
            })
            .await
    }
}
