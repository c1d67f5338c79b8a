//! Validates the header of a SQLite file before it is restored.

use ringlite_vfs::PageSize;

/// The length of the header that every SQLite database file begins with.
pub const HEADER_BYTES: usize = 100;
/// The header's write and read versions: 1 for a rollback journal, 2 for a WAL (fileformat2.html,
/// section 1.3.3).
const VERSIONS: std::ops::Range<usize> = 18..20;
const WAL_VERSION: u8 = 2;

/// Checks the header at the start of a SQLite database file of `file_bytes` bytes.
///
/// # Errors
/// The defect, worded to follow the file name and a colon.
pub fn check_header(start: &[u8], file_bytes: u64) -> Result<PageSize, &'static str> {
    if start.len() < HEADER_BYTES {
        return Err("it is shorter than the header of a SQLite database");
    }
    if !start.starts_with(b"SQLite format 3\0") {
        return Err("it does not begin with a SQLite header");
    }
    if !start[VERSIONS]
        .iter()
        .all(|version| matches!(version, 1 | 2))
    {
        return Err("it has a file format version that SQLite does not support");
    }
    let page_size = page_size(start).ok_or("its page size is invalid")?;
    let page_bytes = page_size.bytes();
    if !file_bytes.is_multiple_of(u64::from(page_bytes)) {
        return Err("its length is not a multiple of its page size, so it may be cut off");
    }
    if file_bytes / u64::from(page_bytes) > u64::from(u32::MAX - 1) {
        return Err("it has more pages than SQLite supports");
    }
    Ok(page_size)
}

/// Checks that a file without a journal or WAL has all the pages that its header counts
/// (fileformat2.html, section 1.3.7).
///
/// # Errors
/// As [`check_header`].
pub fn check_whole(start: &[u8], file_bytes: u64) -> Result<(), &'static str> {
    if file_bytes_min(start) > file_bytes {
        Err("it has fewer pages than its header specifies, so it may be cut off")
    } else {
        Ok(())
    }
}

/// The length of the pages that a header counts, or 0 if its count is not valid.
pub fn file_bytes_min(header: &[u8]) -> u64 {
    let number = |at: usize| {
        let bytes = header
            .get(at..at + 4)
            .and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u32::from_be_bytes)
    };
    let (changes, pages, counted_at) = (number(24), number(28), number(92));
    let page_bytes = page_size(header).map_or(0, |size| size.bytes());
    // Old versions of SQLite do not update the count.
    if changes == counted_at {
        u64::from(pages) * u64::from(page_bytes)
    } else {
        0
    }
}

/// The page size in a header; `None` if it is invalid.
pub fn page_size(header: &[u8]) -> Option<PageSize> {
    // 65536 does not fit in the two bytes; 1 stands for it.
    let bytes = match u16::from_be_bytes([*header.get(16)?, *header.get(17)?]) {
        1 => PageSize::MAX.bytes(),
        bytes => u32::from(bytes),
    };
    PageSize::new(bytes).ok()
}

/// Whether a header says that the file is in WAL mode.
pub fn is_in_wal_mode(header: &[u8]) -> bool {
    header
        .get(VERSIONS)
        .is_some_and(|versions| versions.contains(&WAL_VERSION))
}

/// Sets a header to WAL mode, the only mode that Ringlite's databases use.
pub(crate) fn set_wal_mode(header: &mut [u8]) {
    if let Some(versions) = header.get_mut(VERSIONS) {
        versions.fill(WAL_VERSION);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(page_size: [u8; 2], versions: [u8; 2]) -> Vec<u8> {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[..16].copy_from_slice(b"SQLite format 3\0");
        bytes[16..18].copy_from_slice(&page_size);
        bytes[VERSIONS].copy_from_slice(&versions);
        bytes
    }

    #[test]
    fn every_page_size_of_sqlite_is_read() {
        for (code, bytes) in [
            ([2, 0], 512),
            ([16, 0], 4096),
            ([128, 0], 32768),
            ([0, 1], 65536),
        ] {
            let page_size = check_header(&header(code, [1, 1]), u64::from(bytes) * 3).unwrap();
            assert_eq!(page_size.bytes(), bytes);
        }
    }

    #[test]
    fn an_invalid_header_is_rejected() {
        let good = header([16, 0], [2, 2]);
        assert!(check_header(&good, 8192).is_ok());
        assert!(check_header(&good[..99], 8192).is_err());
        assert!(check_header(&good, 8191).is_err());
        assert!(check_header(&good, 4096 * u64::from(u32::MAX)).is_err());
        assert!(check_header(&header([0, 100], [1, 1]), 8192).is_err());
        assert!(check_header(&header([16, 0], [3, 1]), 8192).is_err());
        let mut garbage = good;
        garbage[3] = b'x';
        assert!(check_header(&garbage, 8192).is_err());
    }

    #[test]
    fn a_file_without_its_last_pages_is_rejected() {
        let mut header = header([16, 0], [1, 1]);
        header[31] = 3;
        assert!(check_whole(&header, 3 * 4096).is_ok());
        assert!(check_whole(&header, 4 * 4096).is_ok());
        assert!(check_whole(&header, 2 * 4096).is_err());
        // The page count predates the last change.
        header[27] = 1;
        assert!(check_whole(&header, 2 * 4096).is_ok());
    }

    #[test]
    fn wal_mode_is_set_and_detected() {
        let mut bytes = header([16, 0], [1, 1]);
        assert!(!is_in_wal_mode(&bytes));
        set_wal_mode(&mut bytes);
        assert!(is_in_wal_mode(&bytes));
        assert_eq!(bytes[VERSIONS], [2, 2]);
    }
}
