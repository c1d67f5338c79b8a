//! Adapters from the executor's streams to hyper's I/O traits.

use std::cell::RefCell;
use std::io::Result;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::{AsyncRead as _, AsyncWrite as _};
use hyper::rt::{Read, ReadBufCursor, Write};
use ringlite_runtime::stream::{AsyncStream, Stream};

/// How long a write may stall because the peer is not reading.
const WRITE_TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum size of one read.
const READ_BYTES: usize = 16 << 10;

thread_local! {
    /// An intermediate read buffer: hyper's own would have to be zeroed before each read.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// A stream that implements hyper's `Read` and `Write`.
pub(super) struct Io {
    stream: AsyncStream,
}

impl Io {
    /// Wraps a stream from which the bytes in `first` have already been read.
    pub(super) fn new(stream: Stream, first: Vec<u8>) -> Self {
        stream.set_write_timeout(Some(WRITE_TIME_MAX));
        let stream = AsyncStream::new(stream, first);
        Self { stream }
    }

    pub(super) fn stream(&self) -> &AsyncStream {
        &self.stream
    }

    pub(super) fn into_stream(self) -> AsyncStream {
        self.stream
    }

    /// Reads at most `bytes_max` bytes and passes them to `take`; none at the end of the input.
    pub(super) fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
        take: impl FnOnce(&[u8]),
    ) -> Poll<Result<()>> {
        READ_BUFFER.with_borrow_mut(|buffer| {
            let buffer = &mut buffer[..bytes_max.min(READ_BYTES)];
            let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            take(&buffer[..read]);
            Poll::Ready(Ok(()))
        })
    }
}

impl Read for Io {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<Result<()>> {
        self.poll_receive(context, into.remaining(), |bytes| into.put_slice(bytes))
    }
}

impl Write for Io {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_close(context)
    }
}
