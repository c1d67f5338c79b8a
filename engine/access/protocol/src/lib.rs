//! A codec for version 1 of the dqlite wire protocol, for both clients and servers. It does no IO.
//!
//! A connection starts with one little-endian word, the [`PROTOCOL_VERSION`], which gets no
//! response. Each message is then a [`FrameHeader`] and a body of 8-byte words.
//!
//! Input is untrusted. Every count is checked against the available bytes before memory is
//! allocated, and every defect is a [`WireError`], which says whether the connection remains
//! usable.
//!
//! Start with [`Request`] and [`Response`], whose types from 0x80 are Ringlite's extensions. The
//! public modules hold the values that messages carry, such as a node's [`status`].
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

pub mod backup_head;
mod body;
mod cluster;
mod dialect;
mod error;
mod extended_requests;
mod frame;
pub mod link;
mod open_flags;
pub mod position;
mod principal;
pub mod read_level;
mod request;
mod response;
mod session_report;
mod session_request;
pub mod status;
mod time_text;
mod trailer;
mod tuple;
mod value;

pub use cluster::{ClusterFormat, MemberEntry, Role, ServerEntry};
pub use dialect::Dialect;
pub use error::{FailureCode, WireError};
pub use frame::set_transaction_state;
pub use frame::{BODY_BYTES_MAX, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader};
pub use open_flags::OPEN_EXISTING;
pub use open_flags::{
    OPEN_DECLARED_TYPES, OPEN_EXTENDED, OPEN_NO_PROXY, OPEN_REPORT, OPEN_TRAILER,
    OPEN_TRANSACTION_STATE, flags_of, options_of,
};
pub use principal::{Password, Principal};
pub use request::{
    Request, VFS_NAME, encode_execute, encode_execute_sql, encode_query, encode_query_sql,
};
pub use response::{DatabaseEntry, DumpFile, Response, decode_servers, dump_around};
pub use session_request::SessionRequest;
pub use time_text::is_time;
pub use trailer::Trailer;
pub use tuple::PARAMETERS_MAX;
pub use value::TypeCode;
pub use value::is_text_with_nul;

/// The word a client sends first.
pub const PROTOCOL_VERSION: u64 = 1;

/// The first word of clients older than dqlite 1.0. The only difference is that the response to
/// LEADER is [`Response::LegacyServer`].
pub const PROTOCOL_LEGACY: u64 = 0x8610_4dd7_6043_3fe5;

/// The unit of the protocol, in bytes: every body is a multiple of it.
pub const WORD_BYTES: usize = 8;
