//! A cache of recently read database pages, shared by all connections of a VFS.
//!
//! A hit saves two system calls and a checksum. Read-only connections use the pages in place; the
//! others copy them into their own caches.
//!
//! The cache is direct-mapped. A reader notes the version of a slot before it reads the file, so
//! that a page is not cached if a checkpoint replaced it during the read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::lock;
use crate::page::{PageNumber, PageSize};
use crate::sync::Mutex;

/// SQLite may read this many bytes beyond the end of a corrupt page (`unixFetch`).
const PADDING_BYTES: usize = 256;
/// How many reads are remembered: 128 MiB of default pages.
const RECENT_PAGES: usize = 1 << 15;
/// The multiplier of Fibonacci hashing.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// A page of a file, followed by [`PADDING_BYTES`] zeros. It is never modified while it is shared.
#[derive(Clone)]
pub(crate) struct PooledPage(Arc<[u8]>);

impl PooledPage {
    fn new(size: PageSize) -> PooledPage {
        PooledPage(std::iter::repeat_n(0, size.as_usize() + PADDING_BYTES).collect())
    }

    /// Its contents for writing, unless it is shared.
    fn unshared(&mut self) -> Option<&mut [u8]> {
        let bytes = Arc::get_mut(&mut self.0)?;
        let end = bytes.len() - PADDING_BYTES;
        bytes.get_mut(..end)
    }

    /// Whether its memory can be reused for another page of this size.
    fn is_free(&mut self, size: PageSize) -> bool {
        let content = self.unshared();
        content.is_some_and(|content| content.len() == size.as_usize())
    }

    /// The contents of the page.
    pub(crate) fn content(&self) -> &[u8] {
        &self.0[..self.0.len() - PADDING_BYTES]
    }

    /// Lends it to C, which holds it until [`PooledPage::take_back`].
    pub(crate) fn lend(self) -> *const u8 {
        Arc::into_raw(self.0).cast()
    }

    /// Takes back a page that was lent.
    ///
    /// # Safety
    ///
    /// [`PooledPage::lend`] returned the pointer, for a page of this size, and it has not been
    /// taken back yet.
    pub(crate) unsafe fn take_back(lent: *const u8, size: PageSize) -> PooledPage {
        let whole = std::ptr::slice_from_raw_parts(lent, size.as_usize() + PADDING_BYTES);
        // SAFETY: by contract this is the pointer that `into_raw` returned, with its length.
        PooledPage(unsafe { Arc::from_raw(whole) })
    }
}

#[derive(Default)]
struct CacheSlot {
    /// The cached page, with its file number and page number.
    holds: Option<((u64, PageNumber), PooledPage)>,
    version: u64,
}

/// The cache.
pub(crate) struct PagePool {
    /// Its maximum size, if all databases have the same page size.
    bytes_max: usize,
    cache_slots: Box<[Mutex<CacheSlot>]>,
    /// Hashes of the pages that were read last, which the kernel probably still caches.
    recently_read: Box<[AtomicU32]>,
}

impl PagePool {
    pub(crate) fn new(bytes_max: usize) -> PagePool {
        let cache_slots = if cfg!(feature = "shuttle") {
            4
        } else {
            bytes_max / PageSize::DEFAULT.as_usize()
        };
        PagePool {
            bytes_max,
            cache_slots: (0..cache_slots).map(|_| Mutex::default()).collect(),
            recently_read: (0..RECENT_PAGES).map(|_| AtomicU32::new(0)).collect(),
        }
    }

    /// The slot in which a read of a page is recorded, and the value to record.
    fn recent_mark(&self, (file, number): (u64, PageNumber)) -> (&AtomicU32, u32) {
        let hash = (file << 32 | u64::from(number.0)).wrapping_mul(GOLDEN_RATIO);
        let slot = (hash >> (u64::BITS - RECENT_PAGES.ilog2())) as usize;
        (&self.recently_read[slot], (hash >> 16) as u32 | 1)
    }

    /// Records that a page was just read or written, so that the kernel caches it.
    pub(crate) fn note_recent(&self, page: (u64, PageNumber)) {
        let (slot, mark) = self.recent_mark(page);
        slot.store(mark, Ordering::Relaxed);
    }

    /// Whether a page was read recently, even if it has since been evicted from this cache.
    pub(crate) fn was_read_recently(&self, page: (u64, PageNumber)) -> bool {
        let (slot, mark) = self.recent_mark(page);
        slot.load(Ordering::Relaxed) == mark
    }

    /// A page of a file, if it is cached.
    pub(crate) fn find(&self, page: (u64, PageNumber), size: PageSize) -> Option<PooledPage> {
        let cache_slot = lock(self.cache_slot(page, size)?);
        let (held, found) = cache_slot.holds.as_ref()?;
        (*held == page).then(|| found.clone())
    }

    /// The slot of a page; `None` if the cache has no capacity.
    fn cache_slot(
        &self,
        (file, number): (u64, PageNumber),
        size: PageSize,
    ) -> Option<&Mutex<CacheSlot>> {
        let cache_slots = (self.bytes_max / size.as_usize()).min(self.cache_slots.len());
        // Different files start at slots that are far apart.
        let begin = file.wrapping_mul(GOLDEN_RATIO) >> 32;
        let cache_slot = (begin as usize).wrapping_add(number.0 as usize);
        self.cache_slots.get(cache_slot.checked_rem(cache_slots)?)
    }

    /// Returns a page of a file, calling `read` on a miss, and the number of its bytes that the
    /// file has. An incomplete page is not cached.
    pub(crate) fn page<E>(
        &self,
        page: (u64, PageNumber),
        size: PageSize,
        read: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<(PooledPage, usize), E> {
        let cache_slot = self.cache_slot(page, size);
        let mut version = 0;
        let mut evicted = None;
        if let Some(cache_slot) = cache_slot {
            let mut cache_slot = lock(cache_slot);
            if let Some((_, found)) = cache_slot.holds.as_ref().filter(|(held, _)| *held == page) {
                return Ok((found.clone(), size.as_usize()));
            }
            version = cache_slot.version;
            // The memory of the evicted page is reused.
            evicted = cache_slot.holds.take().map(|(_, other)| other);
        }
        let reused = evicted.and_then(|mut evicted| evicted.is_free(size).then_some(evicted));
        let mut found = reused.unwrap_or_else(|| PooledPage::new(size));
        let count = read(found.unshared().unwrap_or_default())?;
        self.note_recent(page);
        if let Some(cache_slot) = cache_slot.filter(|_| count == size.as_usize()) {
            let mut cache_slot = lock(cache_slot);
            if cache_slot.version == version {
                cache_slot.holds = Some((page, found.clone()));
            }
        }
        Ok((found, count))
    }

    /// Updates the cache after a page of a file was overwritten.
    pub(crate) fn update(&self, page: (u64, PageNumber), size: PageSize, content: &[u8]) {
        if let Some(cache_slot) = self.cache_slot(page, size) {
            let mut cache_slot = lock(cache_slot);
            cache_slot.version += 1;
            let held = cache_slot.holds.as_mut().filter(|(held, _)| *held == page);
            if let Some((_, kept)) = held {
                match kept.unshared() {
                    Some(kept) => kept.copy_from_slice(content),
                    None => cache_slot.holds = None,
                }
            }
        }
    }

    /// Evicts a page that was overwritten with unverified bytes.
    pub(crate) fn forget(&self, page: (u64, PageNumber), size: PageSize) {
        if let Some(cache_slot) = self.cache_slot(page, size) {
            let mut cache_slot = lock(cache_slot);
            cache_slot.version += 1;
            cache_slot.holds.take_if(|(held, _)| *held == page);
        }
    }

    /// Evicts all pages.
    pub(crate) fn clear(&self) {
        for cache_slot in &self.cache_slots {
            lock(cache_slot).holds = None;
        }
    }

    /// Evicts this page and all later pages of a file.
    pub(crate) fn forget_from(&self, (file, first): (u64, PageNumber)) {
        for cache_slot in &self.cache_slots {
            let mut cache_slot = lock(cache_slot);
            cache_slot.version += 1;
            cache_slot
                .holds
                .take_if(|((of, number), _)| *of == file && *number >= first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: (u64, PageNumber) = (1, PageNumber(7));
    const SIZE: PageSize = PageSize::MIN;

    /// The first byte of a page, which on a miss is filled with `content`.
    fn find(pool: &PagePool, page: (u64, PageNumber), content: u8) -> u8 {
        let read = |into: &mut [u8]| -> Result<usize, ()> {
            into.fill(content);
            Ok(into.len())
        };
        pool.page(page, SIZE, read).unwrap().0.content()[0]
    }

    #[test]
    fn a_page_that_is_replaced_during_its_read_is_not_cached() {
        let pool = PagePool::new(1 << 20);
        let replaced = |into: &mut [u8]| -> Result<usize, ()> {
            pool.update(PAGE, SIZE, &[9; 512]);
            Ok(into.len())
        };
        pool.page(PAGE, SIZE, replaced).unwrap();
        assert_eq!(find(&pool, PAGE, 2), 2);
        assert_eq!(find(&pool, PAGE, 3), 2);
        pool.update(PAGE, SIZE, &[2; 512]);
        assert_eq!(find(&pool, PAGE, 3), 2);
        pool.update(PAGE, SIZE, &[7; 512]);
        assert_eq!(find(&pool, PAGE, 3), 7);
        pool.update(PAGE, SIZE, &[2; 512]);
        assert_eq!(find(&pool, (2, PAGE.1), 4), 4);
        pool.forget_from((1, PageNumber(8)));
        assert_eq!(find(&pool, PAGE, 5), 2);
        pool.forget_from(PAGE);
        assert_eq!(find(&pool, PAGE, 6), 6);
        pool.clear();
        assert_eq!(find(&pool, PAGE, 8), 8);
    }

    #[test]
    fn a_page_that_is_lent_stays_as_it_is() {
        let pool = PagePool::new(1 << 20);
        find(&pool, PAGE, 1);
        let read = |_: &mut [u8]| -> Result<usize, ()> { Err(()) };
        let lent = pool.page(PAGE, SIZE, read).unwrap().0.lend();
        pool.update(PAGE, SIZE, &[9; 512]);
        assert_eq!(find(&pool, PAGE, 2), 2);
        // SAFETY: it was lent above, and is taken back once.
        let back = unsafe { PooledPage::take_back(lent, SIZE) };
        assert!(back.content().iter().all(|byte| *byte == 1));
    }

    #[test]
    fn a_cache_without_capacity_keeps_nothing() {
        let pool = PagePool::new(0);
        assert_eq!(find(&pool, PAGE, 1), 1);
        assert_eq!(find(&pool, PAGE, 2), 2);
        pool.update(PAGE, SIZE, &[9; 512]);
    }
}
