//! Objects in an S3 bucket.

pub(crate) mod client;
mod clock;
mod credentials;
mod download;
mod payload;
mod probe;
pub(crate) mod profile;
mod temporary_credentials;
mod transport;
mod upload;
pub(crate) mod xml;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rusty_s3::Method;

use self::client::{Client, Request};
use self::download::Download;
use self::payload::Payload;
use self::probe::Probe;
pub(crate) use self::transport::Variables;
use self::upload::{NewObject, Write};
use crate::activity::Activity;
use crate::error::StoreError;
use crate::location::S3Location;
use crate::object::{Object, Version, is_key};

pub(crate) struct S3 {
    client: Client,
    scratch_directory: PathBuf,
    probe: Probe,
}

impl S3 {
    pub(crate) fn open(
        location: &S3Location,
        scratch_directory: &Path,
        variable: Variables<'_>,
        activity: Arc<Activity>,
    ) -> Result<S3, StoreError> {
        Ok(S3 {
            client: Client::new(location, variable, activity)?,
            scratch_directory: scratch_directory.to_owned(),
            probe: Probe::new(),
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
        estimated_bytes: u64,
    ) -> Result<NewObject<'a>, StoreError> {
        let write = Write::new(&self.client, key, None).at(time)?;
        Ok(NewObject::new(
            write,
            estimated_bytes,
            &self.scratch_directory,
        ))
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
        let rules = self.probe.rules();
        // A response to HEAD has no error code, so a GET distinguishes a missing bucket.
        if expected.is_some()
            && !rules.is_some_and(|it| it.enforces_match_on_missing)
            && !self
                .client
                .send(&Request::new(Method::Head, key))?
                .is_success()
            && self.load(key)?.is_none()
        {
            return Ok(None);
        }
        let condition = expected.map(|version| rules.unwrap_or_default().condition(version));
        let write = Write::new(&self.client, key, condition.as_ref());
        let written = write.put(&Payload::from(bytes))?;
        // If the current version was rejected, the store may need another form of its ETag.
        if written.is_none()
            && rules.is_none()
            && let Some(expected) = expected
            && self.load(key)?.is_some_and(|(_, it)| it == *expected)
        {
            self.check_conditional_writes()?;
            return self.swap(key, Some(expected), bytes);
        }
        Ok(written)
    }

    pub(crate) fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.client.delete(key)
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
        self.probe.run(&self.client)
    }
}
