//! Rebuilds a page from its base and its pending [patches](crate::patch), for readers, checkpoints
//! and repairs.
//!
//! The base is not verified, since it may be torn. The result is, against the checksum of the last
//! patch. `docs/internals/patches.md` has the safety argument.

use crate::database::{Database, DatabaseInner};
use crate::epoch::Epoch;
use crate::error::VfsError;
use crate::frames::{FrameFault, Image};
use crate::lock;
use crate::main_file::PageWrite;
use crate::page::{Page, PageNumber};
use crate::patch::Patch;

impl DatabaseInner {
    /// Overwrites a base with patches, oldest first, and verifies the result.
    pub(crate) fn rebuild(
        &self,
        number: PageNumber,
        base: &Image,
        patches: &[Patch],
    ) -> Result<PageWrite, VfsError> {
        let rebuilt = self.rebuild_once(number, base, patches)?;
        // A read can fail or return wrong bytes although the page on the disk is intact.
        if rebuilt.is_verified || !matches!(base, Image::Checkpointed) {
            Ok(rebuilt)
        } else {
            self.rebuild_once(number, base, patches)
        }
    }

    fn rebuild_once(
        &self,
        number: PageNumber,
        base: &Image,
        patches: &[Patch],
    ) -> Result<PageWrite, VfsError> {
        let mut read = Ok(());
        let page = Page::build(self.page_size, |page| {
            read = match base {
                Image::InMemory(image) => {
                    page.copy_from_slice(image);
                    Ok(())
                }
                Image::Spilled(slot) => slot.read(page).map_err(|it| self.unreadable_spill(it)),
                Image::Checkpointed => self.file.read_base(number, page),
                Image::Patched(..) => unreachable!("a chain of patches ends at an image"),
            };
            patches.iter().for_each(|patch| patch.overwrite(page));
        });
        read?;
        let mut rebuilt = PageWrite::new(number, page);
        if let Some(last) = patches.last().filter(|_| !mutation!(BaseNotChecked)) {
            rebuilt.is_verified = rebuilt.checksum == last.checksum();
            rebuilt.checksum = last.checksum();
        }
        Ok(rebuilt)
    }

    /// The same for a reader in `epoch`. A corrupt page is recorded, and is an error.
    pub(crate) fn read_patched(
        &self,
        epoch: &Epoch,
        number: PageNumber,
        (base, patches): (&Image, &[Patch]),
    ) -> Result<Page, VfsError> {
        let rebuilt = self.rebuild(number, base, patches)?;
        if rebuilt.is_verified {
            return Ok(rebuilt.page);
        }
        // Once an epoch has ended, checkpoints pass its readers.
        if epoch.is_dead() {
            return Err(self.ended(FrameFault::Poisoned));
        }
        let error = self.file.corruption(number);
        self.record_corruption(number, &error);
        Err(error)
    }
}

impl Database {
    /// Whether a checkpoint has written a page that failed its checksum, and that has been neither
    /// repaired nor rewritten since. Its base was corrupt, or held parts of later commits.
    pub fn has_unverified_pages(&self) -> bool {
        !lock(&self.inner.unverified).is_empty()
    }

    /// Records such pages as corrupt, once, as if a statement had read one. Call it only if the
    /// file holds nothing beyond its last checkpoint. Returns whether there are any.
    pub fn report_unverified_pages(&self) -> bool {
        let mut unverified = lock(&self.inner.unverified);
        // A running repair may have passed the page already.
        if self.damage().is_none()
            && let Some(number) = unverified.take_unreported()
        {
            (self.inner).record_corruption(number, &self.inner.file.corruption(number));
        }
        !unverified.is_empty()
    }

    /// Records whether the file has failed its check. While it has, a checkpoint marks the pages
    /// that it cannot rebuild, so that the file keeps failing until they are repaired.
    pub fn set_file_wrong(&self, is_wrong: bool) {
        lock(&self.inner.unverified).is_file_wrong = is_wrong;
    }
}
