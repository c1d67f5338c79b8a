//! A private network with one namespace per node and links of limited speed, or with a delay.
//!
//! The namespaces have no names. Only file descriptors and processes keep them alive, so the
//! kernel removes them with all their devices however the benchmark ends.
//!
//! Each node has two devices: `peers` leads to the other nodes, and `clients` leads directly to the
//! load generator in the hub namespace. Requests are therefore never limited, delayed or counted,
//! whichever node leads.

mod delay;

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, UnshareFlags};

use self::delay::Relay;
use crate::error::MeasureError;

const HUB_ADDRESS: &str = "10.77.0.254";
/// The token bucket holds about 250 µs of traffic, and at least two full Ethernet frames.
const BURST_BYTES_PER_MBIT: u32 = 31;
const BURST_BYTES_MIN: u32 = 3_100;
/// Packets that would wait longer are dropped.
const QUEUE_LATENCY: &str = "100ms";

/// The namespace in which this program has started.
static HOME: OnceLock<Namespace> = OnceLock::new();

/// The namespaces of one cluster. Its methods move the calling thread into the hub, and dropping it
/// moves the thread back.
pub(crate) struct Network {
    hub: Namespace,
    nodes: Vec<Namespace>,
    /// The current limit, or 0.
    mbit: u32,
    relay: Option<Relay>,
}

impl Network {
    /// Creates the network for nodes 1 to `nodes`, with unlimited links. Packets between the nodes
    /// take `delay` in each direction.
    pub(crate) fn new(nodes: usize, delay: Option<Duration>) -> Result<Self, MeasureError> {
        let current = Namespace::current()?;
        HOME.get_or_init(|| current);
        let mut network = Self {
            hub: Namespace::new()?,
            nodes: (0..nodes)
                .map(|_| Namespace::new())
                .collect::<Result<_, _>>()?,
            mbit: 0,
            relay: None,
        };
        let (hub, mut tunnels) = (&network.hub, Vec::new());
        hub.run("ip link add name switch up type bridge")?;
        for (id, node) in (1..).zip(&network.nodes) {
            let (address, path) = (Self::address(id), node.path());
            let connect = |device: &str| {
                hub.run(&format!(
                    "ip link add name {device}{id} up type veth peer name {device} netns {path}"
                ))
            };
            if delay.is_some() {
                tunnels.push(network.at_node(id, || delay::create_device("peers"))?);
                node.run(&format!("ip link set dev peers mtu {}", delay::MTU))?;
            } else {
                connect("peers")?;
                hub.run(&format!("ip link set dev peers{id} master switch"))?;
            }
            connect("clients")?;
            for device in ["peers", "clients", "lo"] {
                node.run(&format!("ip link set dev {device} up"))?;
            }
            node.run(&format!("ip address add {address}/24 dev peers"))?;
            node.run(&format!(
                "ip address add {address} peer {HUB_ADDRESS} dev clients"
            ))?;
            hub.run(&format!(
                "ip address add {HUB_ADDRESS} peer {address} dev clients{id}"
            ))?;
        }
        network.relay = delay.map(|delay| Relay::start(tunnels, delay));
        Ok(network)
    }

    /// The IP address of node `id`.
    pub(crate) fn address(id: usize) -> String {
        format!("10.77.0.{id}")
    }

    /// Makes the calling thread's new connections reach this network's nodes.
    pub(crate) fn enter(&self) -> Result<(), MeasureError> {
        self.hub.enter()
    }

    /// Calls `action` in the namespace of node `id`. Processes that it starts stay there.
    pub(crate) fn at_node<T>(
        &self,
        id: usize,
        action: impl FnOnce() -> Result<T, MeasureError>,
    ) -> Result<T, MeasureError> {
        self.nodes[id - 1].enter()?;
        let result = action();
        self.enter().and(result)
    }

    /// Limits each node's traffic to its peers to `mbit` Mbit/s in total. 0 removes the limit.
    pub(crate) fn limit(&mut self, mbit: u32) -> Result<(), MeasureError> {
        if mbit != self.mbit {
            let burst = BURST_BYTES_MIN.max(BURST_BYTES_PER_MBIT * mbit);
            let command = match mbit {
                0 => "tc qdisc delete dev peers root".to_owned(),
                _ => format!(
                    "tc qdisc replace dev peers root tbf rate {mbit}mbit burst {burst} \
                     latency {QUEUE_LATENCY}"
                ),
            };
            self.nodes.iter().try_for_each(|node| node.run(&command))?;
            self.mbit = mbit;
        }
        self.enter()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Some(Err(error)) = HOME.get().map(Namespace::enter) {
            eprintln!("{error}");
        }
    }
}

/// The bytes that the node with this process id has sent to its peers, including packet headers.
pub(crate) fn sent_bytes(process: u32) -> io::Result<u64> {
    let devices = std::fs::read_to_string(format!("/proc/{process}/net/dev"))?;
    let mut lines = devices.lines();
    let counters = lines.find_map(|line| line.trim_start().strip_prefix("peers:"));
    // Eight receive counters precede the transmitted bytes (proc_net(5)).
    let sent = counters.and_then(|counters| counters.split_whitespace().nth(8)?.parse().ok());
    sent.ok_or_else(|| io::Error::other(format!("/proc/{process}/net/dev lacks the link")))
}

struct Namespace(File);

impl Namespace {
    /// Creates a network namespace, and moves the calling thread into it.
    fn new() -> Result<Self, MeasureError> {
        // SAFETY: The call is unsafe only with `FILES`, which splits the file descriptor table.
        let created = unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) };
        created.map_err(|error| {
            MeasureError::Network(format!(
                "creating a network namespace failed: {error}; run this command as root"
            ))
        })?;
        Self::current()
    }

    fn current() -> Result<Self, MeasureError> {
        let file = File::open("/proc/thread-self/ns/net");
        file.map(Self).map_err(|error| {
            MeasureError::Network(format!("opening a network namespace failed: {error}"))
        })
    }

    /// A path through which other processes can open it.
    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    fn enter(&self) -> Result<(), MeasureError> {
        let kind = Some(LinkNameSpaceType::Network);
        rustix::thread::move_into_link_name_space(self.0.as_fd(), kind).map_err(|error| {
            MeasureError::Network(format!("entering a network namespace failed: {error}"))
        })
    }

    /// Enters it and runs an iproute2 command, whose arguments contain no spaces.
    fn run(&self, command: &str) -> Result<(), MeasureError> {
        self.enter()?;
        let mut words = command.split(' ');
        let program = words.next().unwrap_or_default();
        let problem = match Command::new(program).args(words).output() {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => {
                let message = String::from_utf8_lossy(&output.stderr);
                format!("`{command}` failed: {}", message.trim())
            }
            Err(error) => format!("running `{program}` failed: {error}; install iproute2"),
        };
        Err(MeasureError::Network(problem))
    }
}
