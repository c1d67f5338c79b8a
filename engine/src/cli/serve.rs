//! `ringlite serve`: a node in the foreground.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use clap::builder::BoolishValueParser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::user;
use crate::api::{Node, NodeBuilder, NodeError};
use crate::tls::TlsFiles;
use ringlite_replica::SHARDS_MAX;

/// Where a node has its data, and listens, that was told nothing.
const DATA_ALONE: &str = "ringlite-data";
const ADDRESS_ALONE: &str = "127.0.0.1:9001";
/// A thread that looks for work for longer is a core that is lost.
const SPIN_MAX: Duration = Duration::from_millis(10);

/// Run a node: alone, or in a cluster that it begins, joins or discovers
///
/// Sizes are written like 64MiB or 512KiB, times like 30s or 250ms.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// Where the node keeps its data; made if it is missing [default: ringlite-data]
    #[arg(value_name = "DIR")]
    data: Option<PathBuf>,
    /// Where the node listens for clients and other nodes [default: its address in --cluster]
    ///
    /// Without DIR it is 127.0.0.1:9001, which only this machine reaches. If the option is
    /// repeated, the last one counts.
    #[arg(long, value_name = "HOST:PORT", overrides_with = "listen")]
    listen: Option<String>,
    /// Where to listen for HTTP alone; the other port speaks it, too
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
    /// Where others reach the node, if that is not where it listens
    ///
    /// Needed with --listen 0.0.0.0:PORT, for example.
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,

    /// Join the running cluster that these nodes belong to
    ///
    /// Any of its members will do. If a member with this node's address is gone, the new node takes
    /// its place. A node that is a member already ignores this.
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with = "cluster"
    )]
    #[arg(help_heading = CLUSTER)]
    join: Vec<String>,
    /// Start a cluster of these nodes: 1=HOST:PORT,2=HOST:PORT,...
    ///
    /// The list includes this node. All of them must be there at the first start. Without this and
    /// without --join a new node is a cluster of its own, which others can join.
    #[arg(long, value_name = "MEMBERS", value_delimiter = ',', help_heading = CLUSTER)]
    cluster: Vec<Member>,
    /// Find the other nodes under a name: dns:NAME:PORT or dns-srv:NAME
    ///
    /// All nodes are started alike, in any order. A new one joins the cluster that it finds. If
    /// there is none, they begin one as soon as the name leads to --expect nodes or more, and all
    /// of these answer and agree.
    #[arg(long, value_name = "SOURCE", help_heading = CLUSTER, requires = "expect")]
    #[arg(conflicts_with_all = ["join", "cluster", "id"])]
    discover: Option<String>,
    /// With --discover: how many nodes begin the cluster, and vote. Give all nodes the same
    #[arg(long, value_name = "N", help_heading = CLUSTER, requires = "discover")]
    expect: Option<usize>,
    /// The node's number in its cluster, from 1 [default: 1, or what the leader chooses]
    ///
    /// No other node may ever have had it.
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    id: Option<u64>,
    /// A number for what can fail as a whole, such as a rack; voters are spread over these
    ///
    /// Nodes that can fail together have the same number. [default: what the cluster knows, or 0]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    failure_domain: Option<u64>,
    /// Among equal nodes those with the lowest weight become voters
    ///
    /// [default: what the cluster knows, or 0]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    weight: Option<u64>,

    /// Stay at a format level that older versions understand, such as 0
    ///
    /// While one member has this option, the whole cluster stays there, and the members can go back
    /// to an older version. A cluster that has reached a higher level cannot go back: then the node
    /// does not start with this. [default: the newest level that this version understands]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    format_level_max: Option<u16>,

    /// How many voters the cluster keeps [default: 3, or as many as it began with]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(help_heading = STORED)]
    voters: Option<u16>,
    /// How many standbys it keeps; they have all data, and can replace voters [default: 3]
    #[arg(long, value_name = "N", help_heading = STORED)]
    standbys: Option<u16>,
    /// How long a voter may be silent before a standby replaces it [default: 60s]
    #[arg(long, value_name = "TIME", help_heading = STORED)]
    voter_gone_after: Option<humantime::Duration>,
    /// Spread the shards' leaders over the voters; otherwise one node leads all shards
    ///
    /// The shell and the Rust client go to the leader of a database's shard. Other clients are
    /// served through the node that leads the first shard. --spread=false turns it off again.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", help_heading = STORED)]
    spread: Option<bool>,
    /// Whether sessions enforce foreign keys by default [default: on]
    ///
    /// A session can still choose with PRAGMA foreign_keys. `off` needs format level 4.
    #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true, help_heading = STORED)]
    foreign_keys: Option<bool>,

    /// How often a leader gives a sign of life
    ///
    /// A multiple of 10ms. Give all nodes the same.
    #[arg(long, value_name = "TIME", default_value = "50ms", help_heading = ELECTIONS)]
    heartbeat: humantime::Duration,
    /// How long a leader may be silent before another one is elected
    ///
    /// The election begins after this time at the earliest, and after twice as long at the latest.
    /// A multiple of 10ms. Give all nodes the same.
    #[arg(long, value_name = "TIME", default_value = "250ms", help_heading = ELECTIONS)]
    election_timeout: humantime::Duration,
    /// Let the leader answer reads without asking the others, while it has a lease
    ///
    /// A lease lasts for 4/5 of (--election-timeout - 10ms) after a majority has heard of the
    /// leader: 190 ms of 250. It needs clocks that run at their rate within 5 %, also while a node
    /// stands still. So do not use it in virtual machines that are paused, saved or moved. A leader
    /// that is killed is replaced only after --election-timeout. Give all nodes the same: those
    /// that differ do not talk to each other.
    #[arg(long, help_heading = ELECTIONS)]
    lease: bool,

    /// How much one transaction may write, if the disks have room for it
    ///
    /// VACUUM and CREATE INDEX count as well.
    #[arg(long, value_name = "SIZE", default_value = "1TiB", help_heading = LIMITS)]
    transaction_size: ByteSize,
    /// How much memory pages of database files take that were read lately; 0 for none
    ///
    /// All connections share them. Each has up to 2 MiB of its own besides.
    #[arg(long, value_name = "SIZE", default_value = "16MiB", help_heading = LIMITS)]
    page_cache: ByteSize,
    /// How long a statement may run, and one that writes go without progress; 0 for no limit
    #[arg(long, value_name = "TIME", default_value = "30s", help_heading = LIMITS)]
    statement_time: humantime::Duration,
    /// The log tells of statements that run for longer; 0 for none
    #[arg(long, value_name = "TIME", default_value = "1s", help_heading = LIMITS)]
    slow_statement: humantime::Duration,
    /// How long a write waits for its turn before it fails
    #[arg(long, value_name = "TIME", default_value = "5s", help_heading = LIMITS)]
    write_wait: humantime::Duration,
    /// How long a transaction may do nothing while others wait to write
    #[arg(long, value_name = "TIME", default_value = "10s", help_heading = LIMITS)]
    idle_time: humantime::Duration,
    /// How long a read may keep old data alive that is in the way
    ///
    /// It bounds a transaction that only reads, once more is written than --wal-size. It also
    /// bounds how long a client may take for each MiB of an answer or of a backup.
    #[arg(long, value_name = "TIME", default_value = "30s", help_heading = LIMITS)]
    read_time: humantime::Duration,

    /// How much of a database is kept in memory before it is moved into its file
    #[arg(long, value_name = "SIZE", default_value = "32MiB", help_heading = STORAGE)]
    #[arg(value_parser = size_from(ByteSize::kib(16), ByteSize::gib(64)))]
    wal_size: ByteSize,
    /// How much of the log is kept for members that lag behind
    ///
    /// A member that lacks more gets a snapshot: a copy of all databases.
    #[arg(long, value_name = "SIZE", default_value = "256MiB", help_heading = STORAGE)]
    log_window: ByteSize,
    /// How much of a snapshot is sent to a member in a second, at the most
    #[arg(long, value_name = "SIZE", default_value = "64MiB", help_heading = STORAGE)]
    #[arg(value_parser = size_from(ByteSize::mib(1), ByteSize::tib(1)))]
    snapshot_rate: ByteSize,

    /// How many shards the node has: the same on all nodes, for ever
    ///
    /// Each has a core, a Raft group, a log and databases of its own. A database's shard follows
    /// from its name up to the first dot. [default: what the directory or the cluster has, or 1]
    #[arg(long, value_name = "N", help_heading = CORES)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(SHARDS_MAX)))]
    shards: Option<u32>,
    /// The cores that the shards are pinned to, taken in turn: 2,3,... [default: all]
    ///
    /// The default begins with the core that the disk interrupts. Several nodes on one machine
    /// begin with different ones.
    #[arg(long, value_name = "CORES", value_delimiter = ',', help_heading = CORES)]
    cores: Vec<usize>,
    /// Let idle cores of the machine sleep while there is work, too
    ///
    /// They are otherwise kept awake, by /dev/cpu_dma_latency where that may be written, from a
    /// request on until 10 to 60 ms after the last one. In a virtual machine a commit then takes
    /// about half as long. The price is power, and time of the host.
    #[arg(long, help_heading = CORES)]
    save_power: bool,
    /// How long threads look for work before they sleep, up to 10ms
    ///
    /// They sleep at once while a file is read or written.
    ///
    /// [default: 0 where cores are kept awake, and 50us elsewhere. It is also 50us for the
    /// confirmation of reads if the kernel has no driver to keep cores awake]
    #[arg(long, value_name = "TIME", value_parser = spin_time, help_heading = CORES)]
    spin: Option<Duration>,

    /// Also take and make connections without TLS, until all nodes and clients have it
    #[arg(long, help_heading = PROTECTION)]
    tls_allow_plain: bool,
    /// Serve only clients that show a certificate which the authority in --tls-ca has signed
    #[arg(long, help_heading = PROTECTION)]
    tls_ask_clients: bool,

    /// Let SQL write copies of a database into this directory, with VACUUM INTO 'FILE'
    ///
    /// The leader writes them. Without this option VACUUM INTO is refused.
    #[arg(long, value_name = "DIR", help_heading = SQLITE)]
    vacuum_into: Option<PathBuf>,
    /// Load an extension of SQLite into every session; can be given several times
    ///
    /// All nodes need the same ones, in the same order.
    #[arg(long, value_name = "PATH[:ENTRYPOINT]", help_heading = SQLITE)]
    extension: Vec<String>,

    /// Stop when the process that started this one is gone
    #[arg(long, hide = true)]
    stop_with_parent: bool,
}

/// The topics that the options are listed under.
const CLUSTER: &str = "Cluster";
const STORED: &str = "Stored in the cluster (the last node started with the option decides)";
const ELECTIONS: &str = "Elections";
const LIMITS: &str = "Limits for clients";
const STORAGE: &str = "Memory, log and snapshots";
const CORES: &str = "Cores and shards";
const SQLITE: &str = "SQLite";
const PROTECTION: &str = "Protection of a node with TLS";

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
            .statement_time(self.statement_time.into())
            .slow_statement_time(self.slow_statement.into())
            .read_time(self.read_time.into())
            .write_wait(self.write_wait.into())
            .idle_time(self.idle_time.into())
            .tls_allow_plain(self.tls_allow_plain)
            .tls_ask_clients(self.tls_ask_clients);
        let discovery = self.expect.zip(self.discover);
        builder = set(builder, discovery, |it, (expect, source)| {
            it.discover(expect, source)
        });
        builder = set(builder, tls, NodeBuilder::tls);
        builder = set(builder, self.http, NodeBuilder::http);
        builder = set(builder, self.spin, NodeBuilder::spin);
        builder = set(builder, self.id, NodeBuilder::id);
        builder = set(builder, self.address, NodeBuilder::address);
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

/// Runs a node until it is told to stop or cannot go on.
pub(crate) fn run(args: ServeArgs, tls: Option<TlsFiles>) -> Result<(), NodeError> {
    let id = args.id.unwrap_or(1);
    let in_cluster = args
        .cluster
        .iter()
        .find(|member| member.id == id)
        .map(|member| member.address.clone());
    let alone = args.data.is_none().then(|| ADDRESS_ALONE.to_owned());
    let Some(listen) = args.listen.clone().or(in_cluster).or(alone) else {
        return Err(NodeError::Settings {
            what: "say where to listen: --listen HOST:PORT, such as --listen 127.0.0.1:9001".into(),
        });
    };
    let data = args.data.clone().unwrap_or_else(|| DATA_ALONE.into());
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
    if let Err(error) = crate::http::serve(&node) {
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
    user::apply_regain(&node, &data);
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
