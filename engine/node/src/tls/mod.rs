//! TLS: certificates, their verification, and connections that may be encrypted.

mod async_io;
mod blocking;
mod diagnosis;
mod error;
mod files;
mod pem;
mod session;
mod stream;
mod subject;
mod verifier;

pub use async_io::AsyncStream;
pub(crate) use blocking::BlockingStream;
pub use error::{TlsError, date_error, utc};
pub use files::TlsFiles;
pub(crate) use files::certificate_days_left;
pub use files::{Tls, TlsPolicy};
pub use pem::{normalise_pem, read_pem};
pub(crate) use stream::{Detached, connect_as};
pub use stream::{Stream, connect};
pub use subject::Subject;

/// The first bytes of TLS: a handshake record, of version 3.
pub(crate) fn begins_tls(first: &[u8]) -> bool {
    first.starts_with(&[0x16, 3])
}

/// What ends a TLS handshake with a node that has no certificate: the alert `handshake_failure`.
pub(crate) const NO_TLS_HERE: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 40];

/// The host of `HOST:PORT`.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}
