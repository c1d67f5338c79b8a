//! Cheap tests of a file that is not open, before another one takes its name.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::creation::{SQLITE_SUFFIXES, first_page, page_size_of};
use crate::page::{PageNumber, PageSize};
use crate::page_sums::{self, SumBlock, crc_of_zeros};

/// Whether a file of this name is temporary, or only accompanies a database file.
pub fn is_companion(name: &str) -> bool {
    let mut suffixes = SQLITE_SUFFIXES.into_iter().chain([page_sums::SUFFIX]);
    name.starts_with('.') || suffixes.any(|suffix| name.ends_with(suffix))
}

/// Whether a file of this name exists, and may hold more than a new database does.
pub fn holds_data(directory: &Path, name: &str) -> bool {
    let path = directory.join(name);
    file_bytes(&path) > 0 && page_size_if_new(&path).is_none()
}

/// The page size of a file that has exactly the contents of a new database.
pub fn page_size_if_new(path: &Path) -> Option<PageSize> {
    let page_size = PageSize::new(u32::try_from(file_bytes(path)).ok()?).ok()?;
    (fs::read(path).ok()? == first_page(page_size)).then_some(page_size)
}

fn file_bytes(path: &Path) -> u64 {
    path.symlink_metadata().map_or(0, |file| file.len())
}

/// Whether the file has a checksum for each page, and its first and last page match theirs.
pub fn seems_to_match_checksums(directory: &Path, name: &str) -> bool {
    let compare = || {
        let file = File::open(directory.join(name)).ok()?;
        let sums = File::open(page_sums::path_of(directory, name)).ok()?;
        let mut page = vec![0; PageSize::MIN.as_usize()];
        file.read_exact_at(&mut page, 0).ok()?;
        let page_size = page_size_of(&page).ok()?;
        page.resize(page_size.as_usize(), 0);
        let mut sum = [0; size_of::<u32>()];
        let count = file.metadata().ok()?.len() / page.len() as u64;
        let mut matches = sums.metadata().ok()?.len() == count * sum.len() as u64;
        for place in [0, count.checked_sub(1)?] {
            let offsets = [page.len(), sum.len()].map(|bytes| place * bytes as u64);
            file.read_exact_at(&mut page, offsets[0]).ok()?;
            sums.read_exact_at(&mut sum, offsets[1]).ok()?;
            let stored = SumBlock::new(&sum, crc_of_zeros(page_size)).checksum(PageNumber(1));
            matches &= stored == crc32fast::hash(&page);
        }
        Some(matches)
    };
    compare() == Some(true)
}
