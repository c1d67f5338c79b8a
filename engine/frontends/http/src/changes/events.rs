//! The encoding of Server-Sent Events.

use std::sync::Arc;

use futures_lite::future::block_on;
use hyper::body::Bytes;
use ringlite_changes::{ChangeBatch, ChangeCursor};
use ringlite_router::{ChangeReader, Polled, on_worker};
use ringlite_sql::memory::Reservation;
use ringlite_types::{Error, Result};
use serde_json::json;

/// A comment, which clients ignore.
pub(super) const KEEP_ALIVE: Bytes = Bytes::from_static(b":\n\n");
/// A larger event is never in memory as a whole: JSON can be many times the size of its rows.
const ENCODED_BYTES_MAX: usize = 1 << 20;

/// The event of one batch. It counts in the memory budget until all of its consumers have it.
#[derive(Clone)]
pub(super) struct Event {
    pub(super) cursor: Option<ChangeCursor>,
    pub(super) content: Content,
}

#[derive(Clone)]
pub(super) enum Content {
    Encoded(Bytes),
    /// Each consumer encodes it while sending it.
    Large(Arc<(ChangeBatch, Reservation)>),
}

impl Event {
    /// `memory` is what has been reserved for the batch so far.
    fn new(batch: ChangeBatch, mut memory: Reservation) -> Result<Self> {
        let (cursor, mut out) = (batch.cursor, Vec::new());
        let check = async |out: &mut Vec<u8>| (out.len() <= ENCODED_BYTES_MAX).then_some(());
        let content = if block_on(write(&batch, &mut out, check)).is_some() {
            memory.resize_for_committed(out.len())?;
            Content::Encoded(memory.attach(out))
        } else {
            memory.resize_for_committed(batch.memory_bytes())?;
            Content::Large(Arc::new((batch, memory)))
        };
        Ok(Self { cursor, content })
    }

    /// Its encoded size, or a lower bound of that.
    pub(super) fn bytes(&self) -> usize {
        self.encoded().map_or(ENCODED_BYTES_MAX, Bytes::len)
    }

    pub(super) fn encoded(&self) -> Option<&Bytes> {
        match &self.content {
            Content::Encoded(bytes) => Some(bytes),
            Content::Large(_) => None,
        }
    }
}

/// Appends the event of a batch. See [`ChangeBatch::write_json`].
pub(super) async fn write(
    batch: &ChangeBatch,
    out: &mut Vec<u8>,
    flush: impl AsyncFnMut(&mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    out.extend(id_line(batch.cursor).as_bytes());
    out.extend(b"data: ");
    batch.write_json(out, flush).await?;
    out.extend(b"\n\n");
    Some(())
}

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

/// Reads and encodes the next batches on a worker thread. `None` if the next one is large, and has
/// to wait for memory.
pub(super) async fn poll(
    mut reader: ChangeReader,
    bytes_min: usize,
) -> Result<(Option<Polled<Vec<Event>>>, ChangeReader)> {
    on_worker(move || {
        let polled = match reader.poll(bytes_min) {
            Ok(Polled::Ready(batches)) => {
                let event = |batch| Event::new(batch, reader.take_memory());
                let events = batches.into_iter().map(event).collect::<Result<_>>()?;
                Some(Polled::Ready(events))
            }
            Ok(Polled::Pending(rise)) => Some(Polled::Pending(rise)),
            Err(Error::Busy { .. }) => None,
            Err(error) => return Err(error),
        };
        Ok((polled, reader))
    })
    .await
}

/// Concatenates encoded events, so that one write sends them.
pub(super) fn join(events: &[Event]) -> Bytes {
    match &Vec::from_iter(events.iter().filter_map(Event::encoded).cloned())[..] {
        [only] => only.clone(),
        several => {
            let joined = several.concat();
            Reservation::unchecked(joined.len()).attach(joined)
        }
    }
}
