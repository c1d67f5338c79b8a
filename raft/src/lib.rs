//! Ringlite's consensus core and log format, without IO, clock, threads or randomness of its own.
//!
//! [`Raft`] is a state machine. [`Raft::step`] takes an [`Input`], [`Raft::take_effects`] returns
//! the resulting work once per event-loop iteration, and each completion is passed back as an
//! input. The same code runs on real disks and in a simulator, where the same seed gives the same
//! run.
//!
//! ```
//! use ringlite_raft::{Config, Effect, HardState, Input, NodeId, Raft, RestoredLog};
//!
//! let config = Config::new(NodeId(1), vec![NodeId(1)], 42);
//! let mut raft = Raft::new(config, HardState::default(), RestoredLog::default())?;
//! // A sole voter campaigns immediately. Its vote counts once it is durable.
//! while !raft.status().serving {
//!     for effect in raft.take_effects() {
//!         if let Effect::SaveHardState { io, .. } | Effect::Append { io, .. } = effect {
//!             raft.step(Input::Persisted { io }); // once the write has completed
//!         }
//!     }
//! }
//! # Ok::<(), ringlite_raft::ConfigError>(())
//! ```
//!
//! # Parts
//! - the protocol: [`Raft`], [`Config`], [`Input`], [`Effect`], [`Status`];
//! - cluster membership: [`Configuration`], [`MembershipChange`];
//! - before a cluster has a log: [`formation`];
//! - between peers: [`Message`] and its frames ([`encode`], [`frame_body_len`], [`decode`]);
//! - on disk: records ([`encode_record`], [`decode_record`]) and crash recovery ([`scan_segment`],
//!   [`recover`]).
//!
//! # Invariants
//! - Failures are handled by kind. Invalid input from a peer or a disk is dropped or returned as a
//!   typed error. A bug is an assertion, also in release builds. IO errors are left to the runtime.
//! - A vote or acknowledgement is sent only after the disk operation that it reports is durable.
//! - Deliberately absent: IO, clocks, threads, hash maps, unsafe code, generics over the caller.

#![forbid(unsafe_code)]

#[macro_use(mutation)]
extern crate ringlite_ids;

mod config;
mod effect;
mod entry;
mod error;
pub mod formation;
#[cfg(test)]
mod hex;
mod io;
mod log;
mod membership;
mod message;
mod progress;
mod quorum;
mod raft;
mod random;
mod reads;
mod record;
mod recovery;
mod status;
mod types;

pub use config::{Config, ConfigError, ContextMark, HardState, RestoredLog};
pub use effect::{Effect, Input, SnapshotResult, TransferOutcome};
pub use entry::{Entry, EntryKind, PAYLOAD_BYTES_MAX, TermRun};
pub use error::{ChangeError, InstallError, NotLeader, ProposeError, TransferError, Unfit};
pub use membership::{
    CONTEXT_BYTES_MAX, Configuration, ConfigurationError, MEMBERS_MAX, Member, MembershipChange,
};
pub use message::codec::{
    DecodeError, FRAME_BODY_BYTES_MAX, FRAME_HEADER_BYTES, FRAME_VERSION, decode, encode,
    frame_body_len,
};
pub use message::{AppendResult, Conflict, Message};
pub use progress::Mode;
pub use raft::Raft;
pub use record::{
    OriginalPayload, PendingRecord, RECORD_ALIGN, RECORD_HEADER_BYTES, RecordError, RecordHeader,
    RecordIdentity, RecordPlace, RecordVersion, decode_entry, decode_header, decode_record,
    encode_record, hides_record, record_bytes,
};
pub use recovery::{
    Cut, Damage, DurableMark, Evidence, Fault, RecordPosition, RecoveredLog, RecoveryError,
    SegmentScan, recover, scan_segment,
};
#[doc(hidden)]
pub use ringlite_ids::mutation;
pub use ringlite_ids::{EntryId, FormatLevel, LogIndex, MemberRole, NodeId, Term};
pub use status::{Membership, PeerStatus, Role, Status};
pub use types::{IoId, ReadId};
