//! A session at the leader: what its answers, and those that do not come, mean for who has asked.
//!
//! | instead of what it asked for, a request gets | in a transaction | alone |
//! |---|---|---|
//! | an error of SQLite | it failed; the transaction may be rolled back | it failed |
//! | "not leader" | rolled back | nothing was done |
//! | nothing, or "outcome unknown" | rolled back, or unknown if it may have committed | the same |
//!
//! Where nothing was done, the next leader may be asked again.

mod recorded_settings;

pub use recorded_settings::{Probe, RecordedSettings};
use ringlite_replica::request::TransactionState;
use ringlite_syntax::statement_text::{may_change_transaction, may_commit};

use super::{Client, ClientError};
use crate::sql::settings::Settings;

/// Begins a transaction that asks for no lock.
const BEGIN: &str = "BEGIN DEFERRED";

/// Why a request has no answer of the kind that it asked for.
#[derive(Debug)]
pub enum Unanswered {
    /// Nothing of it was done: whoever leads next may be asked again.
    Elsewhere(ClientError),
    /// It failed, and has changed nothing.
    Failed(ClientError),
    /// The transaction that it was in is gone.
    RolledBack(ClientError),
    /// It may have been committed, or not.
    Unknown(ClientError),
}

impl Unanswered {
    /// What an error says of a request that was in no transaction.
    pub(super) fn alone(error: ClientError, may_commit: bool) -> Self {
        if !error.ends_session() {
            return Self::Failed(error);
        }
        let was_not_done =
            error.is_not_leader() || matches!(error, ClientError::NotConnected { .. });
        match may_commit && !was_not_done {
            true => Self::Unknown(error),
            false => Self::Elsewhere(error),
        }
    }
}

/// A client with an open database, and what is known of the transaction in its session.
pub struct LeaderSession {
    pub client: Client,
    /// The session is for one transaction, and counts as in it from its start to its end.
    is_transaction: bool,
    transaction: TransactionState,
    settings: RecordedSettings,
    /// Whether the settings are in effect on the current connection.
    has_settings: bool,
}

impl LeaderSession {
    pub fn new(client: Client, is_transaction: bool) -> Self {
        Self::with_settings(client, is_transaction, Settings::NONE)
    }

    /// A session that continues one with these settings.
    pub(super) fn with_settings(client: Client, is_transaction: bool, settings: Settings) -> Self {
        Self {
            client,
            is_transaction,
            transaction: TransactionState::None,
            settings: RecordedSettings::new(settings),
            has_settings: false,
        }
    }

    /// Connects to the current leader. The session keeps its settings.
    pub fn reconnect(&mut self) -> Result<(), ClientError> {
        self.has_settings = false;
        self.client.reconnect()
    }

    /// Checks that there is a connection, and restores the settings if it is a new one.
    fn make_ready(&mut self) -> Result<(), ClientError> {
        let not_connected = |client: &Client| ClientError::NotConnected {
            address: client.address().to_owned(),
        };
        if !self.client.is_connected() {
            return Err(not_connected(&self.client));
        }
        if !self.has_settings {
            for setting in self.settings.get().iter() {
                let sql = setting.statement();
                match self.client.uninterrupted(|client| client.query(&sql, &[])) {
                    // The request itself was not sent.
                    Err(error) if error.ends_session() => return Err(not_connected(&self.client)),
                    restored => drop(restored?),
                }
            }
            self.has_settings = true;
        }
        Ok(())
    }

    /// Records the settings that a failed script has changed before it failed.
    fn probe_settings(&mut self, sql: &str) {
        if let Some(probe) = self.settings.note_failure(sql)
            && let Ok(batch) = self.client.uninterrupted(|at| at.query(&probe.sql, &[]))
        {
            self.settings.note_probed(&probe, &batch.rows);
        }
    }

    pub fn in_transaction(&self) -> bool {
        self.is_transaction || self.transaction != TransactionState::None
    }

    /// Whether the last request has begun the transaction that is open.
    pub(crate) fn has_just_begun(&self) -> bool {
        self.transaction == TransactionState::Begun
    }

    /// Asks for these statements to be run. Unless the connection is there, nothing is asked.
    pub fn run<T>(
        &mut self,
        sql: &str,
        ask: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, Unanswered> {
        let was_open = self.in_transaction();
        let answer = self.make_ready().and_then(|()| ask(&mut self.client));
        let error = match answer {
            Ok(answer) => {
                self.learn(sql, false);
                self.settings.note_success(sql);
                return Ok(answer);
            }
            Err(error) => error,
        };
        if error.ends_session() {
            // Whoever is asked next may be this server again, and has to begin anew.
            self.client.connection = None;
            self.transaction = TransactionState::None;
            self.has_settings = false;
        } else {
            self.learn(sql, true);
            self.probe_settings(sql);
        }
        Err(match Unanswered::alone(error, may_commit(sql, was_open)) {
            Unanswered::Elsewhere(error) if was_open => Unanswered::RolledBack(error),
            Unanswered::Failed(error) if was_open && !self.in_transaction() => {
                Unanswered::RolledBack(error)
            }
            unanswered => unanswered,
        })
    }

    /// Takes note of what the last answer tells of the transaction. An older server tells nothing,
    /// and is asked if there may be news.
    fn learn(&mut self, sql: &str, has_failed: bool) {
        if self.is_transaction {
            return;
        }
        let was_open = self.in_transaction();
        self.transaction = match self.client.told {
            Some(state) => state,
            None if has_failed || may_change_transaction(sql) => {
                match (self.client.has_transaction(), was_open && has_failed) {
                    (false, _) => TransactionState::None,
                    (true, true) => TransactionState::Open,
                    (true, false) => TransactionState::Begun,
                }
            }
            None if was_open => TransactionState::Open,
            None => TransactionState::None,
        };
    }
}

impl Client {
    /// Whether a transaction is open, asked of a server that does not tell: it refuses to begin
    /// another one.
    fn has_transaction(&mut self) -> bool {
        self.uninterrupted(|client| match client.execute(BEGIN, &[]) {
            Ok(_) => {
                // If this fails, the connection is lost, and the transaction with it.
                let _ = client.execute("ROLLBACK", &[]);
                false
            }
            Err(error) => !error.ends_session(),
        })
    }

    /// Makes requests of the session's own, which the caller's interrupts are not meant for.
    fn uninterrupted<T>(&mut self, ask: impl FnOnce(&mut Self) -> T) -> T {
        let connection = self.connection.as_mut();
        let sent = connection.and_then(|connection| connection.on_sent(None));
        let answer = ask(self);
        if let Some(connection) = &mut self.connection {
            connection.on_sent(sent);
        }
        answer
    }
}
