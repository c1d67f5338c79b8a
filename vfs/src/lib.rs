//! Ringlite's SQLite VFS, which keeps the write-ahead log (WAL) in memory and under its own
//! control.
//!
//! Unmodified SQLite runs on a [`Vfs`], and reads from and appends to an in-memory WAL. The caller
//! replicates and maintains that WAL:
//!
//! - [`Database::take_capture`] extracts a transaction's changes as page images, and
//!   [`Database::apply`] appends them on another replica. That can also be given [`Patch`]es, and
//!   then rebuilds their pages only when they are read or checkpointed.
//! - [`Database::roll_back`] discards transactions whose replication has failed.
//! - [`Database::begin_backfill`] starts a checkpoint, which copies final commits into the database
//!   file and frees their memory. [`Database::restart_carrying_over`] then removes their frames.
//! - Read-only connections ([`Database::connect_committed`]) see only final commits
//!   ([`Database::show_committed`]), never speculative ones.
//! - A transaction that is too large for memory spills to a file, and a [`Companion`] sends its
//!   pages before it commits.
//!
//! ```
//! use ringlite_vfs::{PageSize, Vfs, VfsOptions, create_database_file, first_page};
//! # let directory = tempfile::tempdir()?;
//! # let root = directory.path();
//! let vfs = Vfs::register(VfsOptions::new(root, root))?;
//! create_database_file(root, "bank.db", &first_page(PageSize::DEFAULT))?;
//! let database = vfs.open("bank.db")?;
//! database.set_writable(true);
//! let connection = database.connect()?;
//! connection.execute_batch("CREATE TABLE account (id INTEGER PRIMARY KEY, cents INTEGER)")?;
//! let capture = database.take_capture().expect("a table was created");
//! assert_eq!(capture.page_count, 2);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Invariants
//!
//! - SQLite never writes, truncates or syncs a database file, and never checkpoints, restarts or
//!   recovers a WAL. Such requests are rejected (`SQLITE_READONLY`, `SQLITE_BUSY`, `SQLITE_IOERR`).
//!   Only a checkpoint ([`Backfill`]) or a repair ([`FileCheck::repair`]) writes the file.
//! - The VFS provides no durability: the WAL is in memory, and `xSync` does nothing. A commit
//!   depends on the replicated log until [`Backfill::sync`] has returned for it or a later one.
//! - A page that differs from the one last written to the file is never returned: see
//!   [`VfsError::DamagedPage`].
//! - After a checkpoint, every page of the file is as of the end of one log entry.
//! - A captured page image is never changed afterwards.
//! - A read-only connection never sees a commit that the caller has not declared final.
//! - No panic unwinds from a callback into SQLite.
//!
//! # Terms
//!
//! - A *frame* is one page image or patch in the WAL, numbered from 1.
//! - A commit is *final* once Raft has committed it, so that it can never be rolled back.
//! - A *backfill*, as in SQLite's `nBackfill`, is a checkpoint.
//! - An *epoch* is the time between two rollbacks. A file handle is valid for one epoch.
//! - A *generation* is the time between two rollbacks or restarts of the WAL. Generations are
//!   numbered, so that each commit has a greater [`WalPosition`] than all earlier ones.
//!
//! The formats are those of the SQLite documents "WAL-mode File Format" (`walformat.html`) and
//! "Database File Format" (`fileformat2.html`).

#[macro_use(mutation)]
extern crate ringlite_ids;

mod activity;
mod apply;
mod background;
mod base_page;
mod capture;
mod changed_pages;
mod checkpoint;
mod closed_file;
mod commit_note;
mod connection;
mod content_digest;
mod creation;
mod database;
mod digest_computation;
mod disk;
mod disk_wait;
mod epoch;
mod error;
mod extensions;
mod ffi_file;
mod ffi_temporary;
mod ffi_vfs;
mod frames;
mod growth;
mod header;
mod history;
mod joint_commit;
mod large;
mod locks;
mod main_file;
mod main_handle;
mod open_files;
mod options;
mod page;
mod page_buffer;
mod page_pool;
mod page_set;
mod page_sums;
mod past_state;
mod patch;
mod pin;
mod prune;
mod rebuild;
mod recent_pages;
mod registration;
mod removal;
mod repair;
mod rest;
mod restart;
mod rollback;
mod scan;
mod schema_version;
mod scout;
mod spill;
mod stable_copy;
mod sync;
mod temporary;
mod unnamed_file;
mod unverified;
mod vfs_state;
mod view;
mod wal_handle;
mod wal_index;
mod wal_position;
mod wal_read;

pub use background::spawn_aside;
pub use capture::{Base, Capture};
pub use checkpoint::Backfill;
pub use closed_file::{holds_data, is_companion, page_size_if_new, seems_to_match_checksums};
pub use commit_note::CommitNote;
pub use connection::{
    accompany, forget_reads, held_snapshot, holds_write_lock, is_ended, note_schema_checked,
    outdate_snapshot, read_position, schema_database, schema_may_have_changed, take_refusal,
    transaction_is_too_large,
};
pub use content_digest::ContentDigest;
pub use creation::{
    create_database_file, create_marked_database_file, first_page, validate_database_name,
};
pub use database::Database;
pub use disk::Disk;
pub use disk_wait::{DiskWait, Missing, with_disk_wait};
pub use error::{VfsError, is_disk_full};
pub use extensions::Extension;
pub use frames::Pruned;
pub use growth::GrowthLimit;
pub use header::CommitPoint;
pub use joint_commit::JointCommit;
pub use large::{Companion, LargeCommit, Progress, Refusal, Staged, Verdict};
pub use main_file::Reach;
pub use options::VfsOptions;
pub use page::{Page, PageNumber, PageSize, limit_recycled_pages};
pub use page_buffer::PageBuffer;
pub use page_set::PageSet;
pub use page_sums::{DATABASE_FILE_SUFFIXES, PageSumsBuilder};
pub use past_state::PastState;
pub use patch::Patch;
pub use pin::Pin;
pub use prune::Retention;
pub use registration::Vfs;
pub use repair::FileCheck;
pub use restart::Parking;
pub use scout::{ColdRange, Scout};
pub use stable_copy::StableCopy;
pub use temporary::{limit_temporary_bytes, temporary_bytes};
pub use unnamed_file::{ScratchFile, has_spare_descriptors, shrink_file, temporary_files_max};
pub use wal_index::{WAL_INDEX_BYTES_MIN, wal_index_bytes};
pub use wal_position::WalPosition;

use std::sync::PoisonError;

use sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Locks a mutex, even if it is poisoned. No panic leaves the state in this crate half updated, and
/// an SQLite callback must not panic again because of an earlier one.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The same for reading under a read-write lock.
fn read_lock<T>(rw_lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    rw_lock.read().unwrap_or_else(PoisonError::into_inner)
}

/// The same for writing under a read-write lock.
fn write_lock<T>(rw_lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    rw_lock.write().unwrap_or_else(PoisonError::into_inner)
}
