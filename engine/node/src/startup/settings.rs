//! The settings with which a node starts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ringlite_raft::FormatLevel;
use ringlite_replica::{ClusterSettings, NodeAddress};
use ringlite_vfs::{Extension, VfsOptions};

use super::timeouts::Timeouts;
use crate::server::http::HttpAccess;
use crate::shard;
use crate::sql::{self, RunLimits};
use crate::tls::TlsFiles;

#[derive(Clone, Debug)]
pub struct NodeSettings {
    pub data: PathBuf,
    pub listen: Option<String>,
    pub http: Option<String>,
    pub http_access: HttpAccess,
    pub address: Option<String>,
    pub id: Option<u64>,
    pub members: Vec<NodeAddress>,
    pub seeds: Vec<String>,
    /// How many nodes are expected, and where.
    pub discovery: Option<(usize, String)>,
    pub failure_domain: Option<u64>,
    pub weight: Option<u64>,
    pub cores: Vec<usize>,
    pub shards: Option<u32>,
    pub save_power: bool,
    pub spin: Option<Duration>,
    pub vacuum_directory: Option<PathBuf>,
    pub extensions: Vec<Extension>,
    pub tls: Option<TlsFiles>,
    pub tls_allow_plain: bool,
    pub tls_ask_clients: bool,
    pub format_level_max: FormatLevel,
    /// Passed on to its shards unchanged.
    pub settings: ShardSettings,
}

impl NodeSettings {
    pub fn new(data: &Path) -> Self {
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
}

/// The settings that apply to each shard.
#[derive(Clone, Debug)]
pub struct ShardSettings {
    pub cluster: ClusterSettings,
    pub timeouts: Timeouts,
    pub lease: bool,
    pub transaction_bytes: u64,
    pub wal_bytes: u64,
    pub page_cache_bytes: usize,
    pub log_window_bytes: u64,
    pub snapshot_bytes_per_second: u64,
    pub limits: RunLimits,
    pub read_time: Duration,
    pub write_wait: Duration,
    pub idle_time: Duration,
}

impl Default for ShardSettings {
    fn default() -> Self {
        Self {
            cluster: ClusterSettings::default(),
            timeouts: Timeouts::default(),
            lease: false,
            transaction_bytes: sql::TRANSACTION_BYTES_DEFAULT,
            wal_bytes: ringlite_replica::WAL_BYTES_DEFAULT,
            page_cache_bytes: VfsOptions::PAGE_POOL_BYTES_DEFAULT,
            log_window_bytes: ringlite_replica::LOG_WINDOW_BYTES_DEFAULT,
            snapshot_bytes_per_second: shard::SNAPSHOT_RATE_DEFAULT,
            limits: RunLimits::default(),
            read_time: Duration::from_secs(30),
            write_wait: Duration::from_secs(5),
            idle_time: Duration::from_secs(10),
        }
    }
}
