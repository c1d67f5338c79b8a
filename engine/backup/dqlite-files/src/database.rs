//! A SQLite database that is assembled from pages.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use crate::fields::Parsed;

/// The offset in page 1 of the database's size in pages.
const AT_PAGE_COUNT: usize = 28;
/// The start of page 1's B-tree header, if the schema is empty: a leaf with no cells.
const EMPTY_SCHEMA: (usize, [u8; 5]) = (100, [13, 0, 0, 0, 0]);

/// A database in memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Database {
    /// By page number. SQLite need not write a page that it frees in the same transaction.
    pages: BTreeMap<u32, Vec<u8>>,
}

impl Database {
    /// Writes the database to an empty file.
    pub fn write_to(&self, file: &File) -> std::io::Result<()> {
        let page_bytes = self.page_bytes().unwrap_or(0) as u64;
        for (number, page) in &self.pages {
            file.write_all_at(page, u64::from(number - 1) * page_bytes)?;
        }
        file.set_len(u64::from(self.page_count().unwrap_or(0)) * page_bytes)
    }

    /// Whether it has a table or another object.
    pub fn has_schema(&self) -> bool {
        let (at, empty) = EMPTY_SCHEMA;
        (self.pages.get(&1)).is_some_and(|page| !page[at..].starts_with(&empty))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    pub(crate) fn put(&mut self, number: u64, page: Vec<u8>) -> Parsed<()> {
        check_page_size(page.len())?;
        if self.page_bytes().is_some_and(|bytes| bytes != page.len()) {
            return Err("a database has pages of two sizes".to_owned());
        }
        let valid = u32::try_from(number).ok().filter(|number| *number > 0);
        let number = valid.ok_or_else(|| format!("a page has the number {number}"))?;
        self.pages.insert(number, page);
        Ok(())
    }

    /// Ends a transaction, which may have shrunk the database. The size 0 deletes it.
    pub(crate) fn commit(&mut self) -> Parsed<()> {
        match self.page_count().map(|count| count.checked_add(1)) {
            Some(Some(end)) => drop(self.pages.split_off(&end)),
            None if self.is_empty() => {}
            _ => return Err("a database has no valid header".to_owned()),
        }
        Ok(())
    }

    fn page_bytes(&self) -> Option<usize> {
        self.pages.values().next().map(Vec::len)
    }

    fn page_count(&self) -> Option<u32> {
        let count = self.pages.get(&1)?[AT_PAGE_COUNT..].first_chunk()?;
        Some(u32::from_be_bytes(*count))
    }
}

pub(crate) fn check_page_size(bytes: usize) -> Parsed<()> {
    if bytes.is_power_of_two() && (512..=65_536).contains(&bytes) {
        Ok(())
    } else {
        Err(format!("a page has {bytes} bytes"))
    }
}
