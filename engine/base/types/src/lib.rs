//! The vocabulary that Ringlite's clients and nodes share: values and [rows](RowBatch), the
//! [`Work`] that a session requests, its [`Reply`] or [`Error`], and the [ids](WriteIds) that make
//! a write take effect once. It does no IO.
//!
//! Applications use the crates `ringlite` and `ringlite-client`. This one has no stable API.

#![forbid(unsafe_code)]

mod address;
mod batch_progress;
mod database_id;
mod error;
pub mod pragmas;
mod reply;
mod rows;
mod session;
mod session_report;
mod shard_place;
pub mod statistics;
mod ticks;
pub mod varint;
mod work;
mod write_ids;
mod write_tag;

pub use address::{ADDRESS_BYTES_MAX, AddressSyntax, NodeAddress, check_address};
pub use batch_progress::{BatchPosition, BatchProgress};
pub use database_id::{DatabaseId, USERS_DATABASE};
pub use error::{
    BusyReason, CODE_CHANGES_DIFFER, CODE_NO_PROCEDURE, CODE_NOT_LEADER, CODE_OUTCOME_UNKNOWN,
    CODE_STATE_LOST, DROPPED, Error, ErrorKind, REPLACED, Result,
};
pub use reply::{Digest, Executed, Nanoseconds, Reply, StatementResult};
#[doc(hidden)]
pub use ringlite_ids::mutation;
pub use ringlite_ids::{EntryId, FormatLevel, LogIndex, MemberRole, NodeId, Term};
pub use rows::{
    Column, ColumnKind, PackedRows, PackedValues, RowBatch, Value, ValueRef, join_declared_type,
    split_declared_types,
};
pub use session::{
    Account, Principal, RequestId, SessionId, SessionOptions, StatementId, TransactionState,
};
pub use session_report::{SessionCounts, SessionReport};
pub use shard_place::{SHARDS_MAX, ShardPlace, shard_of};
pub use ticks::{TICK_MS, ticks_to_ms};
pub use work::{
    Batch, BatchStatement, BatchUse, MemoryMeter, OUTPUT_BYTES_MAX, RESULT_BYTES_MAX, RecordedWork,
    RowLimit, Source, Work,
};
pub use write_ids::{LogPosition, PendingWrite, WriteIds};
pub use write_tag::{Attempt, Owner, StoredKey, WriteId, WriteTag};
