//! Conditional uploads, in one request or in parts.

use std::path::Path;
use std::time::SystemTime;

use ring::rand::{SecureRandom as _, SystemRandom};
use rusty_s3::Method;

use super::client::{Client, Reply, Request};
use super::payload::Payload;
use super::xml;
use crate::error::StoreError;
use crate::object::{Upload, Version};

const TOKEN_HEADER: &str = "x-amz-meta-ringlite-upload";
const TIME_HEADER: &str = "x-amz-meta-litestream-timestamp";
const PART_BYTES_MIN: u64 = 16 << 20;
/// The limits of S3.
const PART_BYTES_MAX: u64 = 5 << 30;
const PARTS_MAX: usize = 10_000;

/// R2 requires parts of equal size, so the size is chosen at the start. The estimate fills four
/// fifths of the parts, which leaves room for its error and for encryption.
fn part_bytes(estimated_bytes: u64) -> u64 {
    let bytes = estimated_bytes.div_ceil(PARTS_MAX as u64 * 4 / 5);
    bytes.clamp(PART_BYTES_MIN, PART_BYTES_MAX)
}

pub(crate) fn random_token() -> String {
    let mut bytes = [0; 16];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.expect("the kernel supplies random numbers");
    data_encoding::HEXLOWER.encode(&bytes)
}

/// One conditional write. Its token is stored with the object, so that a retry after a lost
/// response can recognise its own success.
pub(crate) struct Write<'a> {
    client: &'a Client,
    key: &'a str,
    expected: Option<&'a Version>,
    token: String,
    time: Option<jiff::Timestamp>,
}

impl<'a> Write<'a> {
    pub(crate) fn new(client: &'a Client, key: &'a str, expected: Option<&'a Version>) -> Self {
        Write {
            client,
            key,
            expected,
            token: random_token(),
            time: None,
        }
    }

    pub(crate) fn at(mut self, time: SystemTime) -> Result<Self, StoreError> {
        self.time = Some(time.try_into().map_err(|_| {
            let object = self.client.describe(self.key);
            StoreError::Invalid(format!(
                "the time of {object} is out of range; check the clock"
            ))
        })?);
        Ok(self)
    }

    fn with_metadata<'r>(&self, mut request: Request<'r>) -> Request<'r> {
        if let Some(time) = self.time {
            request = request.header(TIME_HEADER, time.to_string());
        }
        request.header(TOKEN_HEADER, &self.token)
    }

    fn condition(&self) -> (&'static str, &str) {
        match self.expected {
            Some(version) => ("if-match", &version.0),
            None => ("if-none-match", "*"),
        }
    }

    /// Returns `None` if the condition does not hold.
    pub(crate) fn put(&self, payload: &Payload) -> Result<Option<Version>, StoreError> {
        let (name, value) = self.condition();
        let request = self.with_metadata(Request::new(Method::Put, self.key));
        let request = request.header(name, value).payload(payload);
        let reply = self.client.send(&request)?;
        let version = if reply.is_success() {
            Some(self.client.version(&request, &reply)?)
        } else {
            self.resolve_rejection(&request, &reply)?
        };
        if version.is_some() {
            self.client.activity.count_upload(payload.bytes());
        }
        Ok(version)
    }

    /// Returns the version if an earlier attempt succeeded, and `None` if the condition failed.
    fn resolve_rejection(
        &self,
        request: &Request<'_>,
        reply: &Reply,
    ) -> Result<Option<Version>, StoreError> {
        if reply.is_retry && matches!(reply.status, 200 | 404 | 412) {
            let head = Request::new(Method::Head, self.key);
            let current = self.client.send(&head)?;
            if current.header(TOKEN_HEADER) == Some(&self.token) {
                return self.client.version(&head, &current).map(Some);
            }
            if !current.is_success() && current.status != 404 {
                return Err(self.client.rejected(&head, &current));
            }
        }
        match (reply.status, &*reply.code, self.expected) {
            (412, ..) | (_, "PreconditionFailed", _) | (_, "NoSuchKey", Some(_)) => Ok(None),
            (501, _, expected) => Err(StoreError::NoConditionalWrites {
                location: self.client.describe(""),
                header: expected.map_or("If-None-Match", |_| "If-Match"),
            }),
            _ => Err(self.client.rejected(request, reply)),
        }
    }
}

/// An object that is being created. It becomes a multipart upload when it outgrows the first part.
pub(crate) struct NewObject<'a> {
    write: Write<'a>,
    scratch_directory: &'a Path,
    part_bytes: u64,
    part: Payload,
    /// Set while a multipart upload is open.
    upload_id: Option<String>,
    etags: Vec<String>,
}

impl<'a> NewObject<'a> {
    pub(crate) fn new(write: Write<'a>, estimated_bytes: u64, scratch_directory: &'a Path) -> Self {
        NewObject {
            write,
            scratch_directory,
            part_bytes: part_bytes(estimated_bytes),
            part: Payload::default(),
            upload_id: None,
            etags: Vec::new(),
        }
    }

    fn request(&self, method: Method) -> Request<'a> {
        let request = Request::new(method, self.write.key);
        match &self.upload_id {
            Some(id) => request.query("uploadId", id),
            None => request,
        }
    }

    fn send_part(&mut self) -> Result<(), StoreError> {
        let client = self.write.client;
        if self.etags.len() == PARTS_MAX {
            let cause = format!(
                "it exceeds S3's limit of {PARTS_MAX} parts of {} bytes; back up to a directory",
                self.part_bytes
            );
            return Err(client.failed(&self.request(Method::Put), cause));
        }
        if self.upload_id.is_none() {
            let empty = Payload::default();
            let request = self.write.with_metadata(self.request(Method::Post));
            let request = request.query("uploads", "").payload(&empty);
            let reply = client.send_successfully(&request)?;
            let id = xml::field(&reply.body, "InitiateMultipartUploadResult", "UploadId");
            self.upload_id = Some(id.ok_or_else(|| client.malformed(&request, "an upload ID"))?);
        }
        let part = std::mem::take(&mut self.part);
        let number = (self.etags.len() + 1).to_string();
        let request = self.request(Method::Put).query("partNumber", number);
        let request = request.payload(&part);
        let reply = client.send_successfully(&request)?;
        self.etags.push(client.version(&request, &reply)?.0);
        client.activity.count_upload(part.bytes());
        Ok(())
    }

    /// Returns false if the key is taken.
    fn complete(&mut self) -> Result<bool, StoreError> {
        let client = self.write.client;
        self.send_part()?;
        // Some stores enforce the condition for single uploads only.
        let existing = client.send(&Request::new(Method::Head, self.write.key))?;
        if existing.is_success() {
            return Ok(false);
        }
        let parts = Payload::from(xml::completion(&self.etags).as_bytes());
        let (name, value) = self.write.condition();
        let request = self.request(Method::Post).header(name, value);
        let request = request.header("content-type", "application/xml");
        let request = request.payload(&parts);
        let reply = client.send(&request)?;
        if !reply.is_success() {
            return Ok(self.write.resolve_rejection(&request, &reply)?.is_some());
        }
        xml::field(&reply.body, "CompleteMultipartUploadResult", "ETag")
            .ok_or_else(|| client.malformed(&request, "the result of the upload"))?;
        self.upload_id = None;
        Ok(true)
    }
}

impl Upload for NewObject<'_> {
    fn append(&mut self, mut bytes: &[u8]) -> Result<(), StoreError> {
        while !bytes.is_empty() {
            let free_bytes = self.part_bytes - self.part.bytes();
            if free_bytes == 0 {
                self.send_part()?;
                continue;
            }
            let (chunk, rest) = bytes.split_at(free_bytes.min(bytes.len() as u64) as usize);
            if let Err(error) = self.part.append(chunk, self.scratch_directory) {
                let cause = format!(
                    "cannot buffer it in {}: {error}; check the free space and permissions there",
                    self.scratch_directory.display()
                );
                return Err(self.write.client.failed(&self.request(Method::Put), cause));
            }
            bytes = rest;
        }
        Ok(())
    }

    fn commit(mut self: Box<Self>) -> Result<(), StoreError> {
        let is_created = match self.upload_id {
            Some(_) => self.complete()?,
            None => self.write.put(&self.part)?.is_some(),
        };
        is_created.then_some(()).ok_or_else(|| StoreError::Exists {
            object: self.write.client.describe(self.write.key),
        })
    }
}

impl Drop for NewObject<'_> {
    fn drop(&mut self) {
        if self.upload_id.is_some() {
            self.write.client.clean_up(&self.request(Method::Delete));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::part_bytes;

    #[test]
    fn the_largest_object_fits_the_limits_on_parts() {
        for bytes in [0, 150 << 30, 200 << 30, 5 << 40] {
            assert!(10_000 * part_bytes(bytes) >= bytes + bytes / 5);
        }
        assert_eq!(part_bytes(100 << 30), 16 << 20);
        assert_eq!(part_bytes(u64::MAX), 5 << 30);
    }
}
