//! Keeps a node running while it follows a recovery, for which it has to start again. The
//! application only knows its socket, and notices nothing but closed connections.

use std::fs::File;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use ringlite_embedded::{Node, NodeBuilder};
use ringlite_log::set_aside;
use ringlite_node::startup::NodeSettings;
use ringlite_os::lock;

use crate::socket::{self, Bound};
use crate::{Error, Result};

/// Stops the present node. It is `None` once it has been called.
type Stopper = Mutex<Option<Box<dyn Fn() + Send>>>;

/// A started node. Dropping it stops the node.
pub(crate) struct Running {
    stopper: Arc<Stopper>,
    supervisor: Option<JoinHandle<Result<()>>>,
    /// The lock of the application's directory, which is released after the node has stopped.
    _lock: File,
}

impl Running {
    pub(crate) fn start(settings: NodeSettings, socket: Bound, lock: File) -> Result<Self> {
        let address = socket.address.clone();
        let node = match start_node(&settings, socket) {
            Err(_) if set_aside::needs_restart(&settings.data) => restart(&settings, &address)?,
            started => started?,
        };
        let stopper: Arc<Stopper> = Arc::new(Mutex::new(Some(Box::new(node.stopper()))));
        let shared = Arc::clone(&stopper);
        let thread = std::thread::Builder::new().name("ringlite-dqlite".into());
        let supervisor = thread.spawn(move || supervise(node, &settings, &address, &shared))?;
        Ok(Self {
            stopper,
            supervisor: Some(supervisor),
            _lock: lock,
        })
    }

    /// Also returns the error that has stopped the node earlier, if any.
    pub(crate) fn stop(&mut self) -> Result<()> {
        if let Some(stop) = lock(&self.stopper).take() {
            stop();
        }
        let panicked = |_| Err(Error::new("the node's supervising thread has panicked"));
        (self.supervisor.take()).map_or(Ok(()), |thread| thread.join().unwrap_or_else(panicked))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The node has logged its error.
        drop(self.stop());
    }
}

fn start_node(settings: &NodeSettings, socket: Bound) -> Result<Node> {
    let mut settings = settings.clone();
    settings.listener = Some(Arc::new(socket.listen()?));
    Ok(NodeBuilder::from_settings(settings).start()?)
}

/// A node closes its socket when it stops, so the next one needs a new socket.
fn restart(settings: &NodeSettings, address: &str) -> Result<Node> {
    start_node(settings, socket::bind(address)?)
}

fn supervise(
    mut node: Node,
    settings: &NodeSettings,
    address: &str,
    stopper: &Stopper,
) -> Result<()> {
    loop {
        let ended = node.wait();
        if !set_aside::needs_restart(&settings.data) {
            return Ok(ended?);
        }
        let mut stopper = lock(stopper);
        let Some(stopper) = stopper.as_mut() else {
            return Ok(());
        };
        let started = restart(settings, address);
        node =
            started.inspect_err(|error| error!("cannot follow the recovery: {}", error.message))?;
        *stopper = Box::new(node.stopper());
    }
}
