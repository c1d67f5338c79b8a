//! Reads the body of a request: timeouts, gzip, and the size limit.

use std::io::Write as _;
use std::time::{Duration, Instant};

use flate2::write::MultiGzDecoder;
use futures_lite::FutureExt as _;
use futures_lite::future::{poll_once, yield_now};
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{self, HeaderMap};
use ringlite_runtime::executor;

use super::bodies::BodyBuffer;
use super::requests::error_response;
use super::responses::{Response, plain};

/// How long a client may pause within a body.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The lowest average rate at which a body must arrive.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
/// The largest body that is kept in memory, after decompression.
const BODY_BYTES_MAX: usize = 64 << 20;
/// A body up to this size may stay in hyper's buffer. The memory budget would not count it.
pub(super) const UNCOPIED_BYTES_MAX: usize = 8 << 10;
/// Compressed bytes that are decoded at a time. They expand to about 1 MiB at most.
const DECODE_BYTES: usize = 1 << 10;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

/// The body of a request. Errors are the responses that reject it.
pub(super) struct RequestBody {
    incoming: Incoming,
    /// Received, and not yet decoded or returned.
    buffered: Bytes,
    decoder: Option<Box<MultiGzDecoder<Vec<u8>>>>,
    received_bytes: u64,
    /// The time spent waiting for the client.
    waited: Duration,
    is_complete: bool,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming) -> Self {
        Self {
            is_complete: incoming.is_end_stream(),
            incoming,
            buffered: Bytes::new(),
            decoder: None,
            received_bytes: 0,
            waited: Duration::ZERO,
        }
    }

    /// Whether the client has sent all of it.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Applies the request's `Content-Encoding`. Returns false if that is not supported.
    pub(super) fn set_encoding(&mut self, headers: &HeaderMap) -> bool {
        for value in headers.get_all(header::CONTENT_ENCODING) {
            let is = |name: &str| value.as_bytes().eq_ignore_ascii_case(name.as_bytes());
            if (is("gzip") || is("x-gzip")) && self.decoder.is_none() {
                self.decompress();
            } else if !is("identity") && !is("") {
                return false;
            }
        }
        true
    }

    /// Decompresses a gzip file that was sent without `Content-Encoding`. Call it before reading.
    pub(super) async fn detect_gzip(&mut self) -> Result<(), Response> {
        while self.buffered.len() < GZIP_MAGIC.len()
            && let Some(more) = self.receive().await?
        {
            self.buffered = [&self.buffered[..], &more[..]].concat().into();
        }
        if self.buffered.starts_with(GZIP_MAGIC) {
            self.decompress();
        }
        Ok(())
    }

    fn decompress(&mut self) {
        self.decoder = Some(Box::new(MultiGzDecoder::new(Vec::new())));
    }

    /// The next decoded chunk, which may be empty; `None` after the last.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Response> {
        if self.buffered.is_empty() {
            match self.receive().await? {
                Some(chunk) => self.buffered = chunk,
                None => {
                    let decoder = self.decoder.take().filter(|_| self.received_bytes > 0);
                    let rest = decoder.map(|decoder| decoder.finish()).transpose();
                    return Ok(rest.map_err(|error| not_gzip(&error))?.map(Bytes::from));
                }
            }
        }
        let Some(decoder) = &mut self.decoder else {
            return Ok(Some(std::mem::take(&mut self.buffered)));
        };
        // Decompression must not stall the other connections of this thread.
        yield_now().await;
        let input = self
            .buffered
            .split_to(self.buffered.len().min(DECODE_BYTES));
        decoder
            .write_all(&input)
            .map_err(|error| not_gzip(&error))?;
        Ok(Some(std::mem::take(decoder.get_mut()).into()))
    }

    /// Reads it without keeping it.
    pub(super) async fn discard(&mut self) {
        while let Ok(Some(_)) = self.receive().await {}
    }

    /// Reads all of it into memory.
    pub(super) async fn read_all(&mut self) -> Result<Bytes, Response> {
        let too_large = || {
            let text = format!(
                "the request body exceeds {BODY_BYTES_MAX} bytes after decompression: split the \
                 request, or use /db/load"
            );
            plain(StatusCode::PAYLOAD_TOO_LARGE, text)
        };
        if self.incoming.size_hint().lower() > BODY_BYTES_MAX as u64 {
            return Err(too_large());
        }
        let expected_bytes = self.incoming.size_hint().lower() as usize;
        let mut body = BodyBuffer::admitted(expected_bytes).await;
        while let Some(chunk) = self.next().await? {
            let is_whole = self.is_complete && body.len() == 0 && self.decoder.is_none();
            if is_whole && chunk.len() <= UNCOPIED_BYTES_MAX {
                return Ok(chunk);
            }
            if body.len() + chunk.len() > BODY_BYTES_MAX {
                return Err(too_large());
            }
            body.push(&chunk)
                .map_err(|error| error_response(&error.into()))?;
        }
        Ok(body.into_bytes())
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, Response> {
        let late = || plain(StatusCode::REQUEST_TIMEOUT, "timed out reading the body");
        while !self.is_complete {
            if self.waited
                > PAUSE_MAX + Duration::from_secs(self.received_bytes / BYTES_PER_SECOND_MIN)
            {
                return Err(late());
            }
            // A small body usually arrives with its head, and needs no timer.
            let frame = match poll_once(self.incoming.frame()).await {
                Some(frame) => frame,
                None => {
                    let started = Instant::now();
                    let stalls = async {
                        executor::sleep(PAUSE_MAX).await;
                        Err(late())
                    };
                    let frame = async { Ok(self.incoming.frame().await) }.or(stalls).await?;
                    self.waited += started.elapsed();
                    frame
                }
            };
            let frame = frame.transpose();
            let frame = frame.map_err(|error| plain(StatusCode::BAD_REQUEST, error.to_string()))?;
            self.is_complete = frame.is_none() || self.incoming.is_end_stream();
            if let Some(Ok(data)) = frame.map(hyper::body::Frame::into_data) {
                self.received_bytes += data.len() as u64;
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

fn not_gzip(error: &std::io::Error) -> Response {
    let text = format!("the body is not a complete gzip stream: {error}");
    plain(StatusCode::BAD_REQUEST, text)
}
