//! The checksum of each page of a database, and of the whole.

use std::io::{self, Read, Write};
use std::path::Path;

use ringlite_vfs::{PageNumber, PageSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::table::PageTable;
use crate::ltx::read_array;
use crate::manifest::Fingerprint;

/// Never zero. Unlike a CRC it is not linear, so changes to several pages do not cancel out.
pub(crate) fn page_checksum(number: PageNumber, page: &[u8]) -> u64 {
    xxh3_64_with_seed(page, number.0.into()).max(1)
}

/// A page that is unknown, and the lock page, have the checksum zero.
pub(crate) struct Checksums {
    table: PageTable,
    whole: Fingerprint,
}

impl Checksums {
    pub(crate) fn new(scratch: &Path) -> Self {
        Self {
            table: PageTable::new(scratch),
            whole: Fingerprint::default(),
        }
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        self.whole
    }

    /// Returns whether the page had another checksum.
    pub(crate) fn replace(&mut self, number: PageNumber, checksum: u64) -> io::Result<bool> {
        let before = self.table.get(number)?;
        if before == checksum {
            return Ok(false);
        }
        self.table.set(number, checksum)?;
        let digest = self.whole.digest.wrapping_sub(before);
        self.whole.digest = digest.wrapping_add(checksum);
        Ok(true)
    }

    pub(crate) fn resize(&mut self, page_count: u32) -> io::Result<()> {
        for before in page_count..self.whole.page_count {
            self.replace(PageNumber(before + 1), 0)?;
        }
        self.whole.page_count = page_count;
        Ok(())
    }

    /// The pages of this database whose checksum is different in `other`.
    pub(crate) fn differences(&mut self, other: &mut Self) -> io::Result<PageSet> {
        let mut pages = PageSet::default();
        for number in (1..=self.whole.page_count).map(PageNumber) {
            if self.table.get(number)? != other.table.get(number)? {
                pages.insert(number);
            }
        }
        Ok(pages)
    }

    /// Writes the number of pages, their checksums and the digest, in little-endian order.
    pub(crate) fn write(&mut self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&self.whole.page_count.to_le_bytes())?;
        for number in (1..=self.whole.page_count).map(PageNumber) {
            output.write_all(&self.table.get(number)?.to_le_bytes())?;
        }
        output.write_all(&self.whole.digest.to_le_bytes())
    }

    /// The inverse of [`Checksums::write`]. Bad data gives `InvalidData` or `UnexpectedEof`.
    pub(crate) fn read(mut input: impl Read, scratch: &Path) -> io::Result<Self> {
        let mut read = Self::new(scratch);
        read.resize(u32::from_le_bytes(read_array(&mut input)?))?;
        for number in (1..=read.whole.page_count).map(PageNumber) {
            read.replace(number, u64::from_le_bytes(read_array(&mut input)?))?;
        }
        let digest = u64::from_le_bytes(read_array(&mut input)?);
        if digest == read.whole.digest && input.read(&mut [0])? == 0 {
            Ok(read)
        } else {
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "it fails its checksum",
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn of_pages(pages: &[[u8; 8]]) -> Checksums {
        let mut checksums = Checksums::new(&std::env::temp_dir());
        checksums.resize(pages.len() as u32).unwrap();
        for (number, page) in (1..).map(PageNumber).zip(pages) {
            (checksums.replace(number, page_checksum(number, page))).unwrap();
        }
        checksums
    }

    #[test]
    fn the_same_change_to_two_pages_changes_the_digest() {
        let before = of_pages(&[*b"flag = 0", *b"flag = 0"]).fingerprint();
        let after = of_pages(&[*b"flag = 1", *b"flag = 1"]).fingerprint();
        assert_ne!(before.digest, after.digest);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(40), cases: 32, ..Default::default()
        })]

        #[test]
        fn a_truncated_table_equals_a_shorter_one_and_is_read_back(
            pages in prop::collection::vec(any::<[u8; 8]>(), 1..1500),
            kept: prop::sample::Index,
            flipped: prop::sample::Index,
        ) {
            let (mut checksums, kept) = (of_pages(&pages), kept.index(pages.len()));
            checksums.resize(kept as u32).unwrap();
            prop_assert_eq!(checksums.fingerprint(), of_pages(&pages[..kept]).fingerprint());
            let lost = of_pages(&pages).differences(&mut checksums).unwrap();
            prop_assert_eq!(lost.count() as usize, pages.len() - kept);

            let (mut bytes, scratch) = (Vec::new(), std::env::temp_dir());
            checksums.write(&mut bytes).unwrap();
            let read = Checksums::read(&bytes[..], &scratch).unwrap();
            prop_assert_eq!(read.fingerprint(), checksums.fingerprint());
            *flipped.get_mut(&mut bytes) ^= 1;
            prop_assert!(Checksums::read(&bytes[..], &scratch).is_err());
        }
    }
}
