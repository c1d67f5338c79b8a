//! Streaming JSON output.
//!
//! JSON can be many times larger than the rows it describes. So a response is written by a future
//! that pauses after each chunk, even within a value, and hyper polls it as the client reads.

use std::fmt::{Display, Write as _};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use data_encoding::Encoding;
use futures_lite::future::{Boxed, poll_fn};
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::{Body, Bytes, Frame};
use ringlite_os::lock;
use ringlite_sql::memory::Reservation;

use super::super::responses::{JSON, Response, build_response};

/// A response that is shorter than this has a `Content-Length`.
const CHUNK_BYTES: usize = 32 << 10;
/// Enough for the result of a write, or for a typical row.
const FIRST_CAPACITY_BYTES: usize = 512;
/// The approximate size of this module's and hyper's buffers for a streamed response.
const STREAM_BYTES: usize = 6 * CHUNK_BYTES;
/// Long values are encoded in slices of this size, which base64 needs to be a multiple of 3.
const SLICE_BYTES: usize = 3 << 9;

/// Hands a full chunk from the writer to the body.
type Slot = Arc<Mutex<Vec<u8>>>;

fn exchange(slot: &Slot, chunk: Vec<u8>) -> Vec<u8> {
    let mut slot = lock(slot);
    std::mem::replace(&mut slot, chunk)
}

pub(in super::super) struct JsonWriter {
    chunk: Vec<u8>,
    indenter: Option<Indenter>,
    slot: Slot,
}

impl JsonWriter {
    fn push(&mut self, bytes: &[u8]) {
        match &mut self.indenter {
            Some(indenter) => indenter.push(bytes, &mut self.chunk),
            None => self.chunk.extend_from_slice(bytes),
        }
    }

    /// Writes a short fragment of compact JSON.
    pub(in super::super) fn raw(&mut self, json: &str) {
        self.push(json.as_bytes());
    }

    /// The same, for anything that formats as such a fragment.
    pub(in super::super) fn display(&mut self, json: impl Display) {
        // `write_str` never fails.
        let _ = write!(self, "{json}");
    }

    /// Writes an integer, faster than [`Self::display`].
    pub(in super::super) fn integer(&mut self, integer: impl itoa::Integer) {
        self.raw(itoa::Buffer::new().format(integer));
    }

    /// Pauses until hyper wants more, if a chunk is full.
    pub(in super::super) async fn flush_if_full(&mut self) {
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush().await;
        }
    }

    /// Pauses before a value that takes long to examine. A shard produces only the first chunk.
    pub(super) async fn flush_before(&mut self, value_bytes: usize) {
        if value_bytes >= CHUNK_BYTES && !self.chunk.is_empty() {
            self.flush().await;
        }
    }

    async fn flush(&mut self) {
        let next = Vec::with_capacity(CHUNK_BYTES + 2 * SLICE_BYTES);
        exchange(&self.slot, std::mem::replace(&mut self.chunk, next));
        // No waker is needed: `Streamed` returns the chunk instead of `Pending`.
        let mut has_paused = false;
        poll_fn(|_| {
            if std::mem::replace(&mut has_paused, true) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Writes UTF-8 text as a string.
    pub(in super::super) async fn string(&mut self, text: &[u8]) {
        self.raw("\"");
        for mut rest in text.chunks(SLICE_BYTES) {
            // The fold is vectorised, unlike a search, but only if this has no branches.
            let needs_escape = |&byte: &u8| (byte < 0x20) | (byte == b'"') | (byte == b'\\');
            let has_any = (rest.iter()).fold(false, |has_any, byte| has_any | needs_escape(byte));
            while has_any && let Some(at) = rest.iter().position(needs_escape) {
                self.push(&rest[..at]);
                match rest[at] {
                    b'\n' => self.raw("\\n"),
                    b'\r' => self.raw("\\r"),
                    b'\t' => self.raw("\\t"),
                    byte @ ..0x20 => self.display(format_args!("\\u{byte:04x}")),
                    byte => self.push(&[b'\\', byte]),
                }
                rest = &rest[at + 1..];
            }
            self.push(rest);
            self.flush_if_full().await;
        }
        self.raw("\"");
    }

    pub(in super::super) async fn base64(&mut self, alphabet: &Encoding, blob: &[u8]) {
        self.raw("\"");
        for slice in blob.chunks(SLICE_BYTES) {
            self.raw(&alphabet.encode(slice));
            self.flush_if_full().await;
        }
        self.raw("\"");
    }

    pub(super) async fn byte_array(&mut self, blob: &[u8]) {
        self.raw("[");
        for (number, &byte) in blob.iter().enumerate() {
            let [hundreds, tens, ones] =
                [byte / 100, byte / 10 % 10, byte % 10].map(|at| b'0' + at);
            let item: &[u8] = match byte {
                100.. => &[b',', hundreds, tens, ones],
                10.. => &[b',', tens, ones],
                _ => &[b',', ones],
            };
            self.push(&item[usize::from(number == 0)..]);
            if self.chunk.len() >= CHUNK_BYTES {
                self.flush_if_full().await;
            }
        }
        self.raw("]");
    }
}

impl std::fmt::Write for JsonWriter {
    fn write_str(&mut self, json: &str) -> std::fmt::Result {
        self.raw(json);
        Ok(())
    }
}

/// A 200 response with the JSON that `write` produces. `write` must await nothing but its writer.
pub(in super::super) fn respond<F>(is_pretty: bool, write: impl FnOnce(JsonWriter) -> F) -> Response
where
    F: Future<Output = JsonWriter> + Send + 'static,
{
    let slot = Slot::default();
    let mut writing: Boxed<JsonWriter> = Box::pin(write(JsonWriter {
        chunk: Vec::with_capacity(FIRST_CAPACITY_BYTES),
        indenter: is_pretty.then(Indenter::default),
        slot: Arc::clone(&slot),
    }));
    let mut context = Context::from_waker(Waker::noop());
    if let Poll::Ready(writer) = writing.as_mut().poll(&mut context) {
        return build_response(StatusCode::OK, JSON, writer.chunk);
    }
    let body = Streamed {
        writing: Some(writing),
        slot,
        _buffers: Reservation::unchecked(STREAM_BYTES),
    };
    let mut response = build_response(StatusCode::OK, JSON, "").map(|_| body.boxed_unsync());
    response.extensions_mut().insert(LargeResult);
    response
}

/// A response extension: polling the body produces its JSON, which a shard must not do.
#[derive(Clone)]
pub(in super::super) struct LargeResult;

struct Streamed {
    writing: Option<Boxed<JsonWriter>>,
    slot: Slot,
    _buffers: Reservation,
}

impl Body for Streamed {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut chunk = exchange(&self.slot, Vec::new());
        if chunk.is_empty()
            && let Some(writing) = &mut self.writing
        {
            chunk = match writing.as_mut().poll(context) {
                Poll::Pending => exchange(&self.slot, Vec::new()),
                Poll::Ready(writer) => {
                    self.writing = None;
                    writer.chunk
                }
            };
        }
        Poll::Ready((!chunk.is_empty()).then(|| Ok(Frame::data(chunk.into()))))
    }
}

/// Adds line breaks, and four spaces for each level, to compact JSON that arrives in any slices.
#[derive(Default)]
struct Indenter {
    level: usize,
    in_string: bool,
    is_escaped: bool,
    /// An empty array or object gets no line break.
    has_just_opened: bool,
}

impl Indenter {
    fn push(&mut self, json: &[u8], out: &mut Vec<u8>) {
        for &byte in json {
            if self.in_string {
                self.in_string = self.is_escaped || byte != b'"';
                self.is_escaped = !self.is_escaped && byte == b'\\';
                out.push(byte);
                continue;
            }
            let closes = matches!(byte, b'}' | b']');
            self.level -= usize::from(closes);
            if std::mem::take(&mut self.has_just_opened) != closes {
                self.new_line(out);
            }
            out.push(byte);
            match byte {
                b'"' => self.in_string = true,
                b'{' | b'[' => {
                    self.level += 1;
                    self.has_just_opened = true;
                }
                b',' => self.new_line(out),
                b':' => out.push(b' '),
                _ => {}
            }
        }
    }

    fn new_line(&self, out: &mut Vec<u8>) {
        const SPACES: &[u8] = &[b' '; 4];
        out.push(b'\n');
        (0..self.level).for_each(|_| out.extend_from_slice(SPACES));
    }
}

/// Indents compact JSON.
pub(in super::super) fn pretty(json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len() * 2);
    Indenter::default().push(json, &mut out);
    out
}

/// The whole body of [`respond`].
#[cfg(test)]
pub(super) fn written<F>(is_pretty: bool, write: impl FnOnce(JsonWriter) -> F) -> String
where
    F: Future<Output = JsonWriter> + Send + 'static,
{
    let body = respond(is_pretty, write).into_body().collect();
    let body = futures_lite::future::block_on(body).unwrap().to_bytes();
    String::from_utf8(body.into()).unwrap()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn json_is_indented_and_strings_are_unchanged() {
        let indented = pretty(br#"{"a":[1,{"b":"x{,\"y\\"}],"c":[],"d":{}}"#);
        let expected = r#"{
    "a": [
        1,
        {
            "b": "x{,\"y\\"
        }
    ],
    "c": [],
    "d": {}
}"#;
        assert_eq!(String::from_utf8(indented).unwrap(), expected);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn values_survive_chunking(
            text in "(?s)[\\x00-\\x22\\\\é]{0,8}.{0,8}",
            times in 0usize..3_000,
            is_pretty in any::<bool>(),
        ) {
            let text = text.repeat(times);
            let bytes = text.clone().into_bytes();
            let expected = json!([text, data_encoding::BASE64.encode(&bytes), bytes]);
            let json = written(is_pretty, |mut out| async move {
                out.raw("[");
                out.string(&bytes).await;
                out.raw(",");
                out.base64(&data_encoding::BASE64, &bytes).await;
                out.raw(",");
                out.byte_array(&bytes).await;
                out.raw("]");
                out
            });
            prop_assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), expected);
        }
    }
}
