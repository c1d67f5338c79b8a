//! Validating the settings and starting a node.

mod certificate_checks;
mod error;
mod exposure;
mod extensions;
mod forming;
mod function_checks;
mod handle;
mod lifecycle;
mod listeners;
mod memory;
mod monitoring;
mod readiness;
mod running;
pub mod settings;
mod shard_cores;
mod shutdown;
mod timeouts;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ringlite_entries::{ClusterSettings, RoleTargets};
use ringlite_log::{Claim, ClaimReason, DataDirectory, Identity, Owner, SEGMENT_BYTES, set_aside};
use ringlite_os::tls::{Tls, TlsFiles, TlsPolicy};
use ringlite_os::transport::Transport;
use ringlite_peers::joining::Introduction;
use ringlite_peers::seeds::{Seeds, Source};
use ringlite_raft::{FormatLevel, MEMBERS_MAX, NodeId};
use ringlite_runtime::executor::{self, Spin};
use ringlite_runtime::machine::{awake, requirements};
use ringlite_sql::functions::Functions;
use ringlite_types::{AddressSyntax, SHARDS_MAX};
use rustix::thread::CpuSet;

pub use self::error::NodeError;
use self::error::settings;
use self::exposure::Exposure;
use self::extensions::Extensions;
pub use self::handle::NodeHandle;
use self::lifecycle::{OtherShards, ShardSetup};
use self::listeners::listen_at_any_port;
pub use self::monitoring::Measurements;
use self::readiness::Readiness;
pub use self::running::RunningNode;
pub use self::settings::{BackupSettings, Management, NodeSettings, ShardSettings};
use self::shard_cores::ShardCores;
use self::shutdown::Stopping;
pub use self::shutdown::{StopShards, StopStep};
pub use self::timeouts::Timeouts;
use crate::server::http::HttpAccess;
use crate::server::{Handoff, Listeners};
use crate::shard::handles::Shards;

/// Set in the ids of sessions in this process; those of connections count from 1.
const EMBEDDED_SESSION_BIT: u64 = 1 << 63;
/// How long a shard's thread polls before it sleeps, if waking a core takes about as long.
const SPIN_ASLEEP: Duration = Duration::from_micros(50);

/// Allows the next node in an empty directory to bootstrap a cluster.
pub fn init(data: &Path) -> std::result::Result<(), NodeError> {
    Ok(ringlite_log::init(data)?)
}

impl NodeSettings {
    /// Starts the node on its own threads. A single-node cluster is ready when this returns.
    pub fn start(mut self) -> std::result::Result<RunningNode, NodeError> {
        self.report_warnings().map_err(settings)?;
        // An application's socket no longer listens after the first attempt.
        let can_restart = || self.listener.is_none() && set_aside::needs_restart(&self.data);
        match self.clone().start_once() {
            Err(NodeError::Halted { .. }) if can_restart() => self.start_once(),
            started => started,
        }
    }

    fn start_once(mut self) -> std::result::Result<RunningNode, NodeError> {
        self.check()?;
        self.shard
            .memory_bytes
            .into_iter()
            .for_each(memory::limit_process);
        self.listen = self.listen_address();
        let discovered = self.discovered()?;
        let vacuum_directory = self.vacuum_directory()?;
        let extensions =
            Extensions::read(std::mem::take(&mut self.extensions)).map_err(settings)?;
        let functions = Functions::new(&self.functions).map_err(settings)?;
        let shards_of_node = Shards::with(functions, self.procedures.take());
        let tls = self.read_tls()?;
        let at_any_port = listen_at_any_port(&mut self.listen)?;
        let is_port_chosen = at_any_port.is_some();
        let own_address = self.own_address()?;
        if let Some(tls) = &tls {
            certificate_checks::check_at_start(tls, &own_address, &self.data)?;
        }
        let is_own_socket = self.listener.is_none();
        let listeners = self.listeners(at_any_port)?;
        let exposure = self.exposure(&listeners, is_own_socket, &own_address);
        if self.rejects_strangers(exposure)? {
            shards_of_node.users().reject_strangers();
        }
        let directory = self.open_directory(&own_address, extensions.digest, exposure)?;
        let identity = directory.identity();
        let _logs = lifecycle::span_of(identity, &self.data).entered();
        let seeds = discovered.unwrap_or_else(|| self.named_seeds(identity));
        let is_alone = !identity.joins && identity.members.len() == 1;
        if is_port_chosen && !is_alone {
            return Err(settings(
                "a cluster member needs a fixed port: set --listen HOST:PORT with a port other \
                 than 0",
            ));
        }
        let cores = self.shard_cores(identity);
        let has_seed_option = self.looks_for_cluster();
        let (readiness, seeds_checked) = Readiness::of(identity, has_seed_option);
        let managed = self.take_managed_properties(identity);
        let keep_awake = !self.save_power && awake::device().is_some();
        let allowed_cores = rustix::thread::sched_getaffinity(None).ok();
        let spin = self.spin_or_default(keep_awake, allowed_cores);
        let (started, has_started) = flume::unbounded();
        if tls.as_ref().is_some_and(|tls| !tls.allows_plain()) {
            shards_of_node.users().set_protected();
        }
        let setup = ShardSetup {
            introduction: self.introduction(own_address),
            leader_priority: self.leader_priority,
            seeds,
            has_seed_option,
            seeds_checked,
            managed,
            settings: self.shard,
            vacuum_directory,
            extensions: extensions.list,
            cores,
            allowed_cores,
            spin,
            keep_awake,
            shards: shards_of_node,
            handoff: Handoff::default(),
            transport: Transport::new(tls, self.dialer),
        };
        let access = self.http_access;
        let node = launch(&setup, directory, &self.data, listeners, access, started)?;
        readiness.wait(node, &has_started, self.data)
    }

    /// The failure domain and the weight of a managed node, which its cluster does not store.
    fn take_managed_properties(&mut self, identity: &Identity) -> Option<(u64, u64)> {
        if !self.management.is_managed() {
            return None;
        }
        // A node that joins must not change the rules of its cluster.
        if !identity.joins {
            self.shard.cluster.managed = Some(true);
        }
        let [domain, weight] = [&mut self.failure_domain, &mut self.weight].map(Option::take);
        Some((domain.unwrap_or(0), weight.unwrap_or(0)))
    }

    fn shard_cores(&self, identity: &Identity) -> ShardCores {
        if self.cores.is_empty() && !self.management.is_managed() {
            ShardCores::least_used(&self.data, identity)
        } else {
            ShardCores::given(self.cores.clone(), identity)
        }
    }

    /// The discovery source, if any. The expected nodes all become voters.
    fn discovered(&mut self) -> std::result::Result<Option<Seeds>, NodeError> {
        let (expected, source) = match (self.expect, &self.discover) {
            (None, None) => return Ok(None),
            (expected, Some(source)) => (expected, source),
            (Some(_), None) => return Err(settings("--expect needs --discover")),
        };
        if !self.seeds.is_empty() || !self.members.is_empty() || self.id.is_some() {
            return Err(settings(
                "--discover assigns ids and members automatically, so it cannot be combined with \
                 --join, --cluster or --id",
            ));
        }
        if expected.is_some_and(|count| !(1..=MEMBERS_MAX).contains(&count)) {
            return Err(settings(format!(
                "--expect must be from 1 to {MEMBERS_MAX}"
            )));
        }
        if let Some(count) = expected.filter(|count| *count > RoleTargets::default().voters) {
            self.shard.cluster.voters.get_or_insert(count);
        }
        let source = source.parse().map_err(|reason: String| settings(reason))?;
        let (Source::Addresses { name, .. } | Source::Services { name }) = &source;
        self.http_access.hosts.push(name.clone());
        Ok(Some(Seeds::Discovered { source, expected }))
    }

    /// The addresses from `--join`, or else that of the cluster to which this node has yielded.
    fn named_seeds(&self, identity: &Identity) -> Seeds {
        // It comes first, because the other nodes have not promised to stay in their clusters.
        let is_chosen =
            |claim: &Claim| claim.reason == ClaimReason::Join && self.seeds.contains(&claim.member);
        Seeds::Named(match &identity.gave_way {
            Some(claim) if self.seeds.is_empty() && !identity.is_managed || is_chosen(claim) => {
                let others = self.seeds.iter().filter(|seed| **seed != claim.member);
                [&claim.member].into_iter().chain(others).cloned().collect()
            }
            _ => self.seeds.clone(),
        })
    }

    /// Whether a node with an empty directory joins or discovers its cluster.
    fn looks_for_cluster(&self) -> bool {
        !self.seeds.is_empty() || self.discover.is_some()
    }

    /// The properties that this node announces to the cluster.
    fn introduction(&self, address: String) -> Introduction {
        Introduction {
            address,
            failure_domain: self.failure_domain,
            weight: self.weight,
            databases_max: Some(memory::databases_max(&self.shard)),
            is_read_replica: self.read_replica,
            // The options are recorded later, once the node runs as a member.
            options: ClusterSettings::default(),
        }
    }

    /// Checks the settings that can be checked without the data directory.
    fn check(&self) -> std::result::Result<(), NodeError> {
        self.http_access.check().map_err(settings)?;
        if self.id == Some(0) {
            return Err(settings("a node's id is a number from 1"));
        }
        if !self.seeds.is_empty() && !self.members.is_empty() {
            return Err(settings(
                "--join cannot be combined with --cluster: a node joins a cluster or bootstraps \
                 one",
            ));
        }
        if self.format_level_max > FormatLevel::NEWEST {
            return Err(settings(format!(
                "this version supports format levels up to {}",
                FormatLevel::NEWEST
            )));
        }
        if self.format_level_max < FormatLevel::OLDEST_SERVED {
            return Err(settings(format!(
                "this version needs format level {}: omit --format-level-max, or keep the \
                 previous version to stay at a lower level",
                FormatLevel::OLDEST_SERVED
            )));
        }
        if self.shard.cluster.voters == Some(0) {
            return Err(settings("a cluster has at least one voter"));
        }
        if self.shard.read_time.is_zero() {
            return Err(settings("--read-timeout must be more than 0"));
        }
        self.shard.timeouts.check(self.shard.lease)?;
        if self
            .shards
            .is_some_and(|shards| !(1..=SHARDS_MAX).contains(&shards))
        {
            return Err(settings(format!("a node has 1 to {SHARDS_MAX} shards")));
        }
        memory::ShardMemory::new(&self.shard, self.shards.unwrap_or(1)).map_err(settings)?;
        self.check_read_replica()?;
        self.check_members()
    }

    fn check_read_replica(&self) -> std::result::Result<(), NodeError> {
        if self.read_replica != Some(true) {
            return Ok(());
        }
        let problem = if self.seeds.is_empty() {
            "needs --join: a read replica cannot bootstrap a cluster"
        } else if self.weight.is_some() {
            "cannot be combined with --weight: a read replica never votes"
        } else if self.leader_priority > Some(0) {
            "cannot be combined with --leader-priority: a read replica never leads"
        } else {
            return Ok(());
        };
        Err(settings(format!("--read-replica {problem}")))
    }

    /// Opens or creates the data directory. `own_address` is the node's advertised address, and
    /// `extensions` is the digest of the extensions that it loads.
    fn open_directory(
        &self,
        own_address: &str,
        extensions: u64,
        exposure: Exposure,
    ) -> std::result::Result<DataDirectory, NodeError> {
        let is_managed = self.management.is_managed();
        let joins = self.looks_for_cluster() || self.management.waits_to_be_added();
        let owner = Owner {
            node: self.node_id(),
            cluster: &self.members,
            bootstrap_address: (!joins).then_some(own_address),
            needs_init: exposure != Exposure::Loopback && !is_managed,
            shards: self.shards,
            is_managed,
        };
        let mut directory = DataDirectory::open(&self.data, &owner, SEGMENT_BYTES)?;
        directory.set_extensions(extensions);
        directory.set_format_level_max(self.format_level_max);
        let election = self.shard.timeouts.election.as_millis();
        directory.set_lease_promise(if self.shard.lease {
            u32::try_from(election).unwrap_or(u32::MAX)
        } else {
            0
        })?;
        if requirements::is_in_memory(&self.data) {
            warn!(
                "{} is in memory: a power loss erases it, so acknowledged commits are durable \
                 only on other members",
                self.data.display()
            );
        }
        let identity = directory.identity();
        if joins && identity.cluster.is_some() && !is_managed {
            info!(
                "{} already belongs to a cluster, so {} is used to find its members",
                self.data.display(),
                self.discover.as_ref().map_or("--join", |_| "--discover")
            );
        }
        let rejoins = identity.gave_way.is_some();
        if identity.joins && identity.cluster.is_none() && !joins && !rejoins && !is_managed {
            return Err(settings(
                "the node in this data directory has not joined its cluster yet: set --join \
                 HOST:PORT or --discover",
            ));
        }
        Ok(directory)
    }

    /// How long the node's threads poll before they sleep.
    fn spin_or_default(&self, keep_awake: bool, allowed_cores: Option<CpuSet>) -> Spin {
        if let Some(time) = self.spin {
            return Spin {
                always: time,
                for_replies: time,
            };
        }
        let spin_if = |sleeps| if sleeps { SPIN_ASLEEP } else { Duration::ZERO };
        // On a single core, polling would keep other nodes of this machine from responding.
        let has_others = allowed_cores.is_none_or(|cores| cores.count() > 1);
        Spin {
            always: spin_if(!keep_awake),
            for_replies: spin_if(has_others && !(keep_awake && awake::is_effective())),
        }
    }

    fn read_tls(&self) -> std::result::Result<Option<Arc<Tls>>, NodeError> {
        let files = match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (Some(authority), Some(certificate), Some(key)) => {
                TlsFiles::trusting(authority).with_certificate(certificate, key)
            }
            (None, None, None) if !self.tls_allow_plain && !self.tls_require_client_cert => {
                return Ok(None);
            }
            _ => {
                return Err(settings(
                    "a node needs a certificate for TLS: set all of --tls-cert, --tls-key and \
                     --tls-ca (`ringlite certificates` creates the files)",
                ));
            }
        };
        let policy = TlsPolicy {
            requires_client_certificate: self.tls_require_client_cert,
            allows_plain: self.tls_allow_plain,
            is_node: true,
        };
        let tls = Tls::read(&files, policy);
        tls.map(Some).map_err(|error| settings(error.to_string()))
    }

    /// The absolute path of the directory for `VACUUM INTO`.
    fn vacuum_directory(&self) -> std::result::Result<Option<PathBuf>, NodeError> {
        let Some(directory) = &self.vacuum_directory else {
            return Ok(None);
        };
        match directory.canonicalize() {
            Ok(path) if path.is_dir() => Ok(Some(path)),
            Ok(_) => Err("not a directory".to_owned()),
            Err(error) => Err(error.to_string()),
        }
        .map_err(|reason| NodeError::Settings {
            what: format!(
                "VACUUM INTO cannot write into {}: {reason}; set --vacuum-into to an existing \
                 directory",
                directory.display()
            ),
        })
    }

    /// Checks that all addresses are valid, and that no two members share an id or an address.
    fn check_members(&self) -> std::result::Result<(), NodeError> {
        for seed in &self.seeds {
            self.address_syntax()
                .check(seed)
                .map_err(|reason| settings(format!("--join: {reason}")))?;
        }
        for (position, member) in self.members.iter().enumerate() {
            let mut before = self.members[..position].iter();
            if before.any(|other| other.id == member.id || other.address == member.address) {
                return Err(NodeError::Settings {
                    what: format!("{member} is in the list of members twice"),
                });
            }
            self.address_syntax().check(&member.address).map_err(|reason| {
                settings(format!(
                    "node {} in the list of members: {reason} (use --listen to listen on another \
                     address)",
                    member.id.0
                ))
            })?;
        }
        Ok(())
    }

    fn address_syntax(&self) -> AddressSyntax {
        AddressSyntax::of(self.dialer.is_some())
    }

    /// The configured id.
    fn node_id(&self) -> Option<NodeId> {
        // With a list of members, the default id is 1.
        let default = (!self.members.is_empty()).then_some(1);
        self.id.or(default).map(NodeId)
    }

    /// The address at which clients and other nodes reach this one. An empty one keeps the stored
    /// address.
    fn own_address(&self) -> std::result::Result<String, NodeError> {
        let is_alone = self.members.is_empty() && !self.looks_for_cluster();
        if self.listener.is_some() && self.listen.is_some() {
            return Err(settings("a node has either a listen address or a listener"));
        }
        if self.listen.is_none() && self.listener.is_none() && !is_alone {
            return Err(settings(
                "a member of a cluster needs an address to listen on",
            ));
        }
        let id = self.node_id();
        let listed = self.members.iter().find(|member| Some(member.id) == id);
        if listed.is_none()
            && !self.members.is_empty()
            && let Some(id) = id
        {
            return Err(settings(format!(
                "node {} is not in the list of members",
                id.0
            )));
        }
        let listed = listed.map(|member| &member.address);
        let address = self
            .advertise_address
            .as_ref()
            .or(listed)
            .or(self.listen.as_ref());
        let Some(address) = address else {
            return match self.listener {
                Some(_) => Err(settings(
                    "a node with a listener needs an advertised address",
                )),
                None => Ok(String::new()),
            };
        };
        self.address_syntax().check(address).map_err(|reason| {
            settings(format!("{reason} (see --listen and --advertise-address)"))
        })?;
        Ok(address.clone())
    }
}

/// Starts the thread of the first shard, which starts the others. Each reports its start to
/// `started`.
fn launch(
    setup: &ShardSetup,
    directory: DataDirectory,
    data: &Path,
    listeners: Listeners,
    http_access: HttpAccess,
    started: flume::Sender<()>,
) -> std::result::Result<RunningNode, NodeError> {
    let (commands, incoming) = executor::channel();
    let listens_at = listeners.all.first().and_then(|it| it.local_addr().ok());
    let (own_setup, own) = (setup.clone(), commands.clone());
    let others = OtherShards::default();
    let lock = directory.directory_lock();
    let task = {
        let others = others.clone();
        move || {
            lifecycle::run(
                directory,
                own_setup,
                listeners,
                (own, incoming),
                others,
                started,
            )
        }
    };
    Ok(RunningNode {
        thread: Some(lifecycle::start_executor(setup, 0, lock, task)?),
        others,
        listens_at,
        stopping: Stopping::default(),
        handoff: setup.handoff.clone(),
        handle: NodeHandle {
            commands,
            shards: setup.shards.clone(),
            admission: setup.handoff.admission(),
            address: setup.introduction.address.clone(),
            data: data.to_owned(),
            sessions: Arc::new(AtomicU64::new(EMBEDDED_SESSION_BIT)),
            transport: setup.transport.clone(),
            cores: setup.worker_cores(),
            http_access: Arc::new(http_access),
            extensions: setup.extensions.as_slice().into(),
        },
    })
}
