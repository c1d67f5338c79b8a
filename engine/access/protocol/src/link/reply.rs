//! Decodes the response to a [`Run`](super::messages::Run) while it arrives, so that the caller and
//! the leader work at the same time.

use ringlite_types::{Error, Reply, Value, split_declared_types};

use crate::{FRAME_HEADER_BYTES, FrameHeader, Response};

/// Decoding more than this at once would hold up an event loop.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Takes the responses that follow a [`RunStatus`](super::messages::RunStatus), and joins their
/// rows.
#[derive(Default)]
pub struct ReplyDecoder {
    undecoded: Vec<u8>,
    earlier_rows: Vec<Vec<Value>>,
}

impl ReplyDecoder {
    /// Takes more bytes, and decodes the small batches of rows that are then whole. Returns `None`
    /// if they are malformed.
    pub fn push(&mut self, bytes: &[u8]) -> Option<()> {
        self.undecoded.extend_from_slice(bytes);
        self.decode_earlier(INLINE_BYTES_MAX)
    }

    /// Whether [`ReplyDecoder::finish`] would hold up an event loop.
    pub fn is_large(&self) -> bool {
        self.undecoded.len() > INLINE_BYTES_MAX
    }

    /// Decodes the rest. `declares_types`: the session has requested declared types. Returns `None`
    /// if the responses are malformed.
    pub fn finish(mut self, declares_types: bool) -> Option<Result<Reply, Error>> {
        self.decode_earlier(usize::MAX)?;
        Some(match decode(&self.undecoded)? {
            Ok(Reply::Rows(mut batch)) => {
                if !self.earlier_rows.is_empty() {
                    self.earlier_rows.append(&mut batch.rows);
                    batch.rows = self.earlier_rows;
                }
                if declares_types {
                    batch.columns = split_declared_types(&batch.columns);
                }
                Ok(Reply::Rows(batch))
            }
            reply => reply,
        })
    }

    /// Decodes the responses that another one follows, up to the first above `bytes_max`.
    fn decode_earlier(&mut self, bytes_max: usize) -> Option<()> {
        let mut rest = &self.undecoded[..];
        while let Some(bytes) = length(rest).filter(|it| *it < rest.len() && *it <= bytes_max) {
            let Ok(Reply::Rows(batch)) = decode(rest)? else {
                return None;
            };
            self.earlier_rows.extend(batch.rows);
            rest = &rest[bytes..];
        }
        self.undecoded.drain(..self.undecoded.len() - rest.len());
        Some(())
    }
}

/// The length of the first response, with its header.
fn length(responses: &[u8]) -> Option<usize> {
    let body_bytes = FrameHeader::parse(*responses.first_chunk()?).body_bytes(u64::MAX);
    body_bytes.ok()?.checked_add(FRAME_HEADER_BYTES)
}

/// Decodes the first response.
fn decode(responses: &[u8]) -> Option<Result<Reply, Error>> {
    let header = FrameHeader::parse(*responses.first_chunk()?);
    let body = responses.get(FRAME_HEADER_BYTES..length(responses)?)?;
    Response::decode(header.kind, header.schema, body)
        .ok()?
        .into_reply()
}
