//! The names of dqlite's files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ringlite_raft::{EntryId, LogIndex};

/// What a file holds, according to its name.
pub(crate) enum Kind {
    /// `metadata1` or `metadata2`.
    Metadata,
    /// `FIRST-LAST`.
    Closed(u64, u64),
    /// `open-NUMBER`.
    Open(u64),
    /// `snapshot-TERM-INDEX-TIME`.
    Snapshot(EntryId, u64),
    /// The same with `.meta`.
    SnapshotMeta,
}

impl Kind {
    pub(crate) fn of(name: &str) -> Option<Self> {
        let number = |text: &str| text.parse::<u64>().ok();
        let index = |text: &str| number(text).filter(|index| *index <= LogIndex::MAX.0);
        Some(match name.split('-').collect::<Vec<_>>()[..] {
            ["metadata1" | "metadata2"] => Self::Metadata,
            ["open", counter] => Self::Open(number(counter)?),
            ["snapshot", _, _, time] if time.ends_with(".meta") => Self::SnapshotMeta,
            ["snapshot", term, last, time] => {
                Self::Snapshot(crate::entry_id(number(term)?, index(last)?), number(time)?)
            }
            [first, last] if first.len() == 16 && last.len() == 16 => {
                let first = index(first)?;
                Self::Closed(first, index(last).filter(|last| *last >= first)?)
            }
            _ => return None,
        })
    }
}

/// The files of a directory, each kind in the order of the log.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) metadata: Vec<String>,
    pub(crate) closed: BTreeMap<(u64, u64), String>,
    pub(crate) open: BTreeMap<u64, String>,
    snapshots: BTreeMap<(EntryId, u64), String>,
    snapshot_metas: BTreeSet<String>,
}

impl Listing {
    pub(crate) fn of(directory: &Path) -> std::io::Result<Self> {
        let mut listing = Self::default();
        for file in directory.read_dir()? {
            let name = file?.file_name().to_string_lossy().into_owned();
            match Kind::of(&name) {
                Some(Kind::Metadata) => listing.metadata.push(name),
                Some(Kind::Closed(first, last)) => listing.closed.extend([((first, last), name)]),
                Some(Kind::Open(counter)) => listing.open.extend([(counter, name)]),
                Some(Kind::Snapshot(last, time)) => {
                    listing.snapshots.extend([((last, time), name)]);
                }
                Some(Kind::SnapshotMeta) => listing.snapshot_metas.extend([name]),
                None => {}
            }
        }
        Ok(listing)
    }

    pub(crate) fn is_empty(&self) -> bool {
        let has_segments = !self.closed.is_empty() || !self.open.is_empty();
        let has_snapshots = !self.snapshots.is_empty() || !self.snapshot_metas.is_empty();
        self.metadata.is_empty() && !has_segments && !has_snapshots
    }

    /// The last entry and the name of the newest snapshot. One that lacks either of its two files
    /// was interrupted.
    pub(crate) fn newest_snapshot(&self) -> Option<(EntryId, &str)> {
        let mut all = self.snapshots.iter().rev();
        let newest = all.find(|(_, name)| self.snapshot_metas.contains(&format!("{name}.meta")));
        newest.map(|((last, _), name)| (*last, name.as_str()))
    }
}
