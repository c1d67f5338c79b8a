//! The temporary databases that stand in for SQLite's in-memory ones. They share one node, which
//! runs in a temporary directory for as long as any of them exists.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use ringlite_embedded::{Database, Node};
use sqlx_core::Error;
use tempfile::TempDir;

use crate::error::database_error;

const DIRECTORY_PREFIX: &str = "ringlite-sqlx-";
/// It is created only after its parent has been locked.
const DATA: &str = "in-memory-databases";

struct Registry {
    node: Weak<TemporaryNode>,
    named: BTreeMap<String, Weak<TemporaryDatabase>>,
    created: u64,
}

static REGISTRY: Mutex<Registry> = Mutex::new(Registry {
    node: Weak::new(),
    named: BTreeMap::new(),
    created: 0,
});

/// The fields are dropped in this order.
struct TemporaryNode {
    node: Node,
    _directory: TempDir,
    _lock: File,
}

impl TemporaryNode {
    fn start() -> Result<Self, Error> {
        remove_abandoned_directories();
        let mut builder = tempfile::Builder::new();
        builder
            .prefix(DIRECTORY_PREFIX)
            .permissions(Permissions::from_mode(0o700));
        let directory = builder.tempdir()?;
        let lock = File::open(directory.path())?;
        lock.lock()?;
        let node = Node::builder(directory.path().join(DATA)).save_power(true);
        Ok(Self {
            node: node.start().map_err(Error::config)?,
            _directory: directory,
            _lock: lock,
        })
    }
}

/// A process leaves its directory behind if it is killed, or has its pool in a `static`.
fn remove_abandoned_directories() {
    for entry in std::env::temp_dir()
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
    {
        let path = entry.path();
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with(DIRECTORY_PREFIX)
            && path.join(DATA).exists()
            && File::open(&path).is_ok_and(|directory| directory.try_lock().is_ok())
        {
            drop(std::fs::remove_dir_all(path));
        }
    }
}

/// A database that is dropped with its last user.
pub(crate) struct TemporaryDatabase {
    pub(crate) database: Database,
    host: Arc<TemporaryNode>,
}

impl TemporaryDatabase {
    /// Creates one, unless one with this name is in use. This blocks.
    pub(crate) fn open(name: Option<String>) -> Result<Arc<Self>, Error> {
        let mut registry = REGISTRY.lock().unwrap_or_else(PoisonError::into_inner);
        registry.named.retain(|_, it| it.strong_count() > 0);
        if let Some(found) = name
            .as_ref()
            .and_then(|it| registry.named.get(it)?.upgrade())
        {
            return Ok(found);
        }
        let host = match registry.node.upgrade() {
            Some(running) => running,
            None => Arc::new(TemporaryNode::start()?),
        };
        registry.node = Arc::downgrade(&host);
        registry.created += 1;
        let database = host.node.database(&format!("memory-{}", registry.created));
        let database = database.map_err(database_error)?;
        let new = Arc::new(Self { database, host });
        registry
            .named
            .extend(name.map(|name| (name, Arc::downgrade(&new))));
        Ok(new)
    }
}

impl Drop for TemporaryDatabase {
    fn drop(&mut self) {
        // If this fails, it is removed with the directory.
        drop(self.host.node.drop_database(self.database.name()));
    }
}
