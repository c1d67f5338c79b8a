//! The flags of OPEN that are Ringlite's. Older nodes, and dqlite, ignore them.

use std::num::NonZeroU16;

use ringlite_replica::request::{Account, SessionOptions};

/// BEGIN means what it does in SQLite, and not BEGIN IMMEDIATE.
const OPEN_PLAIN_BEGIN: u64 = 1 << 32;

/// A database that is not there is not created, but a failure with code 12 (`SQLITE_NOTFOUND`).
pub const OPEN_EXISTING: u64 = 1 << 33;

/// The node is to answer itself, and not to pass the connection on to the one that leads the
/// database's shard.
pub(crate) const OPEN_HERE: u64 = 1 << 34;

/// Callers of the Rust API share the session. A request that fails takes the transaction with it
/// that it has begun.
const OPEN_SHARED: u64 = 1 << 35;

/// The session is for one transaction, and runs nothing once that has ended.
const OPEN_TRANSACTION: u64 = 1 << 36;

/// Each response is to tell in its header whether a transaction is open.
pub(crate) const OPEN_TELLS: u64 = 1 << 37;

/// The client understands the extended dialect (`dialect.rs`). READ has this flag too.
pub(crate) const OPEN_EXTENDED: u64 = 1 << 38;

/// Responses to SQL are to end with a trailer (`trailer.rs`).
pub(crate) const OPEN_TRAILER: u64 = 1 << 39;

/// The 16 bits from here are the session's busy timeout in ticks of 10 ms, or 0 for the node's.
const OPEN_WAIT_SHIFT: u32 = 48;

/// The options that the flags of an OPEN ask for.
pub(crate) fn options_of(flags: u64, account: Account) -> SessionOptions {
    SessionOptions {
        account,
        repeats_reads: flags & OPEN_PLAIN_BEGIN == 0,
        ends_failed_scripts: flags & OPEN_SHARED != 0,
        is_transaction: flags & OPEN_TRANSACTION != 0,
        write_wait_ticks: NonZeroU16::new((flags >> OPEN_WAIT_SHIFT) as u16),
    }
}

/// The flags with which a follower opens a session on the leader.
pub(crate) fn flags_of(options: SessionOptions) -> u64 {
    let flags = [
        (!options.repeats_reads, OPEN_PLAIN_BEGIN),
        (options.ends_failed_scripts, OPEN_SHARED),
        (options.is_transaction, OPEN_TRANSACTION),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set);
    let wait_ticks = u64::from(options.write_wait_ticks.map_or(0, NonZeroU16::get));
    flags.fold(
        wait_ticks << OPEN_WAIT_SHIFT | OPEN_HERE | OPEN_TELLS | OPEN_EXTENDED | OPEN_TRAILER,
        |all, (_, flag)| all | flag,
    )
}
