//! Large requests and responses. They count against the node's memory budget, and are copied and
//! freed on another thread, so that they do not stall the event loop.

use std::io::{Error as IoError, ErrorKind, Result as IoResult};
use std::sync::{Arc, LazyLock};

use ringlite_protocol::{Dialect, FrameHeader, Request, Response, WireError};
use ringlite_runtime::executor;
use ringlite_sql::memory::{Reservation, idle_buffer_bytes_max};
use ringlite_sql::workers::SQL_BYTES_MAX;
use ringlite_types::{Error, TransactionState, Value};

/// Up to this size a message is converted on the event loop, which takes about a millisecond.
const ON_CORE_BYTES_MAX: usize = 2 << 20;
/// With more values than this, even measuring a response is too slow for the event loop.
const ON_CORE_VALUES_MAX: usize = 100_000;

/// Why a request is not served.
#[derive(Debug, PartialEq)]
pub(super) enum Rejection {
    Malformed(WireError),
    /// It was too large, and has been skipped. The connection remains usable.
    Skipped(Error),
}

/// The body of a request while it arrives.
pub(super) struct Body {
    header: FrameHeader,
    chunks: Vec<Vec<u8>>,
    bytes: usize,
    /// Where its SQL begins, until the end of that has arrived.
    open_sql: Option<usize>,
    reservation: Reservation,
}

impl Body {
    /// An empty body that will have `bytes`.
    pub(super) fn new(header: FrameHeader, bytes: usize) -> Result<Self, Error> {
        // Other requests have only numbers and names besides their SQL.
        if !header.has_parameters() && bytes > SQL_BYTES_MAX + (64 << 10) {
            return Err(too_long());
        }
        Ok(Self {
            header,
            chunks: Vec::new(),
            bytes: 0,
            open_sql: header.sql_offset(),
            reservation: Reservation::default(),
        })
    }

    /// Waits for its turn among the large requests. It is in memory twice while it is decoded.
    pub(super) async fn admitted(mut self, bytes: usize) -> Self {
        self.reservation = Reservation::for_request(2 * bytes).await;
        self
    }

    /// Appends a chunk, unless the request can no longer be served.
    pub(super) fn push(mut self, chunk: &[u8]) -> Result<Self, Error> {
        if let Some(start) = self.open_sql {
            let sql = chunk.get(start.saturating_sub(self.bytes)..);
            if sql.is_some_and(|sql| memchr::memchr(0, sql).is_some()) {
                self.open_sql = None;
            } else if self.bytes + chunk.len() > start + SQL_BYTES_MAX {
                return Err(too_long());
            }
        }
        self.reservation.grow(chunk.len())?;
        self.bytes += chunk.len();
        self.chunks.push(chunk.to_vec());
        Ok(self)
    }

    /// The request, and the reservation that covers it.
    pub(super) async fn decode(mut self) -> (Result<Request, WireError>, Reservation) {
        let (header, bytes) = (self.header, self.bytes);
        let chunks = std::mem::take(&mut self.chunks);
        let decode = move || {
            let mut body = Vec::with_capacity(bytes);
            for chunk in chunks {
                body.extend_from_slice(&chunk);
            }
            Request::decode(header.kind, header.schema, &body)
        };
        (convert(bytes, decode).await, self.reservation)
    }
}

/// SQLite's own error, which it would return only after several copies of the SQL.
fn too_long() -> Error {
    Error::Sqlite {
        code: rusqlite::ffi::SQLITE_TOOBIG,
        message: format!(
            "statement too long: the SQL of one request is limited to {} MiB; pass large values as \
             parameters, or split the script",
            SQL_BYTES_MAX >> 20
        ),
    }
}

/// The permission to convert a large message. There is one, because a message is in memory twice
/// meanwhile and only one copy is counted.
struct Permit;

static PERMITS: LazyLock<(flume::Sender<()>, flume::Receiver<()>)> = LazyLock::new(|| {
    let permits = flume::bounded(1);
    let _ = permits.0.try_send(());
    permits
});

impl Permit {
    async fn acquire() -> Self {
        // The channel never closes: both of its ends are in the static.
        let _ = PERMITS.1.recv_async().await;
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let _ = PERMITS.0.try_send(());
    }
}

/// Runs `work`, which copies this many bytes: on the event loop if they are few, and otherwise on
/// another thread.
pub(super) async fn convert<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if bytes <= ON_CORE_BYTES_MAX {
        return work();
    }
    let permit = Permit::acquire().await;
    executor::unblock(move || (work(), permit).0).await
}

/// Converts SQL to the form in which the replica takes it, which copies it.
pub(super) async fn shared_sql(sql: String) -> Arc<str> {
    convert(sql.len(), move || Arc::from(sql)).await
}

/// An encoded response, and the reservation that covers it.
pub(super) struct Encoded {
    pub(super) bytes: Vec<u8>,
    pub(super) reservation: Reservation,
}

/// Encodes a response into `buffer`, which is empty.
///
/// # Errors
/// [`ErrorKind::QuotaExceeded`], with the message for the client, if the budget is exhausted.
pub(super) async fn encode(
    response: Response,
    (dialect, reported_transaction): (Dialect, Option<TransactionState>),
    mut buffer: Vec<u8>,
) -> IoResult<Encoded> {
    let (bytes, response) = match &response {
        Response::Rows(batch) if batch.rows.len() * batch.columns.len() > ON_CORE_VALUES_MAX => {
            executor::unblock(move || (estimate(&response), response)).await
        }
        _ => (estimate(&response), response),
    };
    let Ok(reservation) = Reservation::new(bytes) else {
        executor::unblock(move || drop(response)).await;
        return Err(budget_exhausted(bytes));
    };
    let encode = move || {
        buffer.reserve_exact(bytes + size_of::<ringlite_protocol::Trailer>());
        let encoded = response.encode_in(dialect, &mut buffer);
        let encoded =
            encoded.or_else(|error| Response::from(&error).encode_in(dialect, &mut buffer));
        encoded.map(|()| buffer)
    };
    let encoded = convert(bytes, encode).await;
    let mut bytes = encoded.map_err(|_| ErrorKind::InvalidData)?;
    if let Some(state) = reported_transaction {
        ringlite_protocol::set_transaction_state(&mut bytes, state);
    }
    Ok(Encoded { bytes, reservation })
}

/// The lengths, terminators, padding and type codes of a value.
const OVERHEAD: usize = 24;

/// Roughly the encoded size of values.
pub(super) fn values_bytes(values: &[Value]) -> usize {
    let bytes = |value: &Value| match value {
        Value::Text(text) => OVERHEAD + text.len(),
        Value::Blob(blob) => OVERHEAD + blob.len(),
        _ => OVERHEAD,
    };
    values.iter().map(bytes).sum()
}

/// Roughly the encoded size of a response.
fn estimate(response: &Response) -> usize {
    let mut bytes = 4 * OVERHEAD;
    match response {
        Response::Rows(batch) => {
            let names = batch.columns.iter().map(|at| {
                OVERHEAD + at.name.len() + at.declared_type.as_ref().map_or(0, |it| 1 + it.len())
            });
            bytes += names.sum::<usize>();
            bytes += batch
                .rows
                .iter()
                .map(|row| values_bytes(row))
                .sum::<usize>();
        }
        Response::Failure { message, .. } | Response::TypedFailure { message, .. } => {
            bytes += message.len();
        }
        Response::BackupChunk { bytes: chunk } => bytes += chunk.len(),
        _ => {}
    }
    bytes
}

fn budget_exhausted(bytes: usize) -> IoError {
    IoError::new(
        ErrorKind::QuotaExceeded,
        format!(
            "other requests are using this node's memory, and there is no room for a response of \
             {} KiB: retry later, or request less data; an open transaction is rolled back, and \
             committed changes remain",
            bytes >> 10
        ),
    )
}

/// Returns the buffer of a response that has been sent, emptied, if it is small enough to keep.
pub(super) async fn recycle(mut buffer: Vec<u8>) -> Vec<u8> {
    if buffer.capacity() <= idle_buffer_bytes_max() {
        buffer.clear();
        return buffer;
    }
    if buffer.capacity() > ON_CORE_BYTES_MAX {
        executor::unblock(move || drop(buffer)).await;
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body_of(request: &Request) -> Result<Body, Error> {
        let mut frame = Vec::new();
        request.encode(&mut frame).unwrap();
        let (header, bytes) = frame.split_first_chunk().unwrap();
        let body = Body::new(FrameHeader::parse(*header), bytes.len())?;
        // The first chunk ends before the SQL begins.
        let (first, rest) = bytes.split_at(3);
        rest.chunks(50_000).try_fold(body.push(first)?, Body::push)
    }

    #[test]
    fn the_limit_on_sql_does_not_apply_to_parameters() {
        let request = |sql_bytes, blob_bytes| Request::ExecuteSql {
            database: 0,
            sql: " ".repeat(sql_bytes),
            parameters: vec![Value::Blob(vec![1; blob_bytes])],
        };
        assert!(body_of(&request(SQL_BYTES_MAX, 100_000)).is_ok());
        assert!(body_of(&request(10, SQL_BYTES_MAX + 100_000)).is_ok());
        let rejected = body_of(&request(SQL_BYTES_MAX + 100_000, 0));
        assert_eq!(rejected.err(), Some(too_long()));
    }
}
