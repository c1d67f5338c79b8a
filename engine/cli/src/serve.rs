//! `ringlite serve`: a node in the foreground.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use clap::builder::BoolishValueParser;
use ringlite_api::{Node, NodeBuilder};
use ringlite_node::startup::NodeError;
use ringlite_node::tls::TlsFiles;
use ringlite_replica::SHARDS_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::{LOCAL_ADDRESS, user};

/// The default data directory.
const DEFAULT_DATA: &str = "ringlite-data";
/// Polling for longer would waste a core.
const SPIN_MAX: Duration = Duration::from_millis(10);

/// Run a node: standalone, or in a cluster that it bootstraps, joins or discovers
///
/// Write sizes like 64MiB or 512KiB, and times like 30s or 250ms.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// The data directory; created if missing [default: ringlite-data]
    #[arg(value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address to listen on for clients and other nodes [default: this node's address in --cluster]
    ///
    /// Without DIR and --cluster, the default is 127.0.0.1:9001, which only this machine can reach.
    /// If the option is repeated, the last value is used.
    #[arg(long, value_name = "HOST:PORT", overrides_with = "listen")]
    listen: Option<String>,
    /// Additional address to listen on for HTTP only; the --listen port also serves HTTP
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// Host names by which HTTP clients may address the node, in addition to its own
    ///
    /// To prevent DNS rebinding, a cluster without users rejects other public host names.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    http_allow_host: Vec<String>,
    /// Web origins that may send cross-origin requests (CORS): https://app.example.com, or *
    #[allow(rustdoc::bare_urls, reason = "this is help text")]
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',')]
    http_allow_origin: Vec<String>,
    /// Address at which clients and other nodes reach this node [default: the listen address]
    ///
    /// Required with a wildcard address such as --listen 0.0.0.0:PORT, unless --cluster lists the
    /// node.
    #[arg(long, value_name = "HOST:PORT")]
    #[arg(alias = "address")]
    advertise_address: Option<String>,

    /// Join a running cluster through any of these members
    ///
    /// A new node with the address of an offline member replaces that member. A node that is
    /// already a member uses these addresses only to find its own cluster.
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with = "cluster"
    )]
    #[arg(help_heading = CLUSTER)]
    join: Vec<String>,
    /// Bootstrap a cluster from a fixed list of nodes: 1=HOST:PORT,2=HOST:PORT,...
    ///
    /// The list includes this node. All listed nodes must be running for the first start. Without
    /// --cluster, --join or --discover, a new node forms a single-node cluster that others can
    /// join.
    #[arg(long, value_name = "MEMBERS", value_delimiter = ',', help_heading = CLUSTER)]
    cluster: Vec<Member>,
    /// Discover the other nodes through DNS: dns:NAME:PORT or dns-srv:NAME
    ///
    /// Start all nodes with the same value, in any order. A new node joins the cluster that it
    /// finds. If there is none, the nodes bootstrap one when the name resolves to at least --expect
    /// nodes and all of them respond and agree.
    #[arg(long, value_name = "SOURCE", help_heading = CLUSTER, requires = "expect")]
    #[arg(conflicts_with_all = ["join", "cluster", "id"])]
    discover: Option<String>,
    /// With --discover: number of nodes that bootstrap the cluster; the same on all nodes
    #[arg(long, value_name = "N", help_heading = CLUSTER, requires = "discover")]
    expect: Option<usize>,
    /// The node's id, 1 or higher [default: 1, or assigned by the leader when joining]
    ///
    /// Ids must be unique, and must never be reused for another node.
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    id: Option<u64>,
    /// The node's failure domain, such as a rack or zone; voters are spread across domains
    ///
    /// Give the same number to nodes that can fail together. [default: the stored value, or 0]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    failure_domain: Option<u64>,
    /// Tie-breaker for choosing voters: nodes with a lower weight are preferred
    ///
    /// [default: the stored value, or 0]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    weight: Option<u64>,

    /// Highest format level to use, so that a downgrade remains possible
    ///
    /// While any member has this option, the cluster does not rise above the level. The level never
    /// decreases: the node does not start if the cluster has already passed it. [default: the
    /// newest level that this version supports]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    format_level_max: Option<u16>,

    /// Target number of voters [default: 3, or the number at bootstrap if that is higher]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(help_heading = STORED)]
    voters: Option<u16>,
    /// Target number of standbys, which store all data and can replace voters [default: 3]
    #[arg(long, value_name = "N", help_heading = STORED)]
    standbys: Option<u16>,
    /// How long a voter may be unreachable before a standby replaces it [default: 60s]
    #[arg(long, value_name = "TIME", help_heading = STORED)]
    voter_gone_after: Option<humantime::Duration>,
    /// Spread shard leaders across the voters; by default one node leads all shards
    ///
    /// The shell and the Rust client connect to the leader of a database's shard. Other clients are
    /// proxied by the leader of the first shard. Turn it off with --spread=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", help_heading = STORED)]
    spread: Option<bool>,
    /// Whether sessions enforce foreign keys by default [default: on]
    ///
    /// A session can override this with PRAGMA foreign_keys. `off` requires format level 4.
    #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true, help_heading = STORED)]
    foreign_keys: Option<bool>,

    /// Interval between the leader's heartbeats
    ///
    /// A multiple of 10ms. Use the same value on all nodes.
    #[arg(long, value_name = "TIME", default_value = "50ms", help_heading = ELECTIONS)]
    heartbeat: humantime::Duration,
    /// Time without a heartbeat after which followers start an election
    ///
    /// The actual timeout is random, between this value and twice this value. A multiple of 10ms.
    /// Use the same value on all nodes.
    #[arg(long, value_name = "TIME", default_value = "250ms", help_heading = ELECTIONS)]
    election_timeout: humantime::Duration,
    /// Serve linearizable reads under a leader lease, without a round of heartbeats
    ///
    /// A lease lasts 4/5 of (--election-timeout - 10ms) from a heartbeat that a quorum
    /// acknowledged: 190 ms by default. Clocks must drift by less than 5 % and keep running while a
    /// node is paused, so do not use leases in virtual machines that are paused, saved or migrated.
    /// Failover after a crash takes a full --election-timeout. Use the same setting on all nodes:
    /// nodes that differ reject each other's connections.
    #[arg(long, help_heading = ELECTIONS)]
    lease: bool,

    /// Maximum size of the pages that one transaction writes
    ///
    /// Also applies to VACUUM and CREATE INDEX.
    #[arg(long, value_name = "SIZE", default_value = "1TiB", help_heading = LIMITS)]
    transaction_size: ByteSize,
    /// Size of each shard's page cache, which its connections share; 0 disables it
    ///
    /// Each connection also has a private cache of up to 2 MiB.
    #[arg(long, value_name = "SIZE", default_value = "16MiB", help_heading = LIMITS)]
    page_cache: ByteSize,
    /// Maximum run time of a statement; 0 for no limit
    ///
    /// A write may run longer while it makes progress.
    #[arg(long, value_name = "TIME", default_value = "30s", help_heading = LIMITS)]
    #[arg(alias = "statement-time")]
    statement_timeout: humantime::Duration,
    /// Log statements that run longer than this; 0 disables the slow query log
    #[arg(long, value_name = "TIME", default_value = "1s", help_heading = LIMITS)]
    slow_statement: humantime::Duration,
    /// Maximum time that a write waits for the database's write lock
    #[arg(long, value_name = "TIME", default_value = "5s", help_heading = LIMITS)]
    #[arg(alias = "write-wait")]
    busy_timeout: humantime::Duration,
    /// Roll back a write transaction that is idle for this long while other writers wait
    #[arg(long, value_name = "TIME", default_value = "10s", help_heading = LIMITS)]
    #[arg(alias = "idle-time")]
    idle_transaction_timeout: humantime::Duration,
    /// Maximum time that a read transaction may block a checkpoint
    ///
    /// Applies once the WAL has reached --wal-size; at four times that size, such reads are aborted
    /// sooner. Also the maximum time that a client may take to receive each MiB of a response or
    /// backup.
    #[arg(long, value_name = "TIME", default_value = "30s", help_heading = LIMITS)]
    #[arg(alias = "read-time")]
    read_timeout: humantime::Duration,

    /// Memory for each database's write-ahead log (WAL)
    ///
    /// The WAL is checkpointed and restarted when its pages take this much memory. A larger value
    /// means fewer checkpoints and disk writes, but a longer crash recovery.
    #[arg(long, value_name = "SIZE", default_value = "32MiB", help_heading = STORAGE)]
    #[arg(value_parser = size_from(ByteSize::kib(16), ByteSize::gib(64)))]
    wal_size: ByteSize,
    /// Amount of the Raft log that compaction retains for lagging members
    ///
    /// A member that is further behind receives a snapshot of the shard's databases.
    #[arg(long, value_name = "SIZE", default_value = "256MiB", help_heading = STORAGE)]
    log_window: ByteSize,
    /// Maximum bytes per second for sending a snapshot to a member
    #[arg(long, value_name = "SIZE", default_value = "64MiB", help_heading = STORAGE)]
    #[arg(value_parser = size_from(ByteSize::mib(1), ByteSize::tib(1)))]
    snapshot_rate: ByteSize,

    /// Number of shards; the same on all nodes, and fixed at bootstrap
    ///
    /// Each shard has its own core, Raft group, log and databases. A database's name, up to the
    /// first dot, determines its shard. [default: that of the data directory or cluster, or 1]
    #[arg(long, value_name = "N", help_heading = CORES)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(SHARDS_MAX)))]
    shards: Option<u32>,
    /// CPU cores to pin the shards to, assigned round-robin: 2,3,... [default: all]
    ///
    /// By default the first shard uses the core that handles the disk's interrupts. Several nodes
    /// on one machine start with different cores.
    #[arg(long, value_name = "CORES", value_delimiter = ',', help_heading = CORES)]
    cores: Vec<usize>,
    /// Allow idle CPU cores to sleep while the node is under load
    ///
    /// By default the node keeps them awake until 10 to 60 ms after the last request, if it can
    /// write to /dev/cpu_dma_latency. That about halves commit latency in a virtual machine, but
    /// costs power and host CPU time.
    #[arg(long, help_heading = CORES)]
    save_power: bool,
    /// How long threads busy-poll for work before they sleep, up to 10ms
    ///
    /// They do not poll while file IO is in flight.
    ///
    /// [default: 0 if cores are kept awake, otherwise 50us. Waiting for a read's confirmation also
    /// uses 50us if the kernel has no driver to keep cores awake]
    #[arg(long, value_name = "TIME", value_parser = spin_time, help_heading = CORES)]
    spin: Option<Duration>,

    /// Also accept and open plaintext connections, to enable TLS in a running cluster
    #[arg(long, help_heading = PROTECTION)]
    tls_allow_plain: bool,
    /// Require clients to present a certificate signed by the CA in --tls-ca (mutual TLS)
    #[arg(long, help_heading = PROTECTION)]
    #[arg(alias = "tls-ask-clients")]
    tls_require_client_cert: bool,

    /// Directory in which VACUUM INTO 'FILE' may create files
    ///
    /// The files are written on the leader. Without this option, VACUUM INTO is rejected.
    #[arg(long, value_name = "DIR", help_heading = SQLITE)]
    vacuum_into: Option<PathBuf>,
    /// Load a SQLite extension into every session; may be repeated
    ///
    /// All nodes must load the same extensions in the same order.
    #[arg(long, value_name = "PATH[:ENTRYPOINT]", help_heading = SQLITE)]
    extension: Vec<String>,

    /// Stop when the parent process exits
    #[arg(long, hide = true)]
    stop_with_parent: bool,
}

/// Headings in the help text.
const CLUSTER: &str = "Cluster";
const STORED: &str =
    "Cluster-wide settings (stored; the last node started with the option sets it)";
const ELECTIONS: &str = "Elections";
const LIMITS: &str = "Limits and timeouts";
const STORAGE: &str = "Memory, log and snapshots";
const CORES: &str = "Cores and shards";
const SQLITE: &str = "SQLite";
const PROTECTION: &str = "TLS policy";

/// A parser for sizes within these bounds.
fn size_from(
    min: ByteSize,
    max: ByteSize,
) -> impl Fn(&str) -> Result<ByteSize, String> + Clone + Send + Sync + 'static {
    move |text| {
        let size = text.parse()?;
        match (min..=max).contains(&size) {
            true => Ok(size),
            false => Err(format!("it is from {min} to {max}")),
        }
    }
}

fn spin_time(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    match time <= SPIN_MAX {
        true => Ok(time),
        false => Err(format!(
            "it is at most {}",
            humantime::format_duration(SPIN_MAX)
        )),
    }
}

/// The parts of `PATH` or `PATH:ENTRYPOINT`. What follows the last colon is an entry point if it
/// could be the name of a C function.
fn split_extension(text: &str) -> (&str, Option<&str>) {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    match text.rsplit_once(':').filter(|(_, name)| is_name(name)) {
        Some((path, name)) => (path, Some(name)),
        None => (text, None),
    }
}

/// `ID=HOST:PORT`.
#[derive(Clone, Debug)]
struct Member {
    id: u64,
    address: String,
}

impl FromStr for Member {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, address) = text
            .split_once('=')
            .ok_or("a member is ID=HOST:PORT, such as 1=127.0.0.1:9001")?;
        let id = id
            .trim()
            .parse()
            .map_err(|_| format!("{id:?} is no id: it is a number from 1"))?;
        Ok(Self {
            id,
            address: address.trim().to_owned(),
        })
    }
}

impl ServeArgs {
    fn into_builder(self, data: &Path, listen: String, tls: Option<TlsFiles>) -> NodeBuilder {
        let mut builder = Node::builder(data)
            .listen(listen)
            .cluster(
                self.cluster
                    .into_iter()
                    .map(|member| (member.id, member.address)),
            )
            .join(self.join)
            .timeouts(self.heartbeat.into(), self.election_timeout.into())
            .lease(self.lease)
            .cores(self.cores)
            .save_power(self.save_power)
            .transaction_bytes(self.transaction_size.as_u64())
            .page_cache_bytes(self.page_cache.as_u64())
            .wal_bytes(self.wal_size.as_u64())
            .log_window_bytes(self.log_window.as_u64())
            .snapshot_rate(self.snapshot_rate.as_u64())
            .statement_timeout(self.statement_timeout.into())
            .slow_statement_time(self.slow_statement.into())
            .read_timeout(self.read_timeout.into())
            .busy_timeout(self.busy_timeout.into())
            .idle_transaction_timeout(self.idle_transaction_timeout.into())
            .tls_allow_plain(self.tls_allow_plain)
            .tls_require_client_cert(self.tls_require_client_cert);
        let discovery = self.expect.zip(self.discover);
        builder = set(builder, discovery, |it, (expect, source)| {
            it.discover(expect, source)
        });
        builder = set(builder, tls, NodeBuilder::tls);
        builder = set(builder, self.http, NodeBuilder::http);
        builder = set(builder, self.spin, NodeBuilder::spin);
        builder = set(builder, self.id, NodeBuilder::id);
        builder = set(
            builder,
            self.advertise_address,
            NodeBuilder::advertise_address,
        );
        builder = set(builder, self.voters.map(Into::into), NodeBuilder::voters);
        builder = set(
            builder,
            self.standbys.map(Into::into),
            NodeBuilder::standbys,
        );
        let gone_after = self.voter_gone_after.map(Into::into);
        builder = set(builder, gone_after, NodeBuilder::voter_gone_after);
        builder = set(builder, self.spread, NodeBuilder::spread);
        builder = set(builder, self.foreign_keys, NodeBuilder::foreign_keys);
        builder = set(builder, self.failure_domain, NodeBuilder::failure_domain);
        builder = set(builder, self.weight, NodeBuilder::weight);
        builder = set(
            builder,
            self.format_level_max,
            NodeBuilder::format_level_max,
        );
        builder = set(builder, self.shards, NodeBuilder::shards);
        builder = set(builder, self.vacuum_into, NodeBuilder::vacuum_into);
        builder = set(builder, self.http_allow_host, NodeBuilder::http_allow_host);
        builder = set(
            builder,
            self.http_allow_origin,
            NodeBuilder::http_allow_origin,
        );
        for text in &self.extension {
            let (path, entry_point) = split_extension(text);
            builder = builder.extension(path, entry_point);
        }
        builder
    }
}

/// Calls `setter` with each value of an option that is optional or repeatable.
fn set<T>(
    builder: NodeBuilder,
    values: impl IntoIterator<Item = T>,
    setter: impl FnMut(NodeBuilder, T) -> NodeBuilder,
) -> NodeBuilder {
    values.into_iter().fold(builder, setter)
}

/// Runs a node until it receives a stop signal or fails.
pub(crate) fn run(args: ServeArgs, tls: Option<TlsFiles>) -> Result<(), NodeError> {
    let id = args.id.unwrap_or(1);
    let in_cluster = args
        .cluster
        .iter()
        .find(|member| member.id == id)
        .map(|member| member.address.clone());
    let alone = args.data.is_none().then(|| LOCAL_ADDRESS.to_owned());
    let Some(listen) = args.listen.clone().or(in_cluster).or(alone) else {
        return Err(NodeError::Settings {
            what: "say where to listen: --listen HOST:PORT, such as --listen 127.0.0.1:9001".into(),
        });
    };
    let data = args.data.clone().unwrap_or_else(|| DEFAULT_DATA.into());
    if args.stop_with_parent {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
            .map_err(|error| NodeError::Settings {
                what: format!("this process cannot be tied to its parent: {error}"),
            })?;
    }
    allow_descriptors();
    // Before the node starts its thread, so that no signal finds the default action.
    let mut signals =
        Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(|error| NodeError::Settings {
            what: format!("signals cannot be handled: {error}"),
        })?;
    let node = args.into_builder(&data, listen, tls).start()?;
    if let Some(address) = node.listens_at() {
        info!("listening on {address}");
    }
    if let Err(error) = ringlite_http::serve(&node) {
        warn!("HTTP is not served: {error}");
    }
    let stop = node.stopper();
    std::thread::spawn(move || {
        for signal in signals.forever() {
            if signal == SIGHUP {
                info!("SIGHUP is ignored: certificates are reloaded automatically");
            } else {
                info!("stopping");
                return stop();
            }
        }
    });
    user::apply_admin_reset(&node, &data);
    node.wait()
}

/// Has as many descriptors as the system allows: each client takes one.
fn allow_descriptors() {
    let limits = getrlimit(Resource::Nofile);
    let allowed = Rlimit {
        current: limits.maximum,
        ..limits
    };
    if let Err(error) = setrlimit(Resource::Nofile, allowed) {
        warn!("the limit of file descriptors stays as it is: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_point_stands_behind_the_last_colon() {
        for (text, path, entry_point) in [
            ("/usr/lib/a.so", "/usr/lib/a.so", None),
            ("a.so:sqlite3_a_init", "a.so", Some("sqlite3_a_init")),
            ("/b:c/a.so", "/b:c/a.so", None),
            ("/b:c/a.so:init", "/b:c/a.so", Some("init")),
            ("a.so:", "a.so:", None),
        ] {
            assert_eq!(split_extension(text), (path, entry_point));
        }
    }
}
