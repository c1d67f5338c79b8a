//! Why a backup or a restore has failed.

use std::ops::Range;
use std::{fmt, io};

use ringlite_object_store::StoreError;
use ringlite_vfs::VfsError;

use crate::moment::{At, Moment};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Reading an object has failed, because of the store or of that object alone.
    #[error(transparent)]
    Unreadable(Damage),
    #[error("cannot write a local file: {0}")]
    Local(#[from] io::Error),
    #[error("cannot read a database: {0}")]
    Database(#[from] VfsError),
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The backup does not have what was asked for.
    #[error("{0}")]
    NotRestorable(String),
    /// Writing would mix two histories.
    #[error("{0}")]
    Conflict(String),
    /// The node has no confirmed state at the moment, or is stopping.
    #[error("the node cannot provide the committed state")]
    Unavailable,
}

/// An object of the backup is missing or corrupt.
#[derive(Debug)]
pub struct Damage {
    pub object: String,
    pub problem: String,
    /// The database, and its last restorable moment before the object.
    pub last_good: Option<(String, At)>,
    /// From the last state known to be intact, to the first one that needs the object. A state's
    /// moment may not be restorable, so `Chain::with_last_good` turns this into `last_good`.
    pub(crate) intact: Option<Box<Range<Moment>>>,
}

impl Damage {
    pub(crate) fn new(object: String, problem: impl fmt::Display) -> Self {
        Self {
            object,
            problem: problem.to_string(),
            last_good: None,
            intact: None,
        }
    }
}

impl std::error::Error for Damage {}

impl fmt::Display for Damage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.object, self.problem)?;
        match &self.last_good {
            Some((database, moment)) => {
                write!(out, "; the last good moment of {database} is {moment}")
            }
            None if self.intact.is_some() => Ok(()),
            None => write!(out, "; there is no good moment before it"),
        }
    }
}
