//! Client errors.

use std::path::PathBuf;
use std::{fmt, io};

use ringlite_os::tls::TlsError;
use ringlite_protocol::{FailureCode, WireError};

/// NOT_LEADER of nodes from before dqlite 1.0.
const NOT_LEADER_LEGACY: u64 = 8202;
/// LEADERSHIP_LOST of nodes from before dqlite 1.0.
const LEADERSHIP_LOST_LEGACY: u64 = 8458;

/// An address that was tried in the search for the leader, and the outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TriedAddress {
    /// The address.
    pub address: String,
    /// A description of the outcome.
    pub outcome: String,
}

impl fmt::Display for TriedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.address, self.outcome)
    }
}

/// An error of a [`Client`](super::Client).
///
/// ```no_run
/// # fn example(client: &mut ringlite::Client) -> Result<(), ringlite::ClientError> {
/// while let Err(error) = client.execute("UPDATE counters SET n = n + 1", &[]) {
///     if !error.is_not_leader() {
///         return Err(error);
///     }
///     // Nothing was executed, so a retry is safe.
///     client.reconnect()?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The server or SQLite rejected the request.
    #[error("{message} (code {code})")]
    Failure {
        /// SQLite's extended result code, or a [`FailureCode`].
        code: u64,
        /// SQLite's message, or the server's.
        message: String,
    },
    /// The connection failed. The outcome of the request in flight is unknown.
    #[error("cannot {action} {address}: {source}")]
    Io {
        /// The node's address.
        address: String,
        /// The operation that failed.
        action: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The node denied access to this client.
    #[error("{address} refuses: {reason}")]
    Refused {
        /// The node's address.
        address: String,
        /// The node's reason.
        reason: String,
    },
    /// No leader was found before the timeout.
    #[error(
        "no leader found ({}); check that a majority of the nodes is up",
        join(tried)
    )]
    NoLeader {
        /// The last outcome for each address.
        tried: Vec<TriedAddress>,
    },
    /// The server has closed the session, because it lost leadership or the database was replaced
    /// or dropped. The request was not executed.
    #[error("the database is no longer open; reconnect")]
    SessionEnded,
    /// A certificate or key file cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A local file cannot be read or written.
    #[error("cannot {action} {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is not a database that can be restored. Nothing was changed.
    #[error("{} cannot be restored: {reason}", path.display())]
    NotRestorable {
        /// The file.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// The server's response violates the protocol.
    #[error("protocol error from {address} ({source}); check the address and the server's version")]
    Protocol {
        /// The node's address.
        address: String,
        /// The violation.
        source: WireError,
    },
    /// The response has the wrong type for the request.
    #[error("{address} responded with {found} instead of {expected}; check its version")]
    UnexpectedResponse {
        /// The node's address.
        address: String,
        /// The expected type.
        expected: &'static str,
        /// The received type.
        found: &'static str,
    },
    /// A node's status is not valid JSON.
    #[error("the status of {address} is not valid JSON ({source}); check its version")]
    StatusJson {
        /// The node's address.
        address: String,
        /// The parser's error.
        source: serde_json::Error,
    },
    /// The request cannot be encoded, and was not sent.
    #[error("the request was not sent: {0}")]
    Request(#[source] WireError),
    /// The connection was lost during an earlier request. This request was not sent.
    #[error("the connection to {address} was lost earlier; reconnect")]
    NotConnected {
        /// The node's address.
        address: String,
    },
    /// The prepared statement belongs to an earlier connection. It was not executed.
    #[error("the statement was prepared on an earlier connection; prepare it again")]
    StaleStatement,
}

impl ClientError {
    /// Whether the node is not the leader, or has closed the session
    /// ([`ClientError::SessionEnded`]). The request was not executed, and any open transaction is
    /// rolled back. It is safe to reconnect and retry.
    pub fn is_not_leader(&self) -> bool {
        let codes = [FailureCode::NotLeader as u64, NOT_LEADER_LEGACY];
        match self {
            Self::Failure { code, .. } => codes.contains(code),
            other => matches!(other, Self::SessionEnded),
        }
    }

    /// Whether the request may or may not have been committed, as when the node loses leadership
    /// during a commit.
    pub fn is_outcome_unknown(&self) -> bool {
        let codes = [
            FailureCode::OutcomeUnknown as u64,
            FailureCode::LeadershipLost as u64,
            LEADERSHIP_LOST_LEGACY,
        ];
        matches!(self, Self::Failure { code, .. } if codes.contains(code))
    }

    /// Whether the connection is lost; [`Client::reconnect`](super::Client::reconnect) opens a new
    /// one. The request's outcome is unknown, unless the error is [`ClientError::NotConnected`].
    pub fn is_connection_lost(&self) -> bool {
        matches!(
            self,
            Self::Io { .. }
                | Self::Protocol { .. }
                | Self::UnexpectedResponse { .. }
                | Self::NotConnected { .. }
        )
    }

    /// Whether the session accepts no more requests, and an open transaction is rolled back.
    #[doc(hidden)]
    pub fn ends_session(&self) -> bool {
        self.is_not_leader() || self.is_outcome_unknown() || self.is_connection_lost()
    }

    /// Whether the node denies access, or cannot be trusted, so that a retry would not help.
    #[doc(hidden)]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Refused { .. } => true,
            Self::Io { source, .. } => source.kind() == io::ErrorKind::PermissionDenied,
            _ => false,
        }
    }
}

fn join(tried: &[TriedAddress]) -> String {
    if tried.is_empty() {
        return "no address was given".to_owned();
    }
    tried
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}
