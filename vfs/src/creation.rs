//! Creating a database: name validation, the first page and the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::error::VfsError;
use crate::page::PageSize;
use crate::page_sums::{self, PageSumsBuilder};

/// The longest database name in bytes.
const NAME_BYTES_MAX: usize = 128;
/// Those of the files that SQLite keeps next to a database.
pub(crate) const SQLITE_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];
/// The first bytes of every database file (fileformat2.html, section 1.3.1).
const MAGIC: &[u8; 16] = b"SQLite format 3\0";
/// The file format versions for writing and for reading; 2 is WAL mode (section 1.3.3).
const VERSIONS: std::ops::Range<usize> = 18..20;
/// The length of the database header, which the B-tree header of page 1 follows.
const DATABASE_HEADER_BYTES: usize = 100;
/// The type of a B-tree page that is a leaf of a table (section 1.6).
const LEAF_TABLE_PAGE: u8 = 13;

/// Checks that `name` is a valid database name: 1 to 128 bytes of `A-Z a-z 0-9 . _ -`, not starting
/// with a dot, and without the suffix of SQLite's auxiliary files or of our checksum files. Such a
/// name is a plain file name on every file system, and SQLite does not parse it as a URI.
pub fn validate_database_name(name: &str) -> Result<(), VfsError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let reason = if name.is_empty() {
        "it is empty"
    } else if name.len() > NAME_BYTES_MAX {
        "it is longer than 128 bytes"
    } else if !name.bytes().all(allowed) {
        "it may contain only letters, digits, '.', '_' and '-'"
    } else if name.starts_with('.') {
        "it begins with a dot"
    } else if SQLITE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
        "its suffix is reserved for SQLite's companion files"
    } else if name.ends_with(page_sums::SUFFIX) {
        "its suffix is reserved for checksum files"
    } else {
        return Ok(());
    };
    Err(VfsError::InvalidName {
        name: name.to_owned(),
        reason,
    })
}

/// The first and only page of a new, empty database in WAL mode.
///
/// It is the page that SQLite itself would write, except for bytes 96 to 99: the library version
/// stays 0, so that replicas of all versions create the same bytes. The first `CREATE` sets the
/// text encoding and the schema format.
pub fn first_page(page_size: PageSize) -> Vec<u8> {
    let size_bytes = page_size.to_file_bytes();
    let mut page = vec![0; page_size.as_usize()];
    let mut put = |offset: usize, bytes: &[u8]| {
        page[offset..offset + bytes.len()].copy_from_slice(bytes);
    };
    put(0, MAGIC);
    put(16, &size_bytes);
    put(VERSIONS.start, &[2, 2]);
    // No reserved bytes per page, then the three payload fractions, which have fixed values.
    put(20, &[0, 64, 32, 32]);
    // The change counter, the size in pages, and the change counter that this size is valid for.
    put(24, &1u32.to_be_bytes());
    put(28, &1u32.to_be_bytes());
    put(92, &1u32.to_be_bytes());
    put(DATABASE_HEADER_BYTES, &[LEAF_TABLE_PAGE]);
    // The start of the cell content area: the end of the page, with 65536 encoded as 0.
    put(
        DATABASE_HEADER_BYTES + 5,
        &(page_size.bytes() as u16).to_be_bytes(),
    );
    page
}

/// Durably creates a database file that consists of `page_one`. It is written under a temporary
/// name and renamed, and the file and directory are synced, so it survives a power loss once this
/// returns. Its checksums are written first, so that the file never exists without them.
///
/// An identical existing file is written again, because an earlier sync of it may have failed. It
/// is kept if the disk has no space for that. A different one gives [`VfsError::FileDiffers`].
/// `page_one` must be a first page in WAL mode, such as from [`first_page`]. Only one thread at a
/// time may call this for a given name.
pub fn create_database_file(directory: &Path, name: &str, page_one: &[u8]) -> Result<(), VfsError> {
    create_marked_database_file(directory, name, page_one, |_| Ok(()))?;
    for suffix in page_sums::DATABASE_FILE_SUFFIXES {
        sync_file(&directory.join(format!("{name}{suffix}")))?;
    }
    sync_file(directory)
}

/// Like [`create_database_file`], but passes the new file to `mark` before it is renamed, so that a
/// marker on it exists whenever the file does. Nothing is synced: the database is durable after
/// [`Database::sync_file`](crate::Database::sync_file) and a sync of the directory.
pub fn create_marked_database_file(
    directory: &Path,
    name: &str,
    page_one: &[u8],
    mark: impl FnOnce(&File) -> io::Result<()>,
) -> Result<(), VfsError> {
    validate_database_name(name)?;
    let path = directory.join(name);
    let page_size = match page_size_of(page_one) {
        Ok(page_size) if page_size.as_usize() == page_one.len() => page_size,
        Ok(_) => {
            let reason = "the length of the first page differs from its page size";
            return Err(VfsError::NotADatabase { path, reason });
        }
        Err(reason) => return Err(VfsError::NotADatabase { path, reason }),
    };
    let exists = match fs::read(&path) {
        Ok(existing) if existing == page_one => true,
        Ok(_) => return Err(VfsError::FileDiffers { path }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(source) => return Err(VfsError::io("read", &path, source)),
    };
    let mut sums = PageSumsBuilder::new(page_size);
    sums.update(page_one);
    let is_complete = exists && sums.is_installed(directory, name);
    let written = sums.install_unsynced(directory, name);
    match written.and_then(|()| write_whole(&path, page_one, mark)) {
        Err(error) if is_complete && error.is_disk_full() => Ok(()),
        written => written,
    }
}

/// Creates or replaces a file with `bytes`. `finish` is called on the file before it is renamed.
pub(crate) fn write_whole(
    path: &Path,
    bytes: &[u8],
    finish: impl FnOnce(&File) -> io::Result<()>,
) -> Result<(), VfsError> {
    // All attempts use the same name, so that leftovers of crashes are overwritten and do not
    // accumulate.
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!(".{name}.new"));
    let failed = |operation| {
        let path = &temporary;
        move |source| VfsError::io(operation, path, source)
    };
    let mut file = File::create(&temporary).map_err(failed("create"))?;
    file.write_all(bytes).map_err(failed("write"))?;
    finish(&file).map_err(failed("finish"))?;
    fs::rename(&temporary, path).map_err(failed("rename"))
}

/// Makes a file, or the names in a directory, durable.
pub(crate) fn sync_file(path: &Path) -> Result<(), VfsError> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|source| VfsError::io("sync", path, source))
}

/// Checks the header at the start of a database file. Returns its page size, or the reason why it
/// cannot be the base of an in-memory WAL.
pub(crate) fn page_size_of(start: &[u8]) -> Result<PageSize, &'static str> {
    if start.len() < DATABASE_HEADER_BYTES {
        return Err("it is shorter than a database header");
    }
    if !start.starts_with(MAGIC) {
        return Err("it does not have a SQLite header");
    }
    if start[VERSIONS] != [2, 2] {
        return Err("it is not in WAL mode");
    }
    PageSize::from_file_bytes([start[16], start[17]]).map_err(|_| "its page size is invalid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_could_leave_the_directory_or_collide_are_rejected() {
        for name in ["a", "bank.db", "A-1_b.c", "wal", "x-walx", &"n".repeat(128)] {
            assert!(validate_database_name(name).is_ok(), "{name}");
        }
        let long = "n".repeat(129);
        let rejected = [
            "",
            ".",
            "..",
            ".x",
            "a/b",
            "/a",
            "a b",
            "ä",
            "a\0",
            "file:a",
            "a?b",
            "a%41",
            "x-wal",
            "x-shm",
            "x-journal",
            "x.sum",
            &long,
        ];
        for name in rejected {
            assert!(validate_database_name(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn invalid_and_non_wal_headers_are_rejected() {
        let good = first_page(PageSize::DEFAULT);
        assert_eq!(page_size_of(&good), Ok(PageSize::DEFAULT));
        assert!(page_size_of(&good[..99]).is_err());
        for (offset, value) in [(0, b's'), (16, 0x11), (18, 1), (19, 1), (18, 0), (19, 3)] {
            let mut bad = good.clone();
            bad[offset] = value;
            assert!(page_size_of(&bad).is_err(), "byte {offset} = {value}");
        }
    }
}
