//! A download that resumes after a broken connection.

use std::io::{self, ErrorKind, Read};

use rusty_s3::Method;
use ureq::BodyReader;

use super::client::{Backoff, Client, Request};
use super::transport::unlogged;
use crate::error::StoreError;
use crate::object::Version;

pub(crate) struct Download<'a> {
    client: &'a Client,
    key: String,
    version: Version,
    offset_bytes: u64,
    total_bytes: Option<u64>,
    /// `None` after the connection broke.
    body: Option<BodyReader<'static>>,
}

impl<'a> Download<'a> {
    pub(crate) fn start(client: &'a Client, key: &str) -> Result<Self, StoreError> {
        let request = Request::new(Method::Get, key);
        let reply = client.stream(&request)?;
        if reply.code == "NoSuchKey" {
            let object = client.describe(key);
            return Err(StoreError::NotFound { object });
        }
        let reply = client.require_success(&request, reply)?;
        Ok(Download {
            client,
            key: key.to_owned(),
            version: client.version(&request, &reply)?,
            offset_bytes: 0,
            total_bytes: reply
                .header("content-length")
                .and_then(|it| it.parse().ok()),
            body: reply.stream.map(ureq::Body::into_reader),
        })
    }

    fn resume(&self) -> Result<BodyReader<'static>, StoreError> {
        let request = Request::new(Method::Get, &self.key)
            .header("range", format!("bytes={}-", self.offset_bytes));
        let reply = self.client.stream(&request)?;
        // Stores disagree on the form of `If-Match`, so the ETag is compared here.
        let is_replaced =
            reply.is_success() && self.client.version(&request, &reply)? != self.version;
        if is_replaced || reply.status == 416 || reply.code == "NoSuchKey" {
            let cause = "it was replaced or deleted during the download; try again".to_owned();
            return Err(self.client.failed(&request, cause));
        }
        let reply = self.client.require_success(&request, reply)?;
        let start = format!("bytes {}-", self.offset_bytes);
        let range = reply.header("content-range").unwrap_or("bytes 0-");
        let is_expected = range.starts_with(&start);
        let body = reply.stream.filter(|_| is_expected);
        let body = body.ok_or_else(|| self.client.malformed(&request, "the requested range"))?;
        Ok(body.into_reader())
    }

    /// Each call that makes progress has a new retry budget.
    fn read_some(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError> {
        let mut backoff = Backoff::default();
        loop {
            self.client.check_cancelled(&self.key)?;
            let mut body = match self.body.take() {
                Some(body) => body,
                None => self.resume()?,
            };
            let is_incomplete = self.total_bytes.is_some_and(|it| self.offset_bytes < it);
            let error = match unlogged(|| body.read(buffer)) {
                Ok(0) if is_incomplete => io::Error::from(ErrorKind::UnexpectedEof),
                Ok(count) => {
                    self.offset_bytes += count as u64;
                    self.body = Some(body);
                    return Ok(count);
                }
                Err(error) => error,
            };
            let error = ureq::Error::from(error);
            if !backoff.pause(self.client, Some(&error)) {
                let request = Request::new(Method::Get, &self.key);
                return Err(self.client.unreachable(&request, &error));
            }
        }
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        self.read_some(buffer).map_err(io::Error::other)
    }
}
