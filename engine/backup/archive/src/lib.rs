//! Continuous backup and point-in-time restore. `docs/internals/backup.md` explains the design.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    reason = "the items are public only for Ringlite's other crates"
)]

#[macro_use]
extern crate ringlite_os;

mod archive;
mod bootstrap;
mod chain;
mod clock;
mod continuous;
mod error;
mod layout;
mod ltx;
mod manifest;
mod moment;
mod ownership;
mod pages;
mod retention_setting;
mod verification;

pub use bootstrap::CreateDatabase;
use ringlite_node::startup::{NodeError, NodeSettings, RunningNode};
pub use ringlite_object_store::{Location, generate_key};

pub use self::archive::{Archive, Range, Restored};
pub use self::continuous::has_had_destination;
pub use self::error::{Damage, Error};
pub use self::moment::{At, Moment};
pub use self::ownership::{assign, release};
pub use self::verification::Verified;

/// Starts a node, after the restore and with the backup that its settings ask for.
///
/// # Errors
/// Those of [`NodeSettings::start`], invalid backup settings, and a failed restore.
pub fn start(settings: NodeSettings, create: CreateDatabase) -> Result<RunningNode, NodeError> {
    let backup = continuous::Backup::prepare(&settings)?;
    bootstrap::restore_if_new(&settings, create)?;
    let node = settings.start()?;
    bootstrap::report_omitted(node.handle());
    if let Some(backup) = backup {
        backup.start(&node)?;
    }
    Ok(node)
}

/// Parses arbitrary bytes as each of the formats.
#[cfg(feature = "fuzzing")]
pub fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    drop(ltx::count_pages(bytes));
    drop(manifest::Manifest::decode(bytes));
    drop(At::parse(&text));
    let _ = layout::FileName::parse(&text);
    ringlite_object_store::fuzz(bytes);
}
