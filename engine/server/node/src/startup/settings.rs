//! The settings of a node, with their defaults. `definitions` gives each one its name, type and
//! help, and `sources` reads them from strings, the environment and files.

mod definitions;
mod parse;
mod secrets;
mod setting;
mod sources;
mod variables;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ringlite_entries::ClusterSettings;
use ringlite_os::tls::TlsFiles;
use ringlite_os::transport::Dialer;
use ringlite_os::unexpanded_path;
use ringlite_raft::FormatLevel;
use ringlite_sql::RunLimits;
use ringlite_sql::functions::Function;
use ringlite_sql::procedures::Procedures;
use ringlite_types::NodeAddress;
use ringlite_vfs::Extension;

pub use self::definitions::{DATA_DEFAULT, SETTINGS};
pub use self::secrets::reject_key;
pub use self::setting::Setting;
pub use self::sources::{CONFIG_VARIABLE, find};
pub use self::variables::reject_unknown_variables;
use super::timeouts::Timeouts;
use crate::server::http::HttpAccess;
use crate::shard;

/// The settings of a node.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "`SETTINGS` has the help of each setting")]
pub struct NodeSettings {
    pub data: PathBuf,
    pub listen: Option<String>,
    /// A listening socket of the application, instead of `listen`.
    pub listener: Option<Arc<OwnedFd>>,
    /// Opens all outgoing connections, instead of TCP.
    pub dialer: Option<Dialer>,
    pub http: Option<String>,
    pub http_access: HttpAccess,
    pub advertise_address: Option<String>,
    pub id: Option<u64>,
    pub management: Management,
    pub members: Vec<NodeAddress>,
    pub seeds: Vec<String>,
    pub discover: Option<String>,
    pub expect: Option<usize>,
    pub failure_domain: Option<u64>,
    pub weight: Option<u64>,
    pub leader_priority: Option<u64>,
    pub read_replica: Option<bool>,
    pub cores: Vec<usize>,
    pub shards: Option<u32>,
    pub save_power: bool,
    pub spin: Option<Duration>,
    pub vacuum_directory: Option<PathBuf>,
    pub extensions: Vec<Extension>,
    pub functions: Vec<Function>,
    pub procedures: Option<Arc<dyn Procedures>>,
    pub tls_ca: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub insecure: bool,
    pub tls_allow_plain: bool,
    pub tls_require_client_cert: bool,
    pub format_level_max: FormatLevel,
    pub log_level: &'static str,
    pub log_format: &'static str,
    pub shard: ShardSettings,
    pub backup: BackupSettings,
    pub webhook: WebhookSettings,
    /// Values that may not mean what the user intends, by setting. The node logs them at its start.
    pub warnings: BTreeMap<&'static str, String>,
}

impl NodeSettings {
    /// The default settings for a node with this data directory.
    pub fn new(data: &Path) -> Self {
        Self {
            data: data.to_owned(),
            listen: None,
            listener: None,
            dialer: None,
            http: None,
            http_access: HttpAccess::default(),
            advertise_address: None,
            id: None,
            management: Management::Automatic,
            members: Vec::new(),
            seeds: Vec::new(),
            discover: None,
            expect: None,
            failure_domain: None,
            weight: None,
            leader_priority: None,
            read_replica: None,
            cores: Vec::new(),
            shards: None,
            save_power: false,
            spin: None,
            vacuum_directory: None,
            extensions: Vec::new(),
            functions: Vec::new(),
            procedures: None,
            tls_ca: None,
            tls_cert: None,
            tls_key: None,
            insecure: false,
            tls_allow_plain: false,
            tls_require_client_cert: false,
            format_level_max: FormatLevel::NEWEST,
            log_level: "info",
            log_format: "text",
            shard: ShardSettings::default(),
            backup: BackupSettings::default(),
            webhook: WebhookSettings::default(),
            warnings: BTreeMap::new(),
        }
    }

    /// Logs the warnings. It also checks the data directory, which a library passes directly.
    pub(super) fn report_warnings(&mut self) -> Result<(), String> {
        let checked = unexpanded_path::check_path(&self.data);
        if let Some(warning) = checked.map_err(|reason| format!("the data directory: {reason}"))? {
            self.warnings.insert("data", warning);
        }
        for (name, warning) in &self.warnings {
            warn!("{name}: {warning}");
        }
        Ok(())
    }

    /// Sets the CA, and the node's certificate and key.
    pub fn set_tls(&mut self, files: TlsFiles) {
        let (authority, own) = files.into_paths();
        self.tls_ca = Some(authority);
        (self.tls_cert, self.tls_key) = own.unzip();
    }

    /// The address to listen on: `listen`, or else this node's address in the list of members.
    pub fn listen_address(&self) -> Option<String> {
        let id = self.id.unwrap_or(1);
        let listed = self.members.iter().find(|member| member.id.0 == id);
        let listed = listed.filter(|_| self.listener.is_none());
        let listed = listed.map(|member| &member.address);
        self.listen.as_ref().or(listed).cloned()
    }
}

/// Who adds the members of a cluster and assigns their roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Management {
    /// Nodes join through a member, and the leader chooses their roles.
    Automatic,
    /// The application does, as with dqlite. The node is a guest in its process, so it pins no core
    /// unless `cores` is set.
    Application {
        /// Whether an empty directory starts a cluster, instead of waiting to be added to one.
        bootstraps: bool,
    },
}

impl Management {
    pub(super) fn is_managed(self) -> bool {
        self != Self::Automatic
    }

    /// Whether a node with an empty directory waits until a cluster connects to it.
    pub fn waits_to_be_added(self) -> bool {
        self == Self::Application { bootstraps: false }
    }
}

/// The settings that apply to each shard.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "`SETTINGS` has the help of each setting")]
pub struct ShardSettings {
    pub cluster: ClusterSettings,
    pub timeouts: Timeouts,
    pub lease: bool,
    pub transaction_bytes: u64,
    /// For all shards together.
    pub memory_bytes: Option<u64>,
    pub wal_bytes: Option<u64>,
    pub page_cache_bytes: Option<u64>,
    pub log_window_bytes: u64,
    pub snapshot_bytes_per_second: u64,
    pub metered_links: bool,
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
            transaction_bytes: ringlite_sql::TRANSACTION_BYTES_DEFAULT,
            memory_bytes: None,
            wal_bytes: None,
            page_cache_bytes: None,
            log_window_bytes: ringlite_replica::LOG_WINDOW_BYTES_DEFAULT,
            snapshot_bytes_per_second: shard::SNAPSHOT_RATE_DEFAULT,
            metered_links: false,
            limits: RunLimits::default(),
            read_time: Duration::from_secs(30),
            write_wait: Duration::from_secs(5),
            idle_time: Duration::from_secs(4),
        }
    }
}

/// The settings of the webhook, which `ringlite serve` validates and applies.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "`SETTINGS` has the help of each setting")]
pub struct WebhookSettings {
    pub url: Option<String>,
    pub database: Option<String>,
    pub service_id: Option<String>,
    pub timeout: Option<Duration>,
}

/// The settings of the continuous backup, which `ringlite-archive` validates and applies.
#[derive(Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "`SETTINGS` has the help of each setting")]
pub struct BackupSettings {
    pub destination: Option<String>,
    pub key_file: Option<PathBuf>,
    pub interval: Duration,
    pub fine_retention: Option<Duration>,
    pub coarse_interval: Duration,
    pub full_interval: Duration,
    /// `None` keeps the retention that the backup has.
    pub retention: Option<Duration>,
    pub restore_from: Option<String>,
    pub restore_at: Option<String>,
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            destination: None,
            key_file: None,
            interval: Duration::from_secs(10),
            fine_retention: None,
            coarse_interval: Duration::from_mins(10),
            full_interval: Duration::from_hours(24),
            retention: None,
            restore_from: None,
            restore_at: None,
        }
    }
}

#[cfg(test)]
mod tests;
