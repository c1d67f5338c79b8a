//! The handles through which any thread reaches a node's shards.
//!
//! Shards share nothing on the commit path: each has its own executor, Raft group, log and
//! databases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ringlite_entries::ClusterSettings;
use ringlite_log::branch::Branch;
use ringlite_os::lock;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_protocol::status::{BackupStatus, NodeStatus, ShardStatus, WebhookStatus};
use ringlite_raft::{LogIndex, NodeId};
use ringlite_replica::{Guidance, Impairment};
use ringlite_sql::functions::Functions;
use ringlite_sql::procedures::Procedures;
use ringlite_sql::statistics::Totals;
use ringlite_types::{Account, Result, ShardPlace, shard_of};
use ringlite_users::{Permissions, Users};

use super::commands::{Commands, ShardCommand, query};
use super::full_shards::FullShards;
use super::link::LeaderLink;
use super::positions::Positions;
use super::readers::Readers;
use super::watches::Watchers;

/// The handle of one shard.
#[derive(Clone)]
pub struct ShardHandle {
    /// Reaches the shard's event loop.
    pub commands: Commands,
    /// Runs reads on other threads.
    pub readers: Arc<Readers>,
    /// Forwards requests to the shard's leader.
    pub link: Arc<LeaderLink>,
    /// How far the shard has applied its log, for those who wait for a position.
    pub positions: Arc<Positions>,
    /// For the metrics.
    pub follower_reads: Arc<FollowerReadCounts>,
    /// Those who wait for a write lock.
    pub writers: Arc<Writers>,
    /// Those who wait for changes of the shard's databases.
    pub watchers: Arc<Watchers>,
    /// Whether the disk has no space for the log.
    pub(crate) is_log_exhausted: Arc<AtomicBool>,
    /// The impaired members, as of the last tick or status.
    impairments: Arc<Mutex<BTreeMap<NodeId, Impairment>>>,
}

/// The reads that have waited for a follower to catch up.
#[derive(Default)]
pub struct FollowerReadCounts {
    /// Those that then ran on the follower.
    pub released: AtomicU64,
    /// Those that went to the leader instead.
    pub forwarded: AtomicU64,
}

/// The requests that wait for the write locks of a shard.
#[derive(Default)]
pub struct Writers {
    /// Their number at the last tick.
    pub waiting: AtomicU64,
    /// How many have timed out.
    pub timeouts: AtomicU64,
    /// The node's busy timeout.
    pub timeout: OnceLock<Duration>,
}

impl ShardHandle {
    /// The handle of the shard with this number, in the cluster with this id.
    pub fn new(commands: Commands, readers: Arc<Readers>, cluster: u128, shard: u32) -> Self {
        let positions = Arc::new(Positions::new(cluster, shard));
        let link = LeaderLink::new(Arc::clone(readers.leadership()), Arc::clone(&positions));
        Self {
            commands,
            link: Arc::new(link),
            readers,
            positions,
            follower_reads: Arc::default(),
            writers: Arc::default(),
            is_log_exhausted: Arc::default(),
            impairments: Arc::default(),
            watchers: Arc::default(),
        }
    }

    /// Why a member could not acknowledge entries or lead in this shard, if this node knows.
    pub fn impairment_of(&self, member: NodeId) -> Option<Impairment> {
        lock(&self.impairments).get(&member).copied()
    }

    pub(super) fn set_impairments(&self, impairments: BTreeMap<NodeId, Impairment>) {
        *lock(&self.impairments) = impairments;
    }

    /// Adds the impairments to this shard's status.
    pub(crate) fn with_impairments(&self, mut status: ShardStatus) -> ShardStatus {
        for member in &mut status.members {
            let impairment = self.impairment_of(NodeId(member.id));
            member.impairment = impairment.map(|it| it.name().to_owned());
        }
        status
    }

    /// Waits until this node's copy has every write that was acknowledged before the call, or until
    /// `index` is applied.
    ///
    /// # Errors
    /// That takes too long, or there is no leader. The read should be forwarded.
    pub async fn catch_up(&self, index: Option<LogIndex>) -> Result<()> {
        if self.readers.leads_alone() || index.is_some_and(|at| self.readers.has_applied(at.0)) {
            return Ok(());
        }
        let caught_up = query(&self.commands, |reply| ShardCommand::CatchUp {
            index,
            reply,
        });
        let caught_up = caught_up.await?.reply;
        if !self.readers.leadership().is_serving() {
            let count = match caught_up {
                Ok(_) => &self.follower_reads.released,
                Err(_) => &self.follower_reads.forwarded,
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
        caught_up.map(drop)
    }

    /// Has a follower fetch the commit index now, if a read at `level` would wait for it.
    pub fn hasten(&self, level: ReadLevel) {
        if let ReadLevel::Local { index_min, .. } = level
            && !self.readers.has_applied(index_min)
        {
            let (index, (reply, _)) = (Some(LogIndex(index_min)), flume::bounded(1));
            // The read finds out if the shard has stopped.
            drop(self.commands.send(ShardCommand::CatchUp { index, reply }));
        }
    }
}

/// All shards of a node, once their number is known: a joining node learns it from its cluster.
/// Clones share them.
#[derive(Clone, Default)]
pub struct Shards(Arc<Known>);

#[derive(Default)]
struct Known {
    handles: OnceLock<Box<[ShardHandle]>>,
    /// The cluster's id at the start, and its replacement.
    cluster: OnceLock<(u128, Arc<Branch>)>,
    /// The membership and leader that the first shard has published for the others.
    guidance: Mutex<Option<Guidance>>,
    /// The settings in effect; `None` until the first shard has read its log.
    settings: Mutex<Option<ClusterSettings>>,
    /// The voters that each shard but the first needs.
    voters: Mutex<BTreeMap<u32, BTreeSet<NodeId>>>,
    users: Arc<Users>,
    /// The members' addresses.
    members: Mutex<Arc<[String]>>,
    is_superseded: AtomicBool,
    /// The shard that overwrites its files. They take turns, since they share the free space.
    overwriting: Mutex<Option<u32>>,
    with_full_disk: FullShards,
    functions: Functions,
    procedures: Option<Arc<dyn Procedures>>,
    statement_totals: Arc<Totals>,
    /// The current warnings of each source.
    warnings: Mutex<BTreeMap<String, Vec<String>>>,
    backup: OnceLock<Box<dyn Fn() -> BackupStatus + Send + Sync>>,
    webhook: Mutex<Option<WebhookStatus>>,
}

impl Shards {
    pub(crate) fn with(functions: Functions, procedures: Option<Arc<dyn Procedures>>) -> Self {
        Self(Arc::new(Known {
            functions,
            procedures,
            ..Known::default()
        }))
    }

    /// The functions and collations of the application.
    pub fn functions(&self) -> &Functions {
        &self.0.functions
    }

    pub(super) fn procedures(&self) -> Option<&Arc<dyn Procedures>> {
        self.0.procedures.as_ref()
    }

    pub(crate) fn statement_totals(&self) -> &Arc<Totals> {
        &self.0.statement_totals
    }

    /// The current problems that an operator should correct.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(lock(&self.0.warnings).values().flatten().cloned());
        if self.0.backup.get().is_some_and(|it| it().error.is_some()) {
            warnings.push("the continuous backup is failing: the node's log has the cause".into());
        }
        warnings
    }

    /// Replaces the warnings of one source, such as `"webhook"`, and logs the new ones. They appear
    /// in the status, the metrics and the console, and make the cluster's health `degraded`.
    ///
    /// Every user can read them, so they must name no database and no secret. The text should stay
    /// the same while the cause lasts.
    pub fn set_warnings(&self, source: &str, warnings: Vec<String>) {
        let new = warnings.clone();
        let known = lock(&self.0.warnings).insert(source.to_owned(), warnings);
        let known = known.unwrap_or_default();
        for warning in new.iter().filter(|warning| !known.contains(warning)) {
            warn!("{warning}");
        }
    }

    pub(super) fn with_full_disk(&self) -> &FullShards {
        &self.0.with_full_disk
    }

    /// Whether a shard may overwrite its files. No other may until [`Shards::end_overwrite`].
    pub(crate) fn begin_overwrite(&self, shard: u32) -> bool {
        *lock(&self.0.overwriting).get_or_insert(shard) == shard
    }

    pub(crate) fn end_overwrite(&self, shard: u32) {
        lock(&self.0.overwriting).take_if(|number| *number == shard);
    }

    /// The status of the continuous backup, if this node has one. Its error may name databases, so
    /// an account needs permissions in all of them to see it.
    pub fn backup(&self, account: Account) -> Option<BackupStatus> {
        let mut status = self.0.backup.get()?();
        self.restrict_backup(&mut status, account);
        Some(status)
    }

    fn restrict_backup(&self, status: &mut BackupStatus, account: Account) {
        if status.error.is_some()
            && !self
                .users()
                .permissions(account, None)
                .has(Permissions::READ)
        {
            status.error = Some("see the node's log".into());
        }
    }

    /// Removes all that names a database in which the account has no permission. Only operators
    /// see statements, since they include those of other users.
    pub fn restrict(&self, status: &mut NodeStatus, account: Account) {
        let is_visible =
            |name: &str| self.users().permissions(account, Some(name)) != Permissions::NONE;
        for shard in status.shards.iter_mut().chain([&mut status.first]) {
            shard.databases.retain(|name| is_visible(name));
        }
        if let Some(long_work) = &mut status.long_work {
            long_work.retain(|work| is_visible(&work.database));
        }
        let operates =
            |name: &str| (self.users().permissions(account, Some(name))).has(Permissions::OPERATE);
        (status.running_statements).retain(|it| operates(&it.database));
        status.statement_totals.retain(|it| operates(&it.database));
        if let Some(backup) = &mut status.backup {
            self.restrict_backup(backup, account);
        }
        if let Some(webhook) = &mut status.webhook {
            self.restrict_webhook(webhook, account);
        }
    }

    /// The status of the webhook, if this node has one. Its error is restricted like the backup's.
    pub fn webhook(&self, account: Account) -> Option<WebhookStatus> {
        let mut status = lock(&self.0.webhook).clone()?;
        self.restrict_webhook(&mut status, account);
        Some(status)
    }

    fn restrict_webhook(&self, status: &mut WebhookStatus, account: Account) {
        if status.error.is_some()
            && !self
                .users()
                .permissions(account, None)
                .has(Permissions::READ)
        {
            status.error = Some("see the node's log".into());
        }
    }

    /// Publishes the status of this node's webhook delivery.
    pub fn set_webhook(&self, status: WebhookStatus) {
        *lock(&self.0.webhook) = Some(status);
    }

    /// Registers the source of [`Shards::backup`]. To be called once.
    pub fn set_backup(&self, status: impl Fn() -> BackupStatus + Send + Sync + 'static) {
        let registered = self.0.backup.set(Box::new(status));
        debug_assert!(registered.is_ok(), "a node has one backup");
    }

    /// Whether this node rejects writes, because its cluster was recovered without it.
    pub fn is_superseded(&self) -> bool {
        self.0.is_superseded.load(Ordering::Relaxed)
    }

    pub(super) fn set_superseded(&self, is_superseded: bool) {
        self.0.is_superseded.store(is_superseded, Ordering::Relaxed);
    }

    /// The users and their permissions.
    pub fn users(&self) -> &Arc<Users> {
        &self.0.users
    }

    /// The members' addresses, as the first shard knows them.
    pub fn members(&self) -> Arc<[String]> {
        Arc::clone(&lock(&self.0.members))
    }

    /// The cluster's id as the status shows it, once the node has one.
    pub(crate) fn cluster(&self) -> Option<String> {
        let (initial, branch) = self.0.cluster.get()?;
        Some(format!("{:032x}", branch.cluster().unwrap_or(*initial)))
    }

    pub(crate) fn set_cluster(&self, initial: u128, branch: Arc<Branch>) {
        self.0.cluster.get_or_init(|| (initial, branch));
    }

    pub(crate) fn set_members(&self, addresses: impl Iterator<Item = String>) {
        *lock(&self.0.members) = addresses.collect();
    }

    /// Registers the shards, in order. To be called once.
    pub fn set(&self, handles: Vec<ShardHandle>) {
        let told = self.0.handles.set(handles.into());
        debug_assert!(told.is_ok(), "a node has its shards for life");
    }

    /// The shards, in order; `None` before the node's cluster has formed.
    pub fn all(&self) -> Option<&[ShardHandle]> {
        self.0.handles.get().map(AsRef::as_ref)
    }

    /// The shard of a database.
    pub fn of(&self, database: &str) -> Option<&ShardHandle> {
        let all = self.all()?;
        all.get(shard_of(database, all.len() as u32) as usize)
    }

    /// Stops all shards. A node runs only while all of them do.
    pub fn stop(&self) {
        for shard in self.all().unwrap_or_default() {
            // The shard may already have stopped.
            drop(shard.commands.send(ShardCommand::Stop));
        }
    }

    /// The handle of a shard that has started.
    pub(crate) fn at(&self, place: ShardPlace) -> &ShardHandle {
        match self.all().and_then(|all| all.get(place.number as usize)) {
            Some(handle) => handle,
            None => unreachable!("the shards are told before one of them starts"),
        }
    }

    /// The first shard's latest guidance for the others.
    pub(crate) fn guidance(&self) -> Option<Guidance> {
        lock(&self.0.guidance).clone()
    }

    /// Publishes the first shard's guidance to the others.
    pub(crate) fn guide(&self, guidance: Guidance) {
        *lock(&self.0.guidance) = Some(guidance);
        self.notify_followers();
    }

    /// The cluster-wide settings in effect; `None` until the first shard has read its log.
    pub fn settings(&self) -> Option<ClusterSettings> {
        *lock(&self.0.settings)
    }

    /// Publishes the first shard's settings. Returns the previous ones.
    pub(crate) fn set_settings(&self, settings: ClusterSettings) -> Option<ClusterSettings> {
        let before = lock(&self.0.settings).replace(settings);
        if before != Some(settings) {
            self.notify_followers();
        }
        before
    }

    /// The nodes that vote in any shard but the first.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        lock(&self.0.voters).values().flatten().copied().collect()
    }

    /// Publishes the voters that a shard needs, for the first shard.
    pub(crate) fn set_voters(&self, shard: u32, voters: &BTreeSet<NodeId>) {
        let before = lock(&self.0.voters).insert(shard, voters.clone());
        if before.as_ref() != Some(voters) {
            notify(self.all().unwrap_or_default().iter().take(1));
        }
    }

    fn notify_followers(&self) {
        notify(self.all().unwrap_or_default().iter().skip(1));
    }
}

fn notify<'a>(shards: impl Iterator<Item = &'a ShardHandle>) {
    for shard in shards {
        // The shard may already have stopped.
        drop(shard.commands.send(ShardCommand::Follow));
    }
}
