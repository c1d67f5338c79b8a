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

/// SQLite may read so many bytes beyond a page whose content is damaged (`unixFetch`).
const BEYOND: usize = 256;
/// How many reads are remembered: 128 MiB of default pages.
const RECENT_PAGES: usize = 1 << 15;
/// The multiplier of Fibonacci hashing.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// A page as a file had it, and [`BEYOND`] zeros. While two have it, nobody changes it.
#[derive(Clone)]
pub(crate) struct PooledPage(Arc<[u8]>);

impl PooledPage {
    fn new(size: PageSize) -> PooledPage {
        PooledPage(std::iter::repeat_n(0, size.as_usize() + BEYOND).collect())
    }

    /// Its content, unless somebody else uses it.
    fn unshared(&mut self) -> Option<&mut [u8]> {
        let bytes = Arc::get_mut(&mut self.0)?;
        let end = bytes.len() - BEYOND;
        bytes.get_mut(..end)
    }

    /// Whether another page of this size may take its place.
    fn is_free(&mut self, size: PageSize) -> bool {
        let content = self.unshared();
        content.is_some_and(|content| content.len() == size.as_usize())
    }

    /// What the file had.
    pub(crate) fn content(&self) -> &[u8] {
        &self.0[..self.0.len() - BEYOND]
    }

    /// Gives it to C, which holds it until [`PooledPage::take_back`].
    pub(crate) fn lend(self) -> *const u8 {
        Arc::into_raw(self.0).cast()
    }

    /// The page that was lent.
    ///
    /// # Safety
    ///
    /// [`PooledPage::lend`] gave the pointer, for a page of this size, and it was not taken back
    /// yet.
    pub(crate) unsafe fn take_back(lent: *const u8, size: PageSize) -> PooledPage {
        let whole = std::ptr::slice_from_raw_parts(lent, size.as_usize() + BEYOND);
        // SAFETY: by contract this is the pointer that `into_raw` gave, with its length.
        PooledPage(unsafe { Arc::from_raw(whole) })
    }
}

#[derive(Default)]
struct Place {
    /// The file, by its number, and the page that is here.
    holds: Option<((u64, PageNumber), PooledPage)>,
    times_changed: u64,
}

/// The pages.
pub(crate) struct PagePool {
    /// What they take together, if all databases have pages of one size.
    bytes_max: usize,
    places: Box<[Mutex<Place>]>,
    /// Hashes of the pages that were read last, which the kernel probably still caches.
    recently_read: Box<[AtomicU32]>,
}

impl PagePool {
    pub(crate) fn new(bytes_max: usize) -> PagePool {
        let places = match cfg!(feature = "shuttle") {
            false => bytes_max / PageSize::DEFAULT.as_usize(),
            true => 4,
        };
        PagePool {
            bytes_max,
            places: (0..places).map(|_| Mutex::default()).collect(),
            recently_read: (0..RECENT_PAGES).map(|_| AtomicU32::new(0)).collect(),
        }
    }

    /// Where a read of a page is recorded, and as what.
    fn recent_mark(&self, (file, number): (u64, PageNumber)) -> (&AtomicU32, u32) {
        let hash = (file << 32 | u64::from(number.0)).wrapping_mul(GOLDEN_RATIO);
        let slot = (hash >> (u64::BITS - RECENT_PAGES.ilog2())) as usize;
        (&self.recently_read[slot], (hash >> 16) as u32 | 1)
    }

    /// Whether a page was among the last ones read, even if it has lost its place here.
    pub(crate) fn was_read_recently(&self, page: (u64, PageNumber)) -> bool {
        let (slot, mark) = self.recent_mark(page);
        slot.load(Ordering::Relaxed) == mark
    }

    /// A page of a file, if it is here.
    pub(crate) fn find(&self, page: (u64, PageNumber), size: PageSize) -> Option<PooledPage> {
        let place = lock(self.place(page, size)?);
        let (held, found) = place.holds.as_ref()?;
        (*held == page).then(|| found.clone())
    }

    /// The place of a page; none if nothing is kept.
    fn place(&self, (file, number): (u64, PageNumber), size: PageSize) -> Option<&Mutex<Place>> {
        let places = (self.bytes_max / size.as_usize()).min(self.places.len());
        // Files begin at places that are far apart.
        let begin = file.wrapping_mul(GOLDEN_RATIO) >> 32;
        let place = (begin as usize).wrapping_add(number.0 as usize);
        self.places.get(place.checked_rem(places)?)
    }

    /// A page of a file, which `read` reads if it is not here. Returns how many bytes of it the
    /// file has as well: one that it does not have to its end is not kept.
    pub(crate) fn page<E>(
        &self,
        page: (u64, PageNumber),
        size: PageSize,
        read: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<(PooledPage, usize), E> {
        let place = self.place(page, size);
        let mut times_changed = 0;
        let mut room = None;
        if let Some(place) = place {
            let mut place = lock(place);
            if let Some((_, found)) = place.holds.as_ref().filter(|(held, _)| *held == page) {
                return Ok((found.clone(), size.as_usize()));
            }
            times_changed = place.times_changed;
            // The one that has to go for it gives its memory.
            room = place.holds.take().map(|(_, other)| other);
        }
        let reused = room.and_then(|mut room| room.is_free(size).then_some(room));
        let mut found = reused.unwrap_or_else(|| PooledPage::new(size));
        let count = read(found.unshared().unwrap_or_default())?;
        let (slot, mark) = self.recent_mark(page);
        slot.store(mark, Ordering::Relaxed);
        if let Some(place) = place.filter(|_| count == size.as_usize()) {
            let mut place = lock(place);
            if place.times_changed == times_changed {
                place.holds = Some((page, found.clone()));
            }
        }
        Ok((found, count))
    }

    /// A page of a file was written anew.
    pub(crate) fn renew(&self, page: (u64, PageNumber), size: PageSize, content: &[u8]) {
        if let Some(place) = self.place(page, size) {
            let mut place = lock(place);
            place.times_changed += 1;
            let held = place.holds.as_mut().filter(|(held, _)| *held == page);
            if let Some((_, kept)) = held {
                match kept.unshared() {
                    Some(kept) => kept.copy_from_slice(content),
                    None => place.holds = None,
                }
            }
        }
    }

    /// A file has no pages any more from this one on.
    pub(crate) fn forget_from(&self, (file, first): (u64, PageNumber)) {
        for place in &self.places {
            let mut place = lock(place);
            place.times_changed += 1;
            place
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

    /// The first byte of a page that the file has full of `content`.
    fn find(pool: &PagePool, page: (u64, PageNumber), content: u8) -> u8 {
        let read = |into: &mut [u8]| -> Result<usize, ()> {
            into.fill(content);
            Ok(into.len())
        };
        pool.page(page, SIZE, read).unwrap().0.content()[0]
    }

    #[test]
    fn what_was_read_while_it_was_replaced_is_not_kept() {
        let pool = PagePool::new(1 << 20);
        let replaced = |into: &mut [u8]| -> Result<usize, ()> {
            pool.renew(PAGE, SIZE, &[9; 512]);
            Ok(into.len())
        };
        pool.page(PAGE, SIZE, replaced).unwrap();
        assert_eq!(find(&pool, PAGE, 2), 2);
        assert_eq!(find(&pool, PAGE, 3), 2);
        pool.renew(PAGE, SIZE, &[2; 512]);
        assert_eq!(find(&pool, PAGE, 3), 2);
        pool.renew(PAGE, SIZE, &[7; 512]);
        assert_eq!(find(&pool, PAGE, 3), 7);
        pool.renew(PAGE, SIZE, &[2; 512]);
        assert_eq!(find(&pool, (2, PAGE.1), 4), 4);
        pool.forget_from((1, PageNumber(8)));
        assert_eq!(find(&pool, PAGE, 5), 2);
        pool.forget_from(PAGE);
        assert_eq!(find(&pool, PAGE, 6), 6);
    }

    #[test]
    fn a_page_that_is_lent_stays_as_it_is() {
        let pool = PagePool::new(1 << 20);
        find(&pool, PAGE, 1);
        let read = |_: &mut [u8]| -> Result<usize, ()> { Err(()) };
        let lent = pool.page(PAGE, SIZE, read).unwrap().0.lend();
        pool.renew(PAGE, SIZE, &[9; 512]);
        assert_eq!(find(&pool, PAGE, 2), 2);
        // SAFETY: it was lent above, and is taken back once.
        let back = unsafe { PooledPage::take_back(lent, SIZE) };
        assert!(back.content().iter().all(|byte| *byte == 1));
    }

    #[test]
    fn without_room_nothing_is_kept() {
        let pool = PagePool::new(0);
        assert_eq!(find(&pool, PAGE, 1), 1);
        assert_eq!(find(&pool, PAGE, 2), 2);
        pool.renew(PAGE, SIZE, &[9; 512]);
    }
}
