//! A session for a process without a node. It follows the leader over the network.
//!
//! Its writes have no ids, so one whose leader fails has an unknown outcome. It has no threads, and
//! reconnects in the child of a fork.

mod idle;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringlite_client::interrupter::Interrupter;
use ringlite_client::{Client, ClientError, ClientOptions};
use ringlite_protocol::Trailer;
use ringlite_protocol::position::Position;
use ringlite_replica::request::{Reply, SessionOptions, Work};
use ringlite_replica::{Error, Result};
use ringlite_runtime::tls::{Tls, TlsError, TlsFiles, TlsPolicy};
use ringlite_runtime::transport::Transport;
use ringlite_sql::is_cancelled;
use ringlite_sql::settings::Settings;
use ringlite_syntax::statement_text::is_single_select;
use rusqlite::ffi;

use crate::client_session::PooledConnection;
use crate::client_session::{ClientSession, RequestFailure};
use crate::lock;
use crate::route::LEADER_TIMEOUT;
use crate::scope::{Scope, sql_of};

/// How often a waiting thread polls for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A silent leader is probed this often, and has this long to respond to each step of the probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A database in a cluster, and how to log in to it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Target {
    /// The addresses of some members.
    pub addresses: Vec<String>,
    /// The name of the database.
    pub database: String,
    /// The CA certificates, which enable TLS.
    pub authority: Option<PathBuf>,
    /// The client's certificate and key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// A user and a password.
    pub login: Option<(String, String)>,
}

impl Target {
    /// Validates the options `user`, `password`, `tls-ca`, `tls-cert` and `tls-key`.
    ///
    /// # Errors
    /// A message with the cause and the remedy.
    pub fn new(
        addresses: Vec<String>,
        database: String,
        options: Vec<(String, String)>,
    ) -> std::result::Result<Self, String> {
        const NAMES: [&str; 5] = ["user", "password", "tls-ca", "tls-cert", "tls-key"];
        let mut values = [const { None }; NAMES.len()];
        for (name, value) in options {
            let Some(place) = NAMES.iter().position(|known| *known == name) else {
                let known = NAMES.join(", ");
                return Err(format!("{name:.80?} is not an option: use {known}"));
            };
            values[place] = Some(value);
        }
        let [user, password, authority, certificate, key] = values;
        if user.is_some() != password.is_some() {
            return Err("a login needs both a user and a password".to_owned());
        }
        if certificate.is_some() != key.is_some() {
            return Err("a client certificate needs both tls_cert and tls_key".to_owned());
        }
        if authority.is_none() && (user.is_some() || key.is_some()) {
            return Err("a login needs TLS: set tls_ca to the cluster's CA certificate".to_owned());
        }
        // They are read again after a failover, when the working directory may have changed.
        let absolute =
            |path: String| std::path::absolute(&path).unwrap_or_else(|_| PathBuf::from(path));
        Ok(Self {
            addresses,
            database,
            authority: authority.map(absolute),
            certificate: certificate.map(absolute).zip(key.map(absolute)),
            login: user.zip(password),
        })
    }

    /// Reads the TLS files.
    ///
    /// # Errors
    /// One is unreadable or invalid.
    pub fn transport(&self) -> std::result::Result<Transport, TlsError> {
        let tls = self.authority.as_ref().map(|authority| {
            let mut files = TlsFiles::trusting(authority);
            if let Some((certificate, key)) = &self.certificate {
                files = files.with_certificate(certificate, key);
            }
            if let Some((user, password)) = &self.login {
                files = files.with_password(user, password);
            }
            Tls::read(&files, TlsPolicy::default())
        });
        Ok(Transport::new(tls.transpose()?, None))
    }

    /// Connects to the leader of the first shard.
    ///
    /// # Errors
    /// The login is rejected, or no leader is found in time.
    pub fn connect(&self) -> Result<Client> {
        let dial = || Client::dial(&self.addresses, ClientOptions::default(), self.transport()?);
        dial().map_err(connect_error)
    }

    /// Writes a backup of the database to `path`.
    ///
    /// # Errors
    /// The file cannot be written, or no leader is found in time.
    pub fn backup(&self, path: &Path) -> Result<()> {
        let mut client = self.connect()?;
        let backup = client.backup(&self.database, false, path, |_, _| {});
        backup.map(drop).map_err(|error| client.typed_error(error))
    }
}

/// Cancels the running statement of a [`NetworkSession`], from any thread.
#[derive(Clone, Default)]
pub struct NetworkInterrupter(Arc<Mutex<Option<Arc<Interrupter>>>>);

impl NetworkInterrupter {
    /// Does nothing if no statement is running.
    pub fn interrupt(&self) {
        if let Some(interrupter) = &*lock(&self.0) {
            interrupter.interrupt();
        }
    }
}

/// A session on the leader, with its connection.
struct Open {
    connection: PooledConnection,
    /// The process that has connected. Only it may use the socket.
    process: u32,
    /// Whether the session may differ from a new one.
    has_state: bool,
    /// Whether `changes()` and `last_insert_rowid()` may differ from 0.
    has_counts: bool,
}

impl Open {
    fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }

    /// Makes an idle session like a new one. Returns false if it cannot be used.
    fn reset(&mut self) -> bool {
        let client = &mut self.connection.client;
        let reset = |client: &mut Client| client.query("SELECT ringlite_reset_counts()", &[]);
        !std::mem::take(&mut self.has_counts) || client.uninterrupted(reset).is_ok()
    }
}

/// A session that one thread uses at a time. Dropping it rolls back its transaction.
pub struct NetworkSession {
    target: Arc<Target>,
    scope: Arc<Scope>,
    state: ClientSession,
    open: Option<Open>,
    interrupter: NetworkInterrupter,
    position: Option<Position>,
    /// Whether no statement has run yet. The database of an idle connection may have been dropped.
    is_new: bool,
}

impl NetworkSession {
    /// Opens the database, and creates it if it does not exist.
    ///
    /// # Errors
    /// The login is rejected, or no leader is found in time.
    pub fn connect(target: Target) -> Result<Self> {
        let scope = Scope {
            database: target.database.clone(),
            options: SessionOptions {
                repeats_reads: true,
                ..SessionOptions::HANDLE
            },
            ..Scope::default()
        };
        let mut session = Self::new(Arc::new(target), scope);
        session.open = Some(session.open()?);
        Ok(session)
    }

    fn new(target: Arc<Target>, scope: Scope) -> Self {
        let scope = Arc::new(scope);
        Self {
            target,
            state: ClientSession::new(Arc::clone(&scope)),
            scope,
            open: None,
            interrupter: NetworkInterrupter::default(),
            position: None,
            is_new: true,
        }
    }

    /// A new session with this one's PRAGMAs and options, which `adjust` may change.
    #[must_use]
    pub fn fork_with(&self, adjust: impl FnOnce(&mut SessionOptions)) -> Self {
        let mut options = self.scope.options;
        adjust(&mut options);
        let scope = self.scope.derive(options, self.scope.settings.get());
        let mut fork = Self::new(Arc::clone(&self.target), scope);
        (fork.position, fork.is_new) = (self.position, self.is_new);
        fork
    }

    /// Its cluster and database.
    pub fn target(&self) -> &Arc<Target> {
        &self.target
    }

    /// A handle that cancels its statements.
    pub fn interrupter(&self) -> NetworkInterrupter {
        self.interrupter.clone()
    }

    /// Whether the last response left a transaction open.
    pub fn in_transaction(&self) -> bool {
        self.state.in_transaction()
    }

    /// A position that includes everything that the session has committed.
    ///
    /// # Errors
    /// No leader is found in time, or it reports no positions.
    pub fn position(&mut self) -> Result<Position> {
        if self.position.is_none() {
            self.run(&Work::query("SELECT 1", Vec::new()))?;
        }
        let what = "the leader reports no positions: upgrade it";
        (self.position).ok_or_else(|| Error::misuse(ffi::SQLITE_MISUSE, what))
    }

    /// Runs SQL text on the leader. A request that was not executed is sent to the next leader.
    ///
    /// # Errors
    /// SQLite's, `NotLeader` if nothing was committed, and `OutcomeUnknown`.
    pub fn run(&mut self, work: &Work) -> Result<Reply> {
        let started = Instant::now();
        loop {
            if self.open.as_ref().is_some_and(Open::is_inherited) && self.disconnect() {
                let what = "the transaction belongs to the process that forked this one: roll it \
                            back here, and begin a new one";
                return Err(Error::misuse(ffi::SQLITE_ABORT_ROLLBACK, what));
            }
            let in_transaction = self.in_transaction();
            let error = match self.attempt(work)? {
                Ok(Err(Error::NotLeader { .. } | Error::NoDatabaseOpened))
                | Err(RequestFailure::NotExecuted(_))
                    if !in_transaction && started.elapsed() < LEADER_TIMEOUT =>
                {
                    self.disconnect();
                    std::thread::sleep(RETRY_INTERVAL);
                    continue;
                }
                Ok(Err(Error::DatabaseGone { .. })) if self.is_new => {
                    self.disconnect();
                    continue;
                }
                Ok(Err(error @ (Error::OutcomeUnknown | Error::DatabaseGone { .. }))) => error,
                Err(RequestFailure::Unknown(_)) => Error::OutcomeUnknown,
                Ok(Err(Error::NotLeader { .. } | Error::NoDatabaseOpened)) | Err(_) => {
                    Error::NotLeader { leader: None }
                }
                Ok(reply) => {
                    self.is_new = false;
                    return reply;
                }
            };
            self.disconnect();
            return Err(error);
        }
    }

    fn attempt(
        &mut self,
        work: &Work,
    ) -> Result<std::result::Result<Result<Reply>, RequestFailure>> {
        let open = match self.open.take() {
            Some(open) => open,
            None => self.open()?,
        };
        let (open, position) = (self.open.insert(open), &mut self.position);
        open.has_counts |= !is_single_select(sql_of(work));
        let note = |trailer: Option<Trailer>, _| {
            open.has_state = trailer.is_none_or(|trailer| trailer.has_state);
            *position = trailer.map(|trailer| trailer.position).or(*position);
        };
        Ok(self.state.run_work(&mut open.connection, work, None, note))
    }

    /// Ends the session on the leader. Returns whether it had a transaction.
    fn disconnect(&mut self) -> bool {
        (self.open, *lock(&self.interrupter.0)) = (None, None);
        let new = ClientSession::new(Arc::clone(&self.scope));
        std::mem::replace(&mut self.state, new).in_transaction()
    }

    fn open(&self) -> Result<Open> {
        let idle = idle::take(&self.target, self.scope.options);
        let open = match idle.and_then(|mut open| open.reset().then_some(open)) {
            Some(open) => open,
            None => self.dial()?,
        };
        *lock(&self.interrupter.0) = Some(Arc::clone(&open.connection.interrupter));
        Ok(open)
    }

    fn dial(&self) -> Result<Open> {
        let started = Instant::now();
        let mut client = loop {
            let mut client = self.target.connect()?;
            match client.open_for(self.scope.options, &self.target.database, self.is_new) {
                Ok(()) => break client,
                Err(error) if !error.ends_session() => return Err(client.typed_error(error)),
                Err(_) if started.elapsed() < LEADER_TIMEOUT => std::thread::sleep(RETRY_INTERVAL),
                Err(_) => return Err(Error::NotLeader { leader: None }),
            }
        };
        let probe = ClientOptions {
            connect_timeout: PROBE_TIMEOUT,
            request_timeout: PROBE_TIMEOUT,
            ..ClientOptions::default()
        };
        let own = NetworkInterrupter::default();
        let polled = own.clone();
        let poll = move || {
            if is_cancelled() {
                polled.interrupt();
            }
        };
        let watched = client.watch_alive(probe, PROBE_INTERVAL, POLL_INTERVAL, poll);
        watched.map_err(connect_error)?;
        let interrupter = client.interrupter();
        *lock(&own.0) = Some(Arc::clone(&interrupter));
        Ok(Open {
            connection: PooledConnection {
                client,
                interrupter,
            },
            process: std::process::id(),
            has_state: false,
            has_counts: false,
        })
    }
}

impl Drop for NetworkSession {
    fn drop(&mut self) {
        *lock(&self.interrupter.0) = None;
        if let Some(open) = self.open.take()
            && !(open.has_state || open.is_inherited() || self.in_transaction())
            && self.scope.settings.get() == Settings::NONE
        {
            idle::keep(&self.target, self.scope.options, open);
        }
    }
}

/// Keeps the cause, which names each address that was tried.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn connect_error(error: ClientError) -> Error {
    let code = match &error {
        ClientError::NoLeader { .. } => ffi::SQLITE_BUSY,
        _ => ffi::SQLITE_CANTOPEN,
    };
    let message = error.to_string();

    Error::Sqlite { code, message }
}
