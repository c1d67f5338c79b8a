//! The encoding of Server-Sent Events.

use hyper::body::Bytes;
use ringlite_node::changes::{ChangeBatch, ChangeCursor};
use ringlite_node::machine::memory::Reservation;
use ringlite_replica::{BusyReason, Error, Result};
use ringlite_session::{ChangeReader, Polled, on_worker};
use serde_json::json;

/// A comment, which clients ignore.
pub(super) const KEEP_ALIVE: Bytes = Bytes::from_static(b":\n\n");

/// The first event. Its id lets a client resume before it has received any change.
pub(super) fn ready(cursor: Option<ChangeCursor>) -> Bytes {
    let data = json!({"cursor": cursor.map(|cursor| cursor.to_string())});
    format!("event: ready\n{}data: {data}\n\n", id_line(cursor)).into()
}

/// The last event of a stream that cannot be resumed.
pub(super) fn failure(error: &Error) -> Bytes {
    let data = json!({"error": error.to_string(), "kind": error.kind().name()});
    format!("event: failure\ndata: {data}\n\n").into()
}

fn id_line(cursor: Option<ChangeCursor>) -> String {
    cursor.map_or_else(String::new, |cursor| format!("id: {cursor}\n"))
}

/// The event counts in the memory budget until all of its consumers have received it.
fn of_batch(batch: &ChangeBatch) -> Result<Bytes> {
    let event = format!("{}data: {}\n\n", id_line(batch.cursor), batch.to_json());
    let memory = Reservation::new(event.len()).map_err(|_| Error::busy(BusyReason::Memory))?;
    Ok(memory.attach(event.into_bytes()))
}

/// Reads and encodes the next batches on a worker thread: one event for each.
pub(super) async fn poll(
    mut reader: ChangeReader,
    bytes_min: usize,
) -> Result<(Polled<Vec<Bytes>>, ChangeReader)> {
    on_worker(move || {
        let polled = match reader.poll(bytes_min)? {
            Polled::Ready(batches) => {
                Polled::Ready(batches.iter().map(of_batch).collect::<Result<_>>()?)
            }
            Polled::Pending(rise) => Polled::Pending(rise),
        };
        Ok((polled, reader))
    })
    .await
}

/// Concatenates events, so that one write sends them.
pub(super) fn join(events: &[Bytes]) -> Bytes {
    match events {
        [only] => only.clone(),
        _ => {
            let joined = events.concat();
            Reservation::unchecked(joined.len()).attach(joined)
        }
    }
}
