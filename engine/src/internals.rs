//! What the tests, the benchmarks and the fuzz targets of this repository reach beside the public
//! API. It changes with every version, and nobody else should use it.

pub use crate::storage::shard_directory;

pub mod sql {
    pub use crate::sql::direct::{Direct, DirectRows};
    pub use crate::sql::lent::Lent;
    pub use crate::sql::reader::Reader;
    pub use crate::sql::workers::Back;
    pub use crate::sql::{
        Paused, Resumed, Returned, RunLimits, Sql, Started, TRANSACTION_BYTES_DEFAULT, Wanted,
    };
}

pub mod snapshot_stream {
    pub use crate::peers::frame::delta::{BlockHash, Delta};
    pub use crate::peers::frame::{Frame, FrameError};
    pub use crate::shard::snapshots::{Arrival, BLOCKS_AHEAD_MAX, Departure, Progress, Slice};
    pub use crate::storage::Position;
}

/// Reads a manifest.
#[cfg(fuzzing)]
pub fn manifest(bytes: &[u8]) {
    crate::storage::fuzz_manifest(bytes);
}

/// Reads what a caller of HTTP asks: the parameters of its URL, or its statements.
#[cfg(fuzzing)]
pub fn http_request(bytes: &[u8]) {
    crate::http::fuzz_request(bytes);
}

/// Receives the bytes of a link between nodes.
#[cfg(fuzzing)]
pub fn link_bytes(bytes: &[u8]) {
    crate::peers::inbox::assert_independent_of_reads(bytes);
}

/// Reads where nodes are discovered.
#[cfg(fuzzing)]
pub fn discovery_source(text: &str) {
    crate::peers::seeds::assert_read_again(text);
}

/// Finds the parameters of a statement, and asserts that they are those that SQLite finds.
#[cfg(fuzzing)]
pub fn parameters(connection: &rusqlite::Connection, sql: &str) {
    crate::api::assert_as_sqlite(connection, sql);
    // What else its text tells has to be true as well.
    crate::api::assert_kind_as_sqlite(connection, sql);
}
