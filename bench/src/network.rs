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
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::thread::{LinkNameSpaceType, UnshareFlags};

use self::delay::Relay;
use crate::process::{output_of, retry};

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
    relay: Option<Relay>,
}

impl Network {
    /// Creates the network for nodes 1 to `nodes`, with unlimited links. Packets between the nodes
    /// take `delay` in each direction.
    pub(crate) fn new(nodes: usize, delay: Option<Duration>) -> Result<Self> {
        let current = Namespace::current()?;
        HOME.get_or_init(|| current);
        let mut network = Self {
            hub: Namespace::new()?,
            nodes: (0..nodes)
                .map(|_| Namespace::new())
                .collect::<Result<_>>()?,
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
    fn enter(&self) -> Result<()> {
        self.hub.enter()
    }

    /// Calls `action` in the namespace of node `id`. Processes that it starts stay there.
    pub(crate) fn at_node<T>(&self, id: usize, action: impl FnOnce() -> Result<T>) -> Result<T> {
        self.nodes[id - 1].enter()?;
        let result = action();
        self.enter().and(result)
    }

    /// Limits each node's traffic to its peers to `mbit` Mbit/s in total.
    pub(crate) fn limit(&self, mbit: u32) -> Result<()> {
        let burst = BURST_BYTES_MIN.max(BURST_BYTES_PER_MBIT * mbit);
        let command = format!(
            "tc qdisc replace dev peers root tbf rate {mbit}mbit burst {burst} \
             latency {QUEUE_LATENCY}"
        );
        self.nodes.iter().try_for_each(|node| node.run(&command))?;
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
/// It first waits until the followers have caught up, and get little more than heartbeats.
pub(crate) fn sent_bytes_when_drained(process: u32) -> Result<u64> {
    let sent = || {
        let devices = std::fs::read_to_string(format!("/proc/{process}/net/dev"))?;
        let counters = (devices.lines()).find_map(|line| line.trim_start().strip_prefix("peers:"));
        // Eight receive counters precede the transmitted bytes (proc_net(5)).
        let sent = counters.and_then(|counters| counters.split_whitespace().nth(8));
        anyhow::Ok(sent.context("the node has no link")?.parse::<u64>()?)
    };
    retry(|| {
        let before = sent()?;
        std::thread::sleep(Duration::from_millis(200));
        let after = sent()?;
        ensure!(after - before < 20_000, "the followers do not catch up");
        Ok(after)
    })
}

struct Namespace(File);

impl Namespace {
    /// Creates a network namespace, and moves the calling thread into it.
    fn new() -> Result<Self> {
        // SAFETY: The call is unsafe only with `FILES`, which splits the file descriptor table.
        let created = unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) };
        created.context("cannot create a network namespace; run this command as root")?;
        Self::current()
    }

    fn current() -> Result<Self> {
        Ok(Self(File::open("/proc/thread-self/ns/net")?))
    }

    /// A path through which other processes can open it.
    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    fn enter(&self) -> Result<()> {
        let kind = Some(LinkNameSpaceType::Network);
        let entered = rustix::thread::move_into_link_name_space(self.0.as_fd(), kind);
        entered.context("cannot enter a network namespace")
    }

    /// Enters it and runs an iproute2 command, whose arguments contain no spaces.
    fn run(&self, command: &str) -> Result<()> {
        self.enter()?;
        let mut words = command.split(' ');
        output_of(Command::new(words.next().unwrap_or_default()).args(words)).map(drop)
    }
}
