//! The configuration of a node.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringlite_client::{Procedure, ProcedureError};
use ringlite_node::shard;
use ringlite_node::startup::{NodeError, NodeSettings, Timeouts};
use ringlite_os::tls::TlsFiles;
use ringlite_os::transport::Dialer;
use ringlite_sql::functions::Function;
use ringlite_types::{FormatLevel, NodeAddress, NodeId};
use ringlite_vfs::Extension;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Node;
use crate::registry::Registry;
use crate::tx::Tx;

/// Configures and starts a node. Create one with [`Node::builder`](crate::Node::builder).
///
/// ```no_run
/// use std::time::Duration;
///
/// // The second node of a cluster, which joins through the first.
/// let node = ringlite::Node::builder("data")
///     .listen("0.0.0.0:9001")
///     .advertise_address("10.0.0.2:9001")
///     .join(["10.0.0.1:9001".to_owned()])
///     .tls(ringlite::TlsFiles::from_credentials("certificates/10.0.0.2.pem"))
///     .statement_timeout(Duration::from_secs(5))
///     .start()?;
/// # Ok::<(), ringlite::NodeError>(())
/// ```
///
/// The settings correspond to the options of `ringlite serve` (`docs/reference/configuration.md`).
/// They can also be [set by name](Self::set) or [loaded from a file](Self::config_file). A later
/// call overrides an earlier one. Environment variables are not read.
#[derive(Clone, Debug)]
pub struct NodeBuilder(NodeSettings, Registry);

impl NodeBuilder {
    pub(super) fn new(data: &Path) -> Self {
        Self::from_settings(NodeSettings::new(data))
    }

    #[doc(hidden)]
    pub fn from_settings(settings: NodeSettings) -> Self {
        Self(settings, Registry::default())
    }

    /// Whether the node will listen on any port.
    #[doc(hidden)]
    pub fn has_port(&self) -> bool {
        self.0.listen_address().is_some() || self.0.listener.is_some() || self.0.http.is_some()
    }

    /// Starts the node on its own threads. A single-node cluster is ready when this returns. A
    /// member of a larger cluster may still be waiting for the others: see
    /// [`Node::wait_for_leader`].
    ///
    /// # Errors
    /// Fails if the settings are invalid, or the address or the data directory cannot be used.
    pub fn start(self) -> Result<Node, NodeError> {
        let (mut settings, procedures) = (self.0, Arc::new(self.1));
        if let Some(name) = procedures.duplicate {
            let what = format!("two procedures have the name {name:?}: rename one of them");
            return Err(NodeError::Settings { what });
        }
        settings.procedures = Some(Arc::<Registry>::clone(&procedures));
        #[cfg(feature = "backup")]
        let running = ringlite_archive::start(settings, |node, name, file| {
            ringlite_router::Router::new(node.clone()).restore(name, file, false)
        })?;
        #[cfg(not(feature = "backup"))]
        let running = if settings.backup == ringlite_node::startup::BackupSettings::default() {
            settings.start()?
        } else {
            let what = "the backup settings need the Cargo feature `backup` of ringlite".into();
            return Err(NodeError::Settings { what });
        };
        Ok(Node::new(running, procedures))
    }

    /// Backs up all databases and users continuously, to `s3://BUCKET/PREFIX` or a directory. The
    /// other backup settings are [set by name](Self::set). It needs the Cargo feature `backup`.
    #[must_use]
    pub fn backup_to(mut self, location: impl Into<String>) -> Self {
        self.0.backup.destination = Some(location.into());
        self
    }

    /// Sets a setting by the name and in the notation of `ringlite serve`, such as `"wal-size"` and
    /// `"64MiB"`. A list is comma-separated. The value replaces the previous one, except that
    /// `extension`, `http-allow-host` and `http-allow-origin` add to theirs.
    ///
    /// # Errors
    /// Fails if there is no such setting, or the value is invalid.
    pub fn set(mut self, name: &str, value: &str) -> Result<Self, NodeError> {
        self.0.set(name, value)?;
        Ok(self)
    }

    /// Loads settings from a TOML file, like `ringlite serve --config`. Relative paths in the file
    /// are resolved against its directory. Its `data`, `log-level` and `log-format` have no effect:
    /// the node keeps the directory that the builder was created with.
    ///
    /// ```no_run
    /// let node = ringlite::Node::builder("data")
    ///     .config_file("ringlite.toml")?
    ///     .set("busy-timeout", "2s")?
    ///     .start()?;
    /// # Ok::<(), ringlite::NodeError>(())
    /// ```
    ///
    /// # Errors
    /// Fails if the file cannot be read, or has an unknown key or an invalid value.
    pub fn config_file(mut self, path: impl AsRef<Path>) -> Result<Self, NodeError> {
        let data = self.0.data.clone();
        self.0.load_file(path.as_ref())?;
        self.0.data = data;
        Ok(self)
    }

    /// Sets the address to listen on for clients and other nodes, as `HOST:PORT`. The default is
    /// the node's address in [`cluster`](Self::cluster). Without either, only this process can use
    /// the node.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.0.listen = Some(address.into());
        self
    }

    /// Accepts clients and other nodes on a listening TCP or Unix socket, instead of on a
    /// [`listen`](Self::listen) address. The node also needs an
    /// [`advertise_address`](Self::advertise_address), or an entry in [`cluster`](Self::cluster).
    ///
    /// An abstract Unix socket has no permissions, so the node accepts only connections from its
    /// own process there. When the node stops, it shuts the socket down.
    #[must_use]
    pub fn listener(mut self, socket: impl Into<OwnedFd>) -> Self {
        self.0.listener = Some(Arc::new(socket.into()));
        self
    }

    /// Opens all connections to other nodes with `dial`, instead of over TCP. It gets a member's
    /// address and returns a connected TCP or Unix stream socket. Addresses are then opaque: any
    /// text of 1 to 262 bytes, which the node never resolves.
    ///
    /// `dial` runs on background threads, possibly on several at once. It may block, but has to
    /// give up after a few seconds: [`Node::stop`] waits for it. It is not called after that.
    ///
    /// ```no_run
    /// use std::os::unix::net::{UnixListener, UnixStream};
    ///
    /// let node = ringlite::Node::builder("data")
    ///     .listener(UnixListener::bind("/run/app/second")?)
    ///     .dialer(|name| UnixStream::connect(format!("/run/app/{name}")))
    ///     .advertise_address("second")
    ///     .join(["first".to_owned()])
    ///     .start()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn dialer<Socket: Into<OwnedFd>>(
        mut self,
        dial: impl Fn(&str) -> io::Result<Socket> + Send + Sync + 'static,
    ) -> Self {
        self.0.dialer = Some(Dialer::new(move |address| dial(address).map(Into::into)));
        self
    }

    /// Sets an additional address to listen on for HTTP only, as `HOST:PORT`. Both this port and
    /// the main one serve HTTP once `http::serve` has been called.
    #[must_use]
    pub fn http(mut self, address: impl Into<String>) -> Self {
        self.0.http = Some(address.into());
        self
    }

    /// Accepts HTTP requests that address this node by the host name `name`. Call it once for each
    /// name.
    ///
    /// To prevent DNS rebinding, a cluster without users rejects public host names other than those
    /// of its members and the name given to [`discover`](Self::discover).
    #[must_use]
    pub fn http_allow_host(mut self, name: impl Into<String>) -> Self {
        self.0.http_access.hosts.push(name.into());
        self
    }

    /// Accepts cross-origin HTTP requests (CORS) from web pages of `origin`, such as
    /// `https://app.example.com`, or from all pages with `*`. Call it once for each origin.
    #[must_use]
    pub fn http_allow_origin(mut self, origin: impl Into<String>) -> Self {
        self.0.http_access.origins.push(origin.into());
        self
    }

    /// Sets the address at which clients and other nodes reach this node, as `HOST:PORT`. It is
    /// needed if that differs from the listen address, as with `0.0.0.0:PORT`.
    #[must_use]
    pub fn advertise_address(mut self, address: impl Into<String>) -> Self {
        self.0.advertise_address = Some(address.into());
        self
    }

    /// Sets the node's id, which must never be reused for another node. The default is 1, or an id
    /// that the leader assigns when the node joins.
    #[must_use]
    pub fn id(mut self, id: u64) -> Self {
        self.0.id = Some(id);
        self
    }

    /// Bootstraps a cluster from a fixed list of ids and `HOST:PORT` addresses, including this
    /// node. By default a new node forms a single-node cluster.
    #[must_use]
    pub fn cluster(mut self, members: impl IntoIterator<Item = (u64, String)>) -> Self {
        self.0.members = members
            .into_iter()
            .map(|(id, address)| NodeAddress {
                id: NodeId(id),
                address,
            })
            .collect();
        self
    }

    /// Joins a running cluster through any of these members. After the node has joined, its data
    /// directory records the cluster, and the addresses serve only to find the other members.
    #[must_use]
    pub fn join(mut self, addresses: impl IntoIterator<Item = String>) -> Self {
        self.0.seeds = addresses.into_iter().collect();
        self
    }

    /// Discovers the other nodes through DNS, from a name's addresses (`dns:NAME:PORT`) or SRV
    /// records (`dns-srv:NAME`).
    ///
    /// The node joins the cluster that it finds. If there is none, the nodes bootstrap one when at
    /// least `expect` nodes are found and all of them respond and agree. Use the same arguments on
    /// all nodes, and start them in any order.
    #[must_use]
    pub fn discover(mut self, expect: usize, source: impl Into<String>) -> Self {
        self.0.expect = Some(expect);
        self.0.discover = Some(source.into());
        self
    }

    /// Sets the node's failure domain, a number shared by nodes that can fail together. Voters are
    /// spread across domains. The default is the value that the cluster has stored, or 0.
    #[must_use]
    pub fn failure_domain(mut self, failure_domain: u64) -> Self {
        self.0.failure_domain = Some(failure_domain);
        self
    }

    /// Sets the tie-breaker for choosing voters: nodes with a lower weight are preferred. The
    /// default is the value that the cluster has stored, or 0.
    #[must_use]
    pub fn weight(mut self, weight: u64) -> Self {
        self.0.weight = Some(weight);
        self
    }

    /// Joins as a read replica, which stores all data, never votes and may be far away. The cluster
    /// stores this, and `false` undoes it. It needs [`NodeBuilder::join`].
    #[must_use]
    pub fn read_replica(mut self, is_read_replica: bool) -> Self {
        self.0.read_replica = Some(is_read_replica);
        self
    }

    /// Leadership moves to the healthy voter with the highest priority. The cluster stores it, and
    /// the default is 0.
    #[must_use]
    pub fn leader_priority(mut self, priority: u16) -> Self {
        self.0.leader_priority = Some(priority.into());
        self
    }

    /// Sets the highest format level to use. The default is the newest supported level.
    ///
    /// The cluster does not rise above the lowest limit of its members, so a downgrade remains
    /// possible (`docs/guides/upgrades.md`). The node does not start if its log has already
    /// passed this level.
    #[must_use]
    pub fn format_level_max(mut self, level: u16) -> Self {
        self.0.format_level_max = FormatLevel(level);
        self
    }

    /// Sets the target number of voters. The default is 3, or the number at bootstrap if that is
    /// higher.
    ///
    /// This is a cluster-wide setting: the cluster stores it until any node is started with another
    /// value. Starting a node without it changes nothing.
    #[must_use]
    pub fn voters(mut self, voters: usize) -> Self {
        self.0.shard.cluster.voters = Some(voters);
        self
    }

    /// Sets the target number of standbys, which store all data and can replace voters. The default
    /// is 3. A cluster-wide setting, like [`voters`](Self::voters).
    #[must_use]
    pub fn standbys(mut self, standbys: usize) -> Self {
        self.0.shard.cluster.standbys = Some(standbys);
        self
    }

    /// Sets how long a voter may be unreachable before a standby replaces it. The default is 60 s.
    /// A cluster-wide setting, like [`voters`](Self::voters).
    #[must_use]
    pub fn voter_gone_after(mut self, limit: Duration) -> Self {
        self.0.shard.cluster.voter_gone_ticks = Some(shard::ticks(limit));
        self
    }

    /// Sets the heartbeat interval and the election timeout. The defaults are 50 ms and 250 ms.
    ///
    /// A follower starts an election after a random time between `election` and twice that. Both
    /// values must be multiples of 10 ms, and the same on all nodes.
    #[must_use]
    pub fn timeouts(mut self, heartbeat: Duration, election: Duration) -> Self {
        self.0.shard.timeouts = Timeouts {
            heartbeat,
            election,
        };
        self
    }

    /// Serves linearizable reads under a leader lease, without a round of heartbeats. Off by
    /// default.
    ///
    /// A lease lasts 4/5 of (election timeout - 10 ms) from a heartbeat that a quorum acknowledged:
    /// 190 ms by default. All nodes need the same setting and election timeout, and reject
    /// connections from nodes that differ.
    ///
    /// Leases have two costs. Failover after a crash takes a full election timeout. And reads are
    /// correct only if clocks drift by less than 5 % and keep running while a node is paused
    /// (`docs/concepts/fault-model.md`), which rules out virtual machines that are paused, saved or
    /// migrated.
    #[must_use]
    pub fn lease(mut self, lease: bool) -> Self {
        self.0.shard.lease = lease;
        self
    }

    /// Allows idle CPU cores to sleep while the node is under load.
    ///
    /// By default the node keeps them awake until 10 to 60 ms after the last request or log entry,
    /// if it can write to `/dev/cpu_dma_latency`. That about halves commit latency in a virtual
    /// machine, but costs power and host CPU time.
    #[must_use]
    pub fn save_power(mut self, save: bool) -> Self {
        self.0.save_power = save;
        self
    }

    /// Sets how long the node's threads busy-poll for work before they sleep. They do not poll
    /// while file IO is in flight.
    ///
    /// Polling raises throughput under load, and costs an idle node this much CPU time per wake-up.
    /// Use 0 on a shared core. The default is 0 if cores are kept awake (see
    /// [`save_power`](Self::save_power)), and otherwise 50 µs. Waiting for a read's confirmation
    /// also uses 50 µs if the kernel has no driver to keep cores awake.
    #[must_use]
    pub fn spin(mut self, time: Duration) -> Self {
        self.0.spin = Some(time);
        self
    }

    /// Pins the node to one CPU core. This is [`NodeBuilder::cores`] with a single element.
    #[must_use]
    pub fn core(self, core: usize) -> Self {
        self.cores([core])
    }

    /// Sets the CPU cores to pin the shards to, assigned round-robin. By default, several nodes on
    /// one machine start with different cores. Long-running statements and reader threads use the
    /// remaining cores, if there are any.
    #[must_use]
    pub fn cores(mut self, cores: impl IntoIterator<Item = usize>) -> Self {
        self.0.cores = cores.into_iter().collect();
        self
    }

    /// Sets the number of shards, at most 64. Each has its own Raft group, log and databases, and
    /// its own core if there are enough. The number is fixed at bootstrap and the same on all
    /// nodes. The default is that of the data directory or cluster, or 1 for a new cluster.
    ///
    /// A database's name, up to the first dot, determines its shard: `shop.orders` and `shop.users`
    /// share one. Only databases in the same shard can be attached to each other.
    #[must_use]
    pub fn shards(mut self, shards: u32) -> Self {
        self.0.shards = Some(shards);
        self
    }

    /// Spreads shard leaders across the voters: shard `k` is led by the `k`-th voter, in id order,
    /// after the leader of the first shard. By default one node leads all shards, which suits
    /// dqlite clients. A cluster-wide setting, like [`voters`](Self::voters).
    #[must_use]
    pub fn spread(mut self, spread: bool) -> Self {
        self.0.shard.cluster.spread = Some(spread);
        self
    }

    /// Sets whether sessions enforce foreign keys unless they override it with `PRAGMA
    /// foreign_keys`. On by default. A cluster-wide setting, like [`voters`](Self::voters).
    ///
    /// Turning it off requires format level 4. The node stops with an error if its cluster has not
    /// reached that level.
    #[must_use]
    pub fn foreign_keys(mut self, enforce: bool) -> Self {
        self.0.shard.cluster.foreign_keys = Some(enforce);
        self
    }

    /// Sets the maximum size of the pages that one transaction writes, including VACUUM and CREATE
    /// INDEX. The default is 1 TiB. A transaction that exceeds it, or a disk's free space, fails
    /// and is rolled back.
    #[must_use]
    pub fn transaction_bytes(mut self, bytes: u64) -> Self {
        self.0.shard.transaction_bytes = bytes;
        self
    }

    /// Sets the memory for each database's write-ahead log (WAL). The default is 32 MiB. A larger
    /// value means fewer checkpoints and disk writes, but a longer crash recovery.
    ///
    /// The WAL is checkpointed when its pages take about this much memory. Superseded versions of a
    /// page are dropped and do not count, up to about eight times this size, which also bounds the
    /// log that is replayed after a crash. Writers slow down if checkpoints fall behind. Readers
    /// that block a checkpoint are aborted when the WAL takes four times this much memory.
    #[must_use]
    pub fn wal_bytes(mut self, bytes: u64) -> Self {
        self.0.shard.wal_bytes = Some(bytes);
        self
    }

    /// Sets the size of each shard's page cache, which its connections share. The default is 16
    /// MiB; 0 disables it.
    #[must_use]
    pub fn page_cache_bytes(mut self, bytes: u64) -> Self {
        self.0.shard.page_cache_bytes = Some(bytes);
        self
    }

    /// Sizes the WAL, the caches, the request budget and SQLite's heap to fit into this much
    /// memory, of at least 48 MiB for each shard. The limits for requests and SQLite's heap apply
    /// to the whole process, including its other uses of SQLite.
    #[must_use]
    pub fn memory_bytes(mut self, bytes: u64) -> Self {
        self.0.shard.memory_bytes = Some(bytes);
        self
    }

    /// Sets how many bytes of the Raft log are kept for lagging members. The default is 256 MiB.
    /// A member that is further behind receives a snapshot.
    #[must_use]
    pub fn log_window_bytes(mut self, bytes: u64) -> Self {
        self.0.shard.log_window_bytes = bytes;
        self
    }

    /// Limits the rate at which a snapshot is sent to a member. The default is 64 MiB per second. A
    /// lower rate leaves more disk and network bandwidth for commits.
    #[must_use]
    pub fn snapshot_rate(mut self, bytes_per_second: u64) -> Self {
        self.0.shard.snapshot_bytes_per_second = bytes_per_second;
        self
    }

    /// Minimises the traffic between this node and the others, even on fast links.
    ///
    /// By default, only links below about 500 Mbit/s carry page deltas. With indexes they take a
    /// seventh of the bytes, but cost CPU time on both nodes.
    #[must_use]
    pub fn metered_links(mut self, are_metered: bool) -> Self {
        self.0.shard.metered_links = are_metered;
        self
    }

    /// Allows `VACUUM INTO 'FILE'` to create files in `directory`. By default that statement is
    /// rejected.
    #[must_use]
    pub fn vacuum_into(mut self, directory: impl AsRef<Path>) -> Self {
        self.0.vacuum_directory = Some(directory.as_ref().to_owned());
        self
    }

    /// Loads a SQLite extension into every session, after those added earlier. SQL itself cannot
    /// load extensions. Without `entry_point`, SQLite derives the name of the initialisation
    /// function.
    ///
    /// All nodes must have the same file names, entry points and file contents, in the same order.
    /// Nodes that differ reject each other's connections.
    ///
    /// With an extension, statements do not run on the event loop, which adds latency. Each call of
    /// the extension stays on one thread, so it may hold locks and use thread-local state. It must
    /// release its locks before it returns, because the next call may be on another thread.
    #[must_use]
    pub fn extension(mut self, path: impl AsRef<Path>, entry_point: Option<&str>) -> Self {
        self.0.extensions.push(Extension {
            path: path.as_ref().to_owned(),
            entry_point: entry_point.map(str::to_owned),
        });
        self
    }

    /// Adds an SQL function or a collation to every session.
    ///
    /// Nodes may have different functions, so a rolling restart can add one.
    /// `ringlite cluster status` warns until all nodes have it.
    #[must_use]
    pub fn function(mut self, function: Function) -> Self {
        self.0.functions.push(function);
        self
    }

    /// Registers a [`Procedure`], which any node or `AsyncClient` can then call. Register the same
    /// ones on all nodes, since any may become the leader.
    ///
    /// `body` runs in a write transaction, which commits if it returns `Ok`. Like a closure of
    /// [`Database::write`](crate::Database::write), it holds the write lock, and may run more than
    /// once: it should do nothing but SQL. Its statements have the permissions of its caller.
    #[must_use]
    pub fn procedure<Input, Output, Rejection>(
        mut self,
        procedure: Procedure<Input, Output, Rejection>,
        body: impl Fn(&Tx<'_>, Input) -> Result<Output, ProcedureError<Rejection>>
        + Send
        + Sync
        + 'static,
    ) -> Self
    where
        Input: DeserializeOwned + 'static,
        Output: Serialize + 'static,
        Rejection: Serialize + 'static,
    {
        self.1.add(procedure, body);
        self
    }

    /// Enables TLS for connections with clients and other nodes, and rejects plaintext connections.
    /// `files` must include this node's certificate, which must be valid for the host of its
    /// advertised address.
    #[must_use]
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.0.set_tls(files);
        self
    }

    /// Gives anonymous clients full access while there are no users, even on other machines.
    /// Without it, a node that they can reach needs [`NodeBuilder::tls`], and requires a client
    /// certificate until the cluster has users.
    #[must_use]
    pub fn insecure(mut self, allow: bool) -> Self {
        self.0.insecure = allow;
        self
    }

    /// With [`NodeBuilder::tls`]: also accepts plaintext connections, and opens them to nodes
    /// without TLS. Use it to enable TLS in a running cluster, one node at a time
    /// (`docs/guides/security.md`).
    #[must_use]
    pub fn tls_allow_plain(mut self, allow: bool) -> Self {
        self.0.tls_allow_plain = allow;
        self
    }

    /// With [`NodeBuilder::tls`]: requires clients to present a certificate signed by the CA
    /// (mutual TLS).
    #[must_use]
    pub fn tls_require_client_cert(mut self, ask: bool) -> Self {
        self.0.tls_require_client_cert = ask;
        self
    }

    /// Sets the maximum run time of a statement. A write may run longer while it makes progress.
    /// The default is 30 s; zero means no limit.
    #[must_use]
    pub fn statement_timeout(mut self, limit: Duration) -> Self {
        self.0.shard.limits.statement_time = limit;
        self
    }

    /// Logs statements that run longer than this. The default is 1 s; zero disables the slow query
    /// log.
    #[must_use]
    pub fn slow_statement_time(mut self, time: Duration) -> Self {
        self.0.shard.limits.slow_time = time;
        self
    }

    /// Sets how long a write waits for the database's write lock before it fails. The default is 5
    /// s.
    #[must_use]
    pub fn busy_timeout(mut self, limit: Duration) -> Self {
        self.0.shard.write_wait = limit;
        self
    }

    /// Sets how long a write transaction may be idle while other writers wait. It is then rolled
    /// back, and its next call fails. The default is 4 s.
    #[must_use]
    pub fn idle_transaction_timeout(mut self, limit: Duration) -> Self {
        self.0.shard.idle_time = limit;
        self
    }

    /// Sets how long a read transaction may block a checkpoint once the WAL has outgrown
    /// [`NodeBuilder::wal_bytes`]. It then fails with "snapshot too old". The default is 30 s.
    ///
    /// A client that takes this long to receive one MiB of a response or backup is disconnected.
    #[must_use]
    pub fn read_timeout(mut self, limit: Duration) -> Self {
        self.0.shard.read_time = limit;
        self
    }
}
