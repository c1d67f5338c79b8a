//! The content digest of a database, which ties its files to the log.
//!
//! It is the sum of one term for each page, so a commit updates it in constant time per page. A
//! term mixes the page's number with its CRC-32. The CRC is linear, but the mixing is not, so the
//! same change to two pages does not cancel out. It detects accidents, not forgeries.

use std::ops::{Add, AddAssign, Sub, SubAssign};

use crate::page::{PageNumber, PageSize};

/// SQLite never reads or writes the page at this offset, so its bytes may differ between nodes.
const LOCK_BYTE_OFFSET: u32 = 1 << 30;

/// The digest of a database's pages, or the difference between two such digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentDigest(pub u64);

impl ContentDigest {
    /// The term of a page with this CRC-32. The mixing function is the finaliser of SplitMix64.
    pub(crate) fn of_page(size: PageSize, number: PageNumber, checksum: u32) -> Self {
        if number.0 == (LOCK_BYTE_OFFSET >> size.bytes().trailing_zeros()) + 1 {
            return Self(0);
        }
        let word = u64::from(number.0) << 32 | u64::from(checksum);
        let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        Self(word ^ word >> 31)
    }
}

impl Add for ContentDigest {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

impl Sub for ContentDigest {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }
}

impl AddAssign for ContentDigest {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for ContentDigest {
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}

impl std::iter::Sum for ContentDigest {
    fn sum<I: Iterator<Item = Self>>(terms: I) -> Self {
        terms.fold(Self::default(), Add::add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn term(number: u32, checksum: u32) -> ContentDigest {
        ContentDigest::of_page(PageSize::DEFAULT, PageNumber(number), checksum)
    }

    /// If this fails, stored digests no longer match their files.
    #[test]
    fn a_term_has_its_documented_value() {
        assert_eq!(term(1, 2), ContentDigest(0xf2c6_924e_7dfe_d23e));
        assert_eq!(term(262_145, 2), ContentDigest(0));
    }

    #[test]
    fn equal_changes_to_two_pages_do_not_cancel_out() {
        assert_ne!(term(1, 6) + term(2, 7), term(1, 7) + term(2, 6));
    }
}
