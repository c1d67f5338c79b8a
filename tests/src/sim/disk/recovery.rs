//! What a start makes of the disk: the real recovery, and what must be true of what it finds.

use std::collections::BTreeSet;

use ringlite::StorageError;
use ringlite::internals::shard_directory::{Recovered, encode_manifest};
use ringlite_raft::{Entry, EntryId, LogIndex, NodeId, RestoredLog};
use ringlite_types::DatabaseId;

use super::medium::{Write, put};
use super::{Disk, Held};
use crate::sim::tally::{Kind, Tally};

/// What a start finds.
pub(crate) struct Found {
    pub(crate) recovered: Recovered,
    /// The log as the consensus core takes it.
    pub(crate) log: RestoredLog,
    /// The entries that are known to be committed, from the first behind the base on.
    pub(crate) committed: Vec<Entry>,
    /// The databases that these end.
    pub(crate) ended: BTreeSet<DatabaseId>,
}

impl Found {
    fn of(recovered: Recovered) -> Result<Found, StorageError> {
        let mut committed = Vec::new();
        recovered.for_each_committed(|entry| committed.push(entry))?;
        Ok(Found {
            log: recovered.restored_log()?,
            committed,
            ended: recovered.ended_databases()?,
            recovered,
        })
    }
}

impl Disk {
    /// What a start finds. `alone`: the cluster began with this node only.
    ///
    /// # Errors
    /// The node must not start, and why.
    pub(crate) fn recover(
        &mut self,
        node: NodeId,
        alone: bool,
        tally: &mut Tally,
    ) -> Result<Found, String> {
        loop {
            let recovered = self.directory.recover(node, alone);
            let found = recovered.and_then(Found::of);
            let found = found.map_err(|error| error.to_string())?;
            self.staged.note_safe();
            if let Some(switch) = self.switch.take()
                && switch.recovered(&found, &mut self.log)
            {
                self.files.replaced();
            }
            self.check(&found);
            let records = &found.recovered.log().records;
            if records.iter().any(|at| at.payload_bytes < at.entry_bytes) {
                tally.count(Kind::CompressedLog);
            }
            self.log.restart(&found);
            self.manifest = found.recovered.manifest.clone();
            self.stamp = found.recovered.stamp;
            if !found.recovered.lacks_base() || self.replace_base(tally) {
                return Ok(found);
            }
        }
    }

    /// Nothing is lost or changed that was durable, unless the node knows that it owes it.
    fn check(&self, found: &Found) {
        let entries = found.committed.iter().chain(&found.log.tail);
        let mut entries = entries.map(|entry| (entry.index, Held::of(entry)));
        let base = found.recovered.manifest.log.base.index;
        let debt = found.recovered.hard_state.debt;
        for (&index, &held) in self.log.durable.range(base.next()..) {
            let is_kept = entries.next() == Some((index, held));
            let end = EntryId {
                term: held.term,
                index,
            };
            let is_owed = index > found.log.last && Some(end) <= debt;
            assert!(
                is_kept || is_owed,
                "recovery lost or changed {index} of {}, which was durable; it found the end {}, \
                 and owes {debt:?}",
                held.term,
                found.log.last
            );
        }
    }

    /// The log begins with another record of its base; then the manifest says so, then the old
    /// segments go. Returns false if the node is killed in between, and starts again.
    fn replace_base(&mut self, tally: &mut Tally) -> bool {
        let old: Vec<_> = std::fs::read_dir(self.directory.log())
            .expect("a directory")
            .map(|file| file.expect("a file").path())
            .collect();
        let killed_after = self.random.below(8);
        let segment = self.log.next_segment(&self.directory, false);
        let segment = segment.expect("room for a record");
        let base = self.manifest.log.base;
        let write = Write {
            path: self.directory.segment(segment),
            offset: 0,
            bytes: self.log.base_record(&self.directory, base, segment),
        };
        if killed_after == 0 {
            write.tear(&mut self.random, tally);
            return false;
        }
        write.perform();
        self.log.base_is_durable();
        if killed_after == 1 {
            return false;
        }
        self.manifest.log.segment = segment;
        self.stamp.sequence += 1;
        for path in self.directory.manifests() {
            put(&path, 0, &encode_manifest(&self.stamp, &self.manifest));
        }
        if killed_after == 2 {
            return false;
        }
        for path in old {
            std::fs::remove_file(path).expect("a segment");
        }
        tally.count(Kind::BaseReplaced);
        true
    }

    /// Whether the node still owes what its log has lost.
    pub(crate) fn owes(&self) -> bool {
        self.log.owes()
    }

    /// Whether it has the entry, or had it before its log was damaged, so that its promise counts.
    pub(crate) fn holds_or_owes(&self, index: LogIndex, entry: Held) -> bool {
        self.holds(index, entry) || self.log.lost.has(index, entry)
    }

    /// Where the log ended before it was damaged, unless it has come as far again.
    pub(crate) fn lost_end(&self) -> Option<EntryId> {
        self.log.lost.end()
    }

    /// The last entry of the log on the medium, unless a snapshot has brought what it did.
    pub(crate) fn durable_end(&self) -> Option<(LogIndex, Held)> {
        let last = self.log.durable.last_key_value();
        last.map(|(index, held)| (*index, *held))
    }
}
