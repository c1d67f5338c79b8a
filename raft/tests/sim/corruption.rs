//! Corruption while a node is down: one record of its log is destroyed.
//!
//! The faults stay within what must be recoverable. At most a minority is corrupt or under repair
//! at a time. A record is never destroyed if the node cannot know on its own that it was durable
//! (the last write before a crash, which would look torn).

use super::Cluster;
use super::disk::Disk;
use super::random::Random;
use ringlite_raft::{EntryId, LogIndex, RecoveredLog, SegmentScan, Status, recover, scan_segment};

const BLOCK_BYTES: usize = 4096;

/// Randomly corrupts a record of a node that is down.
pub(super) fn inject(cluster: &mut Cluster, at: usize) {
    let nodes = cluster.nodes.iter();
    let intact = nodes.filter(|node| {
        let has_debt = |status: Status| status.debt.is_some();
        let in_debt = node.raft.as_ref().map(|raft| has_debt(raft.status()));
        !node.disk.is_corrupt && !in_debt.unwrap_or(node.disk.debt.is_some())
    });
    let majority = cluster.nodes.len() / 2 + 1;
    if intact.count() > majority && cluster.nodes[at].disk.corrupt(&mut cluster.random) {
        cluster.faults.injected.corrupted += 1;
    }
}

impl Disk {
    /// Corrupts a block or segment of the log. Returns false if recovery would detect no loss.
    fn corrupt(&mut self, random: &mut Random) -> bool {
        if self.segments.is_empty() || self.is_corrupt {
            return false;
        }
        let numbers: Vec<u64> = self.segments.keys().copied().collect();
        let number = numbers[random.below(numbers.len() as u64) as usize];
        let before = self.segments[&number].clone();
        let blocks = before.len() / BLOCK_BYTES;
        let start = random.below(blocks as u64) as usize * BLOCK_BYTES;
        let segment = self.segments.get_mut(&number).expect("an existing segment");
        match random.below(5) {
            0 => segment[start..start + BLOCK_BYTES].fill(0),
            1 => segment[start + random.below(144) as usize] ^= 1 << random.below(8),
            2 => segment[start + 144 + random.below(100) as usize] ^= 1 << random.below(8),
            // The whole segment. If the epoch had no other segment, it is lost entirely.
            3 => segment.fill(0),
            // A misdirected write.
            _ => {
                let other = numbers[random.below(numbers.len() as u64) as usize];
                let from = random.below(blocks as u64) as usize * BLOCK_BYTES;
                let block = self.segments[&other][from..from + BLOCK_BYTES].to_vec();
                let segment = self.segments.get_mut(&number).expect("an existing segment");
                segment[start..start + BLOCK_BYTES].copy_from_slice(&block);
            }
        }
        let found = recover(self.scans(), self.mark, self.manifest.base).expect("a log of ours");
        match found.fault {
            Some(fault) => {
                let debt = fault.debt(self.hard_state.term);
                if let Some(last) = self.durable.last()
                    && debt < last.id()
                {
                    // No header remains in this or a later segment that could show where the log
                    // ended.
                    let left = self.scans().into_iter().rev();
                    let mut left = left.take_while(|scan| scan.segment >= number);
                    let is_gone = left.all(|scan| scan.epoch().is_none());
                    assert!(is_gone, "{debt}: {fault}");
                    self.segments.insert(number, before);
                    return false;
                }
                self.is_corrupt = true;
                true
            }
            None => {
                let undecidable = !self.has_all_durable_entries(&found);
                if undecidable {
                    let epoch = |bytes: &[u8]| {
                        let scan = scan_segment(bytes, number, &self.identity);
                        scan.expect("a segment of ours").epoch()
                    };
                    let newest = self.scans().iter().filter_map(SegmentScan::epoch).max();
                    assert!(epoch(&before) >= newest, "a lost record was not detected");
                }
                if undecidable || self.segments[&number] == before {
                    self.segments.insert(number, before);
                }
                false
            }
        }
    }

    fn has_all_durable_entries(&self, found: &RecoveredLog) -> bool {
        let durable = self.durable.iter().skip(found.base.index.0 as usize);
        let mut records = found.records.iter();
        let mut next = || records.next().map(|record| (record.index, record.term));
        durable
            .map(|entry| (entry.index, entry.term))
            .all(|entry| next() == Some(entry))
    }

    /// Starts the node with the remaining log, and a debt for the rest.
    pub(super) fn repair(&mut self, fault: ringlite_raft::Fault, kept: LogIndex) {
        // Recovery finds the fault again until a later write has superseded it.
        let is_known = self.is_corrupt || self.debt.is_some();
        assert!(is_known, "a crash is not corruption: {fault}");
        self.is_corrupt = false;
        self.debt = self.debt.max(Some(fault.debt(self.hard_state.term)));
        self.durable.truncate(kept.0 as usize);
        self.segment_of.truncate(kept.0 as usize);
    }

    /// Whether it has the entry, or has a debt that keeps it from voting for a log without it.
    pub(crate) fn holds_or_has_debt(&self, entry: EntryId) -> bool {
        let held = self.durable.get(entry.index.0 as usize - 1);
        held.is_some_and(|held| held.id() == entry) || self.debt >= Some(entry)
    }
}
