//! Encoded changes that wait for their transaction's commit, or for the reader of a copy.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use ringlite_vfs::ScratchFile;

use super::ChangedTable;
use super::codec::{self, RowRef};

/// A batch ends with the first change after this many bytes. Each consumer buffers one batch.
const BATCH_BYTES: u64 = 16 << 10;
/// More than this goes to a file.
const MEMORY_BYTES_MAX: usize = 1 << 20;
/// A larger description of a table is stored once, instead of in each batch.
const INLINE_LAYOUT_BYTES_MAX: usize = 512;

/// A sequence of encoded changes, divided into batches. A large one spills to a temporary file.
pub struct ChangeLog {
    directory: Arc<Path>,
    file: Option<ScratchFile>,
    file_bytes: u64,
    /// The bytes after those in the file.
    tail: Vec<u8>,
    /// The offset of each batch.
    starts: Vec<u64>,
    /// The table of the last row in the last batch.
    table: Option<Arc<ChangedTable>>,
    layouts: BTreeMap<i64, Arc<ChangedTable>>,
}

impl ChangeLog {
    /// Creates an empty log.
    pub fn new(temporary_directory: Arc<Path>) -> Self {
        Self {
            directory: temporary_directory,
            file: None,
            file_bytes: 0,
            tail: Vec::new(),
            starts: Vec::new(),
            table: None,
            layouts: BTreeMap::new(),
        }
    }

    /// The tables to which the batches refer, by id.
    pub fn layouts(&self) -> &BTreeMap<i64, Arc<ChangedTable>> {
        &self.layouts
    }

    /// The size of all changes.
    pub fn bytes(&self) -> u64 {
        self.file_bytes + self.tail.len() as u64
    }

    /// The number of batches.
    pub fn batch_count(&self) -> usize {
        self.starts.len()
    }

    /// Appends a row change. At least one of the rows must be given.
    pub fn push_rows(
        &mut self,
        table: &Arc<ChangedTable>,
        old: Option<RowRef<'_>>,
        new: Option<RowRef<'_>>,
    ) -> io::Result<()> {
        self.begin_change()?;
        if !self
            .table
            .as_ref()
            .is_some_and(|last| Arc::ptr_eq(last, table))
        {
            let start = self.tail.len();
            codec::put_table(&mut self.tail, table);
            if self.tail.len() - start > INLINE_LAYOUT_BYTES_MAX {
                let id = codec::replace_table(&mut self.tail, start);
                self.layouts.insert(id, Arc::clone(table));
            }
            self.table = Some(Arc::clone(table));
        }
        codec::put_rows(&mut self.tail, old, new);
        Ok(())
    }

    /// Appends a schema change.
    pub(crate) fn push_schema(&mut self, table: &str, sql: &str) -> io::Result<()> {
        self.begin_change()?;
        codec::put_schema(&mut self.tail, table, sql);
        Ok(())
    }

    fn begin_change(&mut self) -> io::Result<()> {
        let end = self.bytes();
        if self
            .starts
            .last()
            .is_none_or(|start| end - start >= BATCH_BYTES)
        {
            self.starts.push(end);
            self.table = None;
        }
        self.spill()
    }

    /// Moves the changes to the file, unless they are small.
    pub fn spill(&mut self) -> io::Result<()> {
        if self.tail.len() > MEMORY_BYTES_MAX {
            let file = match &mut self.file {
                Some(file) => file,
                empty => empty.insert(ScratchFile::create(&self.directory)?),
            };
            file.write(self.file_bytes, &self.tail)?;
            self.file_bytes = self.bytes();
            self.tail.clear();
            self.tail.shrink_to(2 * MEMORY_BYTES_MAX);
        }
        Ok(())
    }

    /// Removes the changes after an earlier value of [`ChangeLog::bytes`].
    pub fn truncate(&mut self, bytes: u64) {
        self.file_bytes = self.file_bytes.min(bytes);
        self.tail.truncate((bytes - self.file_bytes) as usize);
        (self.starts).truncate(self.starts.partition_point(|start| *start < bytes));
        self.table = None;
        if bytes == 0 {
            self.file = None;
            self.layouts.clear();
            self.tail.shrink_to(BATCH_BYTES as usize);
        }
    }

    /// The size of one of the batches.
    pub fn batch_bytes(&self, index: usize) -> u64 {
        self.starts.get(index + 1).copied().unwrap_or(self.bytes()) - self.starts[index]
    }

    /// The encoding of one of the batches.
    pub fn batch(&self, index: usize) -> io::Result<Vec<u8>> {
        let start = self.starts[index];
        let end = start + self.batch_bytes(index);
        let mut bytes = vec![0; (end.min(self.file_bytes).saturating_sub(start)) as usize];
        if let Some(file) = self.file.as_ref().filter(|_| !bytes.is_empty()) {
            file.read(start, &mut bytes)?;
            file.check()?;
        }
        let in_tail = |offset: u64| offset.saturating_sub(self.file_bytes) as usize;
        bytes.extend_from_slice(&self.tail[in_tail(start)..in_tail(end)]);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use rusqlite::types::ValueRef;

    use super::super::Change;
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(41), cases: 32, ..Default::default()
        })]

        /// A step adds a row of some size, and may then roll back some rows.
        #[test]
        fn each_batch_decodes_alone_after_rollbacks(
            steps in prop::collection::vec(
                (
                    prop_oneof![0..50_usize, 0..400_000_usize],
                    prop::option::weighted(0.2, 0..8_usize),
                ),
                0..60,
            ),
            name_bytes in prop_oneof![Just(1), Just(20_000)],
        ) {
            let table = Arc::new(ChangedTable {
                name: "t".into(),
                columns: vec!["a".repeat(name_bytes)],
                key: Vec::new(),
                has_rowid: true,
            });
            let (mut log, mut kept) = (ChangeLog::new(std::env::temp_dir().into()), Vec::new());
            for (rowid, (bytes, undone)) in (0..).zip(steps) {
                kept.push((rowid, log.bytes()));
                let blob = vec![7; bytes];
                log.push_rows(&table, None, Some((Some(rowid), &[ValueRef::Blob(&blob)]))).unwrap();
                if let Some(first) = undone.and_then(|undone| kept.len().checked_sub(undone + 1)) {
                    log.truncate(kept.split_off(first)[0].1);
                }
            }
            let batches = (0..log.batch_count()).map(|index| log.batch(index).unwrap());
            let layout = |id| log.layouts().get(&id).cloned();
            let changes = batches.flat_map(|bytes| codec::decode(&bytes, layout).unwrap());
            let rowids = changes.map(|change| match change {
                Change::Row { new, .. } => new.unwrap().rowid.unwrap(),
                Change::Schema { .. } => unreachable!(),
            });
            prop_assert!(rowids.eq(kept.iter().map(|(rowid, _)| *rowid)));
        }
    }
}
