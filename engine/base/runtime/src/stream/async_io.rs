//! Adapts a plain or encrypted connection to `AsyncRead` and `AsyncWrite`.

use std::io::{ErrorKind, Result};
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::{AsyncRead, AsyncWrite};
use ringlite_os::tls::ENCRYPT_CHUNK_BYTES;

use crate::stream::Stream;

/// A [`Stream`] that implements `AsyncRead` and `AsyncWrite`.
pub struct AsyncStream {
    stream: Stream,
    /// Bytes that were read from the stream earlier, and are returned first.
    first: Vec<u8>,
    /// Encrypted bytes that have not been sent yet.
    encrypted: Vec<u8>,
}

impl AsyncStream {
    /// Wraps a stream from which the bytes `first` have already been read.
    pub fn new(stream: Stream, first: Vec<u8>) -> Self {
        Self {
            stream,
            first,
            encrypted: Vec::new(),
        }
    }

    /// Returns the connection. The caller has flushed it, and has read all of `first`.
    pub fn into_inner(self) -> Stream {
        self.stream
    }

    fn poll_socket(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut &self.stream.socket).poll_write(context, bytes)
    }

    /// Sends the pending encrypted bytes.
    fn poll_send_encrypted(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        while !self.encrypted.is_empty() {
            let sent = ready!(self.poll_socket(context, &self.encrypted))?;
            if sent == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            self.encrypted.drain(..sent);
        }
        self.encrypted = Vec::new();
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
        ready!(self.poll_send_encrypted(context))?;
        let chunk = &bytes[..bytes.len().min(ENCRYPT_CHUNK_BYTES)];
        if let Some(session) = &self.stream.session {
            let encrypted = session.borrow_mut().encrypt(chunk)?;
            self.encrypted = encrypted;
        }
        // Any remainder is sent before the next chunk, or by a flush.
        if let Poll::Ready(Err(error)) = self.poll_send_encrypted(context) {
            return Poll::Ready(Err(error));
        }
        Poll::Ready(Ok(chunk.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.poll_send_encrypted(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.poll_send_encrypted(context))?;
        if let Some(session) = self.stream.session.take() {
            self.encrypted = session.borrow_mut().encrypt_close_notify()?;
            // `close_notify` is sent only if that needs no waiting.
            let _ = self.poll_send_encrypted(context);
        }
        Pin::new(&mut &self.stream.socket).poll_close(context)
    }
}
