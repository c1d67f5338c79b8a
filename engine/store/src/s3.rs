//! Objects in an S3 bucket.

pub(crate) mod client;
pub(crate) mod credentials;
mod download;
mod payload;
mod upload;
pub(crate) mod xml;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use rusty_s3::Method;

use self::client::{Client, Request};
use self::download::Download;
use self::payload::Payload;
use self::upload::{NewObject, Write};
use crate::activity::Activity;
use crate::error::StoreError;
use crate::location::S3Location;
use crate::object::{Object, Version, is_key};

pub(crate) struct S3 {
    client: Client,
    scratch_directory: PathBuf,
    /// Some stores ignore `If-Match` if the object is missing. Until a probe shows that this one
    /// does not, a swap first checks that the object exists.
    enforces_match_on_missing: AtomicBool,
}

impl S3 {
    pub(crate) fn open(
        location: &S3Location,
        scratch_directory: &Path,
        activity: Arc<Activity>,
    ) -> Result<S3, StoreError> {
        let variable = |name: &str| {
            let value = std::env::var(name).ok()?.trim().to_owned();
            (!value.is_empty()).then_some(value)
        };
        Ok(S3 {
            client: Client::new(location, &variable, activity)?,
            scratch_directory: scratch_directory.to_owned(),
            enforces_match_on_missing: AtomicBool::new(false),
        })
    }

    pub(crate) fn describe(&self, key: &str) -> String {
        self.client.describe(key)
    }

    pub(crate) fn disconnect(&self) {
        self.client.disconnect();
    }

    pub(crate) fn upload<'a>(
        &'a self,
        key: &'a str,
        time: SystemTime,
    ) -> Result<NewObject<'a>, StoreError> {
        let write = Write::new(&self.client, key, None).at(time)?;
        Ok(NewObject::new(write, &self.scratch_directory))
    }

    pub(crate) fn read(&self, key: &str) -> Result<Download<'_>, StoreError> {
        Download::start(&self.client, key)
    }

    pub(crate) fn load(&self, key: &str) -> Result<Option<(Vec<u8>, Version)>, StoreError> {
        let request = Request::new(Method::Get, key);
        let reply = self.client.send(&request)?;
        if reply.code == "NoSuchKey" {
            return Ok(None);
        }
        let reply = self.client.require_success(&request, reply)?;
        let version = self.client.version(&request, &reply)?;
        Ok(Some((reply.body, version)))
    }

    /// Returns `None` on a conflict.
    pub(crate) fn swap(
        &self,
        key: &str,
        expected: Option<&Version>,
        bytes: &[u8],
    ) -> Result<Option<Version>, StoreError> {
        // A response to HEAD has no error code, so a GET distinguishes a missing bucket.
        if expected.is_some()
            && !self.enforces_match_on_missing.load(Ordering::Relaxed)
            && !self
                .client
                .send(&Request::new(Method::Head, key))?
                .is_success()
            && self.load(key)?.is_none()
        {
            return Ok(None);
        }
        Write::new(&self.client, key, expected).put(&Payload::from(bytes))
    }

    pub(crate) fn delete(&self, key: &str) -> Result<(), StoreError> {
        let request = Request::new(Method::Delete, key);
        let reply = self.client.send(&request)?;
        if reply.code != "NoSuchKey" {
            self.client.require_success(&request, reply)?;
        }
        Ok(())
    }

    pub(crate) fn list(&self, directory: &str) -> Result<Vec<Object>, StoreError> {
        let mut prefix = self.client.full_key(directory);
        if !prefix.is_empty() {
            prefix.push('/');
        }
        let mut objects = Vec::new();
        let mut token = None;
        loop {
            let mut request = Request::for_bucket(Method::Get, directory)
                .query("list-type", "2")
                .query("prefix", &prefix);
            if let Some(token) = &token {
                request = request.query("continuation-token", token);
            }
            let reply = self.client.send_successfully(&request)?;
            let page = xml::listing(&reply.body)
                .filter(|page| page.next_token.is_none() || page.next_token != token)
                .ok_or_else(|| self.client.malformed(&request, "a valid listing"))?;
            objects.extend(page.objects.into_iter().filter_map(|object| {
                let key = object.key.strip_prefix(&prefix)?.to_owned();
                is_key(&key).then_some(Object { key, ..object })
            }));
            token = page.next_token;
            if token.is_none() {
                return Ok(objects);
            }
        }
    }

    pub(crate) fn check_conditional_writes(&self) -> Result<(), StoreError> {
        let key = format!(".~probe-{}", upload::random_token());
        let put = |expected: Option<&Version>, content: &[u8]| {
            Write::new(&self.client, &key, expected).put(&Payload::from(content))
        };
        let unenforced = |header| StoreError::NoConditionalWrites {
            location: self.describe(""),
            header,
        };
        let first = put(None, b"1")?.ok_or_else(|| unenforced("If-None-Match"))?;
        let probe = || {
            if put(None, b"2")?.is_some() {
                return Err(unenforced("If-None-Match"));
            }
            if put(Some(&first), b"3")?.is_none() || put(Some(&first), b"4")?.is_some() {
                return Err(unenforced("If-Match"));
            }
            self.delete(&key)?;
            let is_enforced = matches!(put(Some(&first), b"5"), Ok(None));
            (self.enforces_match_on_missing).store(is_enforced, Ordering::Relaxed);
            Ok(())
        };
        probe().and(self.delete(&key))
    }
}
