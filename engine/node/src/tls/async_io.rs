//! Adapts a plain or encrypted connection to `AsyncRead` and `AsyncWrite`.

use std::io::{ErrorKind, Result};
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::{AsyncRead, AsyncWrite};

use super::session::SEALED_BYTES;
use super::stream::Stream;

/// The connection.
pub struct AsyncStream {
    stream: Stream,
    /// What has arrived before, and is not read yet.
    first: Vec<u8>,
    /// What is encrypted and not sent yet.
    sealed: Vec<u8>,
}

impl AsyncStream {
    /// Takes a connection of which somebody has read `first` already.
    pub fn new(stream: Stream, first: Vec<u8>) -> Self {
        Self {
            stream,
            first,
            sealed: Vec::new(),
        }
    }

    fn poll_socket(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut &self.stream.socket).poll_write(context, bytes)
    }

    /// Sends what is encrypted.
    fn poll_sealed(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        while !self.sealed.is_empty() {
            let sent = ready!(self.poll_socket(context, &self.sealed))?;
            if sent == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            self.sealed.drain(..sent);
        }
        Poll::Ready(Ok(()))
    }
}

impl Deref for AsyncStream {
    type Target = Stream;

    fn deref(&self) -> &Stream {
        &self.stream
    }
}

impl AsyncRead for AsyncStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<Result<usize>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, into);
        }
        let count = self.first.len().min(into.len());
        into[..count].copy_from_slice(&self.first[..count]);
        self.first.drain(..count);
        Poll::Ready(Ok(count))
    }
}

impl AsyncWrite for AsyncStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        if !self.is_protected() {
            return self.poll_socket(context, bytes);
        }
        ready!(self.poll_sealed(context))?;
        let piece = &bytes[..bytes.len().min(SEALED_BYTES)];
        if let Some(session) = &self.stream.session {
            let sealed = session.borrow_mut().seal(piece)?;
            self.sealed = sealed;
        }
        // What cannot leave now leaves before the next piece, or when it is flushed.
        if let Poll::Ready(Err(error)) = self.poll_sealed(context) {
            return Poll::Ready(Err(error));
        }
        Poll::Ready(Ok(piece.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.poll_sealed(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.poll_sealed(context))?;
        if let Some(session) = self.stream.session.take() {
            self.sealed = session.borrow_mut().seal_end()?;
            // Nobody waits for the last word.
            let _ = self.poll_sealed(context);
        }
        Pin::new(&mut &self.stream.socket).poll_close(context)
    }
}
