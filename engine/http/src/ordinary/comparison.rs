//! Compares the parser and the encoder with hyper, for tests and fuzzing.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_lite::future::block_on;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};

use crate::relay::Forwardable;
use crate::responses::{Response, plain};

/// hyper reads it as the second request if it agrees on where the first one ends.
const NEXT: &[u8] = b"GET /next HTTP/1.1\r\n\r\n";

/// Returns whether `input` starts with an ordinary request.
///
/// # Panics
/// If hyper reads that request differently, or sends other bytes for a response to it.
pub(crate) fn compare_with_hyper(input: &[u8]) -> bool {
    let Ok((first, bytes)) = super::parse(input) else {
        return false;
    };
    let (next, _) = super::parse(NEXT).expect("it is ordinary");
    let (requests, output) = serve_with_hyper(&[&input[..bytes], NEXT].concat());
    let content = |request: &Forwardable| {
        let parts = request.parts.clone();
        let target = parts.uri.to_string();
        (
            parts.method,
            target,
            parts.version,
            parts.headers,
            request.body.clone(),
        )
    };
    let own = [first, next];
    assert_eq!(
        Vec::from_iter(requests.iter().map(content)),
        own.each_ref().map(content)
    );
    let encoded = own.map(|it| block_on(super::encode(&mut echo(&it))).expect("it is in memory"));
    assert_eq!(without_times(&encoded.concat()), without_times(&output));
    true
}

fn echo(request: &Forwardable) -> Response {
    let statuses = [
        StatusCode::OK,
        StatusCode::FORBIDDEN,
        StatusCode::INSUFFICIENT_STORAGE,
    ];
    let status = statuses[request.body.len() % statuses.len()];
    plain(status, request.body.escape_ascii().to_string())
}

/// Replaces the value of each `Date` with its length, since a second may have passed.
fn without_times(output: &[u8]) -> Vec<String> {
    let line = |line: &str| match line.starts_with("date: ") {
        true => line.len().to_string(),
        false => line.to_owned(),
    };
    String::from_utf8_lossy(output)
        .split('\n')
        .map(line)
        .collect()
}

/// The requests that hyper finds in `input`, and its responses.
fn serve_with_hyper(input: &[u8]) -> (Vec<Forwardable>, Vec<u8>) {
    let (requests, mut output) = (RefCell::new(Vec::new()), Vec::new());
    let service = service_fn(|request: Request<Incoming>| async {
        let (parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let request = Forwardable { parts, body };
        let response = echo(&request);
        requests.borrow_mut().push(request);
        hyper::Result::Ok(response)
    });
    let mut builder = http1::Builder::new();
    builder.half_close(true).header_read_timeout(None);
    let output_to = &mut output;
    let served = builder.serve_connection(InMemory { input, output_to }, service);
    block_on(served).expect("hyper accepts an ordinary request");
    (requests.take(), output)
}

struct InMemory<'a> {
    input: &'a [u8],
    output_to: &'a mut Vec<u8>,
}

impl Read for InMemory<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let (now, later) = self.input.split_at(self.input.len().min(into.remaining()));
        into.put_slice(now);
        self.input = later;
        Poll::Ready(Ok(()))
    }
}

impl Write for InMemory<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.output_to.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
