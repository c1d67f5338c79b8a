//! Settings of a node.

mod aliases;
mod start;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ringlite_raft::{FormatLevel, NodeId};
use ringlite_replica::NodeAddress;
use ringlite_vfs::Extension;

use super::life::ShardSettings;
use super::timeouts::Timeouts;
use crate::server::http::HttpAccess;
use crate::shard;
use crate::tls::TlsFiles;

/// Settings of a node, for [`Node::builder`](crate::Node::builder).
#[derive(Clone, Debug)]
pub struct NodeBuilder {
    data: PathBuf,
    listen: Option<String>,
    http: Option<String>,
    http_access: HttpAccess,
    address: Option<String>,
    id: Option<u64>,
    members: Vec<NodeAddress>,
    seeds: Vec<String>,
    /// How many nodes are expected, and where.
    discovery: Option<(usize, String)>,
    failure_domain: Option<u64>,
    weight: Option<u64>,
    cores: Vec<usize>,
    shards: Option<u32>,
    save_power: bool,
    spin: Option<Duration>,
    vacuum_directory: Option<PathBuf>,
    extensions: Vec<Extension>,
    tls: Option<TlsFiles>,
    tls_allow_plain: bool,
    tls_ask_clients: bool,
    format_level_max: FormatLevel,
    /// Passed on to its shards unchanged.
    settings: ShardSettings,
}

impl NodeBuilder {
    pub(super) fn new(data: &Path) -> Self {
        Self {
            data: data.to_owned(),
            listen: None,
            http: None,
            http_access: HttpAccess::default(),
            address: None,
            id: None,
            members: Vec::new(),
            seeds: Vec::new(),
            discovery: None,
            failure_domain: None,
            weight: None,
            cores: Vec::new(),
            shards: None,
            save_power: false,
            spin: None,
            vacuum_directory: None,
            extensions: Vec::new(),
            tls: None,
            tls_allow_plain: false,
            tls_ask_clients: false,
            format_level_max: FormatLevel::NEWEST,
            settings: ShardSettings::default(),
        }
    }

    /// Where to listen for clients and the other nodes, `HOST:PORT`. Without it a node is reached
    /// only from its own process.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Where to listen for callers of HTTP alone, `HOST:PORT`. They are served at the other port,
    /// too, once [`http::serve`](crate::http::serve) was called.
    #[must_use]
    pub fn http(mut self, address: impl Into<String>) -> Self {
        self.http = Some(address.into());
        self
    }

    /// Accepts HTTP requests that address this node by the host name `name`. Call it once for each
    /// name.
    ///
    /// To prevent DNS rebinding, a cluster without users rejects public host names other than those
    /// of its members and the name given to [`discover`](Self::discover).
    #[must_use]
    pub fn http_allow_host(mut self, name: impl Into<String>) -> Self {
        self.http_access.hosts.push(name.into());
        self
    }

    /// Accepts cross-origin HTTP requests (CORS) from web pages of `origin`, such as
    /// `https://app.example.com`, or from all pages with `*`. Call it once for each origin.
    #[must_use]
    pub fn http_allow_origin(mut self, origin: impl Into<String>) -> Self {
        self.http_access.origins.push(origin.into());
        self
    }

    /// Where clients and the other nodes reach it, `HOST:PORT`, if that is not where it listens, as
    /// with `0.0.0.0:PORT`.
    #[must_use]
    pub fn advertise_address(mut self, address: impl Into<String>) -> Self {
        self.address = Some(address.into());
        self
    }

    /// The node's id in its cluster, which no other node may ever have had. Unless told it is 1, or
    /// what the leader chooses for a node that joins.
    #[must_use]
    pub fn id(mut self, id: u64) -> Self {
        self.id = Some(id);
        self
    }

    /// All members of a fixed cluster, this node included, by id and `HOST:PORT`. Without it the
    /// node is a cluster of one.
    #[must_use]
    pub fn cluster(mut self, members: impl IntoIterator<Item = (u64, String)>) -> Self {
        self.members = members
            .into_iter()
            .map(|(id, address)| NodeAddress {
                id: NodeId(id),
                address,
            })
            .collect();
        self
    }

    /// Makes the node a member of the running cluster that these nodes, any of its members, belong
    /// to. Once it has joined, its data directory knows the cluster, and this is not needed any
    /// more.
    #[must_use]
    pub fn join(mut self, addresses: impl IntoIterator<Item = String>) -> Self {
        self.seeds = addresses.into_iter().collect();
        self
    }

    /// Has the node find the others by itself: at each address of a name (`dns:NAME:PORT`), or at
    /// each of its SRV records (`dns-srv:NAME`). It joins the cluster that it finds there. If there
    /// is none, `expect` nodes begin one, as soon as at least so many are found, and all that are
    /// found answer and agree. All nodes get the same, and may start in any order.
    #[must_use]
    pub fn discover(mut self, expect: usize, source: impl Into<String>) -> Self {
        self.discovery = Some((expect, source.into()));
        self
    }

    /// A number that it shares with the nodes that can fail together with it; 0 unless told. Voters
    /// are spread over failure domains.
    #[must_use]
    pub fn failure_domain(mut self, failure_domain: u64) -> Self {
        self.failure_domain = Some(failure_domain);
        self
    }

    /// Among equals the node with the lower weight becomes a voter; 0 unless told.
    #[must_use]
    pub fn weight(mut self, weight: u64) -> Self {
        self.weight = Some(weight);
        self
    }

    /// The highest format level that the node understands, as if it were of an older version; the
    /// newest one unless told. While one member has a lower one, the cluster stays there, and older
    /// versions can still take the place of this one (`docs/guides/operations.md`). The node does
    /// not start on a log that has reached a higher level.
    #[must_use]
    pub fn format_level_max(mut self, level: u16) -> Self {
        self.format_level_max = FormatLevel(level);
        self
    }

    /// How many voters the cluster keeps; by default 3, or as many as it began with.
    ///
    /// This is a cluster-wide setting: the cluster stores it, and it holds under every leader until
    /// any node is started with another value. A node that is started without it changes nothing.
    #[must_use]
    pub fn voters(mut self, voters: usize) -> Self {
        self.settings.cluster.voters = Some(voters);
        self
    }

    /// How many standbys it keeps, which have all data and take the place of voters; 3 unless told.
    /// A cluster-wide setting, like [`voters`](Self::voters).
    #[must_use]
    pub fn standbys(mut self, standbys: usize) -> Self {
        self.settings.cluster.standbys = Some(standbys);
        self
    }

    /// How long a voter may be silent before a standby takes its place; 60 s unless told. A
    /// cluster-wide setting, like [`voters`](Self::voters).
    #[must_use]
    pub fn voter_gone_after(mut self, limit: Duration) -> Self {
        self.settings.cluster.voter_gone_ticks = Some(shard::ticks(limit));
        self
    }

    /// How often a leader gives a sign of life, and after how long a silence another one is
    /// elected, at the earliest; at the latest after twice as long. 50 and 250 ms unless told;
    /// whole ticks of 10 ms. Each is the same on all nodes.
    #[must_use]
    pub fn timeouts(mut self, heartbeat: Duration, election: Duration) -> Self {
        self.settings.timeouts = Timeouts {
            heartbeat,
            election,
        };
        self
    }

    /// Lets the leader answer linearizable reads without asking the others, while it has a
    /// *lease*: for 4/5 of the election timeout less one tick after a majority has heard of it,
    /// 190 ms of 250. Off unless told; all nodes need the same, with the same election timeout,
    /// and those that differ do not talk to each other.
    ///
    /// It costs two things. A leader that was killed is replaced only after the election timeout,
    /// since the others have promised to wait. And reads are then right only as long as clocks run
    /// at their rate, within 5 %, and go on while a node stands still
    /// (`docs/concepts/fault-model.md`): so not in a virtual machine that is paused, saved or moved
    /// while it runs.
    #[must_use]
    pub fn lease(mut self, lease: bool) -> Self {
        self.settings.lease = lease;
        self
    }

    /// Lets idle cores of the machine sleep while the node has work, too. By default it asks the
    /// kernel to keep them awake (`/dev/cpu_dma_latency`, if it may open that for writing): from a
    /// request or an entry on until nothing has happened for 10 to 60 ms. A commit then takes about
    /// half as long in a virtual machine; the price is power, and the host's time, as long as there
    /// is work.
    #[must_use]
    pub fn save_power(mut self, save: bool) -> Self {
        self.save_power = save;
        self
    }

    /// For how long the node's thread looks for what happens next before it sleeps. While a file is
    /// read or written it sleeps at once. Unless told 0 where cores are kept awake, as the kernel
    /// then does the same without standing in anybody's way, and else 50 µs: a wake-up costs more
    /// than that, so that a node with much to do serves more; one with nothing to do takes so much
    /// of its core each time that it wakes. Also 50 µs where the kernel is asked to keep cores
    /// awake and cannot, while all that is waited for is that other nodes confirm a read. 0 is for
    /// a core that others need.
    #[must_use]
    pub fn spin(mut self, time: Duration) -> Self {
        self.spin = Some(time);
        self
    }

    /// The core that the node is pinned to, if it has one shard: [`NodeBuilder::cores`] of one.
    #[must_use]
    pub fn core(self, core: usize) -> Self {
        self.cores([core])
    }

    /// The cores that its shards are pinned to, taken in turn; by default those of
    /// [`cores`](crate::cores), where several nodes on one machine begin with different ones. Long
    /// statements and reads on other threads keep to the others, where there are any.
    #[must_use]
    pub fn cores(mut self, cores: impl IntoIterator<Item = usize>) -> Self {
        self.cores = cores.into_iter().collect();
        self
    }

    /// How many shards the node has, at most 64: each on a core of its own as far as these go, with
    /// a Raft group, a log and databases of its own. The same on all nodes of a cluster, and for
    /// ever. Unless told it is 1 for a new cluster, and what the cluster or the directory has for
    /// any other.
    ///
    /// Which shard a database is in follows from its name up to the first dot: `shop.orders` and
    /// `shop.users` are in one, and only databases of one shard can be attached to each other.
    #[must_use]
    pub fn shards(mut self, shards: u32) -> Self {
        self.shards = Some(shards);
        self
    }

    /// Spreads the leaders of the shards over the voters: that of shard `k` is the `k`-th voter
    /// behind the one that leads the first shard, in the order of ids. Otherwise one node leads all
    /// of them, as clients of dqlite want it, who know one leader. A cluster-wide setting, like
    /// [`voters`](Self::voters).
    #[must_use]
    pub fn spread(mut self, spread: bool) -> Self {
        self.settings.cluster.spread = Some(spread);
        self
    }

    /// Whether sessions enforce foreign keys unless they choose otherwise with `PRAGMA
    /// foreign_keys`; on by default. A cluster-wide setting, like [`voters`](Self::voters).
    ///
    /// Turning it off needs format level 4. The node stops with an error if its cluster has not
    /// reached that level.
    #[must_use]
    pub fn foreign_keys(mut self, enforce: bool) -> Self {
        self.settings.cluster.foreign_keys = Some(enforce);
        self
    }

    /// How many bytes of pages one transaction may write, VACUUM and CREATE INDEX included; 1 TiB
    /// unless told. A larger one fails and is rolled back, as does one that a disk has no room for.
    #[must_use]
    pub fn transaction_bytes(mut self, bytes: u64) -> Self {
        self.settings.transaction_bytes = bytes;
        self
    }

    /// How many bytes of pages the WAL in memory of a database may hold before it is begun anew, 32
    /// MiB unless told. A quarter of it is moved into the file at once; readers that stand in the
    /// way are ended at four times as much. Less takes less memory, more writes less to the disk.
    #[must_use]
    pub fn wal_bytes(mut self, bytes: u64) -> Self {
        self.settings.wal_bytes = bytes;
        self
    }

    /// How many bytes of pages that were read from database files each shard keeps for all its
    /// connections; 16 MiB unless told, 0 for none.
    #[must_use]
    pub fn page_cache_bytes(mut self, bytes: u64) -> Self {
        self.settings.page_cache_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self
    }

    /// How many bytes at the end of the log are kept for members that lack them, 256 MiB unless
    /// told. A member that was down, or slow, for longer gets a snapshot of all databases instead.
    #[must_use]
    pub fn log_window_bytes(mut self, bytes: u64) -> Self {
        self.settings.log_window_bytes = bytes;
        self
    }

    /// How many bytes a second leave at the most for a member that gets a snapshot, 64 MiB unless
    /// told. More has it there sooner, less leaves more of the disks and the network to commits.
    #[must_use]
    pub fn snapshot_rate(mut self, bytes_per_second: u64) -> Self {
        self.settings.snapshot_bytes_per_second = bytes_per_second;
        self
    }

    /// Lets SQL write copies of a database into `directory` with `VACUUM INTO 'FILE'`; without it
    /// that statement is refused.
    #[must_use]
    pub fn vacuum_into(mut self, directory: impl AsRef<Path>) -> Self {
        self.vacuum_directory = Some(directory.as_ref().to_owned());
        self
    }

    /// Loads an extension of SQLite into every session, behind those that were named before. All
    /// nodes of a cluster need the same list: equal file names, entry points and contents, in the
    /// same order. Nodes whose lists differ do not talk to each other. SQL cannot load any.
    ///
    /// Without `entry_point` SQLite derives the name of the function that sets it up.
    #[must_use]
    pub fn extension(mut self, path: impl AsRef<Path>, entry_point: Option<&str>) -> Self {
        self.extensions.push(Extension {
            path: path.as_ref().to_owned(),
            entry_point: entry_point.map(str::to_owned),
        });
        self
    }

    /// Encrypts all connections, with clients and with other nodes. `files` name the certificate of
    /// this node, which has to be valid for the host of its address, and the authority that has
    /// signed those of the others. Plain connections are refused.
    #[must_use]
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = Some(files);
        self
    }

    /// With [`NodeBuilder::tls`]: also takes connections without it, and makes them where the other
    /// node has none. So a running cluster gets TLS node by node (`docs/guides/security.md`).
    #[must_use]
    pub fn tls_allow_plain(mut self, allow: bool) -> Self {
        self.tls_allow_plain = allow;
        self
    }

    /// With [`NodeBuilder::tls`]: serves only clients that show a certificate which the authority
    /// has signed.
    #[must_use]
    pub fn tls_require_client_cert(mut self, ask: bool) -> Self {
        self.tls_ask_clients = ask;
        self
    }

    /// How long a statement may run, and one that writes go without progress: 30 s unless told;
    /// zero for no limit.
    #[must_use]
    pub fn statement_timeout(mut self, limit: Duration) -> Self {
        self.settings.limits.statement_time = limit;
        self
    }

    /// The log tells of each statement that has run for longer than this, 1 s unless told; zero for
    /// none.
    #[must_use]
    pub fn slow_statement_time(mut self, time: Duration) -> Self {
        self.settings.limits.slow_time = time;
        self
    }

    /// How long a write waits for its turn before it fails, 5 s unless told.
    #[must_use]
    pub fn busy_timeout(mut self, limit: Duration) -> Self {
        self.settings.write_wait = limit;
        self
    }

    /// How long a transaction that has its turn to write may do nothing while others wait, 10 s
    /// unless told. It is then rolled back, and told so.
    #[must_use]
    pub fn idle_transaction_timeout(mut self, limit: Duration) -> Self {
        self.settings.idle_time = limit;
        self
    }

    /// How long a session that does not write may hold a snapshot, 30 s unless told, once the WAL
    /// has grown to its limit ([`NodeBuilder::wal_bytes`]). It is then ended with a clear error, so
    /// that the pages that only it needs can be let go. A client that
    /// takes as long for a MiB of an answer, or of a backup, loses its connection.
    #[must_use]
    pub fn read_timeout(mut self, limit: Duration) -> Self {
        self.settings.read_time = limit;
        self
    }
}
