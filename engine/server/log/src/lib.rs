//! A Ringlite node's durable storage: its identity, and each shard's hard state, Raft log and
//! manifest.
//!
//! Start with [`DataDirectory`], which opens a directory and runs crash recovery. [`start`] then
//! returns the [`LogWriter`] for appends and the [`Log`] for reads and compaction. [`ManifestFile`]
//! records checkpoints, and [`StagingArea`] receives snapshots. The modules [`inspect`] and
//! [`forced_recovery`] implement the offline commands. `docs/FORMAT.md` specifies the files.
//!
//! Applications use the `ringlite` crate. This one has no stable API.
//!
//! ```text
//! DATA/identity                the node and cluster that own the directory
//! DATA/predecessors            the clusters from which this one was restored or recovered
//! DATA/keep-backup             the clusters whose backup this one may continue
//! DATA/lock                    held while a node uses the directory
//! DATA/tmp/                    SQLite's unlinked temporary files, and incomplete restores;
//!                              DATA/shard-K/tmp/ for K > 0
//! DATA/shard-K/hard-state      term and vote, in two copies
//! DATA/shard-K/manifest.a, .b  where the log begins and what the database files hold
//! DATA/shard-K/log/*.seg       the segments of the log
//! DATA/shard-K/reserve-*       space that is reserved for a full disk
//! DATA/shard-K/databases/NAME  the databases
//! DATA/shard-K/snapshot/       an incoming snapshot
//! DATA/shard-K/fallback-*/     the state that a snapshot has replaced, until that is consistent
//! ```
//!
//! K is the number of a shard. A node without `--shards` has only shard 0.

#[macro_use]
extern crate ringlite_os;

#[macro_use(mutation)]
extern crate ringlite_raft;

mod age;
pub mod branch;
pub mod cluster_id;
mod copy_on_write;
mod direct_file;
mod directory;
mod directory_lock;
mod dropped_names;
mod fallback;
pub mod forced_recovery;
mod hard_state;
mod hints;
mod identity;
pub mod inspect;
mod level_tracker;
pub mod lineage;
mod log;
mod manifest;
mod manifest_file;
pub mod member_list;
pub mod pending_recovery;
pub mod predecessors;
mod recovery;
mod redundant_copies;
mod reserved_space;
mod segment;
mod segment_supply;
pub mod set_aside;
pub mod shard_directory;
mod staging;
pub mod stored_branch;
#[cfg(test)]
mod tests;
mod version_check;
mod writer;

use std::path::{Path, PathBuf};

pub use age::CLOCK_SET_SECONDS_MIN;
pub use directory::{DataDirectory, DiskUse, Owner, disk_use, init};
pub use directory_lock::{DirectoryLock, stays_in_use};
pub use fallback::{Fallback, Switch};
pub use hints::Hint;
pub use identity::{Claim, ClaimReason, Identity, KnownMember, StoredPledge};
pub use log::Log;
#[cfg(feature = "fuzzing")]
pub use manifest::fuzz as fuzz_manifest;
pub use manifest::{LogStart, Manifest};
pub use manifest_file::ManifestFile;
pub(crate) use recovery::Recovered;
use ringlite_raft::{EntryId, Fault, LogIndex, RecoveryError};
use rustix::io::Errno;
pub use segment::SEGMENT_BYTES;
pub use shard_directory::has_been_used;
pub use staging::{Position, STAGING_RETENTION, StagedFile, Staging, StagingArea};
pub use writer::{LogWriter, WriteDone, start};

/// The reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A file operation failed.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "{} is in use by another node, or by the writes of one that was killed",
        path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// No longer returned: a file system without direct IO is used through the page cache.
    #[error(
        "{} does not support direct IO (O_DIRECT): {source}; put the data on ext4 or XFS",
        path.display()
    )]
    NoDirectIo {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A recovery cannot be requested or continued.
    #[error("{} cannot be recovered: {what}", path.display())]
    PendingRecovery {
        /// The directory.
        path: PathBuf,
        /// The problem.
        what: String,
    },
    /// The identity file is corrupt or missing.
    #[error(
        "the identity file {} is unusable: {what}; if this is a single node, or its cluster has \
         lost its quorum, run `ringlite recover {}`; otherwise start it with an empty data \
         directory and --join",
        path.display(), data.display()
    )]
    IdentityLost {
        /// The file.
        path: PathBuf,
        /// The problem.
        what: &'static str,
        /// The data directory.
        data: PathBuf,
    },
    /// The identity file is unreadable, or belongs to a node without data.
    #[error("the identity file {} is unusable: {what}", path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// The problem.
        what: String,
    },
    /// The file was written by a newer version.
    #[error(
        "{} has format {found}, but this version of Ringlite reads formats up to {known}: start \
         the newer version that wrote it (nothing is corrupt, and nothing was changed)",
        path.display()
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest format version that this release supports.
        known: u32,
    },
    /// The directory belongs to another node.
    #[error("{} belongs to {found}, but the options specify {wanted}", path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node that owns it.
        found: String,
        /// The node that tried to open it.
        wanted: String,
    },
    /// The directory has a different number of shards.
    #[error(
        "{} was created with {found} shard(s), but --shards {wanted} was given: the number is \
         fixed when a cluster forms; omit --shards, or start a new cluster and copy the databases \
         with backup and restore",
        path.display()
    )]
    OtherShards {
        /// The directory.
        path: PathBuf,
        /// The directory's number of shards.
        found: u32,
        /// The requested number of shards.
        wanted: u32,
    },
    /// The directory is to start a new cluster, but the node is to join one.
    #[error(
        "`ringlite init` has prepared {shown} for a new cluster: start it once without --join and \
         --discover. To join a cluster instead, delete {shown}/init",
        shown = path.display()
    )]
    JoinsAfterInit {
        /// The directory.
        path: PathBuf,
    },
    /// The directory is empty, and may only be lost.
    #[error(
        "{shown} is empty: if its disk is not mounted, mount it. To join a cluster, set --join \
         HOST:PORT. To start a new cluster, run this once: ringlite init {shown}",
        shown = path.display()
    )]
    NotInitialised {
        /// The directory.
        path: PathBuf,
    },
    /// The node abandoned its own new cluster when a member of another cluster contacted it.
    #[error(
        "the node in {} bootstrapped its own cluster, and stopped when it was contacted by \
         {member}, whose cluster has a member at this address. If it is that member, start it with \
         --join {member} (the data written here is moved aside). If that cluster no longer uses \
         the address, remove the member there (`ringlite cluster remove`), and continue with this \
         node alone: ringlite recover {}",
        path.display(),
        path.display()
    )]
    GaveWay {
        /// The directory.
        path: PathBuf,
        /// A member of the other cluster.
        member: String,
    },
    /// `ringlite recover` was interrupted.
    #[error(
        "`ringlite recover` was interrupted in {}, and the node's Raft state is incomplete: run it \
         again",
        path.display()
    )]
    HalfForced {
        /// The directory.
        path: PathBuf,
    },
    /// Both copies of the hard state are corrupt.
    #[error(
        "both copies in {} are corrupt or missing: the node's vote is unknown, so it must not \
         start. If this is a single node, or its cluster has lost its quorum, run `ringlite \
         recover`; otherwise start it with an empty data directory and --join",
        path.display()
    )]
    HardStateLost {
        /// The file.
        path: PathBuf,
    },
    /// Both copies of the manifest are corrupt or unsupported.
    #[error(
        "both copies of {} are corrupt, missing or of another version: the state of the database \
         files is unknown, so the node must not start. Start it with an empty data directory and \
         --join. If no other member has the data, start a new cluster, and load a backup with \
         `ringlite restore`, or else the files in this node's directories named `databases`, \
         which may be outdated or corrupt",
        path.display()
    )]
    ManifestLost {
        /// The path of the files, without their suffixes.
        path: PathBuf,
    },
    /// The log ends before an entry that the manifest records as durable.
    #[error(
        "the log in {} ends at {last}, but the file of database {database:?} may hold commits up \
         to {target}: the end of the log is lost, and no other voter has it. If there is a \
         standby, recover that instead. Otherwise restore a backup, or continue without it by \
         running `ringlite recover {}`",
        path.display(), data.display()
    )]
    LogShort {
        /// The directory.
        path: PathBuf,
        /// The last entry that was found.
        last: LogIndex,
        /// The database.
        database: String,
        /// An entry that the log must have contained.
        target: LogIndex,
        /// The data directory.
        data: PathBuf,
    },
    /// A durable part of the log is corrupt, and there is no other member to repair it from.
    #[error(
        "the log is corrupt in {} at offset {}: {fault}; no other voter has it. If there is a \
         standby, recover that instead. Otherwise restore a backup, or continue with the intact \
         entries, up to {last}, by running `ringlite recover {}`",
        path.display(), fault.offset, data.display()
    )]
    LogCorrupt {
        /// The segment file.
        path: PathBuf,
        /// The last entry before the corruption. If a whole epoch of the log may be missing, the
        /// last entry known to be committed.
        last: LogIndex,
        /// The corruption and the evidence for it.
        fault: Box<Fault>,
        /// The data directory.
        data: PathBuf,
    },
    /// No longer returned: a node whose log is not repaired yet starts and waits for a leader.
    #[error(
        "the log in {} was corrupt and ends at {last}, but this node may have acknowledged entries \
         up to {debt}, and no other node has them: restore a backup, or continue without them by \
         running `ringlite recover {}`",
        path.display(), data.display()
    )]
    DebtAlone {
        /// The directory of the log.
        path: PathBuf,
        /// The last entry that was found.
        last: LogIndex,
        /// The last entry that may have been acknowledged.
        debt: EntryId,
        /// The data directory.
        data: PathBuf,
    },
    /// The log is corrupt.
    #[error("the log in {} cannot be used: {source}{}", path.display(), remedy_for(source))]
    Log {
        /// Its directory.
        path: PathBuf,
        /// The corruption and its position.
        source: Box<RecoveryError>,
    },
    /// A write was incomplete.
    #[error(
        "short write to {}: {written} of {expected} bytes; check the free space on its file system",
        path.display()
    )]
    ShortWrite {
        /// The file.
        path: PathBuf,
        /// The number of bytes written.
        written: usize,
        /// The number of bytes requested.
        expected: usize,
    },
}

/// The end of the message about an unusable log.
fn remedy_for(error: &RecoveryError) -> &'static str {
    match error {
        RecoveryError::UnknownVersion { .. } => "",
        _ => {
            ". Put this node's own log back, or start it with an empty data directory and --join. \
             If no other member has the data, restore a backup in a new directory"
        }
    }
}

impl StorageError {
    fn io(operation: &'static str, path: &Path, source: std::io::Error) -> Self {
        Self::Io {
            operation,
            path: path.to_owned(),
            source,
        }
    }

    /// Whether the file system has no space left.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if ringlite_vfs::is_disk_full(source))
    }

    /// Whether the cause is a shortage that may pass: of disk space, memory or file descriptors.
    /// Any other disk failure is final.
    fn is_shortage(&self) -> bool {
        use std::io::ErrorKind::{OutOfMemory, QuotaExceeded, StorageFull};
        let descriptors = [Errno::MFILE, Errno::NFILE].map(|errno| Some(errno.raw_os_error()));
        match self {
            Self::Io { source, .. } => {
                matches!(source.kind(), StorageFull | QuotaExceeded | OutOfMemory)
                    || descriptors.contains(&source.raw_os_error())
            }
            Self::ShortWrite { .. } => true,
            _ => false,
        }
    }
}
