//! Pages that wait on the local disk for their upload.

use std::io;
use std::path::Path;

use ringlite_vfs::{PageNumber, PageSet, ScratchFile};

use super::table::PageTable;

/// One file for the pages of any number of databases.
pub(crate) struct Spool {
    file: ScratchFile,
    bytes: u64,
}

impl Spool {
    pub(crate) fn create(scratch: &Path) -> io::Result<Self> {
        let file = ScratchFile::create(scratch)?;
        Ok(Self { file, bytes: 0 })
    }

    /// Fails if any page that was read may be wrong.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.file.check()
    }
}

/// The pages of one database in a [`Spool`]. A newer image replaces an older one in place.
pub(crate) struct SpooledPages {
    numbers: PageSet,
    offsets: PageTable,
}

impl SpooledPages {
    pub(crate) fn new(scratch: &Path) -> Self {
        Self {
            numbers: PageSet::default(),
            offsets: PageTable::new(scratch),
        }
    }

    pub(crate) fn numbers(&self) -> &PageSet {
        &self.numbers
    }

    pub(crate) fn put(
        &mut self,
        spool: &mut Spool,
        number: PageNumber,
        page: &[u8],
    ) -> io::Result<()> {
        if !self.numbers.contains(number) {
            self.offsets.set(number, spool.bytes)?;
            self.numbers.insert(number);
            spool.bytes += page.len() as u64;
        }
        spool.file.write(self.offsets.get(number)?, page)
    }

    /// Reads one of [`SpooledPages::numbers`].
    pub(crate) fn get(
        &mut self,
        spool: &Spool,
        number: PageNumber,
        page: &mut [u8],
    ) -> io::Result<()> {
        spool.file.read(self.offsets.get(number)?, page)
    }

    /// Calls `each` with every page, in ascending order.
    pub(crate) fn for_each(
        &mut self,
        spool: &Spool,
        page_bytes: usize,
        mut each: impl FnMut(PageNumber, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut page = vec![0; page_bytes];
        for number in self.numbers.iter() {
            spool.file.read(self.offsets.get(number)?, &mut page)?;
            each(number, &page)?;
        }
        spool.check()
    }

    /// Forgets all pages.
    pub(crate) fn clear(&mut self) {
        self.numbers = PageSet::default();
        self.offsets.clear();
    }

    /// Forgets the pages above `page_count`.
    pub(crate) fn truncate(&mut self, page_count: u32) {
        self.numbers.truncate(page_count);
    }
}
