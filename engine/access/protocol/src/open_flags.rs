//! Ringlite's flags of OPEN. dqlite ignores them.

use std::num::NonZeroU16;

use ringlite_types::{Account, SessionOptions};

/// BEGIN is deferred as in SQLite, instead of meaning BEGIN IMMEDIATE.
const OPEN_PLAIN_BEGIN: u64 = 1 << 32;

/// A missing database is not created. The request fails with code 12 (`SQLITE_NOTFOUND`).
pub const OPEN_EXISTING: u64 = 1 << 33;

/// The node must respond itself, instead of proxying the connection to the leader of the database's
/// shard.
pub const OPEN_NO_PROXY: u64 = 1 << 34;

/// Callers of the Rust API share the session. A request that fails rolls back a transaction that it
/// has begun.
const OPEN_SHARED: u64 = 1 << 35;

/// The session is for one transaction, and runs nothing after that has ended.
const OPEN_TRANSACTION: u64 = 1 << 36;

/// The header of each response must report the transaction state.
pub const OPEN_TRANSACTION_STATE: u64 = 1 << 37;

/// The client understands the extended dialect (`dialect.rs`). READ has this flag too.
pub const OPEN_EXTENDED: u64 = 1 << 38;

/// Responses to SQL must end with a [`Trailer`](crate::Trailer).
pub const OPEN_TRAILER: u64 = 1 << 39;

/// Column names must end with their declared types.
pub const OPEN_DECLARED_TYPES: u64 = 1 << 40;

/// The responses of a link must include the session's report. Version 0.4.0 has none.
pub const OPEN_REPORT: u64 = 1 << 41;

/// The 16 bits from here are the session's busy timeout in ticks of 10 ms, or 0 for the node's.
const OPEN_WAIT_SHIFT: u32 = 48;

/// The session options that the flags of an OPEN request.
pub fn options_of(flags: u64, account: Account) -> SessionOptions {
    SessionOptions {
        account,
        repeats_reads: flags & OPEN_PLAIN_BEGIN == 0,
        ends_failed_scripts: flags & OPEN_SHARED != 0,
        is_transaction: flags & OPEN_TRANSACTION != 0,
        declares_types: flags & OPEN_DECLARED_TYPES != 0,
        is_embedded: false,
        write_wait_ticks: NonZeroU16::new((flags >> OPEN_WAIT_SHIFT) as u16),
    }
}

/// The flags with which a follower opens a session on the leader.
pub fn flags_of(options: SessionOptions) -> u64 {
    let flags = [
        (!options.repeats_reads, OPEN_PLAIN_BEGIN),
        (options.ends_failed_scripts, OPEN_SHARED),
        (options.is_transaction, OPEN_TRANSACTION),
        (options.declares_types, OPEN_DECLARED_TYPES),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set);
    let wait_ticks = u64::from(options.write_wait_ticks.map_or(0, NonZeroU16::get));
    flags.fold(
        wait_ticks << OPEN_WAIT_SHIFT
            | OPEN_NO_PROXY
            | OPEN_TRANSACTION_STATE
            | OPEN_EXTENDED
            | OPEN_TRAILER
            | OPEN_REPORT,
        |all, (_, flag)| all | flag,
    )
}
