//! In-memory HTTP bodies: buffering an incoming one, and sending an outgoing one in slices.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Body, Bytes, Frame, SizeHint};
use ringlite_sql::memory::{Exhausted, Reservation};

/// The maximum size of a block of received data.
const BLOCK_BYTES: usize = 1 << 20;
/// The maximum size of an outgoing frame: hyper copies each into a buffer that never shrinks.
pub(super) const SLICE_BYTES: usize = 64 << 10;

/// Buffers an incoming body. Its blocks are concatenated only when it is complete, so that memory
/// use stays close to the body's size.
#[derive(Default)]
pub(super) struct BodyBuffer {
    blocks: Vec<Vec<u8>>,
    memory: Reservation,
}

impl BodyBuffer {
    /// Waits for its turn among the large requests. Parsing copies a body up to twice more.
    pub(super) async fn admitted(expected_bytes: usize) -> Self {
        Self {
            blocks: Vec::new(),
            memory: Reservation::for_request(4 * expected_bytes).await,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.memory.bytes()
    }

    pub(super) fn push(&mut self, mut chunk: &[u8]) -> Result<(), Exhausted> {
        let before = self.len();
        self.memory.grow(chunk.len())?;
        while !chunk.is_empty() {
            let spare = |block: &Vec<u8>| block.capacity() - block.len();
            match self.blocks.last_mut().filter(|block| spare(block) > 0) {
                Some(block) => {
                    let (now, later) = chunk.split_at(chunk.len().min(spare(block)));
                    block.extend_from_slice(now);
                    chunk = later;
                }
                None => {
                    let bytes = before.max(chunk.len()).min(BLOCK_BYTES);
                    self.blocks.push(Vec::with_capacity(bytes));
                }
            }
        }
        Ok(())
    }

    pub(super) fn into_bytes(mut self) -> Bytes {
        if self.blocks.len() < 2 {
            let only = self.blocks.pop();
            return self.memory.attach(only.unwrap_or_default());
        }
        let mut whole = Vec::with_capacity(self.len());
        for block in self.blocks {
            whole.extend_from_slice(&block);
        }
        self.memory.attach(whole)
    }
}

/// An outgoing body that is sent in slices.
pub(super) struct SlicedBody(pub(super) Bytes);

impl Body for SlicedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let bytes = self.0.len().min(SLICE_BYTES);
        Poll::Ready(match bytes {
            0 => None,
            bytes => Some(Ok(Frame::data(self.0.split_to(bytes)))),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn chunks_are_concatenated_in_order(chunks in prop::collection::vec(
            prop::collection::vec(any::<u8>(), 0..3_000), 0..20)) {
            let mut buffer = BodyBuffer::default();
            for chunk in &chunks {
                prop_assert!(buffer.push(chunk).is_ok());
            }
            prop_assert_eq!(&buffer.into_bytes()[..], &chunks.concat()[..]);
        }
    }
}
