//! A thin HTTP/1.1 client, so that the load generator leaves the cores to the nodes.

use std::io::Write as _;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, anyhow, ensure};
use httparse::Status::{Complete, Partial};
use serde::de::DeserializeOwned;
use smol::io::{AsyncReadExt as _, AsyncWriteExt as _};
use smol::net::TcpStream;

use super::remote::dial;

/// A connection that is kept open.
pub(super) struct Http {
    stream: TcpStream,
    host: SocketAddr,
    /// The request, and then the response.
    message: Vec<u8>,
    buffer: Vec<u8>,
}

impl Http {
    pub(super) async fn connect(host: SocketAddr) -> Result<Self> {
        Ok(Self {
            stream: dial(host).await?,
            host,
            message: Vec::new(),
            buffer: vec![0; 16 << 10],
        })
    }

    /// Sends JSON, and parses the response as JSON. Any status but 200 is an error.
    pub(super) async fn exchange<T: DeserializeOwned>(
        &mut self,
        method: &str,
        path: &str,
        json: &[u8],
    ) -> Result<T> {
        self.message.clear();
        write!(
            self.message,
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n",
            self.host,
            json.len()
        )?;
        self.message.extend_from_slice(json);
        self.stream.write_all(&self.message).await?;
        self.message.clear();
        loop {
            let bytes = self.stream.read(&mut self.buffer).await?;
            ensure!(bytes > 0, "the server has closed the connection");
            self.message.extend_from_slice(&self.buffer[..bytes]);
            if let Some((status, body)) = parse(&self.message)? {
                ensure!(
                    status == 200,
                    "status {status}: {}",
                    String::from_utf8_lossy(&body)
                );
                return Ok(serde_json::from_slice(&body)?);
            }
        }
    }
}

/// The status and the body of a response, once it is complete.
fn parse(message: &[u8]) -> Result<Option<(u16, Vec<u8>)>> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    let Complete(head_bytes) = response.parse(message)? else {
        return Ok(None);
    };
    let (status, rest) = (response.code.context("no status")?, &message[head_bytes..]);
    let mut headers = response.headers.iter();
    let body = match headers.find(|header| header.name.eq_ignore_ascii_case("Content-Length")) {
        Some(length) => rest
            .get(..str::from_utf8(length.value)?.parse()?)
            .map(<[u8]>::to_vec),
        None => join_chunks(rest)?,
    };
    Ok(body.map(|body| (status, body)))
}

fn join_chunks(mut rest: &[u8]) -> Result<Option<Vec<u8>>> {
    let mut body = Vec::new();
    loop {
        let (start, bytes) = match httparse::parse_chunk_size(rest) {
            Ok(Complete((start, bytes))) => (start, usize::try_from(bytes)?),
            Ok(Partial) => return Ok(None),
            Err(error) => return Err(anyhow!("{error}")),
        };
        // A line break follows each chunk.
        let Some((chunk, next)) = rest[start..].split_at_checked(bytes.saturating_add(2)) else {
            return Ok(None);
        };
        if bytes == 0 {
            return Ok(Some(body));
        }
        body.extend_from_slice(&chunk[..bytes]);
        rest = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_complete_with_its_last_byte() {
        for message in [
            "HTTP/1.1 503 No\r\ncontent-length: 5\r\n\r\nabcde",
            "HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n",
        ] {
            let message = message.as_bytes();
            assert_eq!(parse(message).unwrap(), Some((503, b"abcde".to_vec())));
            for length in 0..message.len() {
                assert_eq!(parse(&message[..length]).unwrap(), None, "{length}");
            }
        }
    }
}
