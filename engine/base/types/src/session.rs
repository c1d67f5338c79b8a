//! A session's identity, user and options.

use std::fmt;
use std::num::NonZeroU16;

use crate::TICK_MS;

/// One client's connection state on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.0)
    }
}

/// Identifies a request of a session. The caller chooses the serial, which returns with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The session.
    pub session: SessionId,
    /// The request's number in the session.
    pub serial: u64,
}

/// The identity on whose behalf a node forwards requests. The numbers are the wire encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Principal {
    /// 0: the node itself.
    Node,
    /// 1: an unauthenticated client.
    Stranger,
    /// 2: a client that presented a certificate.
    Certificate {
        /// The name in the certificate.
        name: String,
    },
    /// 3: a user who authenticated with a password.
    User {
        /// The user name.
        name: String,
        /// The user's id in the cluster.
        id: i64,
    },
}

/// The account on whose behalf a session runs SQL. The SQL layer knows its permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Account(pub u32);

impl Account {
    /// The node itself, and the application that embeds it.
    pub const NODE: Self = Self(0);
}

/// A session's account, and how it interprets some statements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionOptions {
    /// The account that owns the session.
    pub account: Account,
    /// Whether its client sends a plain `BEGIN`, and does not expect a conflict with later writers.
    /// A transaction that has read and then writes continues on the newest state, if its reads give
    /// the same results there.
    pub repeats_reads: bool,
    /// Whether a failed request rolls back the transaction that it began. Callers that share the
    /// session would not know that one is open.
    pub ends_failed_scripts: bool,
    /// Whether the session is for one transaction. Nothing runs in it after that has ended, since
    /// it would be committed automatically.
    pub is_transaction: bool,
    /// Whether the columns of its queries have their declared types.
    pub declares_types: bool,
    /// Whether its callers are in the process of a member. The bounds of the write queue protect
    /// the node from its clients, and do not apply to them.
    pub is_embedded: bool,
    /// How long its requests wait for the write lock, if that differs from the node's setting.
    pub write_wait_ticks: Option<NonZeroU16>,
}

impl SessionOptions {
    /// The options of a handle of the Rust API.
    pub const HANDLE: Self = Self {
        account: Account::NODE,
        repeats_reads: false,
        ends_failed_scripts: true,
        is_transaction: false,
        declares_types: false,
        is_embedded: true,
        write_wait_ticks: None,
    };
    /// The options of a transaction of the Rust API.
    pub const TRANSACTION: Self = Self {
        is_transaction: true,
        ..Self::HANDLE
    };

    /// Sets how long its requests wait for the write lock: from one tick to about 11 minutes.
    pub fn set_busy_timeout_ms(&mut self, timeout_ms: u128) {
        let ticks = u16::try_from(timeout_ms / u128::from(TICK_MS));
        self.write_wait_ticks = NonZeroU16::new(ticks.unwrap_or(u16::MAX).max(1));
    }
}

/// The state of a session's transaction after a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransactionState {
    /// None is open, or the session itself is over.
    #[default]
    None,
    /// One is open that an earlier request began.
    Open,
    /// One is open that this request began.
    Begun,
}

/// A prepared statement of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StatementId(pub u32);
