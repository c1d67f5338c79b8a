//! The task cycle of a node on its shards' executors, from forming the cluster to stopping.

use std::cell::RefCell;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use ringlite_entries::Member;
use ringlite_log::{DataDirectory, DirectoryLock, Hint, Identity, ManifestFile};
use ringlite_os::lock;
use ringlite_os::transport::Transport;
use ringlite_peers::joining::{self, Introduction};
use ringlite_peers::seeds::Seeds;
use ringlite_peers::{Peers, old_cluster};
use ringlite_raft::{ConfigError, FormatLevel, LogIndex, MemberRole, NodeId};
use ringlite_replica::{Config, Replica};
use ringlite_runtime::executor::{self, Receiver, Spin};
use ringlite_runtime::machine::awake::{self, Awake};
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_sql::Sql;
use ringlite_types::{AddressSyntax, NodeAddress, ShardPlace};
use ringlite_vfs::{Extension, VfsOptions};
use ringlite_wire::ClientError;
use rustix::thread::CpuSet;
use tracing::Span;
use tracing::subscriber::NoSubscriber;

use super::certificate_checks;
use super::error::{NodeError, settings, stopped};
use super::forming::form;
use super::memory::{self, ShardMemory};
use super::settings::ShardSettings;
use super::shard_cores::ShardCores;
use crate::server::{self, Gateway, Handoff, HandoffReceiver, Listeners, ManagedNode};
use crate::shard::commands::{Commands, ShardCommand, reject_until_stopped};
use crate::shard::handles::{ShardHandle, Shards};
use crate::shard::readers::Readers;
use crate::shard::{self, Shard};

/// How long a stop may take to checkpoint the committed data into the database files.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between two attempts to report this node's details to the leader.
const INTRODUCE_RETRY_AFTER: Duration = Duration::from_millis(500);
const ADDRESS_CHECK_INTERVAL_MIN: Duration = Duration::from_secs(2);
const ADDRESS_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(16);
/// The first voter of a new cluster starts an election after this many ticks, and each further
/// voter this many ticks later than the one before.
const FIRST_TIMEOUT_TICKS: u32 = 5;
const REMEDY: &str = "If this is a single node, or its cluster has lost its quorum, run `ringlite \
                      recover`; otherwise start it with an empty data directory and --join";

/// The configuration that all shards of a node start with.
#[derive(Clone)]
pub(super) struct ShardSetup {
    pub(super) introduction: Introduction,
    pub(super) leader_priority: Option<u64>,
    /// Where to look for the other members.
    pub(super) seeds: Seeds,
    /// Whether an option has configured the seeds.
    pub(super) has_seed_option: bool,
    /// Gets a message once the seeds are known not to move the node to another cluster.
    pub(super) seeds_checked: flume::Sender<()>,
    pub(super) settings: ShardSettings,
    /// Where `VACUUM INTO` may write.
    pub(super) vacuum_directory: Option<PathBuf>,
    pub(super) extensions: Vec<Extension>,
    /// The failure domain and weight of a node whose application manages the members.
    pub(super) managed: Option<(u64, u64)>,
    pub(super) cores: ShardCores,
    /// The process's allowed cores, read on the thread that starts the node, because a pinned
    /// executor thread sees only its own core.
    pub(super) allowed_cores: Option<CpuSet>,
    pub(super) spin: Spin,
    /// Whether the cores are kept awake while there is work.
    pub(super) keep_awake: bool,
    /// All shards of the node, once they are known.
    pub(super) shards: Shards,
    /// The channels that pass connections to the other shards.
    pub(super) handoff: Handoff,
    pub(super) transport: Transport,
}

impl ShardSetup {
    /// Creates the state that a shard shares with its reader threads.
    fn readers(&self) -> Readers {
        Readers::new(
            self.settings.limits,
            self.settings.read_time,
            self.worker_cores(),
        )
    }

    pub(super) fn worker_cores(&self) -> WorkerCores {
        WorkerCores::excluding(self.allowed_cores, &self.cores.list)
    }
}

/// Runs the node's first shard, which forms the cluster and starts the others. It does not wait for
/// them to end, because its executor must stop listening as soon as this shard stops serving.
pub(super) async fn run(
    directory: DataDirectory,
    setup: ShardSetup,
    listeners: Listeners,
    (own, commands): (Commands, Receiver<ShardCommand>),
    others: OtherShards,
    started: flume::Sender<()>,
) -> std::result::Result<(), NodeError> {
    let _stops_all = StopsAll(setup.shards.clone());
    let gateway = gateway_of(&directory, &setup);
    executor::spawn(server::serve(listeners, Rc::clone(&gateway))).detach();
    if let Some(tls) = setup.transport.tls() {
        let (shards, address) = (setup.shards.clone(), setup.introduction.address.clone());
        executor::spawn(certificate_checks::watch(Arc::clone(tls), shards, address)).detach();
    }
    form_and_run(
        directory,
        setup,
        &gateway,
        (own, &commands),
        others,
        started,
    )
    .await
}

async fn form_and_run(
    mut directory: DataDirectory,
    mut setup: ShardSetup,
    gateway: &Rc<Gateway>,
    (own, commands): (Commands, &Receiver<ShardCommand>),
    others: OtherShards,
    started: flume::Sender<()>,
) -> std::result::Result<(), NodeError> {
    let forming = form(&mut directory, &setup.introduction, &setup.seeds, gateway);
    match futures_lite::future::or(forming, stopped_early(commands)).await {
        Err(NodeError::Halted { .. }) => return Ok(()),
        formed => formed?,
    }
    setup.cores.keep(directory.place().count);
    let mut handoff = setup.handoff.make(directory.place().count);
    executor::spawn(handoff.remove(0).serve(Rc::clone(gateway))).detach();
    others.start(&directory, &setup, own, handoff, &started)?;
    run_shard(directory, &setup, gateway, commands, started).await
}

/// Stops all shards when it is dropped, which happens when one of them ends or panics.
struct StopsAll(Shards);

impl Drop for StopsAll {
    fn drop(&mut self) {
        self.0.stop();
    }
}

pub(super) type ShardThread = JoinHandle<std::result::Result<(), NodeError>>;

/// The threads of all shards but the first. Clones refer to the same node.
#[derive(Clone, Default)]
pub(super) struct OtherShards(Arc<Mutex<Vec<ShardThread>>>);

impl OtherShards {
    fn start(
        &self,
        directory: &DataDirectory,
        setup: &ShardSetup,
        first: Commands,
        handoff: Vec<HandoffReceiver>,
        started: &flume::Sender<()>,
    ) -> std::result::Result<(), NodeError> {
        let mut all = vec![first];
        let mut incoming = Vec::new();
        for _ in 1..directory.place().count {
            let (commands, received) = executor::channel();
            incoming.push(received);
            all.push(commands);
        }
        let cluster = directory.identity().cluster.unwrap_or(0);
        let handles = (0..).zip(all).map(|(shard, commands)| {
            let handle = ShardHandle::new(commands, Arc::new(setup.readers()), cluster, shard);
            handle
                .writers
                .timeout
                .get_or_init(|| setup.settings.write_wait);
            handle
        });
        setup.shards.set(handles.collect());
        setup.shards.set_cluster(cluster, directory.branch());
        let channels = incoming.into_iter().zip(handoff);
        for (directory, (commands, arrivals)) in directory.shards().skip(1).zip(channels) {
            let number = directory.place().number;
            let (own_setup, started) = (setup.clone(), started.clone());
            let lock = directory.directory_lock();
            let thread = start_executor(setup, number, lock, move || async move {
                let setup = own_setup;
                let _stops_all = StopsAll(setup.shards.clone());
                let gateway = gateway_of(&directory, &setup);
                executor::spawn(arrivals.serve(Rc::clone(&gateway))).detach();
                run_shard(directory, &setup, &gateway, &commands, started).await
            });
            self.lock().push(thread?);
        }
        Ok(())
    }

    /// Waits until all have stopped. The first shard, which starts them, must have ended.
    pub(super) fn wait(&self) -> std::result::Result<(), NodeError> {
        let threads = std::mem::take(&mut *self.lock());
        let ends = threads.into_iter().map(join_shard);
        ends.fold(Ok(()), std::result::Result::and)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<ShardThread>> {
        lock(&self.0)
    }
}

/// Waits for a shard's thread, and returns its result.
pub(super) fn join_shard(thread: ShardThread) -> std::result::Result<(), NodeError> {
    thread.join().unwrap_or_else(|_| {
        Err(NodeError::Halted {
            reason: "a shard's thread has panicked".into(),
        })
    })
}

/// Runs a shard's `task` on a new thread, which keeps the data directory locked until its last
/// write has ended.
pub(super) fn start_executor<Task>(
    setup: &ShardSetup,
    shard: u32,
    lock: DirectoryLock,
    task: impl FnOnce() -> Task + Send + 'static,
) -> std::result::Result<ShardThread, NodeError>
where
    Task: Future<Output = std::result::Result<(), NodeError>> + 'static,
{
    let name = format!("ringlite-s{shard}");
    let core = setup.cores.list.iter().copied().cycle().nth(shard as usize);
    let fails = move |reason: String| NodeError::Executor {
        core: core.unwrap_or(0),
        reason,
    };
    let (other_cores, spin) = (setup.worker_cores(), setup.spin);
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        let held = lock.clone();
        let locked_task = async move {
            executor::hold_all(&held.descriptors()).map_err(|error| fails(error.to_string()))?;
            task().await
        };
        let ended = executor::run_pinned(core, other_cores, spin, locked_task);
        ended.map_err(|error| fails(error.to_string()))?
    });
    thread.map_err(|error| fails(error.to_string()))
}

/// The span that identifies the node in each log line, since an application may run several. One
/// with a single node can disable the span's target.
pub(super) fn span_of(identity: &Identity, data: &Path) -> Span {
    // Without a subscriber, tracing would pass the span to the `log` crate as an error.
    if tracing::dispatcher::get_default(|current| current.is::<NoSubscriber>()) {
        return Span::none();
    }
    match identity.node {
        // It gets its id when it joins a cluster.
        0 => tracing::error_span!(target: "ringlite::node", "node", data = %data.display()),
        id => tracing::error_span!(target: "ringlite::node", "node", id),
    }
}

fn gateway_of(directory: &DataDirectory, setup: &ShardSetup) -> Rc<Gateway> {
    Gateway::new(
        Rc::new(RefCell::new(directory.identity().clone())),
        (setup.managed).map(|(domain, weight)| ManagedNode::new(domain, weight)),
        setup.shards.clone(),
        setup.handoff.clone(),
        setup.transport.clone(),
        setup.worker_cores(),
    )
}

/// Rejects commands until the shard has started. Returns if a stop is requested before that.
async fn stopped_early<T>(commands: &Receiver<ShardCommand>) -> std::result::Result<T, NodeError> {
    reject_until_stopped(commands).await;
    Err(stopped())
}

/// Starts a shard, serves commands, and stops it.
async fn run_shard(
    mut directory: DataDirectory,
    setup: &ShardSetup,
    gateway: &Rc<Gateway>,
    commands: &Receiver<ShardCommand>,
    started: flume::Sender<()>,
) -> std::result::Result<(), NodeError> {
    let (place, node) = (directory.place(), NodeId(directory.identity().node));
    let link = &setup.shards.at(place).link;
    let leadership = setup.shards.at(place).readers.leadership();
    leadership.set_election_timeout(setup.settings.timeouts.election);
    link.start(node, place.number, setup.transport.clone());
    let starting = start_shard(&directory, setup, gateway);
    let shard = match futures_lite::future::or(starting, stopped_early(commands)).await {
        Ok(shard) => shard,
        Err(NodeError::Halted { .. }) => return Ok(()),
        Err(error) => return Err(error),
    };
    // The thread that started the node may no longer be waiting.
    let _ = started.send(());
    let starts_http = executor::spawn(Rc::clone(gateway).start_http(Rc::clone(&shard)));
    let served = async {
        shard.serve(commands).await;
        // The first shard transfers leadership before the others. They follow it, so their
        // leadership would otherwise return to this node.
        // An application transfers it itself, and has closed its proxies by now.
        if setup.managed.is_none() {
            shard.transfer_leadership().await;
        }
        setup.shards.stop();
        shard.flush(FLUSH_TIMEOUT).await;
        futures_lite::future::zip(gateway.links.drain(), link.drain()).await;
        Ok(())
    };
    let halted = async {
        Err(NodeError::Halted {
            reason: shard.halted().await,
        })
    };
    let ended = futures_lite::future::or(halted, served).await;
    shard.stop().await;
    drop(starts_http);
    gateway.close_http().await;
    if let Some(claim) = shard.claim() {
        directory.give_way(claim)?;
    }
    ended
}

fn shard_memory(
    setup: &ShardSetup,
    place: ShardPlace,
) -> std::result::Result<ShardMemory<'_>, NodeError> {
    ShardMemory::new(&setup.settings, place.count).map_err(settings)
}

fn vfs_options(directory: &DataDirectory, setup: &ShardSetup) -> VfsOptions {
    let mut options = VfsOptions::new(directory.shard().databases(), directory.temporary());
    options.transaction_bytes_max = setup.settings.transaction_bytes;
    if options.transaction_bytes_max != ringlite_sql::TRANSACTION_BYTES_DEFAULT {
        // A configured limit also applies to transactions that cannot be replicated in chunks, up
        // to the size that a node can hold in memory.
        options.whole_bytes_max = options.transaction_bytes_max.min(1 << 30);
    }
    let files_max = server::database_files_max() / directory.place().count as usize;
    options.open_files_max = options.open_files_max.min(files_max);
    options.extensions.clone_from(&setup.extensions);
    options
}

fn start_sql(
    directory: &DataDirectory,
    setup: &ShardSetup,
    replica: &Replica,
) -> std::result::Result<Sql, NodeError> {
    let mut options = vfs_options(directory, setup);
    shard_memory(setup, directory.place())?.size_vfs(&mut options);
    let mut sql = Sql::with_options(options)
        .map_err(|error| settings(format!("cannot initialise SQLite: {error}")))?;
    if let Some(directory) = &setup.vacuum_directory {
        sql.allow_vacuum_into(directory.clone());
    }
    sql.set_limits(setup.settings.limits);
    sql.set_functions(setup.shards.functions().clone());
    sql.set_statement_totals(Arc::clone(setup.shards.statement_totals()));
    sql.set_place(directory.place());
    sql.set_replayed_up_to(replica.consensus().last);
    sql.set_users(Arc::clone(setup.shards.users()));
    Ok(sql)
}

async fn start_shard(
    directory: &DataDirectory,
    setup: &ShardSetup,
    gateway: &Rc<Gateway>,
) -> std::result::Result<Rc<Shard>, NodeError> {
    let place = directory.place();
    let identity = directory.identity().clone();
    // A node that has joined may not yet have a log that lists the other members.
    let recovered = directory.recover(!identity.joins && identity.members.len() == 1)?;
    let config = replica_config(&identity, setup, place)?;
    let replica = Replica::new(
        config,
        ringlite_raft::HardState {
            term: recovered.hard_state.term,
            vote: recovered.hard_state.vote,
        },
        recovered.restored_log()?,
        &recovered.manifest.databases,
    )
    .map_err(|error| with_remedy(&error))?
    .with_writes(&recovered.manifest.writes);
    check_upgrade(&replica, &identity, setup).await?;
    recovered.set_aside_files_of_dropped_names()?;
    let sql = start_sql(directory, setup, &replica)?;
    let (writer, log) = ringlite_log::start(directory, &recovered).await?;
    let address = setup.introduction.address.clone();
    let peers = Peers::new(identity, address, place.number, setup.transport.clone())
        .with_hints(directory)
        .with_capture(ringlite_sql::HAS_CAPTURE);
    peers.set_metered(setup.settings.metered_links);
    let (manifest, _) = ManifestFile::open(directory)?;
    let cores = shard::Cores {
        workers: setup.worker_cores(),
        awake: Awake::new(setup.keep_awake.then(awake::device).flatten()),
    };
    let shard = Shard::new(
        replica,
        sql,
        shard::Disk {
            writer,
            log,
            manifest,
            staging: directory.shard().staging_area(),
        },
        peers,
        setup.shards.clone(),
        cores,
        setup.settings.snapshot_bytes_per_second,
    )
    .map_err(|error| settings(format!("cannot start the worker threads: {error}")))?;
    if place.is_first() {
        shard.publish_settings();
    }
    shard.open_databases();
    shard.replay(&recovered)?;
    shard.load_users();
    // No statement may run before the first shard has found the default for foreign keys.
    while setup.shards.settings().is_none() {
        executor::sleep(Duration::from_millis(1)).await;
    }
    shard.watch_recovered_members(directory.clone()).await;
    shard.follow_other_shards();
    shard.start();
    gateway.shard.replace(Some(Rc::clone(&shard)));
    contact_members(&shard, directory, setup, gateway);
    Ok(shard)
}

/// Starts the tasks that search for the other members, and report this node's details to them.
fn contact_members(
    shard: &Rc<Shard>,
    directory: &DataDirectory,
    setup: &ShardSetup,
    gateway: &Rc<Gateway>,
) {
    if !setup.seeds.is_empty() {
        let seeds = setup.seeds.clone();
        executor::spawn(Rc::clone(shard).look_for_members(seeds)).detach();
    }
    // An application that manages its cluster sends no requests to spares.
    if setup.managed.is_none() {
        executor::spawn(Rc::clone(shard).follow_without_log()).detach();
    }
    if shard.place().is_first() {
        if let Some(node) = &gateway.managed {
            let hellos = Rc::clone(&node.successors);
            executor::spawn(Rc::clone(shard).watch_successors(hellos, directory.clone())).detach();
        } else if setup.has_seed_option {
            let (seeds, checked) = (setup.seeds.clone(), setup.seeds_checked.clone());
            let former = directory.load_hint(Hint::FormerMembers);
            executor::spawn(Rc::clone(shard).watch_seeds(seeds, former, checked)).detach();
        }
        executor::spawn(Rc::clone(shard).watch_former_members(directory.clone())).detach();
        executor::spawn(save_homes(Rc::clone(shard), directory.clone())).detach();
        let (shards, address) = (setup.shards.clone(), setup.introduction.address.clone());
        executor::spawn(super::function_checks::watch(
            shards,
            address,
            setup.transport.clone(),
        ))
        .detach();
        let introduction = setup.introduction.clone();
        let introducing = keep_introduced(Rc::clone(shard), introduction, Rc::clone(gateway));
        executor::spawn(introducing).detach();
        if let Some(priority) = setup.leader_priority {
            executor::spawn(Rc::clone(shard).record_leader_priority(priority)).detach();
        }
        let with_options = Introduction {
            options: setup.settings.cluster,
            ..setup.introduction.clone()
        };
        executor::spawn(Rc::clone(shard).record_options(with_options)).detach();
    }
}

/// Rejects a rolling upgrade from too old a format level, before anything is written to the log.
async fn check_upgrade(
    replica: &Replica,
    identity: &Identity,
    setup: &ShardSetup,
) -> std::result::Result<(), NodeError> {
    let is_new = replica.consensus().last == LogIndex::ZERO;
    if is_new || replica.format_level() >= FormatLevel::OLDEST_SERVED {
        return Ok(());
    }
    // A spare may have no log, so its versions say nothing about its cluster.
    let has_other_log = |it: &Member| it.role.replicates() && it.id.0 != identity.node;
    let others = replica.members().into_iter().filter(has_other_log);
    let (address, others) = (&setup.introduction.address, others.map(|it| it.address));
    let checked = old_cluster::check(identity, address, others, &setup.transport).await;
    checked.map_err(|reason| {
        // An application has long returned from starting its node, and may never ask for this.
        warn!("this node cannot start: {reason}");
        settings(format!("{reason}. The data directory is intact"))
    })
}

/// Keeps the homes of the other members on disk, to recognise them after a restart.
async fn save_homes(shard: Rc<Shard>, directory: DataDirectory) {
    loop {
        let homes = shard.peers().changed_homes().await;
        directory.save_hint(Hint::PeerHomes, homes).await;
    }
}

/// The error of a node whose replica rejects the stored log.
fn with_remedy(error: &ConfigError) -> NodeError {
    settings(match error {
        ConfigError::FormatLevel { .. } => format!("{error}. The data directory is intact"),
        _ => format!("the data directory is inconsistent: {error}. {REMEDY}"),
    })
}

/// The settings of a replica.
fn replica_config(
    identity: &Identity,
    setup: &ShardSetup,
    place: ShardPlace,
) -> std::result::Result<Config, NodeError> {
    // The hasher's keys are random numbers from the operating system.
    let seed = RandomState::new().hash_one(());
    let mut raft = ringlite_raft::Config::new(NodeId(identity.node), Vec::new(), seed);
    if !identity.joins {
        let initial_members = identity.members.iter().map(initial_member).collect();
        raft.bootstrap = ringlite_raft::Configuration::new(initial_members)
            .map_err(|error| settings(format!("invalid list of members: {error}")))?;
    }
    // Only a managed cluster reuses ids. It has one shard, and any node may join it.
    if identity.is_managed || (identity.joins && place.count == 1) {
        raft.own_context = Some(ringlite_entries::mark_of(identity.incarnation));
    }
    raft.format_level_max = identity.format_level_max;
    setup
        .settings
        .timeouts
        .apply(setup.settings.lease, &mut raft);
    let before = |member: &&ringlite_log::KnownMember| member.id < identity.node;
    let rank = identity.members.iter().filter(before).count() as u32;
    raft.first_timeout_ticks = Some(FIRST_TIMEOUT_TICKS * (rank + 1));
    let known = identity.members.iter().map(|member| NodeAddress {
        id: NodeId(member.id),
        address: member.address.clone(),
    });
    let mut config = Config::new(raft, known.collect());
    config.shard = place;
    config.address_syntax = AddressSyntax::of(setup.transport.has_dialer());
    config.options = setup.settings.cluster;
    config.databases_max =
        usize::from(memory::databases_max(&setup.settings)) / place.count as usize;
    config.snapshot_ticks = shard::ticks(setup.settings.read_time);
    config.write_wait_ticks = shard::ticks(setup.settings.write_wait);
    config.write_idle_ticks = shard::ticks(setup.settings.idle_time);
    shard_memory(setup, place)?.size_replica(&mut config);
    config.log_window_bytes = setup.settings.log_window_bytes;
    Ok(config)
}

/// The configuration entry of one of the cluster's initial members.
fn initial_member(member: &ringlite_log::KnownMember) -> ringlite_raft::Member {
    let initial_member = Member {
        id: NodeId(member.id),
        role: MemberRole::Voter,
        address: member.address.clone(),
        incarnation: member.incarnation,
        failure_domain: 0,
        weight: 0,
        databases_max: 0,
        position: 0,
        leader_priority: 0,
        assigned: None,
    };
    ringlite_raft::Member {
        id: initial_member.id,
        role: initial_member.role,
        context: initial_member.context(),
    }
}

/// Introduces this node. A managed node repeats that whenever it is added again.
async fn keep_introduced(shard: Rc<Shard>, introduction: Introduction, gateway: Rc<Gateway>) {
    loop {
        introduce_changes(&shard, &introduction).await;
        match &gateway.managed {
            Some(node) => drop(node.invitations.next().await),
            None => return keep_address(&shard, introduction.address).await,
        }
    }
}

/// Reports this node's address again if the cluster lists another one, as it does after a copy of
/// this node has run.
async fn keep_address(shard: &Shard, address: String) {
    let introduction = Introduction {
        address,
        ..Introduction::default()
    };
    let mut interval = ADDRESS_CHECK_INTERVAL_MIN;
    while !introduction.address.is_empty() {
        executor::sleep(interval).await;
        // A spare receives no entries, so its own list may be outdated.
        let own = shard
            .with_replica(Replica::own_member)
            .filter(|it| it.role.replicates());
        if own.is_some_and(|it| it.address != introduction.address) {
            // While both run, each report changes the configuration.
            interval = (2 * interval).min(ADDRESS_CHECK_INTERVAL_MAX);
            if let Err(error) = shard.introduce(&introduction).await {
                debug!("cannot report this node's address again: {error}");
            }
        }
    }
}

/// Reports this node's address, failure domain and weight to the leader. The values in the local
/// log may be stale, since a spare receives no entries.
async fn introduce_changes(shard: &Shard, introduction: &Introduction) {
    let mut has_warned = false;
    loop {
        match shard.introduce(introduction).await {
            Ok(()) => return,
            Err(error) if joining::is_retryable(&error) => {
                let is_rejected = matches!(error, ClientError::Failure { code: 5, .. });
                if is_rejected && !std::mem::replace(&mut has_warned, true) {
                    warn!("this node's settings are not in effect yet: {error}");
                }
                debug!("cannot send this node's settings to the leader: {error}");
            }
            Err(error) if introduction.is_read_replica == Some(true) => {
                return shard.halt(format!("this node cannot be a read replica: {error}"));
            }
            Err(error) => {
                return warn!("the cluster rejected this node's settings: {error}");
            }
        }
        executor::sleep(INTRODUCE_RETRY_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use ringlite_sql::RunLimits;

    use super::*;

    #[test]
    fn a_panic_on_one_shard_stops_the_others() {
        let (commands, received) = executor::channel();
        let shards = Shards::default();
        let cores = WorkerCores::excluding(None, &[0]);
        let readers = Readers::new(RunLimits::default(), Duration::ZERO, cores);
        shards.set(vec![ShardHandle::new(commands, Arc::new(readers), 0, 0)]);
        // One thread waits for commands as a shard does, and a task panics on the other.
        let waiting = executor::spawn_thread_for_test(move || async move {
            let command = received.recv().await;
            assert!(matches!(command, Some(ShardCommand::Stop)));
            Ok(())
        });
        let panics = executor::spawn_thread_for_test(move || async move {
            let _stops_all = StopsAll(shards);
            executor::spawn(async { panic!("on purpose") }).detach();
            std::future::pending::<std::result::Result<(), NodeError>>().await
        });
        let ended = join_shard(panics).unwrap_err();
        assert!(ended.to_string().contains("has panicked"), "{ended}");
        join_shard(waiting).unwrap();
    }
}
