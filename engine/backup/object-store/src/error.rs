//! The errors of a store.

use std::io;

/// A failed call. `object` is a URL or a path. No message contains a secret.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum StoreError {
    /// The object does not exist.
    #[error("{object} does not exist")]
    NotFound { object: String },
    /// The key of a new object is taken.
    #[error("{object} already exists")]
    Exists { object: String },
    /// The object is not at the expected version.
    #[error("{object} was created, changed or deleted by another writer")]
    Conflict { object: String },
    /// The object cannot be decrypted, because it is corrupt or truncated.
    #[error("{object} is corrupt and cannot be decrypted: {cause}")]
    Corrupt { object: String, cause: String },
    /// The object is encrypted, and the store has no key.
    #[error(
        "{object} is encrypted; pass its key file with `--backup-key FILE` on a node, or \
         `--key FILE` on `ringlite archive`"
    )]
    KeyRequired { object: String },
    /// The object is encrypted with a key that is not in the key file.
    #[error(
        "no key in {key_file} decrypts {object}; add the key that encrypted it to the file of \
         `--backup-key` on a node, or of `--key` on `ringlite archive`"
    )]
    WrongKey { object: String, key_file: String },
    /// The object is not encrypted, and the store has a key.
    #[error(
        "{object} is not encrypted, but a key was given; omit `--backup-key` on a node or `--key` \
         on `ringlite archive`, or use a new location for encrypted backups"
    )]
    NotEncrypted { object: String },
    /// The bucket does not exist.
    #[error(
        "the bucket {bucket} does not exist at {endpoint}; create it, or correct the bucket name \
         or the endpoint"
    )]
    NoBucket { bucket: String, endpoint: String },
    /// The S3 store does not enforce conditional writes.
    #[error(
        "{location} does not enforce {header} on uploads, which prevents two nodes from \
         overwriting each other's backups; upgrade the object store, or use another store or a \
         directory"
    )]
    NoConditionalWrites {
        location: String,
        header: &'static str,
    },
    /// The location, the credentials, the key file or an object's key is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A request or a file operation failed. A write may have taken effect nevertheless.
    #[error("cannot {action} {object}: {cause}")]
    Failed {
        action: &'static str,
        object: String,
        cause: String,
    },
    /// [`Store::cancel`](crate::Store::cancel) was called. A write may have taken effect.
    #[error("access to {object} was cancelled")]
    Cancelled { object: String },
    /// The function that supplies an object's content failed.
    #[error(transparent)]
    Source(io::Error),
}
