//! The public interface: key validation and encryption on top of a directory or a bucket.

use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use crate::activity::{Activity, Counts};
use crate::directory::Directory;
use crate::encryption::{self, Reader};
use crate::error::StoreError;
use crate::key_file::{KeyFile, Keys};
use crate::location::{Location, Place};
use crate::object::{Object, SMALL_OBJECT_BYTES_MAX, Upload, Version, is_key};
use crate::s3::{S3, Variables};

/// The objects at one [`Location`].
pub struct Store {
    location: Location,
    backend: Backend,
    key_file: Option<KeyFile>,
    activity: Arc<Activity>,
}

enum Backend {
    Directory(Directory),
    S3(Box<S3>),
}

impl Store {
    /// Reads the key file and checks that credentials are configured. Makes no request and creates
    /// nothing. Large uploads to S3 keep one part in an unnamed file in `scratch_directory`.
    pub fn open(
        location: &Location,
        key_file: Option<&Path>,
        scratch_directory: &Path,
    ) -> Result<Store, StoreError> {
        let variable = |name: &str| {
            let value = std::env::var(name).ok()?.trim().to_owned();
            (!value.is_empty()).then_some(value)
        };
        Store::open_with(location, key_file, scratch_directory, &variable)
    }

    pub(crate) fn open_with(
        location: &Location,
        key_file: Option<&Path>,
        scratch_directory: &Path,
        variable: Variables<'_>,
    ) -> Result<Store, StoreError> {
        let key_file = key_file.map(KeyFile::open).transpose()?;
        let activity = Arc::<Activity>::default();
        let backend = match &location.0 {
            Place::Directory(root) => Backend::Directory(Directory::new(root, activity.clone())),
            Place::S3(bucket) => {
                let s3 = S3::open(bucket, scratch_directory, variable, activity.clone())?;
                Backend::S3(Box::new(s3))
            }
        };
        Ok(Store {
            location: location.clone(),
            backend,
            key_file,
            activity,
        })
    }

    /// The location that the store was opened with.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The URL or path of an object, for messages.
    pub fn describe(&self, key: &str) -> String {
        match &self.backend {
            Backend::Directory(directory) => directory.describe(key),
            Backend::S3(s3) => s3.describe(key),
        }
    }

    /// Creates an object atomically and durably, and returns its stored size. Fails with
    /// [`StoreError::Exists`] if the key is taken.
    ///
    /// `time` becomes the file's modification time, or the S3 metadata `litestream-timestamp`.
    /// `write` is called once, unless the store fails first. If it fails, nothing is stored and its
    /// error is returned as [`StoreError::Source`], unless the store's own writer caused it.
    pub fn create(
        &self,
        key: &str,
        time: SystemTime,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<u64, StoreError> {
        self.create_large(key, time, 0, write)
    }

    /// Like [`create`](Self::create), for an object that may exceed 150 GiB. `estimated_bytes`
    /// sets the size of its parts on S3. It may be far too high, or up to a tenth too low.
    pub fn create_large(
        &self,
        key: &str,
        time: SystemTime,
        estimated_bytes: u64,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<u64, StoreError> {
        self.admit(key)?;
        let keys = self.keys(KeyFile::for_encryption)?;
        let mut sink = Sink {
            store: self,
            key,
            upload: match &self.backend {
                Backend::Directory(directory) => Box::new(directory.upload(key, time)?),
                Backend::S3(s3) => Box::new(s3.upload(key, time, estimated_bytes)?),
            },
            bytes: 0,
            failure: None,
        };
        let written = encryption::encrypt(keys.as_deref(), &mut sink, write);
        if let Some(failure) = sink.failure {
            return Err(failure);
        }
        written.map_err(StoreError::Source)?;
        self.check_cancelled(key)?;
        sink.upload.commit()?;
        Ok(sink.bytes)
    }

    /// Returns a buffered reader, or [`StoreError::NotFound`].
    ///
    /// The reader's errors wrap a [`StoreError`]. Their kind is `InvalidData` if decryption fails,
    /// and `Other` in all other cases.
    pub fn read(&self, key: &str) -> Result<Box<dyn Read + Send + '_>, StoreError> {
        self.admit(key)?;
        let stored: Reader<'_> = match &self.backend {
            Backend::Directory(directory) => Box::new(directory.read(key)?),
            Backend::S3(s3) => Box::new(s3.read(key)?),
        };
        let keys = self.keys(KeyFile::for_decryption)?;
        encryption::decrypt(keys.as_deref(), stored, self.describe(key))
    }

    /// All objects below `directory`, recursively, sorted by their keys relative to it. The root is
    /// `""`. Names that are not valid keys, such as those of temporary files, are left out.
    pub fn list(&self, directory: &str) -> Result<Vec<Object>, StoreError> {
        match directory {
            "" => self.check_cancelled("")?,
            _ => self.admit(directory)?,
        }
        let mut objects = match &self.backend {
            Backend::Directory(root) => root.list(directory)?,
            Backend::S3(s3) => s3.list(directory)?,
        };
        objects.sort_unstable();
        Ok(objects)
    }

    /// Deletes an object. A missing object is no error.
    pub fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.admit(key)?;
        match &self.backend {
            Backend::Directory(directory) => directory.delete(key),
            Backend::S3(s3) => s3.delete(key),
        }
    }

    /// A small object and its version, or `None` if it is missing.
    pub fn load(&self, key: &str) -> Result<Option<(Vec<u8>, Version)>, StoreError> {
        self.admit(key)?;
        let loaded = match &self.backend {
            Backend::Directory(directory) => directory.load(key)?,
            Backend::S3(s3) => s3.load(key)?,
        };
        let Some((stored, version)) = loaded else {
            return Ok(None);
        };
        let mut content = Vec::new();
        let keys = self.keys(KeyFile::for_decryption)?;
        encryption::decrypt(keys.as_deref(), Box::new(&*stored), self.describe(key))?
            .read_to_end(&mut content)
            .map_err(|error| encryption::classify(error, &self.describe(key)))?;
        Ok(Some((content, version)))
    }

    /// Replaces a small object if it is at the version `expected`, or creates it if that is `None`.
    /// Otherwise, also if the object is gone, it fails with [`StoreError::Conflict`].
    pub fn swap(
        &self,
        key: &str,
        expected: Option<&Version>,
        bytes: &[u8],
    ) -> Result<Version, StoreError> {
        self.admit(key)?;
        let mut stored = Vec::new();
        let keys = self.keys(KeyFile::for_encryption)?;
        encryption::encrypt(keys.as_deref(), &mut stored, |to| to.write_all(bytes))
            .expect("writing to memory cannot fail");
        if stored.len() as u64 >= SMALL_OBJECT_BYTES_MAX {
            let object = self.describe(key);
            let message = format!("{object} must be smaller than {SMALL_OBJECT_BYTES_MAX} bytes");
            return Err(StoreError::Invalid(message));
        }
        let version = match &self.backend {
            Backend::Directory(directory) => directory.swap(key, expected, &stored)?,
            Backend::S3(s3) => s3.swap(key, expected, &stored)?,
        };
        version.ok_or_else(|| StoreError::Conflict {
            object: self.describe(key),
        })
    }

    /// Fails if an S3 store ignores `If-None-Match` or `If-Match`. Until it has succeeded once,
    /// it writes and removes a probe object. A directory needs no check.
    pub fn check_conditional_writes(&self) -> Result<(), StoreError> {
        self.check_cancelled("")?;
        match &self.backend {
            Backend::Directory(_) => Ok(()),
            Backend::S3(s3) => s3.check_conditional_writes(),
        }
    }

    /// The requests and uploads so far.
    pub fn counts(&self) -> Counts {
        self.activity.counts()
    }

    /// Interrupts the calls in flight, and makes later calls fail immediately.
    pub fn cancel(&self) {
        self.activity.cancel();
        if let Backend::S3(s3) = &self.backend {
            s3.disconnect();
        }
    }

    fn keys(
        &self,
        purpose: fn(&KeyFile) -> Result<Arc<Keys>, StoreError>,
    ) -> Result<Option<Arc<Keys>>, StoreError> {
        self.key_file.as_ref().map(purpose).transpose()
    }

    fn admit(&self, key: &str) -> Result<(), StoreError> {
        if !is_key(key) {
            return Err(StoreError::Invalid(format!(
                "{key:?} is not a valid key in {}; use ASCII letters, digits and .-_% in segments \
                 separated by /",
                self.describe("")
            )));
        }
        self.check_cancelled(key)
    }

    fn check_cancelled(&self, key: &str) -> Result<(), StoreError> {
        if self.activity.is_cancelled() {
            let object = self.describe(key);
            return Err(StoreError::Cancelled { object });
        }
        Ok(())
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Store({})", self.location)
    }
}

/// The writer of an upload. It keeps its first failure, which the caller may wrap or ignore.
struct Sink<'a> {
    store: &'a Store,
    key: &'a str,
    upload: Box<dyn Upload + 'a>,
    bytes: u64,
    failure: Option<StoreError>,
}

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.failure.is_none() {
            let admitted = self.store.check_cancelled(self.key);
            self.failure = admitted.and_then(|()| self.upload.append(bytes)).err();
        }
        if let Some(failure) = &self.failure {
            return Err(io::Error::other(failure.to_string()));
        }
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
