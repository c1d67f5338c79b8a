//! A cluster of node processes on this machine, for demos, tests and benchmarks.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use ringlite_os::lock;
use rustix::net;

use crate::startup::settings::{CONFIG_VARIABLE, SETTINGS, Setting};

/// The command line for the nodes of a [`LocalCluster`].
#[derive(Clone, Debug)]
pub struct Launch {
    /// The binary and its first arguments, up to and including `serve`.
    pub command: Vec<String>,
    /// Further arguments for `serve`, such as `--election-timeout 1s`.
    pub arguments: Vec<String>,
    /// A command prefix for each node, such as `ip netns exec NAME`; empty for none.
    pub wrappers: Vec<Vec<String>>,
    /// The address of each node. If empty, free loopback ports are used.
    pub addresses: Vec<String>,
}

impl Launch {
    /// Runs `program serve`.
    pub fn program(program: impl AsRef<Path>) -> Self {
        Self {
            command: vec![
                program.as_ref().to_string_lossy().into_owned(),
                "serve".to_owned(),
            ],
            arguments: Vec::new(),
            wrappers: Vec::new(),
            addresses: Vec::new(),
        }
    }

    /// Adds arguments for `serve`.
    #[must_use]
    pub fn with_arguments<'a>(mut self, arguments: impl IntoIterator<Item = &'a str>) -> Self {
        self.arguments
            .extend(arguments.into_iter().map(str::to_owned));
        self
    }
}

struct Process {
    address: String,
    child: Option<Child>,
}

/// Nodes 1 to n, each a process with its own data directory. Dropping the cluster kills them.
///
/// ```no_run
/// use ringlite_node::local_cluster::{Launch, LocalCluster};
///
/// let mut cluster = LocalCluster::start("data".as_ref(), 3, Launch::program("ringlite"))?;
/// let client = ringlite::Client::connect(&cluster.addresses(), Default::default())?;
/// cluster.kill(1);
/// cluster.start_node(1)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct LocalCluster {
    directory: PathBuf,
    launch: Launch,
    members: String,
    nodes: Vec<Process>,
}

impl LocalCluster {
    /// Starts `count` nodes with their data under `directory`.
    ///
    /// # Errors
    /// Fails if there are no free ports, or a process cannot be started.
    pub fn start(directory: &Path, count: usize, launch: Launch) -> io::Result<Self> {
        let addresses = if launch.addresses.is_empty() {
            free_addresses(count)?
        } else {
            launch.addresses.clone()
        };
        let members: Vec<String> = (1..)
            .zip(&addresses)
            .map(|(id, address)| format!("{id}={address}"))
            .collect();
        let mut cluster = Self {
            directory: directory.to_owned(),
            launch,
            members: members.join(","),
            nodes: addresses
                .into_iter()
                .map(|address| Process {
                    address,
                    child: None,
                })
                .collect(),
        };
        for id in 1..=count {
            cluster.start_node(id)?;
        }
        Ok(cluster)
    }

    /// Starts or restarts a node.
    ///
    /// # Errors
    /// Fails if its process cannot be started.
    pub fn start_node(&mut self, id: usize) -> io::Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_of(id))?;
        let wrapper = self.launch.wrappers.get(id - 1).cloned();
        let words: Vec<String> = wrapper
            .unwrap_or_default()
            .into_iter()
            .chain(self.launch.command.clone())
            .collect();
        let [program, first @ ..] = words.as_slice() else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let mut command = Command::new(program);
        // The caller's variables are meant for another node, or for its clients.
        command.env_remove(CONFIG_VARIABLE);
        for variable in SETTINGS.iter().map(Setting::variable) {
            command.env_remove(variable);
        }
        let child = command
            .args(first)
            .args(["--stop-with-parent", "--id", &id.to_string()])
            .args(["--cluster", &self.members])
            .arg(self.data_of(id))
            .args(&self.launch.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        self.nodes[id - 1].child = Some(child);
        Ok(())
    }

    /// The data directory of a node.
    pub fn data_of(&self, id: usize) -> PathBuf {
        self.directory.join(format!("node-{id}"))
    }

    /// The path of a node's log output.
    pub fn log_of(&self, id: usize) -> PathBuf {
        self.directory.join(format!("node-{id}.log"))
    }

    /// The last line of a node's log output.
    pub fn last_words_of(&self, id: usize) -> String {
        let log = std::fs::read_to_string(self.log_of(id)).unwrap_or_default();
        log.lines().last().unwrap_or("(none)").to_owned()
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, id: usize) {
        if let Some(mut child) = self.nodes[id - 1].child.take() {
            // It may already have exited, which `dead_node` reports.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Kills all nodes at the same time.
    pub fn kill_all(&mut self) {
        for node in &mut self.nodes {
            if let Some(child) = &mut node.child {
                let _ = child.kill();
            }
        }
        for id in 1..=self.nodes.len() {
            self.kill(id);
        }
    }

    /// The process id of a running node.
    pub fn process_of(&self, id: usize) -> Option<u32> {
        self.nodes[id - 1].child.as_ref().map(Child::id)
    }

    /// The nodes' addresses, in id order.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    /// The id of the node at `address`.
    pub fn id_at(&self, address: &str) -> Option<usize> {
        let at = self.nodes.iter().position(|node| node.address == address);
        at.map(|position| position + 1)
    }

    /// The id of a node that has exited without being killed, if any.
    pub fn dead_node(&mut self) -> Option<usize> {
        let has_died = |node: &mut Process| {
            let child = node.child.as_mut();
            child.is_some_and(|child| !matches!(child.try_wait(), Ok(None)))
        };
        self.nodes
            .iter_mut()
            .position(has_died)
            .map(|position| position + 1)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// Ports below the ephemeral range. An outgoing connection could otherwise take a node's port while
/// the node is down, and prevent its restart.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

/// A process reserves this many ports at a time.
const BLOCK_PORTS: u16 = 50;

/// The ports that this process hands out.
struct Ports {
    last: u16,
    /// The reserved blocks by number. Binding an abstract socket is the reservation: it is
    /// exclusive in the network namespace, and the kernel releases it when the process ends.
    blocks: BTreeMap<u16, UnixDatagram>,
}

impl Ports {
    /// The next port, if it is unused and no other process has reserved it.
    fn try_next(&mut self) -> Option<u16> {
        self.last = match self.last + 1 {
            port if PORTS.contains(&port) => port,
            _ => PORTS.start,
        };
        let block = self.last / BLOCK_PORTS;
        if let Entry::Vacant(vacant) = self.blocks.entry(block) {
            let name = SocketAddr::from_abstract_name(format!("ringlite-ports-{block}")).ok()?;
            vacant.insert(UnixDatagram::bind_addr(&name).ok()?);
        }
        probe(self.last).is_ok().then_some(self.last)
    }
}

/// Fails if a socket listens on `port`. The probe itself does not listen: a child that another
/// thread forks keeps a copy of it until `exec`, and that copy must not occupy the port.
fn probe(port: u16) -> rustix::io::Result<()> {
    let (family, kind) = (net::AddressFamily::INET, net::SocketType::STREAM);
    let socket = net::socket_with(family, kind, net::SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
}

/// Distinct unused loopback addresses. No other process that calls this function gets the same
/// ones while this process lives, so a node can restart at its address.
///
/// # Errors
/// If there are not enough free ports.
pub fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    static RESERVED: Mutex<Option<Ports>> = Mutex::new(None);
    let mut reserved = lock(&RESERVED);
    let ports = reserved.get_or_insert_with(|| {
        // Consecutive processes start far apart, so that they do not meet each other's leftovers.
        let offset = std::process::id().wrapping_mul(997) % u32::from(PORTS.end - PORTS.start);
        Ports {
            last: PORTS.start + offset as u16,
            blocks: BTreeMap::new(),
        }
    });
    let free = PORTS.filter_map(|_| ports.try_next()).take(count);
    let addresses: Vec<_> = free.map(|port| format!("127.0.0.1:{port}")).collect();
    if addresses.len() == count {
        Ok(addresses)
    } else {
        Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            "there are no free ports",
        ))
    }
}
