//! The error of a client that cannot connect.

use ringlite_types::Error;
use ringlite_wire::ClientError;
use rusqlite::ffi;

/// Keeps the cause, which names each address that was tried.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn connect_error(error: ClientError) -> Error {
    let code = match &error {
        ClientError::NoLeader { .. } => ffi::SQLITE_BUSY,
        _ => ffi::SQLITE_CANTOPEN,
    };
    let message = error.to_string();
    Error::Sqlite { code, message }
}
