//! A blocking client for a Ringlite or dqlite cluster, over one TCP connection.
//!
//! As the protocol requires, it has one request in flight at a time. It never retries a request,
//! because only the caller knows whether that is safe. After [`ClientError::is_not_leader`] or a
//! lost connection, call [`Client::reconnect`].
//!
//! Start with [`Client`]. The module [`link`] turns such a connection into a link to the leader.
//!
//! Applications use the crates `ringlite` and `ringlite-client`. This one has no stable API.

#![forbid(unsafe_code)]

mod connection;
mod databases;
mod error;
pub mod interrupter;
mod interruption;
mod leader;
pub mod link;
mod members;
mod options;
mod reads;
mod typed_error;

use std::ops::ControlFlow;
use std::time::Instant;

use connection::Connection;
pub use databases::RestoreSource;
pub use error::{ClientError, TriedAddress};
pub use options::ClientOptions;
use ringlite_os::deadline;
use ringlite_os::tls::{Tls, TlsFiles, TlsPolicy};
use ringlite_os::transport::Transport;
use ringlite_protocol::{
    ClusterFormat, OPEN_EXISTING, OPEN_EXTENDED, OPEN_NO_PROXY, OPEN_TRAILER, Request, Response,
    ServerEntry, VFS_NAME, WireError, flags_of,
};
pub use ringlite_types::Executed;
use ringlite_types::{RowBatch, SessionOptions, Value};
use typed_error::TypedFailure;

/// The id of a connection's only database.
const DATABASE_ID: u32 = 0;

/// The cluster's leader, as reported by a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its node id.
    pub id: u64,
    /// Its address.
    pub address: String,
}

/// A checksum of one node's copy of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseDigest {
    /// The log index at which the digest was computed.
    pub applied: u64,
    /// The number of pages.
    pub page_count: u64,
    /// The page size in bytes.
    pub page_size: u64,
    /// The digest in hexadecimal. It is equal on all nodes at the same index.
    pub digest: String,
}

/// A statement that is prepared on the server, for one connection of one [`Client`].
///
/// It is valid until that connection closes. Dropping it does not free it on the server: see
/// [`Client::finalize`].
#[derive(Debug, PartialEq, Eq)]
pub struct PreparedStatement {
    id: u32,
    parameters: u64,
    connection: u64,
}

impl PreparedStatement {
    /// The number of parameters.
    pub fn parameter_count(&self) -> u64 {
        self.parameters
    }
}

/// A blocking network connection to a cluster's leader, or to one node. It does not retry requests:
/// see [the module's documentation](crate).
///
/// ```no_run
/// use ringlite::{Client, ClientOptions, Value};
///
/// let addresses = ["127.0.0.1:9001".to_owned(), "127.0.0.1:9002".to_owned()];
/// let mut client = Client::connect(&addresses, ClientOptions::default())?;
/// client.open("main.db")?;
/// client.execute("INSERT INTO pets(name) VALUES (?)", &[Value::Text("Rex".into())])?;
/// let pets = client.query("SELECT name FROM pets", &[])?;
/// # Ok::<(), ringlite::ClientError>(())
/// ```
#[derive(Debug)]
pub struct Client {
    /// `None` once the connection is known to be unusable.
    connection: Option<Connection>,
    /// The number of connections so far. It identifies the connection of a prepared statement.
    connection_count: u64,
    /// The addresses that [`Client::reconnect`] tries, with the last known leader first.
    addresses: Vec<String>,
    /// Whether the node has to be the leader.
    leader_only: bool,
    database: Option<String>,
    options: ClientOptions,
    transport: Transport,
    last_failure: Option<TypedFailure>,
}

impl Client {
    /// Finds the leader through any of `addresses` and connects to it.
    ///
    /// # Errors
    /// [`ClientError::NoLeader`], with the outcome for each address, after
    /// [`ClientOptions::find_leader_timeout`].
    pub fn connect(addresses: &[String], options: ClientOptions) -> Result<Self, ClientError> {
        Self::dial(addresses, options, Transport::default())
    }

    /// Like [`Client::connect`], with TLS.
    ///
    /// # Errors
    /// See [`Client::connect`]. Also [`ClientError::Tls`] if the files cannot be used.
    pub fn connect_with_tls(
        addresses: &[String],
        options: ClientOptions,
        files: &TlsFiles,
    ) -> Result<Self, ClientError> {
        Self::dial(
            addresses,
            options,
            Transport::new(Some(Tls::read(files, TlsPolicy::default())?), None),
        )
    }

    /// Like [`Client::connect`], with any transport.
    #[doc(hidden)]
    pub fn dial(
        addresses: &[String],
        options: ClientOptions,
        transport: Transport,
    ) -> Result<Self, ClientError> {
        Self::new(addresses.to_vec(), true, options, transport)
    }

    /// Connects to the node at `address`, which need not be the leader.
    #[doc(hidden)]
    pub fn dial_to(
        address: &str,
        options: ClientOptions,
        transport: Transport,
    ) -> Result<Self, ClientError> {
        Self::new(vec![address.to_owned()], false, options, transport)
    }

    fn new(
        addresses: Vec<String>,
        leader_only: bool,
        options: ClientOptions,
        transport: Transport,
    ) -> Result<Self, ClientError> {
        let mut client = Self {
            connection: None,
            connection_count: 0,
            addresses,
            leader_only,
            database: None,
            options,
            transport,
            last_failure: None,
        };
        client.reconnect()?;
        Ok(client)
    }

    /// Connects to the node at `address`, which need not be the leader, with default options.
    ///
    /// # Errors
    /// [`ClientError::Io`] if the node is unreachable.
    pub fn connect_to(address: &str) -> Result<Self, ClientError> {
        Self::connect_to_with(address, ClientOptions::default())
    }

    /// Connects to the node at `address`, which need not be the leader.
    ///
    /// # Errors
    /// [`ClientError::Io`] if the node is unreachable.
    pub fn connect_to_with(address: &str, options: ClientOptions) -> Result<Self, ClientError> {
        Self::dial_to(address, options, Transport::default())
    }

    /// Like [`Client::connect_to_with`], with TLS.
    ///
    /// # Errors
    /// See [`Client::connect_with_tls`].
    pub fn connect_to_with_tls(
        address: &str,
        options: ClientOptions,
        files: &TlsFiles,
    ) -> Result<Self, ClientError> {
        Self::dial_to(
            address,
            options,
            Transport::new(Some(Tls::read(files, TlsPolicy::default())?), None),
        )
    }

    /// Reconnects to the current leader, or to the same node for a client from
    /// [`Client::connect_to`], and reopens the database.
    ///
    /// The server rolls back any open transaction, and prepared statements become invalid.
    ///
    /// # Errors
    /// See [`Client::connect`]. Also fails if the database has been dropped: only [`Client::open`]
    /// creates one. The call can be retried.
    pub fn reconnect(&mut self) -> Result<(), ClientError> {
        self.connection = None;
        let connection = if self.leader_only {
            let deadline = deadline::after(self.options.find_leader_timeout);
            let settings = (&self.options, &self.transport);
            leader::find(
                &self.addresses,
                &Request::Leader,
                settings,
                deadline,
                &|| false,
            )?
        } else {
            let timeout = self.options.connect_timeout;
            let address = self.addresses.first().map_or("", String::as_str);
            let connection = Connection::dial(address, timeout, &self.transport)?;
            connection.set_timeout(self.options.request_timeout)?;
            connection
        };
        self.use_connection(connection);
        match self.database.take() {
            Some(name) => {
                let opened = self.open_with(&name, OPEN_EXISTING);
                self.database = Some(name);
                opened
            }
            None => Ok(()),
        }
    }

    /// The address of the current or most recent connection.
    pub fn address(&self) -> &str {
        self.addresses.first().map_or("", String::as_str)
    }

    /// Whether the connection appears to be open, without sending a request. It is false after a
    /// connection error, or once the server has closed it.
    pub fn is_connected(&self) -> bool {
        self.connection.as_ref().is_some_and(Connection::is_open)
    }

    /// Opens a database, and creates it if it does not exist. A connection has one open database.
    ///
    /// # Errors
    /// A failure with code 5 if a database is already open.
    pub fn open(&mut self, database: &str) -> Result<(), ClientError> {
        self.open_with(database, 0)
    }

    /// Opens a database in a session with these options.
    #[doc(hidden)]
    pub fn open_for(
        &mut self,
        options: SessionOptions,
        database: &str,
        create: bool,
    ) -> Result<(), ClientError> {
        let existing = if create { 0 } else { OPEN_EXISTING };
        self.open_with(database, flags_of(options) | existing)
    }

    fn open_with(&mut self, database: &str, flags: u64) -> Result<(), ClientError> {
        // A client that looks for the leader connects to the shard's leader itself, without a
        // proxy.
        let here = if self.leader_only { OPEN_NO_PROXY } else { 0 };
        let request = Request::Open {
            name: database.to_owned(),
            flags: flags | here | OPEN_EXTENDED | OPEN_TRAILER,
            vfs: VFS_NAME.into(),
        };
        match self.request_about(database, &request)? {
            Response::Database { .. } => {
                self.database = Some(database.to_owned());
                self.wait_for_long_work(database);
                Ok(())
            }
            other => Err(self.unexpected("DB", &other)),
        }
    }

    /// Runs one or more statements that return no rows. Each commits separately unless a
    /// transaction is open. `parameters` are bound left to right across all statements.
    ///
    /// # Errors
    /// [`ClientError::Failure`] for the first statement that fails; earlier ones remain in effect.
    /// After [`ClientError::is_outcome_unknown`] or a lost connection, the statements may or may
    /// not have been committed.
    pub fn execute(&mut self, sql: &str, parameters: &[Value]) -> Result<Executed, ClientError> {
        let response = self.exchange_with(parameters, |out| {
            ringlite_protocol::encode_execute_sql(out, u64::from(DATABASE_ID), sql, parameters)
        })?;
        self.executed(response)
    }

    /// Runs one statement and collects its rows in one batch.
    ///
    /// # Errors
    /// See [`Client::execute`].
    pub fn query(&mut self, sql: &str, parameters: &[Value]) -> Result<RowBatch, ClientError> {
        let response = self.send_query(sql, parameters)?;
        self.collect(response)
    }

    /// Runs one statement and streams its rows to `each`, in one or more batches.
    ///
    /// If `each` breaks, the rest of the result is cancelled, and the client remains usable.
    ///
    /// # Errors
    /// See [`Client::execute`]. An error may follow batches that were already delivered.
    pub fn query_each(
        &mut self,
        sql: &str,
        parameters: &[Value],
        each: impl FnMut(RowBatch) -> ControlFlow<()>,
    ) -> Result<(), ClientError> {
        let response = self.send_query(sql, parameters)?;
        self.each_batch(response, each)
    }

    /// Prepares one statement.
    ///
    /// # Errors
    /// [`ClientError::Failure`] with SQLite's error.
    pub fn prepare(&mut self, sql: &str) -> Result<PreparedStatement, ClientError> {
        let database = u64::from(DATABASE_ID);
        let request = Request::Prepare {
            database,
            sql: sql.to_owned(),
            with_tail: false,
        };
        match self.request(&request)? {
            Response::Statement { id, parameters, .. } => Ok(PreparedStatement {
                id,
                parameters,
                connection: self.connection_count,
            }),
            other => Err(self.unexpected("STMT", &other)),
        }
    }

    /// Runs a prepared statement that returns no rows.
    ///
    /// # Errors
    /// See [`Client::execute`]. Also [`ClientError::StaleStatement`] if the client has reconnected.
    pub fn execute_prepared(
        &mut self,
        statement: &PreparedStatement,
        parameters: &[Value],
    ) -> Result<Executed, ClientError> {
        self.check(statement)?;
        let response = self.exchange_with(parameters, |out| {
            ringlite_protocol::encode_execute(out, DATABASE_ID, statement.id, parameters)
        })?;
        self.executed(response)
    }

    /// Runs a prepared statement and collects its rows in one batch.
    ///
    /// # Errors
    /// See [`Client::execute_prepared`].
    pub fn query_prepared(
        &mut self,
        statement: &PreparedStatement,
        parameters: &[Value],
    ) -> Result<RowBatch, ClientError> {
        self.check(statement)?;
        let response = self.exchange_with(parameters, |out| {
            ringlite_protocol::encode_query(out, DATABASE_ID, statement.id, parameters)
        })?;
        self.collect(response)
    }

    /// Frees a prepared statement on the server. Does nothing for one of an earlier connection.
    ///
    /// # Errors
    /// Connection and server errors.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "a finalized statement must not be used again"
    )]
    pub fn finalize(&mut self, statement: PreparedStatement) -> Result<(), ClientError> {
        let PreparedStatement { id, connection, .. } = statement;
        if connection != self.connection_count {
            return Ok(());
        }
        self.request_empty(&Request::Finalize {
            database: DATABASE_ID,
            statement: id,
        })
    }

    /// Returns the leader, or `None` if the node knows none.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn leader(&mut self) -> Result<Option<Leader>, ClientError> {
        match self.request(&Request::Leader)? {
            Response::Server { address, .. } if address.is_empty() => Ok(None),
            Response::Server { id, address } => Ok(Some(Leader { id, address })),
            other => Err(self.unexpected("SERVER", &other)),
        }
    }

    /// Returns the cluster's members. [`Client::reconnect`] then also tries their addresses.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn cluster(&mut self) -> Result<Vec<ServerEntry>, ClientError> {
        match self.request(&Request::Cluster {
            format: ClusterFormat::WithRoles,
        })? {
            Response::Servers { servers, .. } => {
                if self.leader_only {
                    for server in &servers {
                        if !self.addresses.contains(&server.address) {
                            self.addresses.push(server.address.clone());
                        }
                    }
                }
                Ok(servers)
            }
            other => Err(self.unexpected("SERVERS", &other)),
        }
    }

    /// Returns the digest of the node's copy of `database`, once the node has applied the log up to
    /// `index_min`. Ringlite only.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn digest(
        &mut self,
        database: &str,
        index_min: u64,
    ) -> Result<DatabaseDigest, ClientError> {
        let request = Request::Digest {
            database: database.to_owned(),
            index_min,
        };
        // The node reads the whole database before it responds.
        self.wait_while_alive()?;
        let response = self.request(&request);
        self.restore_timeout()?;
        match response? {
            Response::Digest {
                applied,
                page_count,
                page_size,
                digest,
            } => Ok(DatabaseDigest {
                applied,
                page_count,
                page_size,
                digest,
            }),
            other => Err(self.unexpected("DIGEST", &other)),
        }
    }

    /// Returns the node's status as a JSON object. Ringlite only.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn status(&mut self) -> Result<serde_json::Value, ClientError> {
        self.request_status(&Request::Status)
    }

    fn request_status(&mut self, request: &Request) -> Result<serde_json::Value, ClientError> {
        match self.request(request)? {
            Response::Status { json } => {
                serde_json::from_str(&json).map_err(|source| ClientError::StatusJson {
                    address: self.address().to_owned(),
                    source,
                })
            }
            other => Err(self.unexpected("STATUS", &other)),
        }
    }

    /// Cancels the statement that is running on this connection. Between requests there is none, so
    /// the call only checks that the server responds.
    ///
    /// # Errors
    /// Connection and server errors, and the statement's error if it failed before the
    /// cancellation.
    pub fn interrupt(&mut self) -> Result<(), ClientError> {
        let database = u64::from(DATABASE_ID);
        let mut response = self.exchange_any(|out| Request::Interrupt { database }.encode(out))?;
        let mut cancelled = Ok(());
        loop {
            // The server sends exactly one EMPTY. It may be preceded by rows that were in flight,
            // or by a failure: changes made before the first row may not have been committed.
            match response {
                Response::Empty => return cancelled,
                Response::Rows(_) => {}
                Response::Failure { code, message } => {
                    cancelled = Err(ClientError::Failure { code, message });
                }
                other => return Err(self.unexpected("EMPTY", &other)),
            }
            response = self.receive()?;
        }
    }

    fn check(&self, statement: &PreparedStatement) -> Result<(), ClientError> {
        if statement.connection == self.connection_count {
            Ok(())
        } else {
            Err(ClientError::StaleStatement)
        }
    }

    fn executed(&mut self, response: Response) -> Result<Executed, ClientError> {
        match response {
            Response::Result {
                last_insert_rowid,
                changes,
            } => Ok(Executed {
                last_insert_rowid,
                changes,
            }),
            other => Err(self.unexpected("RESULT", &other)),
        }
    }

    /// Returns the first response to a query.
    fn send_query(&mut self, sql: &str, parameters: &[Value]) -> Result<Response, ClientError> {
        self.exchange_with(parameters, |out| {
            ringlite_protocol::encode_query_sql(out, u64::from(DATABASE_ID), sql, parameters)
        })
    }

    fn collect(&mut self, first: Response) -> Result<RowBatch, ClientError> {
        let Response::Rows(mut all) = first else {
            return Err(self.unexpected("ROWS", &first));
        };
        while !all.complete {
            match self.receive_success()? {
                Response::Rows(batch) if batch.columns.len() == all.columns.len() => {
                    all.rows.extend(batch.rows);
                    all.complete = batch.complete;
                }
                other => return Err(self.unexpected("ROWS", &other)),
            }
        }
        Ok(all)
    }

    fn each_batch(
        &mut self,
        first: Response,
        mut each: impl FnMut(RowBatch) -> ControlFlow<()>,
    ) -> Result<(), ClientError> {
        let mut response = first;
        loop {
            let batch = match response {
                Response::Rows(batch) => batch,
                other => return Err(self.unexpected("ROWS", &other)),
            };
            let complete = batch.complete;
            let flow = self.run_callback(|| each(batch));
            match (complete, flow) {
                (true, _) => return Ok(()),
                (false, ControlFlow::Break(())) => return self.interrupt(),
                (false, ControlFlow::Continue(())) => response = self.receive_success()?,
            }
        }
    }

    /// Runs the caller's callback in the middle of a response. If it panics, the connection is
    /// dropped, so that the next request does not receive the rest of this response.
    fn run_callback<T>(&mut self, call: impl FnOnce() -> T) -> T {
        let connection = self.connection.take();
        let returned = call();
        self.connection = connection;
        returned
    }

    fn request(&mut self, request: &Request) -> Result<Response, ClientError> {
        self.exchange(|out| request.encode(out))
    }

    /// Sends a request about a database to the leader of its shard, which may differ from the
    /// leader of the first shard.
    ///
    /// A rejected request has had no effect, so it is safe to retry. A client with an open database
    /// stays on its node.
    fn request_about(
        &mut self,
        database: &str,
        request: &Request,
    ) -> Result<Response, ClientError> {
        let deadline = deadline::after(self.options.find_leader_timeout);
        loop {
            match self.request(request) {
                Err(error)
                    if error.is_not_leader() && self.leader_only && self.database.is_none() =>
                {
                    if Instant::now() >= deadline || !self.connect_to_leader_of(database, deadline)
                    {
                        return Err(error);
                    }
                }
                response => return response,
            }
        }
    }

    /// Connects to the leader of a database's shard. Returns false if it cannot be found.
    fn connect_to_leader_of(&mut self, database: &str, deadline: Instant) -> bool {
        let request = Request::LeaderOf {
            database: database.to_owned(),
        };
        // dqlite does not know this request, and a shard that has not started yet has no leader to
        // report.
        match self.request(&request) {
            Ok(Response::Server { .. }) => {}
            Err(error) if error.ends_session() => {}
            _ => return false,
        }
        let settings = (&self.options, &self.transport);
        match leader::find(&self.addresses, &request, settings, deadline, &|| false) {
            Ok(connection) => {
                self.use_connection(connection);
                true
            }
            Err(_) => false,
        }
    }

    fn use_connection(&mut self, connection: Connection) {
        self.remember(connection.address().to_owned());
        self.connection = Some(connection);
        self.connection_count += 1;
    }

    fn request_empty(&mut self, request: &Request) -> Result<(), ClientError> {
        match self.request(request)? {
            Response::Empty => Ok(()),
            other => Err(self.unexpected("EMPTY", &other)),
        }
    }

    /// Sends a request and reads the response; a FAILURE is an error.
    fn exchange(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<Response, ClientError> {
        let response = self.exchange_any(encode)?;
        self.success(response)
    }

    /// [`Client::exchange`] of a request with these parameters.
    fn exchange_with(
        &mut self,
        parameters: &[Value],
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<Response, ClientError> {
        if let Some(connection) = &self.connection {
            connection.check_parameters(parameters)?;
        }
        self.exchange(encode)
    }

    fn success(&self, response: Response) -> Result<Response, ClientError> {
        match success(response) {
            // The session has ended only if this client had opened a database.
            Err(error) if self.database.is_some() && self.is_session_end(&error) => {
                Err(ClientError::SessionEnded)
            }
            result => result,
        }
    }

    fn exchange_any(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<Response, ClientError> {
        let Some(connection) = &mut self.connection else {
            return Err(ClientError::NotConnected {
                address: self.address().to_owned(),
            });
        };
        let result = connection.send(encode).and_then(|()| connection.receive());
        self.keep_if_usable(result)
    }

    fn receive(&mut self) -> Result<Response, ClientError> {
        let Some(connection) = &mut self.connection else {
            return Err(ClientError::NotConnected {
                address: self.address().to_owned(),
            });
        };
        let result = connection.receive();
        self.keep_if_usable(result)
    }

    fn receive_success(&mut self) -> Result<Response, ClientError> {
        let response = self.receive()?;
        self.success(response)
    }

    /// Records the state of the last response, and drops the connection after an error that leaves
    /// its two ends out of step.
    fn keep_if_usable<T>(&mut self, result: Result<T, ClientError>) -> Result<T, ClientError> {
        let connection = self.connection.as_mut();
        if let Some(failure) = connection.and_then(|at| at.failure.take()) {
            self.last_failure = Some(failure);
        }
        if let Err(error) = &result
            && error.is_connection_lost()
        {
            self.connection = None;
        }
        result
    }

    /// Drops the connection after a response of the wrong type, since later ones cannot be trusted
    /// either.
    fn unexpected(&mut self, expected: &'static str, found: &Response) -> ClientError {
        self.connection = None;
        ClientError::UnexpectedResponse {
            address: self.address().to_owned(),
            expected,
            found: found.name(),
        }
    }

    /// Moves `address` to the front of the addresses to try.
    fn remember(&mut self, address: String) {
        self.addresses.retain(|known| *known != address);
        self.addresses.insert(0, address);
    }
}

fn success(response: Response) -> Result<Response, ClientError> {
    match response {
        Response::Failure { code, message } => Err(ClientError::Failure { code, message }),
        other => Ok(other),
    }
}
