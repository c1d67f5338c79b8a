//! Sets of page numbers, as bitmaps.

use crate::page::PageNumber;

const WORD_BITS: u32 = u64::BITS;

/// A set of pages. It takes one bit for each page up to the highest one that it ever held.
#[derive(Clone, Debug, Default)]
pub struct PageSet {
    words: Vec<u64>,
}

impl PageSet {
    /// The pages from 1 to `page_count`.
    pub fn all(page_count: u32) -> Self {
        let mut words = vec![u64::MAX; (page_count / WORD_BITS) as usize + 1];
        words[0] &= !1;
        let mut set = Self { words };
        set.truncate(page_count);
        set
    }

    /// Adds a page.
    pub fn insert(&mut self, number: PageNumber) {
        let (word, bit) = locate(number);
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= bit;
    }

    /// Removes a page, if it is in the set.
    pub fn remove(&mut self, number: PageNumber) {
        let (word, bit) = locate(number);
        if let Some(word) = self.words.get_mut(word) {
            *word &= !bit;
        }
    }

    /// Whether the page is in the set.
    pub fn contains(&self, number: PageNumber) -> bool {
        let (word, bit) = locate(number);
        self.words.get(word).is_some_and(|word| word & bit != 0)
    }

    /// Adds the pages of another set.
    pub fn insert_all(&mut self, other: &Self) {
        let words = self.words.len().max(other.words.len());
        self.words.resize(words, 0);
        for (own, other) in self.words.iter_mut().zip(&other.words) {
            *own |= other;
        }
    }

    /// Removes the pages of another set.
    pub fn remove_all(&mut self, other: &Self) {
        for (own, other) in self.words.iter_mut().zip(&other.words) {
            *own &= !other;
        }
    }

    /// Removes the pages above `page_count`.
    pub fn truncate(&mut self, page_count: u32) {
        let (last, bit) = locate(PageNumber(page_count));
        self.words.truncate(last + 1);
        if let Some(word) = self.words.get_mut(last) {
            *word &= bit | (bit - 1);
        }
    }

    /// The number of pages in the set.
    pub fn count(&self) -> u32 {
        self.words.iter().map(|word| word.count_ones()).sum()
    }

    /// Whether the set has no page.
    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|word| *word == 0)
    }

    /// The pages, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = PageNumber> {
        self.words.iter().zip(0..).flat_map(|(word, index)| {
            let mut left = *word;
            std::iter::from_fn(move || {
                let bit = (left != 0).then(|| left.trailing_zeros())?;
                left &= left - 1;
                Some(PageNumber(index * WORD_BITS + bit))
            })
        })
    }
}

impl FromIterator<PageNumber> for PageSet {
    fn from_iter<Numbers: IntoIterator<Item = PageNumber>>(numbers: Numbers) -> Self {
        let mut set = Self::default();
        numbers.into_iter().for_each(|number| set.insert(number));
        set
    }
}

/// The index of a page's word, and the mask of its bit.
fn locate(number: PageNumber) -> (usize, u64) {
    ((number.0 / WORD_BITS) as usize, 1 << (number.0 % WORD_BITS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(set: &PageSet) -> Vec<u32> {
        set.iter().map(|number| number.0).collect()
    }

    #[test]
    fn ranges_end_exactly_at_and_around_word_boundaries() {
        for count in [0, 1, 62, 63, 64, 65, 127, 128, 200] {
            assert_eq!(numbers(&PageSet::all(count)), Vec::from_iter(1..=count));
            let mut truncated = PageSet::all(300);
            truncated.truncate(count);
            assert_eq!(numbers(&truncated), Vec::from_iter(1..=count));
            assert_eq!(truncated.count(), count);
            assert_eq!(truncated.is_empty(), count == 0);
        }
    }

    #[test]
    fn sets_of_different_lengths_combine() {
        let mut set = PageSet::from_iter([3, 64].map(PageNumber));
        set.insert_all(&PageSet::from_iter([5, 500].map(PageNumber)));
        set.remove_all(&PageSet::from_iter([3, 9_000].map(PageNumber)));
        set.remove(PageNumber(5));
        assert_eq!(numbers(&set), [64, 500]);
        assert!(set.contains(PageNumber(500)) && !set.contains(PageNumber(9_000)));
    }
}
