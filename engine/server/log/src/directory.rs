//! Creates, opens and locks a node's data directory.

use std::fs::{DirBuilder, File};
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ringlite_os::whole_file::WholeFile;
use ringlite_raft::{FormatLevel, LogIndex, NodeId, RecordVersion, Term};
use ringlite_runtime::direct_io;
use ringlite_types::{NodeAddress, ShardPlace};
use ringlite_vfs::{Disk, is_disk_full};

use super::branch::Branch;
use super::directory_lock::DirectoryLock;
use super::hard_state::{self, COPY_BYTES, HardStateRecord};
use super::identity::{self, Claim, ClaimReason, Identity, KnownMember, StoredPledge};
use super::manifest::{self, Stamp};
use super::pending_recovery::impossible;
use super::recovery::Recovered;
use super::reserved_space::ReservedSpace;
use super::shard_directory::{self, ShardDirectory, count_shards};
use super::{StorageError, copy_on_write, predecessors, set_aside, version_check};

/// The file that [`init`] creates, and that the first start removes.
const INIT: &str = "init";

/// Allows the next node in this directory to bootstrap a cluster. Creates the directory if
/// necessary.
pub fn init(root: &Path) -> Result<(), StorageError> {
    reject_file(root)?;
    create_private(root)?;
    if root.join(identity::FILE).exists() || shard_directory::has_been_used(root) {
        let why = "it already belongs to a node: start that node, or use an empty directory";
        let source = std::io::Error::new(ErrorKind::AlreadyExists, why);
        return Err(StorageError::io("initialise", root, source));
    }
    let created = WholeFile::create(&root.join(INIT)).and_then(WholeFile::finish);
    created.map_err(|source| StorageError::io("initialise", root, source))
}

/// The node that wants to open a directory, according to its options.
pub struct Owner<'a> {
    /// The node's id. With `None` it keeps its stored id, or gets one when it joins.
    pub node: Option<NodeId>,
    /// All initial members of a static cluster. If empty, the stored members apply.
    pub cluster: &'a [NodeAddress],
    /// The address of a node that bootstraps its own cluster if the directory is new. `None` for a
    /// node that joins a cluster.
    pub bootstrap_address: Option<&'a str>,
    /// Whether it may bootstrap its own cluster only after [`init`].
    pub needs_init: bool,
    /// The number of shards. With `None` an existing directory keeps its number, a node that
    /// bootstraps has 1, and a node that joins adopts the cluster's.
    pub shards: Option<u32>,
    /// Whether the application manages the members.
    pub is_managed: bool,
}

impl Owner<'_> {
    fn listed_members(&self) -> Vec<KnownMember> {
        let members = self.cluster.iter();
        members
            .map(|at| unformed_member(at.id, &at.address))
            .collect()
    }

    fn bootstraps_alone(&self) -> bool {
        self.cluster.is_empty() && self.bootstrap_address.is_some()
    }

    fn joins(&self) -> bool {
        self.cluster.is_empty() && self.bootstrap_address.is_none()
    }
}

/// A locked data directory with its identity, as seen by one of the node's shards.
#[derive(Clone)]
pub struct DataDirectory {
    root: PathBuf,
    identity: Identity,
    branch: Arc<Branch>,
    /// The shard whose log and databases this handle refers to.
    shard: u32,
    segment_bytes: u64,
    lock: DirectoryLock,
}

impl DataDirectory {
    /// Opens and locks the directory for `owner`, and creates it if necessary.
    pub fn open(root: &Path, owner: &Owner<'_>, segment_bytes: u64) -> Result<Self, StorageError> {
        reject_file(root)?;
        create_private(root)?;
        // The ring opens files without a working directory, so paths must be absolute.
        let root = &root
            .canonicalize()
            .map_err(|source| StorageError::io("find", root, source))?;
        let lock = DirectoryLock::acquire(root)?;
        version_check::reject_newer(root, count_shards(root))?;
        copy_on_write::disable_in(root);
        for shard in 0..count_shards(root) {
            prepare_for_full_disk(&shard_directory::path_in(root, shard));
        }
        probe_writes(root)?;
        let mut identity = match Identity::load(root)? {
            Some(identity) if identity.is_half_forced => {
                return Err(StorageError::HalfForced {
                    path: root.to_owned(),
                });
            }
            Some(mut identity) => {
                if identity.is_unbound() {
                    identity.shards = 0;
                }
                adopt_recovered(root, &mut identity, owner)?;
                adopt_corrected_members(&mut identity, owner);
                if let Some(claim) = identity.pending_claim() {
                    identity = set_aside_and_rejoin(root, &identity, claim, owner)?;
                } else {
                    check_identity(root, &identity, owner)?;
                }
                if identity.shards == 0 {
                    identity.shards = owner.shards.unwrap_or(0);
                }
                identity
            }
            None if owner.needs_init && owner.bootstraps_alone() && !root.join(INIT).exists() => {
                return Err(StorageError::NotInitialised {
                    path: root.to_owned(),
                });
            }
            None if owner.joins() && root.join(INIT).exists() => {
                return Err(StorageError::JoinsAfterInit {
                    path: root.to_owned(),
                });
            }
            None => {
                let identity = new_identity(root, owner)?;
                identity.save(root)?;
                identity
            }
        };
        // The identity is durable, so it does not matter if the file stays.
        drop(std::fs::remove_file(root.join(INIT)));
        (identity.home, identity.is_managed) = (identity::home(root), owner.is_managed);
        let directory = Self {
            root: root.to_owned(),
            identity,
            branch: Branch::new(root),
            shard: 0,
            segment_bytes,
            lock,
        };
        if !directory.identity.is_unbound() {
            directory.create_shards()?;
        }
        Ok(directory)
    }

    /// No other node can use the directory while this exists.
    pub fn directory_lock(&self) -> DirectoryLock {
        self.lock.clone()
    }

    /// Creates the directories of the shards.
    fn create_shards(&self) -> Result<(), StorageError> {
        for directory in self.shards() {
            let shard = directory.shard();
            for path in [shard.log(), shard.databases(), directory.temporary()] {
                create_private(&path)?;
            }
        }
        Ok(())
    }

    /// A handle for each shard.
    pub fn shards(&self) -> impl Iterator<Item = Self> {
        (0..self.identity.shards).map(|shard| Self {
            shard,
            ..self.clone()
        })
    }

    /// This handle's shard, and the number of shards.
    pub fn place(&self) -> ShardPlace {
        ShardPlace {
            number: self.shard,
            count: self.identity.shards,
        }
    }

    /// The identity of the directory.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The cluster id that replaces the identity's, once the running node has taken one.
    pub fn branch(&self) -> Arc<Branch> {
        Arc::clone(&self.branch)
    }

    /// The directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Saves another identity.
    pub(super) fn replace_identity(&mut self, identity: Identity) -> Result<(), StorageError> {
        identity.save(&self.root)?;
        self.identity = identity;
        Ok(())
    }

    /// Removes the identity of a node that can never form its cluster, so that the next start may
    /// join one instead.
    pub fn remove_unformed_identity(&self) -> Result<(), StorageError> {
        assert!(self.identity.cluster.is_none(), "the node may have voted");
        let path = self.root.join(identity::FILE);
        std::fs::remove_file(&path).map_err(|source| StorageError::io("remove", &path, source))
    }

    /// Gives a new incarnation to a directory that has yet to join a cluster.
    pub fn renew_incarnation(&mut self) -> Result<(), StorageError> {
        assert!(self.identity.cluster.is_none(), "the node may have voted");
        self.identity.incarnation = new_incarnation(&self.root)?;
        self.identity.save(&self.root)
    }

    /// Sets the digest of the extensions that the running node loads.
    pub fn set_extensions(&mut self, digest: u64) {
        self.identity.extensions = digest;
    }

    /// Sets the highest format level that the running node supports.
    pub fn set_format_level_max(&mut self, level: FormatLevel) {
        self.identity.format_level_max = level;
    }

    /// Records the node's lease promise in ms, or 0 without leases. If it differs from that of the
    /// previous run, this first sleeps until the old promise has expired. The node must not send
    /// any message before then.
    pub fn set_lease_promise(&mut self, lease_promise_ms: u32) -> Result<(), StorageError> {
        let before = self.identity.lease_promise_ms;
        if before == lease_promise_ms {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(before.into()));
        self.identity.lease_promise_ms = lease_promise_ms;
        self.identity.save(&self.root)
    }

    /// Records that the node yields its address to the cluster of `claim`, and must not continue
    /// alone.
    pub fn give_way(&mut self, claim: Claim) -> Result<(), StorageError> {
        self.identity.gave_way = Some(claim);
        self.branch.save(&mut self.identity)
    }

    /// Saves the node's discovery pledge, or clears it. A pledge fixes the number of shards.
    pub fn save_pledge(&mut self, pledge: Option<StoredPledge>) -> Result<(), StorageError> {
        if pledge.is_some() {
            self.identity.shards = self.identity.shards.max(1);
        }
        self.identity.pledge = pledge;
        self.identity.save(&self.root)
    }

    /// A random number from the operating system.
    pub fn random(&self) -> Result<u64, StorageError> {
        random(&self.root).map(u64::from_le_bytes)
    }

    /// Records that the cluster has formed, after which the node may vote. The hard state and the
    /// manifest are written first, because a formed directory without them counts as corrupt.
    pub fn form(&mut self, formed: Identity) -> Result<(), StorageError> {
        self.identity.shards = formed.shards;
        self.create_shards()?;
        for shard in self.shards() {
            shard.form_shard(&formed)?;
        }
        formed.save(&self.root)?;
        self.identity = formed;
        Ok(())
    }

    fn form_shard(&self, formed: &Identity) -> Result<(), StorageError> {
        let record = HardStateRecord {
            sequence: 1,
            term: Term(0),
            vote: None,
            log_epoch: 0,
            durable_mark: LogIndex(0),
            cluster: formed.cluster.unwrap_or(0),
            incarnation: formed.incarnation,
            debt: None,
            voter_count: 0,
            version: RecordVersion::V2,
        };
        let mut bytes = vec![0; 2 * COPY_BYTES];
        record.encode(&mut bytes[..COPY_BYTES]);
        record.encode(&mut bytes[COPY_BYTES..]);
        let directory = self.shard().path();
        let path = hard_state::path_in(&directory);
        let write = || -> std::io::Result<()> {
            std::fs::write(&path, &bytes)?;
            File::open(&path)?.sync_all()?;
            for directory in [&directory, &self.root] {
                File::open(directory)?.sync_all()?;
            }
            Ok(())
        };
        write().map_err(|source| StorageError::io("write", &path, source))?;
        let stamp = Stamp {
            sequence: 1,
            cluster: record.cluster,
            incarnation: record.incarnation,
        };
        manifest::create(&directory, &stamp)
    }

    /// The files of the shard.
    pub fn shard(&self) -> ShardDirectory {
        ShardDirectory::new(&self.root, self.identity.owner_of_files(self.shard))
            .among(self.identity.shards)
    }

    /// See [`ShardDirectory::recover`].
    pub fn recover(&self, alone: bool) -> Result<Recovered, StorageError> {
        self.shard().recover(NodeId(self.identity.node), alone)
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// The shard's directory for temporary files.
    pub fn temporary(&self) -> PathBuf {
        match self.shard {
            0 => self.root.join("tmp"),
            _ => self.shard().path().join("tmp"),
        }
    }
}

/// Creates directories that only the node's user can access.
pub(super) fn private() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

/// Creates a private directory and its missing parents. Existing ones keep their permissions.
pub(super) fn create_private(path: &Path) -> Result<(), StorageError> {
    let made = private().recursive(true).create(path);
    made.map_err(|source| StorageError::io("make", path, source))
}

/// Locks an existing directory against all nodes, until the result is dropped.
pub(super) fn lock_existing(root: &Path) -> Result<DirectoryLock, StorageError> {
    let first = shard_directory::path_in(root, 0);
    match first.metadata() {
        Err(_) if shard_directory::has_been_used(root) => Err(StorageError::ManifestLost {
            path: first.join("manifest"),
        }),
        Err(source) => Err(StorageError::io("read", &first, source)),
        Ok(_) => DirectoryLock::acquire(root),
    }
}

/// Explains the mistake of naming a file, typically a SQLite database, as the data directory.
fn reject_file(root: &Path) -> Result<(), StorageError> {
    const SQLITE_MAGIC: [u8; 16] = *b"SQLite format 3\0";
    if !root.is_file() {
        return Ok(());
    }
    let mut magic = [0; SQLITE_MAGIC.len()];
    let read = File::open(root).and_then(|mut file| file.read_exact(&mut magic));
    let why = if read.is_ok() && magic == SQLITE_MAGIC {
        format!(
            "it is a SQLite database file, but a node needs a data directory: name a new \
             directory, then copy the file into the cluster with `ringlite restore ADDR DB {}`",
            root.display()
        )
    } else {
        "it is a file, but a node needs a data directory".to_owned()
    };
    let source = std::io::Error::new(ErrorKind::NotADirectory, why);
    Err(StorageError::io("use", root, source))
}

/// The disk space that a node's logs use, and the space that is left.
pub struct DiskUse {
    /// The space allocated to the logs of all shards.
    pub log_bytes: u64,
    /// The free space on the file system that is available without privileges.
    pub free_bytes: u64,
}

/// Measures the disk use of a data directory. Files that are removed meanwhile are not counted.
pub fn disk_use(root: &Path) -> DiskUse {
    const BLOCK_BYTES: u64 = 512;
    let logs = (0..count_shards(root)).map(|shard| shard_directory::log_in(root, shard));
    let files = logs.filter_map(|log| log.read_dir().ok()).flatten();
    let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.blocks() * BLOCK_BYTES));
    DiskUse {
        log_bytes: sizes.sum(),
        free_bytes: Disk::at(root).map_or(0, |disk| disk.free_bytes),
    }
}

/// Makes sure that a shard can overwrite its files on a full disk, as far as that is possible.
fn prepare_for_full_disk(shard: &Path) {
    ReservedSpace::in_shard(shard).release_ballast_if_full();
    for directory in ["", "log", "databases"] {
        copy_on_write::disable_in(&shard.join(directory));
    }
    let [a, b] = manifest::paths_in(shard);
    for path in [hard_state::path_in(shard), a, b] {
        copy_on_write::make_overwritable(&path);
    }
}

/// Checks that the directory is writable, and logs if it has no direct IO.
fn probe_writes(root: &Path) -> Result<(), StorageError> {
    let path = root.join("probe");
    let probed = direct_io::probe(&path);
    let removed = std::fs::remove_file(&path);
    match probed {
        Ok(obstacle) => {
            if let Some(obstacle) = obstacle {
                let root = root.display();
                info!("the log in {root} is written through the page cache, because {obstacle}");
            }
            removed.map_err(|source| StorageError::io("remove", &path, source))
        }
        // An earlier start has passed the probe.
        Err(source) if is_disk_full(&source) && count_shards(root) > 0 => Ok(()),
        Err(source) => Err(StorageError::io("write to", root, source)),
    }
}

/// Gives a recovered directory the id of its owner, unless it has been started before. All other
/// directories keep their id, so that a cloned disk is rejected.
fn adopt_recovered(
    root: &Path,
    identity: &mut Identity,
    owner: &Owner<'_>,
) -> Result<(), StorageError> {
    let Some(pending) = &mut identity.pending_recovery else {
        return Ok(());
    };
    let Some(NodeId(node)) = owner.node.filter(|_| owner.is_managed) else {
        return Err(impossible(
            root,
            "only the application that uses libdqlite can start it",
        ));
    };
    if pending.incarnation != 0 {
        return Ok(());
    }
    if pending.members.iter().all(|member| member.id != node) {
        return Err(impossible(root, format!("node {node} is not in the list")));
    }
    (pending.incarnation, identity.node) = (new_incarnation(root)?, node);
    identity.save(root)
}

/// Lets a node that still waits for its bootstrap take another list of members. It has never voted.
/// It keeps its incarnation, with which the others may have formed their cluster already.
fn adopt_corrected_members(identity: &mut Identity, owner: &Owner<'_>) {
    let is_waiting = identity.cluster.is_none()
        && identity.members.len() > 1
        && identity.pending_recovery.is_none()
        && !identity.joins
        && !owner.is_managed;
    // With a list of only itself, it would silently start a second cluster.
    if is_waiting && owner.cluster.len() > 1 {
        identity.members = owner.listed_members();
    }
}

fn check_identity(root: &Path, identity: &Identity, owner: &Owner<'_>) -> Result<(), StorageError> {
    let other = |found: String, wanted: String| StorageError::OtherNode {
        path: root.to_owned(),
        found,
        wanted,
    };
    if let Some(node) = owner.node
        && identity.node != node.0
        && identity.node != 0
    {
        return Err(other(
            format!("node {}", identity.node),
            format!(
                "node {}: correct --id, or use an empty data directory",
                node.0
            ),
        ));
    }
    if let Some(wanted) = owner.shards
        && ![0, wanted].contains(&identity.shards)
    {
        return Err(StorageError::OtherShards {
            path: root.to_owned(),
            found: identity.shards,
            wanted,
        });
    }
    if owner.cluster.is_empty() {
        return Ok(());
    }
    let list = |members: &mut dyn Iterator<Item = (u64, &str)>| {
        let mut members: Vec<_> = members.map(|(id, at)| format!("{id}={at}")).collect();
        members.sort();
        members.join(",")
    };
    let found = list(&mut identity.members.iter().map(|m| (m.id, m.address.as_str())));
    let wanted = list(&mut owner.cluster.iter().map(|m| (m.id.0, m.address.as_str())));
    // A single-node cluster may change its address, since no other node knows the old one.
    let alone = identity.members.len() == 1 && owner.cluster.len() == 1;
    if identity.joins || (found != wanted && !alone) {
        let found = if identity.joins {
            "a node that joined a running cluster".to_owned()
        } else {
            format!("a cluster of {found}")
        };
        let wanted = format!("a node of a cluster of {wanted}: correct --cluster, or omit it");
        return Err(other(found, wanted));
    }
    Ok(())
}

/// Random bytes for an identity in `root`.
pub(super) fn random<const N: usize>(root: &Path) -> Result<[u8; N], StorageError> {
    let mut bytes = [0; N];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .map_err(|error| StorageError::io("create an identity in", root, error.into()))?;
    Ok(bytes)
}

pub(super) fn new_incarnation(root: &Path) -> Result<u64, StorageError> {
    Ok(u64::from_le_bytes(random(root)?).max(1))
}

/// Creates a new identity for a node that joins the cluster to which it has yielded. Its data is
/// moved to a separate data directory.
fn set_aside_and_rejoin(
    root: &Path,
    gave_way: &Identity,
    claim: &Claim,
    owner: &Owner<'_>,
) -> Result<Identity, StorageError> {
    if !owner.joins() && !owner.is_managed && !claim.is_of_this_directory {
        return Err(StorageError::GaveWay {
            path: root.to_owned(),
            member: claim.member.clone(),
        });
    }
    let aside = set_aside::path_for(root, claim, gave_way);
    let failed = |source| StorageError::io("move aside the contents of", root, source);
    create_private(&aside)?;
    // If this is interrupted, the next start moves the remaining shards.
    for shard in (0..gave_way.shards).map(|shard| shard_directory::path_in(root, shard)) {
        if let Some(name) = shard.file_name().filter(|_| shard.exists()) {
            std::fs::rename(&shard, aside.join(name)).map_err(failed)?;
        }
    }
    let mut kept = gave_way.clone();
    (kept.begun, kept.created, kept.gave_way) = (0, 0, None);
    kept.save(&aside)?;
    let moved = format!(
        "was moved to {}, which is a separate data directory",
        aside.display()
    );
    match claim.reason {
        ClaimReason::Duplicate => {
            warn!("the data written while this node ran as a new cluster {moved}");
        }
        ClaimReason::Join => info!("this node's unused cluster {moved}"),
        ClaimReason::Recovery => {
            predecessors::add(root, gave_way.cluster.unwrap_or(0) as u64)?;
            warn!("this member's data from before the recovery {moved}");
        }
    }
    let owner = Owner {
        // The application knows a managed node by its id. A duplicate's id is the original's.
        node: (owner.node).filter(|_| owner.is_managed || claim.reason == ClaimReason::Join),
        cluster: &[],
        bootstrap_address: None,
        needs_init: false,
        shards: None,
        is_managed: owner.is_managed,
    };
    let mut identity = new_identity(root, &owner)?;
    identity.gave_way = Some(claim.clone());
    identity.save(root)?;
    Ok(identity)
}

fn unformed_member(id: NodeId, address: &str) -> KnownMember {
    KnownMember {
        id: id.0,
        address: address.to_owned(),
        incarnation: 0,
    }
}

fn new_identity(root: &Path, owner: &Owner<'_>) -> Result<Identity, StorageError> {
    let incarnation = new_incarnation(root)?;
    let joins = owner.joins();
    let node = owner.node.unwrap_or(NodeId(u64::from(!joins)));
    let members = match owner.bootstrap_address {
        Some(address) if owner.cluster.is_empty() => vec![unformed_member(node, address)],
        _ => owner.listed_members(),
    };
    let mut identity = Identity::new(node, incarnation, members);
    identity.joins = joins;
    identity.created = super::age::wall_clock();
    identity.created_uptime = Some(super::age::Uptime::now());
    if owner.bootstraps_alone() {
        identity.begun = identity.created;
    }
    identity.shards = owner.shards.unwrap_or(u32::from(!joins));
    Ok(identity)
}
