//! The asynchronous client, for an application that embeds no node.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_lite::Stream;
use ringlite_os::tls::{Tls, TlsFiles, TlsPolicy};
use ringlite_os::transport::Transport;
use ringlite_session::{ClientSession, Cluster, ExclusiveSession as _, batched_query};
use ringlite_types::{Error, Executed, Reply, Result, Work};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::batch::{Batch, BatchError, BatchResult};
use crate::params::Params;
use crate::procedure::{Procedure, ProcedureError};
use crate::rows::Rows;

/// A session on a database of a running cluster. It works with any async runtime.
///
/// ```no_run
/// # async fn example() -> ringlite::Result<()> {
/// let nodes = ["10.0.0.1:9001".to_owned(), "10.0.0.2:9001".to_owned()];
/// let mut client = ringlite::AsyncClient::connect(&nodes, "shop").await?;
/// client.execute("INSERT INTO orders (item) VALUES (?)", ["tea"]).await?;
/// let items: Vec<String> = client.query_as("SELECT item FROM orders", ()).await?;
/// # Ok(())
/// # }
/// ```
///
/// It follows the leader. A write whose leader fails is completed by the next one, exactly once,
/// and reads are linearizable. A transaction that was started with `BEGIN` ends with its leader:
/// one call then returns `Error::NotLeader`, and nothing of it is committed.
///
/// For concurrent work, give each task a [`new_session`](Self::new_session). Dropping a session
/// rolls back its transaction.
pub struct AsyncClient(Box<ClientSession>);

impl AsyncClient {
    /// Connects through any of `addresses`, and creates the database if it does not exist.
    ///
    /// # Errors
    /// No leader is found within 10 s, or it rejects the client.
    pub async fn connect(addresses: &[String], database: &str) -> Result<Self> {
        Self::dial(addresses, database, Transport::default()).await
    }

    /// Like [`AsyncClient::connect`], with TLS and the login of `files`.
    ///
    /// # Errors
    /// Also fails if the files cannot be read.
    pub async fn connect_with_tls(
        addresses: &[String],
        database: &str,
        files: &TlsFiles,
    ) -> Result<Self> {
        let tls = Tls::read(files, TlsPolicy::default())
            .map_err(|error| Error::misuse(rusqlite::ffi::SQLITE_CANTOPEN, error.to_string()))?;
        Self::dial(addresses, database, Transport::new(Some(tls), None)).await
    }

    async fn dial(addresses: &[String], database: &str, transport: Transport) -> Result<Self> {
        let session = ClientSession::new(Cluster::new(addresses.to_vec(), transport, database));
        session.open(true).await?;
        Ok(Self(session.into()))
    }

    /// Returns another session, which starts with this one's PRAGMAs. It takes no round trip, and
    /// shares the network connection.
    #[must_use]
    pub fn new_session(&self) -> Self {
        let (options, settings) = (self.0.scope().options, self.0.calls().settings());
        Self(self.0.fork(options, settings).into())
    }

    /// Rolls back any transaction, and continues in a new session with the same PRAGMAs. Call it
    /// after an error with the code `CODE_STATE_LOST`.
    pub fn reset_session(&mut self) {
        self.0.reset();
    }

    /// Whether the last call left a `BEGIN` or `SAVEPOINT` transaction open.
    pub fn in_transaction(&self) -> bool {
        self.0.in_transaction()
    }

    /// Runs statements without parameters or rows. Each commits separately, unless `BEGIN` has
    /// opened a transaction. If the future is dropped, they may still commit.
    ///
    /// # Errors
    /// Those of [`AsyncClient::execute`].
    pub async fn execute_batch(&mut self, sql: &str) -> Result<()> {
        self.0.run(&Work::execute(sql, Vec::new())).await.map(drop)
    }

    /// Runs one statement that returns no rows. If the future is dropped, it may still commit.
    ///
    /// # Errors
    /// - SQLite's errors.
    /// - `Error::NotLeader` if no leader is found in time. Nothing was committed.
    /// - `Error::OutcomeUnknown` if the leader failed, and no other was elected in time. The
    ///   statement may or may not have been committed.
    pub async fn execute(&mut self, sql: &str, parameters: impl Params) -> Result<Executed> {
        let work = Work::execute(sql, parameters.into_given()?.in_order_of(sql)?);
        self.0.run(&work).await.map(Reply::into_executed)
    }

    /// Runs one statement and returns its rows, up to 64 MiB. Dropping the future cancels a
    /// statement that only reads.
    ///
    /// # Errors
    /// Those of [`AsyncClient::execute`]. A larger result returns `Error::Busy`.
    pub async fn query(&mut self, sql: &str, parameters: impl Params) -> Result<Rows> {
        let work = Work::query(sql, parameters.into_given()?.in_order_of(sql)?);
        self.0.run(&work).await.map(Rows::of_reply)
    }

    /// Like [`AsyncClient::query`], and deserializes each row with [`Row::to`](crate::Row::to).
    ///
    /// # Errors
    /// Also fails if a row does not match the type.
    pub async fn query_as<T: DeserializeOwned>(
        &mut self,
        sql: &str,
        parameters: impl Params,
    ) -> Result<Vec<T>> {
        self.query(sql, parameters).await?.map_all(|row| row.to())
    }

    /// Runs a batch as one transaction, and returns the result of each statement. If the future is
    /// dropped, it may still commit.
    ///
    /// # Errors
    /// Those of [`AsyncClient::query`]. Also fails within a transaction.
    pub async fn batch(
        &mut self,
        batch: &Batch,
    ) -> std::result::Result<Vec<BatchResult>, BatchError> {
        batch.run(|work| self.0.call(work)).await
    }

    /// Calls a procedure of the application that embeds the leader, with this client's permissions.
    /// If the future is dropped, it may still commit.
    ///
    /// # Errors
    /// Those of the procedure and of [`AsyncClient::execute`]. Also fails within a transaction, and
    /// with the code [`CODE_NO_PROCEDURE`](crate::CODE_NO_PROCEDURE) if the leader lacks it.
    pub async fn call<Input: Serialize, Output: DeserializeOwned, Rejection: DeserializeOwned>(
        &mut self,
        procedure: Procedure<Input, Output, Rejection>,
        input: &Input,
    ) -> std::result::Result<Output, ProcedureError<Rejection>> {
        let reply = self.0.run(&procedure.encode_input(input)?).await?;
        procedure.decode_result(&reply.into_output())
    }

    /// Runs one statement, and returns its rows in batches from one snapshot. The result may have
    /// any size, and dropping the stream ends the query. A statement that writes commits first, and
    /// has one batch.
    ///
    /// ```no_run
    /// # use futures_lite::StreamExt;
    /// # async fn example(client: &mut ringlite::AsyncClient) -> ringlite::Result<()> {
    /// let mut batches = client.query_stream("SELECT * FROM events", ())?;
    /// while let Some(rows) = batches.try_next().await? {
    ///     println!("{} more rows", rows.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The parameters do not match the statement. The stream has the errors of
    /// [`AsyncClient::query`], and `Error::NotLeader` if the leader changes after its first batch.
    pub fn query_stream(&mut self, sql: &str, parameters: impl Params) -> Result<RowStream<'_>> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        let work = batched_query(sql, values);
        let client = &*self.0;
        let batches = futures_lite::stream::try_unfold(Some(work), move |work| async move {
            let Some(work) = work else { return Ok(None) };
            let batch = client.run(&work).await?.into_rows();
            let next = (!batch.complete).then_some(Work::Continue);
            Ok(Some((Rows::new(batch), next)))
        });
        Ok(RowStream {
            client,
            batches: Some(Box::pin(batches)),
        })
    }
}

impl fmt::Debug for AsyncClient {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("AsyncClient")
            .field("database", &self.0.scope().database)
            .finish_non_exhaustive()
    }
}

/// The batches of rows of [`AsyncClient::query_stream`].
#[must_use = "the query runs only when the stream is polled"]
pub struct RowStream<'a> {
    client: &'a ClientSession,
    /// `None` after the end.
    batches: Option<Pin<Box<dyn Stream<Item = Result<Rows>> + Send + 'a>>>,
}

impl Stream for RowStream<'_> {
    type Item = Result<Rows>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(batches) = &mut self.batches else {
            return Poll::Ready(None);
        };
        let polled = batches.as_mut().poll_next(context);
        if matches!(polled, Poll::Ready(None | Some(Err(_)))) {
            self.batches = None;
        }
        polled
    }
}

impl Drop for RowStream<'_> {
    fn drop(&mut self) {
        if self.batches.take().is_some() {
            self.client.end_query();
        }
    }
}

impl fmt::Debug for RowStream<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RowStream").finish_non_exhaustive()
    }
}
