//! The account of all memory that grows with the input of this process's nodes.
//!
//! SQLite, the VFS and the SQL functions count their own memory, which the account only reads.
//! Every other consumer holds a [`Charge`].

use std::sync::atomic::{AtomicUsize, Ordering};

use super::Exhausted;
use crate::limits;

/// The `memory` setting.
static LIMIT_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);
pub(super) static CHARGED_BYTES: [AtomicUsize; Consumer::ALL.len()] =
    [const { AtomicUsize::new(0) }; Consumer::ALL.len()];

// Shares of the setting, as divisors.
/// All consumers together. The other half is for the fixed buffers and the WALs of the shards.
const CONSUMERS: usize = 2;
const SQLITE_HEAP: usize = 3;
const REQUESTS: usize = 6;
const CONNECTIONS_AND_DATABASES: usize = 3;
/// Connections may take this much however many databases there are.
const CONNECTIONS_BYTES_MIN: usize = 1 << 20;
const PREPARED_STATEMENTS: usize = 6;
const PATTERNS: usize = 16;
const TEMPORARY_FILES: usize = 32;

/// A use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consumer {
    /// SQLite's heap: schemas, statements, page caches and sorts.
    Sqlite,
    /// Request bodies, parsed statements, queued writes, results, and the rows of streams.
    Requests,
    /// The connections of clients.
    Connections,
    /// What sessions hold outside SQLite.
    Sessions,
    /// The texts of prepared statements.
    PreparedStatements,
    /// What databases hold even while they are idle.
    Databases,
    /// The WAL indexes of the databases that are in use.
    WalIndexes,
    /// SQLite's temporary files, until they spill to disk.
    TemporaryFiles,
    /// Compiled regular expressions.
    Patterns,
    /// What running SQL functions hold outside SQLite.
    Functions,
    /// Running password checks.
    Passwords,
    /// The row that the webhook is processing.
    Webhook,
}

impl Consumer {
    /// All of them.
    pub const ALL: [Self; 12] = [
        Self::Sqlite,
        Self::Requests,
        Self::Connections,
        Self::Sessions,
        Self::PreparedStatements,
        Self::Databases,
        Self::WalIndexes,
        Self::TemporaryFiles,
        Self::Patterns,
        Self::Functions,
        Self::Passwords,
        Self::Webhook,
    ];

    /// Its name in the status and the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::Requests => "requests",
            Self::Connections => "connections",
            Self::Sessions => "sessions",
            Self::PreparedStatements => "prepared_statements",
            Self::Databases => "databases",
            Self::WalIndexes => "wal_indexes",
            Self::TemporaryFiles => "temporary_files",
            Self::Patterns => "patterns",
            Self::Functions => "functions",
            Self::Passwords => "passwords",
            Self::Webhook => "webhook",
        }
    }

    /// Its memory at the moment.
    pub fn bytes(self) -> usize {
        match self {
            Self::Sqlite => limits::heap_bytes(),
            Self::WalIndexes => ringlite_vfs::wal_index_bytes(),
            Self::TemporaryFiles => ringlite_vfs::temporary_bytes(),
            Self::Patterns => ringlite_functions::pattern_bytes(),
            Self::Functions => ringlite_functions::working_bytes(),
            _ => self.charged().load(Ordering::Relaxed),
        }
    }

    fn charged(self) -> &'static AtomicUsize {
        &CHARGED_BYTES[self as usize]
    }
}

/// Applies the `memory` setting. It stays for the rest of the process, unless a lower one follows.
pub fn set_limit(bytes: usize) {
    LIMIT_BYTES.fetch_min(bytes, Ordering::Relaxed);
    limits::limit_heap(bytes / SQLITE_HEAP);
    super::limit_budget(bytes / REQUESTS);
    ringlite_functions::limit_patterns(bytes / PATTERNS);
    ringlite_vfs::limit_temporary_bytes(bytes / TEMPORARY_FILES);
}

/// The `memory` setting, if there is one.
pub fn limit_bytes() -> Option<usize> {
    Some(LIMIT_BYTES.load(Ordering::Relaxed)).filter(|bytes| *bytes != usize::MAX)
}

/// Whether the consumers together leave room for `bytes` more.
pub(crate) fn has_room_for(bytes: usize) -> bool {
    limit_bytes().is_none_or(|limit| {
        let used: usize = Consumer::ALL.map(Consumer::bytes).iter().sum();
        used.saturating_add(bytes) <= limit / CONSUMERS
    })
}

/// Whether less than a quarter of SQLite's heap is free.
pub fn is_heap_nearly_full() -> bool {
    limits::heap_bytes() > limits::heap_limit() / 4 * 3
}

/// Whether SQLite's heap exceeds its limit, which only small statements can make it do.
pub(crate) fn is_heap_exceeded() -> bool {
    limits::heap_bytes() > limits::heap_limit()
}

/// Whether clients may prepare a further statement that takes `bytes`.
pub fn has_room_for_statement(bytes: usize) -> bool {
    let bytes = Consumer::PreparedStatements.bytes() + bytes;
    limit_bytes().is_none_or(|limit| bytes <= limit / PREPARED_STATEMENTS)
}

/// The part of its limit, in percent, that is taken by the consumer which is closest to failing a
/// request or a connection.
pub fn fullest_consumer() -> (Consumer, usize) {
    let limit = LIMIT_BYTES.load(Ordering::Relaxed);
    let parts = [
        (Consumer::Sqlite, limits::heap_bytes(), limits::heap_limit()),
        (
            Consumer::Requests,
            Consumer::Requests.bytes(),
            super::budget_bytes(),
        ),
        (
            Consumer::Connections,
            lasting_bytes(),
            limit / CONNECTIONS_AND_DATABASES,
        ),
        (
            Consumer::PreparedStatements,
            Consumer::PreparedStatements.bytes(),
            limit / PREPARED_STATEMENTS,
        ),
    ];
    let percent = parts.map(|(consumer, bytes, max)| (consumer, 100 * bytes / max.max(1)));
    percent
        .into_iter()
        .fold(percent[0], |a, b| if b.1 > a.1 { b } else { a })
}

/// A consumer that cannot be denied, and now takes so much that the node may exceed the setting.
pub fn excessive_consumer() -> Option<Consumer> {
    let limit = limit_bytes()?;
    let divisors = [
        (Consumer::Functions, 6),
        (Consumer::Patterns, 6),
        (Consumer::Webhook, 6),
        (Consumer::Passwords, CONSUMERS),
    ];
    let mut excessive = divisors
        .into_iter()
        .filter(|(it, divisor)| it.bytes() > limit / divisor);
    excessive.next().map(|(consumer, _)| consumer)
}

/// The memory that no pressure can take back.
fn lasting_bytes() -> usize {
    Consumer::Connections.bytes() + Consumer::Databases.bytes()
}

/// How short memory is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// SQLite's heap takes up to a quarter of its limit.
    Low,
    /// Page caches no longer grow. Under load that is normal.
    Filling,
    /// Running work may need the memory of idle connections: the heap takes more than half of its
    /// limit, or the account is full.
    High,
}

impl Pressure {
    /// That of this process at the moment.
    pub fn now() -> Self {
        match (limits::heap_bytes(), limits::heap_limit()) {
            (used, limit) if used > limit / 2 || !has_room_for(0) => Self::High,
            (used, limit) if used > limit / limits::HEAP_SOFT_DIVISOR => Self::Filling,
            _ => Self::Low,
        }
    }
}

/// Memory that counts in the account until this is dropped.
#[derive(Debug)]
pub struct Charge {
    consumer: Consumer,
    bytes: usize,
}

impl Charge {
    /// Counts memory that cannot be denied.
    pub fn new(consumer: Consumer, bytes: usize) -> Self {
        consumer.charged().fetch_add(bytes, Ordering::Relaxed);
        Self { consumer, bytes }
    }

    /// Counts a client's connection.
    ///
    /// # Errors
    /// Connections and databases have taken their part of the setting.
    pub fn for_connection(bytes: usize) -> Result<Self, Exhausted> {
        let charge = Self::new(Consumer::Connections, bytes);
        // A node that has restarted with too many databases needs clients to drop some.
        let is_among_first = Consumer::Connections.bytes() <= CONNECTIONS_BYTES_MIN;
        let fits = |limit| is_among_first || lasting_bytes() <= limit / CONNECTIONS_AND_DATABASES;
        limit_bytes()
            .is_none_or(fits)
            .then_some(charge)
            .ok_or(Exhausted::ForNow)
    }

    /// Counts the buffers of a connection for one request.
    ///
    /// # Errors
    /// Neither the part for connections nor the whole account has room.
    pub fn for_buffers(bytes: usize) -> Result<Self, Exhausted> {
        if has_room_for(bytes) {
            Ok(Self::new(Consumer::Connections, bytes))
        } else {
            Self::for_connection(bytes)
        }
    }

    /// The amount.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the amount.
    pub fn set(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        self.consumer.charged().fetch_add(change, Ordering::Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
