//! Parses ordinary requests and encodes their responses, at a fraction of the cost of hyper.
//!
//! A request is *ordinary* if it is small, keeps the connection open, and leaves no doubt about
//! where it ends. This module rejects nothing: any other input, valid or not, is left to hyper.

#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod comparison;

use std::cell::RefCell;
use std::io::{self, Write as _};

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Bytes};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, StatusCode, Uri};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;

use super::framing;
use super::relay::Forwardable;
use super::request_body::UNCOPIED_BYTES_MAX;
use super::responses::Response;

/// The size of a request with its head. The memory budget does not count it.
const REQUEST_BYTES_MAX: usize = UNCOPIED_BYTES_MAX;
const HEADERS_MAX: usize = 32;
const RESPONSE_BODY_BYTES_MAX: u64 = 32 << 10;
/// Enough for a typical response's head.
const RESPONSE_HEAD_BYTES: usize = 384;

thread_local! {
    /// The second of the last response, and its `Date`.
    static DATE: RefCell<(i64, String)> = const { RefCell::new((i64::MIN, String::new())) };
}

/// Why some input does not start with an ordinary request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unparsed {
    /// It may, once more has arrived.
    Incomplete,
    Unusual,
}

/// The request at the start of `input`, and its size.
pub(super) fn parse(input: &[u8]) -> Result<(Forwardable, usize), Unparsed> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let bytes = match head.parse(input) {
        Ok(httparse::Status::Complete(head_bytes)) => {
            head_bytes..head_bytes + body_bytes(&head).ok_or(Unparsed::Unusual)?
        }
        Ok(httparse::Status::Partial) if input.len() < REQUEST_BYTES_MAX => {
            return Err(Unparsed::Incomplete);
        }
        _ => return Err(Unparsed::Unusual),
    };
    if bytes.end > REQUEST_BYTES_MAX {
        return Err(Unparsed::Unusual);
    }
    let whole = input.get(..bytes.end).ok_or(Unparsed::Incomplete)?;
    let request = build(&head, whole, bytes.start).ok_or(Unparsed::Unusual)?;
    Ok((request, bytes.end))
}

/// The size of the body, if no header changes the framing or the state of the connection.
fn body_bytes(head: &httparse::Request<'_, '_>) -> Option<usize> {
    let mut bytes = None;
    for httparse::Header { name, value } in &*head.headers {
        let is = |known: &str| name.eq_ignore_ascii_case(known);
        if is("content-length") && bytes.is_none() && value.iter().all(u8::is_ascii_digit) {
            bytes = Some(str::from_utf8(value).ok()?.parse::<u16>().ok()?);
        } else if ["content-length", "transfer-encoding", "expect", "upgrade"]
            .map(is)
            .contains(&true)
            || (is("connection") && !value.eq_ignore_ascii_case(b"keep-alive"))
        {
            return None;
        }
    }
    (head.version == Some(1)).then_some(bytes.map_or(0, usize::from))
}

/// Builds a request from one copy of its bytes. `head` was parsed from the start of `whole`.
fn build(head: &httparse::Request<'_, '_>, whole: &[u8], head_bytes: usize) -> Option<Forwardable> {
    let copy = Bytes::copy_from_slice(whole);
    let shared = |part: &[u8]| {
        if part.is_empty() {
            return Bytes::new();
        }
        let start = part.as_ptr().addr() - whole.as_ptr().addr();
        copy.slice(start..start + part.len())
    };
    let target = head.path?.as_bytes();
    if !target.starts_with(b"/") || target.iter().any(|byte| framing::encoding(*byte).is_some()) {
        return None;
    }
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = match head.method? {
        "GET" => Method::GET,
        "POST" => Method::POST,
        _ => return None,
    };
    parts.uri = Uri::from_maybe_shared(shared(target)).ok()?;
    parts.headers = HeaderMap::with_capacity(head.headers.len());
    for header in &*head.headers {
        let name = HeaderName::from_bytes(header.name.as_bytes()).ok()?;
        let value = HeaderValue::from_maybe_shared(shared(header.value)).ok()?;
        parts.headers.append(name, value);
    }
    let body = copy.slice(head_bytes..);
    Some(Forwardable { parts, body })
}

/// Whether [`encode`] supports a response: its body is in memory, and it sets none of the headers
/// that belong to the connection.
pub(super) fn can_encode(response: &Response) -> bool {
    use header::{CONNECTION, CONTENT_LENGTH, DATE, TRANSFER_ENCODING};
    let is_reserved = |name: &HeaderName| {
        name == CONNECTION || name == CONTENT_LENGTH || name == DATE || name == TRANSFER_ENCODING
    };
    let (status, bytes) = (response.status(), response.body().size_hint().exact());
    (status == StatusCode::OK || status.is_client_error() || status.is_server_error())
        && bytes.is_some_and(|bytes| bytes <= RESPONSE_BODY_BYTES_MAX)
        && !response.headers().keys().any(is_reserved)
}

/// The bytes that hyper would send for a response.
pub(super) async fn encode(response: &mut Response) -> io::Result<Vec<u8>> {
    let (status, bytes) = (response.status(), response.body().size_hint().lower());
    let mut out = Vec::with_capacity(RESPONSE_HEAD_BYTES + bytes as usize);
    let reason = status.canonical_reason().unwrap_or("<none>");
    for part in ["HTTP/1.1 ", status.as_str(), " ", reason, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    for (name, value) in response.headers() {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            out.extend_from_slice(part);
        }
    }
    DATE.with_borrow_mut(|(second, date)| {
        let now = Timestamp::now();
        if *second != now.as_second() {
            let printed = DateTimePrinter::new().timestamp_to_rfc9110_string(&now);
            (*second, *date) = (now.as_second(), printed.unwrap_or_default());
        }
        write!(out, "content-length: {bytes}\r\ndate: {date}\r\n\r\n")
    })?;
    while let Some(frame) = response.body_mut().frame().await {
        out.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::responses::plain;

    const ORDINARY: &str = "POST /db/execute?a=b HTTP/1.1\r\nHost: a\r\nX-Empty:\r\n\
        Connection: Keep-Alive\r\nContent-Length: 2\r\n\r\n[]";

    /// Requests that are nearly ordinary, and a byte to damage.
    fn requests() -> impl Strategy<Value = Vec<u8>> {
        let line =
            "(\r\n)?(GET|POST|POST|HEAD) (/|/|/|\\*|http://a/)[a-c?=%#é<]{0,4} HTTP/1\\.[110]";
        let name = "[cC]ontent-[lL]ength|Host|Host|x|x|TE|Transfer-Encoding|Connection|Expect";
        let value = " ?(2|02|3|3|\\+2|2, 2||chunked|close|keep-alive|é)[ \t]?";
        let headers = prop::collection::vec((name, value, "\r?\n"), 0..4);
        let damage = prop::option::weighted(0.2, any::<(prop::sample::Index, u8)>());
        (line, headers, "[a0\r\n]{0,8}", damage).prop_map(|(line, headers, rest, damage)| {
            let headers = headers
                .iter()
                .map(|(name, value, end)| [name, ":", value, end].concat());
            let mut bytes =
                format!("{line}\r\n{}\r\n{rest}", String::from_iter(headers)).into_bytes();
            if let Some((at, byte)) = damage {
                *at.get_mut(&mut bytes) = byte;
            }
            bytes
        })
    }

    #[test]
    fn a_request_is_incomplete_until_its_last_byte() {
        let input = format!("{ORDINARY}GET").into_bytes();
        for end in 0..ORDINARY.len() {
            assert_eq!(parse(&input[..end]).err(), Some(Unparsed::Incomplete));
        }
        let (request, bytes) = parse(&input).unwrap();
        assert_eq!((&request.body[..], bytes), (&b"[]"[..], ORDINARY.len()));
        assert!(comparison::compare_with_hyper(&input));
    }

    #[test]
    fn anything_unusual_is_left_to_hyper() {
        let long = format!("X: {}\r\nHost", "a".repeat(REQUEST_BYTES_MAX));
        for (usual, unusual) in [
            ("POST", "PUT"),
            ("1.1", "1.0"),
            ("a=b", "a=\""),
            ("Keep-Alive", "close"),
            ("Length: 2", "Length: +2"),
            ("Length: 2", "Length: 9000"),
            ("Host: a", "Content-Length: 2"),
            ("Host: a", "Transfer-Encoding: chunked"),
            ("Host: a", "Expect: 100-continue"),
            ("Host", "Host "),
            ("Host", &long),
        ] {
            let parsed = parse(ORDINARY.replace(usual, unusual).as_bytes());
            assert_eq!(parsed.err(), Some(Unparsed::Unusual), "{unusual}");
        }
        assert!(can_encode(&plain(StatusCode::OK, "a")));
        assert!(!can_encode(&plain(StatusCode::NO_CONTENT, "")));
        assert!(!can_encode(&plain(StatusCode::OK, "a".repeat(40_000))));
    }

    #[test]
    fn hyper_reads_each_ordinary_request_in_the_same_way() {
        let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig {
            cases: 5_000,
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        });
        let compared = std::cell::Cell::new(0);
        let result = runner.run(&requests(), |input| {
            compared.set(compared.get() + u32::from(comparison::compare_with_hyper(&input)));
            Ok(())
        });
        result.unwrap();
        assert!(compared.get() > 200, "{compared:?}");
    }
}
