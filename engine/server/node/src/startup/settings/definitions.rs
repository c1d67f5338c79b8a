//! The definition of every setting. The options of `ringlite serve` and their help, the environment
//! variables, the keys of the configuration file and of the bindings, and the reference page are
//! derived from this table.

use std::time::Duration;

use bytesize::{GIB, KIB, MIB, TIB};
use ringlite_os::tls::TlsFiles;
use ringlite_raft::FormatLevel;
use ringlite_types::SHARDS_MAX;

use super::setting::Field::*;
use super::setting::Setting;
use crate::shard::ticks;
use crate::startup::memory::SHARD_BYTES_MIN;

/// The data directory of `ringlite serve`, unless another one is set.
pub const DATA_DEFAULT: &str = "ringlite-data";

const U16: u64 = u16::MAX as u64;
const USIZE: u64 = usize::MAX as u64;

/// Each entry is its help, then `"name": "VALUE" = field, default "text";`. Only a field that does
/// not hold its own default has `default`.
macro_rules! settings {
    ($([$section:literal] $(
        $(#[doc = $help:literal])+
        $name:literal: $value:literal = $field:expr
        $(, default $default:expr)?;
    )+)+) => {
        &[$($(Setting {
            name: $name,
            section: $section,
            value_name: $value,
            field: $field,
            help: &[$($help),+],
            default: [$(Some($default),)? None][0],
        },)+)+]
    };
}

/// All settings, in the order of the help text.
pub static SETTINGS: &[Setting] = settings! {
    ["Node"]
    /// The data directory, which `serve` takes as its argument; created if missing
    "data": "DIR" = Path(|it, path| it.data = path), default DATA_DEFAULT;
    /// Address to listen on for clients and other nodes
    ///
    /// Without DIR and --cluster, the default is 127.0.0.1:9001, which only this machine can reach.
    /// If the option is repeated, the last value is used.
    "listen": "HOST:PORT" = Text(|it| &mut it.listen), default "this node's address in --cluster";
    /// Address at which clients and other nodes reach this node
    ///
    /// Required with a wildcard address such as --listen 0.0.0.0:PORT, unless --cluster lists the
    /// node.
    "advertise-address": "HOST:PORT" = Text(|it| &mut it.advertise_address),
        default "the listen address";
    /// Additional address to listen on for HTTP only; the --listen port also serves HTTP
    "http": "HOST:PORT" = Text(|it| &mut it.http);
    /// Host names by which HTTP clients may address the node, in addition to its own
    ///
    /// To prevent DNS rebinding, a cluster without users rejects other public host names.
    "http-allow-host": "NAME" = AllowList(|it| &mut it.http_access.hosts);
    /// Web origins that may send cross-origin requests (CORS): https://app.example.com, or *
    "http-allow-origin": "ORIGIN" = AllowList(|it| &mut it.http_access.origins);
    /// Serve the web console at /
    "console": "BOOL" = Switch(|it, on| it.http_access.hides_console = !on), default "true";
    /// Lowest severity to log: error, warn, info or debug
    ///
    /// The variable RINGLITE_LOG overrides it.
    "log-level": "LEVEL" = Choice(&["error", "warn", "info", "debug"], |it| &mut it.log_level);
    /// Log format: text, or json for one object per line
    "log-format": "FORMAT" = Choice(&["text", "json"], |it| &mut it.log_format);

    ["Cluster"]
    /// Join a running cluster through any of these members
    ///
    /// A new node with the address of an offline member replaces that member. A node that is
    /// already a member uses these addresses only to find its own cluster.
    "join": "HOST:PORT" = List(|it| &mut it.seeds);
    /// Bootstrap a cluster from a fixed list of nodes: 1=HOST:PORT,2=HOST:PORT,...
    ///
    /// The list includes this node. All listed nodes must be running for the first start. Without
    /// --cluster, --join or --discover, a new node forms a single-node cluster that others can
    /// join. Beyond loopback, that needs `ringlite init`.
    "cluster": "ID=HOST:PORT" = Members(|it| &mut it.members);
    /// Discover the other nodes through DNS: dns:NAME:PORT or dns-srv:NAME
    ///
    /// Start all nodes with the same value, in any order. A new node joins the cluster that it
    /// finds. If there is none, the nodes bootstrap one when the name resolves to at least --expect
    /// nodes and all of them respond and agree.
    "discover": "SOURCE" = Text(|it| &mut it.discover);
    /// With --discover: number of nodes that bootstrap the cluster; the same on all nodes
    ///
    /// A node without it only joins a cluster that the others have formed.
    "expect": "N" = Integer(0, USIZE, |it, count| it.expect = Some(count as usize));
    /// The node's id, 1 or higher
    ///
    /// Ids must be unique, and must never be reused for another node.
    "id": "N" = Integer(0, u64::MAX, |it, id| it.id = Some(id)),
        default "1, or assigned by the leader when joining";
    /// The node's failure domain, such as a rack or zone; voters are spread across domains
    ///
    /// Give the same number to nodes that can fail together.
    "failure-domain": "N" = Integer(0, u64::MAX, |it, domain| it.failure_domain = Some(domain)),
        default "the stored value, or 0";
    /// Tie-breaker for choosing voters: nodes with a lower weight are preferred
    "weight": "N" = Integer(0, u64::MAX, |it, weight| it.weight = Some(weight)),
        default "the stored value, or 0";
    /// Leadership moves to the healthy voter with the highest priority
    ///
    /// A manual transfer holds until its target loses the leadership.
    "leader-priority": "N" = Integer(0, U16, |it, priority| it.leader_priority = Some(priority)),
        default "the stored value, or 0";
    /// Join as a read replica, which stores all data, never votes and may be far away
    ///
    /// It does not count towards --standbys. The cluster stores this; undo it with
    /// --read-replica=false.
    "read-replica": "BOOL" = Switch(|it, on| it.read_replica = Some(on)),
        default "the stored value, or false";
    /// Highest format level to use, so that a downgrade remains possible
    ///
    /// While any member has this option, the cluster does not rise above the level. The level never
    /// decreases: the node does not start if the cluster has already passed it.
    "format-level-max": "N" =
        Integer(0, U16, |it, level| it.format_level_max = FormatLevel(level as u16)),
        default "the newest supported";

    ["Cluster-wide settings (stored; the last node started with the option sets it)"]
    /// Target number of voters
    "voters": "N" = Integer(1, U16, |it, count| it.shard.cluster.voters = Some(count as usize)),
        default "3, or the number at bootstrap if that is higher";
    /// Target number of standbys, which store all data and can replace voters
    "standbys": "N" = Integer(0, U16, |it, count| it.shard.cluster.standbys = Some(count as usize)),
        default "3";
    /// How long a voter may be unreachable before a standby replaces it
    "voter-gone-after": "TIME" = OptionalTime(
        Duration::MAX,
        |it, time| it.shard.cluster.voter_gone_ticks = Some(ticks(time)),
    ), default "60s";
    /// Spread shard leaders across the voters; by default one node leads all shards
    ///
    /// The shell and the Rust client connect to the leader of a database's shard. Other clients are
    /// proxied by the leader of the first shard. Turn it off with --spread=false.
    "spread": "BOOL" = Switch(|it, on| it.shard.cluster.spread = Some(on));
    /// Whether sessions enforce foreign keys by default
    ///
    /// A session can override this with PRAGMA foreign_keys. `off` requires format level 4.
    "foreign-keys": "on|off" = Boolean(|it, on| it.shard.cluster.foreign_keys = Some(on)),
        default "on";

    ["Elections"]
    /// Interval between the leader's heartbeats
    ///
    /// A multiple of 10ms. Use the same value on all nodes.
    "heartbeat": "TIME" = Time(|it| &mut it.shard.timeouts.heartbeat);
    /// Time without a heartbeat after which followers start an election
    ///
    /// The actual timeout is random, between this value and twice this value. A multiple of 10ms.
    /// Use the same value on all nodes.
    "election-timeout": "TIME" = Time(|it| &mut it.shard.timeouts.election);
    /// Serve linearizable reads under a leader lease, without a round of heartbeats
    ///
    /// A lease lasts 4/5 of (--election-timeout - 10ms) from a heartbeat that a quorum
    /// acknowledged: 190 ms by default. Clocks must drift by less than 5 % and keep running while a
    /// node is paused, so do not use leases in virtual machines that are paused, saved or migrated.
    /// Failover after a crash takes a full --election-timeout. Use the same setting on all nodes:
    /// nodes that differ reject each other's connections.
    "lease": "BOOL" = Switch(|it, on| it.shard.lease = on);

    ["Limits and timeouts"]
    /// Maximum size of the pages that one transaction writes
    ///
    /// Also applies to VACUUM and CREATE INDEX.
    "transaction-size": "SIZE" = Size(0, u64::MAX, |it| &mut it.shard.transaction_bytes);
    /// Size of each shard's page cache, which its connections share; 0 disables it
    ///
    /// Each connection also has a private cache of up to 2 MiB.
    "page-cache": "SIZE" = OptionalSize(0, u64::MAX, |it| &mut it.shard.page_cache_bytes),
        default "16MiB, or less with --memory";
    /// Maximum run time of a statement; 0 for no limit
    ///
    /// A write may run longer while it makes progress.
    "statement-timeout": "TIME" = Time(|it| &mut it.shard.limits.statement_time);
    /// Log statements that run longer than this; 0 disables the slow query log
    "slow-statement": "TIME" = Time(|it| &mut it.shard.limits.slow_time);
    /// Maximum time that a write waits for the database's write lock
    "busy-timeout": "TIME" = Time(|it| &mut it.shard.write_wait);
    /// Roll back a write transaction that is idle for this long while other writers wait
    "idle-transaction-timeout": "TIME" = Time(|it| &mut it.shard.idle_time);
    /// Maximum time that a read transaction may block a checkpoint
    ///
    /// Applies once the WAL has reached --wal-size; at four times that size, such reads are aborted
    /// sooner. Also the maximum time that a client may take to receive each MiB of a response or
    /// backup.
    "read-timeout": "TIME" = Time(|it| &mut it.shard.read_time);

    ["Memory, log and snapshots"]
    /// Size the WAL, the caches, the request budget and SQLite's heap to fit into this much memory
    ///
    /// Large work becomes slower, and a request that cannot fit gets an error. Give all nodes the
    /// same value. Each shard needs at least 48MiB.
    "memory": "SIZE" = OptionalSize(SHARD_BYTES_MIN, u64::MAX, |it| &mut it.shard.memory_bytes),
        default "no limit";
    /// Memory for each database's write-ahead log (WAL)
    ///
    /// The WAL is checkpointed when its pages take about this much memory, or half as much again
    /// under scattered writes in a cluster without --memory. A larger value means fewer checkpoints
    /// and disk writes, but a longer crash recovery.
    "wal-size": "SIZE" = OptionalSize(16 * KIB, 64 * GIB, |it| &mut it.shard.wal_bytes),
        default "32MiB, or less with --memory";
    /// Amount of the Raft log that compaction retains for lagging members
    ///
    /// A member that is further behind receives a snapshot of the shard's databases.
    "log-window": "SIZE" = Size(0, u64::MAX, |it| &mut it.shard.log_window_bytes);
    /// Maximum bytes per second for sending a snapshot to a member, and for similar bulk IO
    "snapshot-rate": "SIZE" = Size(MIB, TIB, |it| &mut it.shard.snapshot_bytes_per_second);
    /// Minimise the traffic between this node and the others, even on fast links
    ///
    /// By default, only links below about 500 Mbit/s carry page deltas. With indexes they take a
    /// seventh of the bytes, but cost CPU time on both nodes.
    "metered-links": "BOOL" = Switch(|it, on| it.shard.metered_links = on);

    ["Webhook"]
    /// POST the captured changes of a database to this URL, in rqlite's format
    ///
    /// Set it on all voters; the leader delivers. USER:PASSWORD@ in the URL is sent as Basic
    /// authentication.
    "webhook": "URL" = Text(|it| &mut it.webhook.url);
    /// The database whose changes the webhook receives
    "webhook-database": "NAME" = Text(|it| &mut it.webhook.database), default "main.db";
    /// A text that each request of the webhook carries as service_id
    "webhook-service-id": "TEXT" = Text(|it| &mut it.webhook.service_id);
    /// Maximum time that the webhook waits for its receiver before it retries a request
    "webhook-timeout": "TIME" =
        OptionalTime(Duration::from_secs(86_400), |it, time| it.webhook.timeout = Some(time)),
        default "30s";

    ["Continuous backup"]
    /// Back up all databases and users continuously: s3://BUCKET/PREFIX, or a directory
    ///
    /// Set it on all nodes. S3 credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
    /// a credentials file, a web identity or the container's role; on EC2, append
    /// ?instance-role=true. For other S3 servers, append ?endpoint=https://HOST:PORT.
    "backup-to": "URL" = Location(|it| &mut it.backup.destination);
    /// Encrypt the backup with this key, which `ringlite archive keygen` creates
    "backup-key": "FILE" = Path(|it, path| it.backup.key_file = Some(path));
    /// Maximum time until changes are backed up; at least 1s
    "backup-interval": "TIME" = Time(|it| &mut it.backup.interval);
    /// How far back the backup can be restored
    ///
    /// The backup stores it. If nodes have set different values, the longest applies.
    "backup-retention": "TIME" =
        OptionalTime(Duration::MAX, |it, time| it.backup.retention = Some(time)),
        default "the stored value, or 7days";
    /// How far back it can be restored to within --backup-interval
    "backup-fine-retention": "TIME" =
        OptionalTime(Duration::MAX, |it, time| it.backup.fine_retention = Some(time)),
        default "the stored value, or 1day";
    /// Time between the restorable moments before that, and between compactions
    "backup-coarse-interval": "TIME" = Time(|it| &mut it.backup.coarse_interval);
    /// Time between full copies of a database that has changed
    "backup-full-interval": "TIME" = Time(|it| &mut it.backup.full_interval);
    /// If the data directory is new, bootstrap a cluster with the databases and users of a backup
    ///
    /// Set it on one node, and start the others with --join or --discover once that one serves.
    "restore-from": "URL" = Location(|it| &mut it.backup.restore_from);
    /// With --restore-from: the moment to restore, such as 2030-01-31T14:05:00Z
    "restore-at": "TIME" = Text(|it| &mut it.backup.restore_at), default "the latest";

    ["Cores and shards"]
    /// Number of shards; the same on all nodes, and fixed at bootstrap
    ///
    /// Each shard has its own core, Raft group, log and databases. A database's name, up to the
    /// first dot, determines its shard.
    "shards": "N" = Integer(1, SHARDS_MAX as u64, |it, count| it.shards = Some(count as u32)),
        default "that of the data directory or cluster, or 1";
    /// CPU cores to pin the shards to, assigned round-robin: 2,3,...
    ///
    /// By default the first shard uses the core that handles the disk's interrupts. Several nodes
    /// on one machine start with different cores.
    "cores": "CORE" = Integers(|it| &mut it.cores), default "all";
    /// Allow idle CPU cores to sleep while the node is under load
    ///
    /// By default the node keeps them awake until 10 to 60 ms after the last request, if it can
    /// write to /dev/cpu_dma_latency. That about halves commit latency in a virtual machine, but
    /// costs power and host CPU time.
    "save-power": "BOOL" = Switch(|it, on| it.save_power = on);
    /// How long threads busy-poll for work before they sleep, up to 10ms
    ///
    /// They do not poll while file IO is in flight. By default, waiting for a read's confirmation
    /// also uses 50us if the kernel has no driver to keep cores awake.
    "spin": "TIME" = OptionalTime(Duration::from_millis(10), |it, time| it.spin = Some(time)),
        default "0 if cores are kept awake, otherwise 50us";

    ["SQLite"]
    /// Directory in which VACUUM INTO 'FILE' may create files
    ///
    /// The files are written on the leader. Without this option, VACUUM INTO is rejected.
    "vacuum-into": "DIR" = Path(|it, path| it.vacuum_directory = Some(path));
    /// Load a SQLite extension into every session; may be repeated
    ///
    /// All nodes must load the same extensions in the same order.
    "extension": "PATH[:ENTRYPOINT]" = Extensions(|it| &mut it.extensions);

    ["TLS and authentication"]
    /// Enable TLS with a certificate from `ringlite certificates`, such as DIR/NAME.pem
    ///
    /// It is short for --tls-cert DIR/NAME.pem --tls-key DIR/NAME.key --tls-ca DIR/ca.pem.
    "credentials": "FILE" = Path(|it, path| it.set_tls(TlsFiles::from_credentials(path)));
    /// Enable TLS, and trust certificates signed by this certificate authority (CA)
    "tls-ca": "FILE" = Path(|it, path| it.tls_ca = Some(path));
    /// Certificate to present: required for nodes, and for clients under mutual TLS
    "tls-cert": "FILE" = Path(|it, path| it.tls_cert = Some(path));
    /// Private key for --tls-cert
    "tls-key": "FILE" = Path(|it, path| it.tls_key = Some(path));
    /// Give anonymous clients full access while there are no users, even on other machines
    ///
    /// Without it, a node that other machines can reach needs TLS, and requires a client
    /// certificate until the cluster has users.
    "insecure": "BOOL" = Switch(|it, on| it.insecure = on);
    /// Also accept and open plaintext connections, to enable TLS in a running cluster
    "tls-allow-plain": "BOOL" = Switch(|it, on| it.tls_allow_plain = on);
    /// Require clients to present a certificate signed by the CA in --tls-ca (mutual TLS)
    "tls-require-client-cert": "BOOL" =
        Switch(|it, on| it.tls_require_client_cert = on);
};
