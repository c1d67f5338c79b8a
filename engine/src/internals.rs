//! What the bindings, tests, benchmarks and fuzz targets of this repository use besides the public
//! API. It changes with every version, and nobody else should use it.

pub use ringlite_log::shard_directory;
pub use ringlite_node::startup::settings;
pub use ringlite_router::BorrowedTransaction;
pub use ringlite_users::hash_password;

pub mod machine {
    pub use ringlite_session::machine::*;
}

pub mod sql {
    pub use ringlite_sql::borrowed_connection::BorrowedConnection;
    pub use ringlite_sql::direct::{Direct, DirectRows};
    pub use ringlite_sql::procedures::Output;
    pub use ringlite_sql::reader::Reader;
    pub use ringlite_sql::workers::WorkerEvent;
    pub use ringlite_sql::{
        ExpectedParameters, Paused, Resumed, Returned, RunLimits, Sql, Started,
        TRANSACTION_BYTES_DEFAULT, with_cancellation,
    };
}

pub mod snapshot_stream {
    pub use ringlite_log::Position;
    pub use ringlite_node::shard::snapshots::{
        Arrival, BLOCKS_AHEAD_MAX, BlockHash, Delta, Departure, Frame, FrameError, Progress, Slice,
    };
}

/// Reads a manifest, and the write records in it.
#[cfg(feature = "fuzzing")]
pub fn manifest(bytes: &[u8]) {
    ringlite_log::fuzz_manifest(bytes);
    ringlite_sql::progress::fuzz(bytes);
}

/// Reads a stored batch of changes, a cursor, and the PRAGMAs of a stream.
#[cfg(feature = "fuzzing")]
pub fn changes(bytes: &[u8]) {
    use ringlite_changes::configuration::Command;
    use ringlite_changes::{ChangeBatch, codec};
    if let Some(changes) = codec::decode(bytes, |_| codec::decode_table(bytes).map(Into::into)) {
        ChangeBatch::new(None, 0, std::time::UNIX_EPOCH, true, changes).to_json();
    }
    for name in ["capture_changes", "change_retention", "changes_delivered"] {
        drop(Command::parse(name, std::str::from_utf8(bytes).ok()));
    }
}

/// Reads what a caller of HTTP asks: the parameters of its URL, or its statements.
#[cfg(feature = "fuzzing")]
pub fn http_request(bytes: &[u8]) {
    ringlite_http::fuzz_request(bytes);
}

/// Receives the bytes of a link between nodes.
#[cfg(feature = "fuzzing")]
pub fn link_bytes(bytes: &[u8]) {
    ringlite_node::assert_independent_of_reads(bytes);
}

/// Reads where nodes are discovered.
#[cfg(feature = "fuzzing")]
pub fn discovery_source(text: &str) {
    ringlite_node::assert_source_round_trips(text);
}

/// Reads a configuration file and a PEM file.
#[cfg(feature = "fuzzing")]
pub fn configuration(bytes: &[u8]) {
    let Ok(text) = ringlite_os::text_file::decode(bytes) else {
        return;
    };
    drop(ringlite_os::tls::normalise_pem(&text));
    let root = std::path::Path::new("/");
    if let Err((offset, _)) = settings::NodeSettings::new(root).load_toml(&text, root) {
        assert!(offset <= text.len());
    }
}

/// Finds the parameters of a statement, and asserts that they are those that SQLite finds.
#[cfg(feature = "fuzzing")]
pub fn parameters(connection: &rusqlite::Connection, sql: &str) {
    ringlite_syntax::placeholders::assert_as_sqlite(connection, sql);
    // Recording settings must not panic on any input.
    let mut settings = ringlite_session::machine::RecordedSettings::default();
    settings.note_success(sql, false);
    settings.note_failure(sql, true);
    // What else its text tells has to be true as well.
    ringlite_syntax::statement_kind::assert_kind_as_sqlite(connection, sql);
}
