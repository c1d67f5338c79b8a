//! The pages that a checkpoint has written although they failed their checksums.

use std::collections::BTreeSet;

use crate::page::PageNumber;

/// Stored as the checksum of such a page in a wrong file. The right checksum would let the file
/// pass its next check.
pub(crate) const WRONG_PAGE_CHECKSUM: u32 = 0xffff_ffff;

/// Those pages of one database, until they are repaired or rewritten.
#[derive(Default)]
pub(crate) struct Unverified {
    pages: BTreeSet<PageNumber>,
    /// Whether they have to be reported again.
    is_new: bool,
    /// Whether the file has failed its last check.
    pub(crate) is_file_wrong: bool,
}

impl Unverified {
    pub(crate) fn note(&mut self, number: PageNumber, is_verified: bool) {
        if is_verified {
            self.pages.remove(&number);
        } else {
            self.is_new |= self.pages.insert(number);
        }
    }

    pub(crate) fn contains(&self, number: PageNumber) -> bool {
        self.pages.contains(&number)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    pub(crate) fn truncate(&mut self, page_count: u32) {
        self.pages.retain(|number| number.0 <= page_count);
    }

    /// One of the pages, unless they have all been reported.
    pub(crate) fn take_unreported(&mut self) -> Option<PageNumber> {
        let is_new = std::mem::take(&mut self.is_new);
        self.pages.first().copied().filter(|_| is_new)
    }

    pub(crate) fn report_again(&mut self) {
        self.is_new = true;
    }
}
