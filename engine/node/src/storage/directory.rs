//! Creates, opens and locks a node's data directory.

use std::fs::{DirBuilder, File};
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_raft::{FormatLevel, LogIndex, NodeId, RecordVersion, Term};
use ringlite_replica::{NodeAddress, ShardPlace};
use rustix::fs::{FlockOperation, OFlags};

use super::hard_state::{self, COPY_BYTES, HardStateRecord};
use super::identity::{self, Claim, Identity, KeptPledge, KnownMember};
use super::manifest::{self, Stamp};
use super::recovery::Recovered;
use super::reserved_space::{ReservedSpace, is_disk_full};
use super::shard_directory::{self, ShardDirectory, count_shards};
use super::{StorageError, version_check};

/// For how long a lock is waited for. It belongs to an open file, which a program's child has, too,
/// from its fork to its exec: also when the node that the program has run is gone.
const LOCK_WAIT: Duration = Duration::from_secs(1);
const LOCK_POLL: Duration = Duration::from_millis(5);

/// Whose directory it is meant to be.
pub struct Owner<'a> {
    /// The id that the node is to have; `None` for the one that it has, or gets when it joins.
    pub node: Option<NodeId>,
    /// All members of a fixed start. None: those that the directory knows.
    pub cluster: &'a [NodeAddress],
    /// The address of a node that starts a cluster of its own if the directory is new; `None` for
    /// one that joins another.
    pub(crate) alone_at: Option<&'a str>,
    /// How many shards the node is to have; `None` for as many as the directory has, which is 1 for
    /// one that starts a cluster and as many as the cluster has for one that joins.
    pub shards: Option<u32>,
}

/// A locked data directory, its identity known, as one of the node's shards uses it.
#[derive(Clone)]
pub struct DataDirectory {
    root: PathBuf,
    identity: Identity,
    /// Whose log and databases these are.
    shard: u32,
    segment_bytes: u64,
    /// Locked while it is open.
    lock: Arc<File>,
}

impl DataDirectory {
    /// Opens the directory of `owner`, or makes it.
    pub fn open(root: &Path, owner: &Owner<'_>, segment_bytes: u64) -> Result<Self, StorageError> {
        reject_file(root)?;
        make(root)?;
        // The ring opens files without a current directory, so that only whole paths will do.
        let root = &root
            .canonicalize()
            .map_err(|source| StorageError::io("find", root, source))?;
        let lock = lock(root)?;
        version_check::refuse(root, count_shards(root))?;
        for shard in 0..count_shards(root) {
            let reserved = ReservedSpace::in_shard(&shard_directory::path_in(root, shard));
            reserved.release_ballast_if_full();
        }
        probe_direct_io(root)?;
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
                if let Some(claim) = identity.pending_claim() {
                    identity = begin_again(root, &identity, claim, owner)?;
                } else {
                    check_identity(root, &identity, owner)?;
                }
                if identity.shards == 0 {
                    identity.shards = owner.shards.unwrap_or(0);
                }
                identity
            }
            None => {
                let identity = new_identity(root, owner)?;
                identity.save(root)?;
                identity
            }
        };
        identity.home = identity::home(root);
        let directory = Self {
            root: root.to_owned(),
            identity,
            shard: 0,
            segment_bytes,
            lock: Arc::new(lock),
        };
        if !directory.identity.is_unbound() {
            directory.make_shards()?;
        }
        Ok(directory)
    }

    /// What keeps other nodes away as long as it is open.
    pub fn lock(&self) -> Arc<File> {
        Arc::clone(&self.lock)
    }

    /// Makes the directories of the shards.
    fn make_shards(&self) -> Result<(), StorageError> {
        for directory in self.shards() {
            let shard = directory.shard();
            for path in [shard.log(), shard.databases(), directory.temporary()] {
                make(&path)?;
            }
        }
        Ok(())
    }

    /// The directory as each of the shards uses it.
    pub fn shards(&self) -> impl Iterator<Item = Self> {
        (0..self.identity.shards).map(|shard| Self {
            shard,
            ..self.clone()
        })
    }

    /// Which shard this is for.
    pub fn place(&self) -> ShardPlace {
        ShardPlace {
            number: self.shard,
            count: self.identity.shards,
        }
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The digest of the extensions that this life of the node loads.
    pub(crate) fn set_extensions(&mut self, digest: u64) {
        self.identity.extensions = digest;
    }

    /// The highest format level that this life of the node understands.
    pub(crate) fn set_format_level_max(&mut self, level: FormatLevel) {
        self.identity.format_level_max = level;
    }

    /// Takes note of what this life of the node promises with leases, in ms; 0 without them. If
    /// that is not what an earlier life has promised, it first waits until that is over: nobody may
    /// be told anything before.
    pub(crate) fn promise(&mut self, lease_promise_ms: u32) -> Result<(), StorageError> {
        let before = self.identity.lease_promise_ms;
        if before == lease_promise_ms {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(before.into()));
        self.identity.lease_promise_ms = lease_promise_ms;
        self.identity.save(&self.root)
    }

    /// The node leaves its address to the cluster of `claim`, and does not go on alone.
    pub(crate) fn give_way(&mut self, claim: Claim) -> Result<(), StorageError> {
        self.identity.gave_way = Some(claim);
        self.identity.save(&self.root)
    }

    /// The node stands by this pledge from now on, or by none. That binds it to its shards.
    pub(crate) fn keep_pledge(&mut self, pledge: Option<KeptPledge>) -> Result<(), StorageError> {
        if pledge.is_some() {
            self.identity.shards = self.identity.shards.max(1);
        }
        self.identity.pledge = pledge;
        self.identity.save(&self.root)
    }

    /// A number that nobody else draws.
    pub(crate) fn random(&self) -> Result<u64, StorageError> {
        random(&self.root).map(u64::from_le_bytes)
    }

    /// The cluster has formed: from now on the node may vote. The hard state comes first, as a
    /// formed directory without one would be damaged; so would one without a manifest.
    pub fn form(&mut self, formed: Identity) -> Result<(), StorageError> {
        self.identity.shards = formed.shards;
        self.make_shards()?;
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
    }

    /// See [`ShardDirectory::recover`].
    pub(crate) fn recover(&self, alone: bool) -> Result<Recovered, StorageError> {
        self.shard().recover(NodeId(self.identity.node), alone)
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    pub(crate) fn temporary(&self) -> PathBuf {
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
fn make(path: &Path) -> Result<(), StorageError> {
    let made = private().recursive(true).create(path);
    made.map_err(|source| StorageError::io("make", path, source))
}

/// Takes a directory that exists away from every node, until the file is closed.
pub(super) fn lock_existing(root: &Path) -> Result<File, StorageError> {
    let first = shard_directory::path_in(root, 0);
    match first.metadata() {
        Err(source) => Err(StorageError::io("read", &first, source)),
        Ok(_) => lock(root),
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
    let why = match read.is_ok() && magic == SQLITE_MAGIC {
        true => format!(
            "it is a SQLite database file, but a node needs a data directory: name a new \
             directory, then copy the file into the cluster with `ringlite restore ADDR DB {}`",
            root.display()
        ),
        false => "it is a file, but a node needs a data directory".to_owned(),
    };
    let source = std::io::Error::new(ErrorKind::NotADirectory, why);
    Err(StorageError::io("use", root, source))
}

/// What the files of a node take of its disk, and what that has left.
pub struct DiskUse {
    pub log_bytes: u64,
    pub free_bytes: u64,
}

/// Looks at the disk. Files that go meanwhile do not count.
pub fn disk_use(root: &Path) -> DiskUse {
    const BLOCK_BYTES: u64 = 512;
    let logs = (0..count_shards(root)).map(|shard| shard_directory::log_in(root, shard));
    let files = logs.filter_map(|log| log.read_dir().ok()).flatten();
    let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.blocks() * BLOCK_BYTES));
    let space = rustix::fs::statvfs(root).ok();
    DiskUse {
        log_bytes: sizes.sum(),
        free_bytes: space.map_or(0, |space| space.f_bavail.saturating_mul(space.f_frsize)),
    }
}

/// Whether a node uses the directory. Nothing is written.
pub fn is_in_use(root: &Path) -> bool {
    let Ok(file) = File::open(root.join("lock")) else {
        return false;
    };
    let locked = rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared);
    locked == Err(rustix::io::Errno::WOULDBLOCK)
}

fn lock(root: &Path) -> Result<File, StorageError> {
    let path = root.join("lock");
    let file = File::options()
        .create(true)
        .write(true)
        .truncate(false)
        .open(&path)
        .map_err(|source| StorageError::io("open", &path, source))?;
    let deadline = Instant::now() + LOCK_WAIT;
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_POLL);
            }
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(StorageError::Locked {
                    path: root.to_owned(),
                });
            }
            Err(error) => return Err(StorageError::io("lock", &path, error.into())),
        }
    }
}

/// The executor would fail, or panic, much later and with less to say.
fn probe_direct_io(root: &Path) -> Result<(), StorageError> {
    let path = root.join("probe");
    let direct = i32::try_from(OFlags::DIRECT.bits()).unwrap_or(0);
    let opened = File::options()
        .create(true)
        .write(true)
        .truncate(true)
        .custom_flags(direct)
        .open(&path);
    let removed = std::fs::remove_file(&path);
    match opened {
        Ok(_) => removed.map_err(|source| StorageError::io("remove", &path, source)),
        Err(source) if source.raw_os_error() == Some(rustix::io::Errno::INVAL.raw_os_error()) => {
            Err(StorageError::NoDirectIo {
                path: root.to_owned(),
                source,
            })
        }
        // An earlier start has passed the probe.
        Err(source) if is_disk_full(&source) && count_shards(root) > 0 => Ok(()),
        Err(source) => Err(StorageError::io("write to", root, source)),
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
            format!("node {}", node.0),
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
    // A cluster of one may move to another address: nobody else knows the old one.
    let alone = identity.members.len() == 1 && owner.cluster.len() == 1;
    if identity.joins || (found != wanted && !alone) {
        let found = if identity.joins {
            "a node that joined a running cluster".to_owned()
        } else {
            format!("a cluster of {found}")
        };
        return Err(other(found, format!("a node of a cluster of {wanted}")));
    }
    Ok(())
}

/// Bytes for an identity in `root`, as nobody else draws them.
pub(super) fn random<const N: usize>(root: &Path) -> Result<[u8; N], StorageError> {
    let mut bytes = [0; N];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .map_err(|error| StorageError::io("create an identity in", root, error.into()))?;
    Ok(bytes)
}

/// The identity of a node that takes its old place in a cluster to which it gave way. What it has
/// written meanwhile becomes a data directory of its own.
fn begin_again(
    root: &Path,
    gave_way: &Identity,
    claim: &Claim,
    owner: &Owner<'_>,
) -> Result<Identity, StorageError> {
    let joins = owner.cluster.is_empty() && owner.alone_at.is_none();
    if !joins && !claim.is_of_this_directory {
        return Err(StorageError::GaveWay {
            path: root.to_owned(),
            member: claim.member.clone(),
        });
    }
    let aside = root.join(format!("set-aside-{:016x}", gave_way.incarnation));
    let failed = |source| StorageError::io("move aside the contents of", root, source);
    make(&aside)?;
    // Should this be interrupted, it goes on with the rest.
    for shard in (0..gave_way.shards).map(|shard| shard_directory::path_in(root, shard)) {
        if let Some(name) = shard.file_name().filter(|_| shard.exists()) {
            std::fs::rename(&shard, aside.join(name)).map_err(failed)?;
        }
    }
    let mut kept = gave_way.clone();
    (kept.begun, kept.created, kept.gave_way) = (0, 0, None);
    kept.save(&aside)?;
    warn!(
        "the data written while this node ran as a new cluster was moved to {}, which is a \
         separate data directory",
        aside.display()
    );
    let owner = Owner {
        node: None,
        cluster: &[],
        alone_at: None,
        shards: None,
    };
    let mut identity = new_identity(root, &owner)?;
    identity.gave_way = Some(claim.clone());
    identity.save(root)?;
    Ok(identity)
}

fn new_identity(root: &Path, owner: &Owner<'_>) -> Result<Identity, StorageError> {
    let incarnation = u64::from_le_bytes(random(root)?).max(1);
    let joins = owner.cluster.is_empty() && owner.alone_at.is_none();
    let member = |id: NodeId, address: &str| KnownMember {
        id: id.0,
        address: address.to_owned(),
        incarnation: 0,
    };
    let node = owner.node.unwrap_or(NodeId(u64::from(!joins)));
    let members = match owner.alone_at {
        Some(address) if owner.cluster.is_empty() => vec![member(node, address)],
        _ => {
            let members = owner.cluster.iter();
            members.map(|at| member(at.id, &at.address)).collect()
        }
    };
    let mut identity = Identity::new(node, incarnation, members);
    identity.joins = joins;
    identity.created = super::age::wall_clock();
    identity.created_uptime = Some(super::age::Uptime::now());
    if owner.alone_at.is_some() && owner.cluster.is_empty() {
        identity.begun = identity.created;
    }
    identity.shards = owner.shards.unwrap_or(u32::from(!joins));
    Ok(identity)
}
