//! The nodes that URLs have started in this process. URLs with the same directory share one.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};

use ringlite_embedded::Node;
use sqlx_core::Error;

struct Entry {
    directory: PathBuf,
    settings: Vec<(String, String)>,
    node: Weak<SharedNode>,
}

/// An entry stays until its node has stopped, and has released the directory.
static NODES: Mutex<Vec<Entry>> = Mutex::new(Vec::new());
static STOPPED: Condvar = Condvar::new();

/// A node that stops with its last user.
pub(crate) struct SharedNode {
    pub(crate) node: Node,
    /// Dropped after the node.
    _registration: Registration,
}

struct Registration(PathBuf);

impl Drop for Registration {
    fn drop(&mut self) {
        let mut nodes = NODES.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.retain(|entry| entry.directory != self.0);
        STOPPED.notify_all();
    }
}

/// The running node of a directory, or a new one. This blocks.
pub(crate) fn start(path: &Path, settings: &[(String, String)]) -> Result<Arc<SharedNode>, Error> {
    let mut nodes = NODES.lock().unwrap_or_else(PoisonError::into_inner);
    // The directory may not exist before its node has started.
    let resolve = || path.canonicalize().or_else(|_| std::path::absolute(path));
    let directory = resolve()?;
    while let Some(entry) = nodes.iter().find(|entry| entry.directory == directory) {
        if entry.node.strong_count() > 0 && !settings.is_empty() && entry.settings != settings {
            let directory = directory.display();
            let what = format!(
                "the node of {directory} is already running with other settings: use the same \
                 ones, or none"
            );
            return Err(Error::Configuration(what.into()));
        }
        if let Some(running) = entry.node.upgrade() {
            return Ok(running);
        }
        nodes = STOPPED.wait(nodes).unwrap_or_else(PoisonError::into_inner);
    }
    let mut builder = Node::builder(path);
    for (name, value) in settings {
        builder = builder.set(name, value).map_err(Error::config)?;
    }
    let (node, directory) = (builder.start().map_err(Error::config)?, resolve()?);
    let node = Arc::new(SharedNode {
        node,
        _registration: Registration(directory.clone()),
    });
    nodes.push(Entry {
        directory,
        settings: settings.to_vec(),
        node: Arc::downgrade(&node),
    });
    Ok(node)
}
