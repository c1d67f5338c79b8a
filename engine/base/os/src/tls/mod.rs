//! TLS: certificates, their verification, the state of a connection, and blocking streams.

mod blocking;
mod diagnosis;
mod error;
mod files;
mod pem;
mod session;
mod subject;
mod verifier;

pub use blocking::BlockingStream;
pub use error::{TlsError, date_error, utc};
pub use files::{Login, Tls, TlsFiles, TlsPolicy};
pub use pem::{normalise_pem, read_pem};
pub use session::{ENCRYPT_CHUNK_BYTES, READ_BYTES, TlsState};
pub use subject::Subject;

/// Whether a connection's first bytes are the start of a TLS handshake record (major version 3).
pub fn is_tls_handshake(first: &[u8]) -> bool {
    first.starts_with(&[0x16, 3])
}

/// The alert `handshake_failure`, with which a node without a certificate ends a TLS handshake.
pub const NO_TLS_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 40];

/// The host of `HOST:PORT`.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}
