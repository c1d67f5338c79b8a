//! Stores a database's id in an extended attribute of its file.
//!
//! A name can be reused for another database, and a node can crash before the next manifest records
//! that. The file is then newer than the manifest's entry for its name. The attribute is set before
//! the file gets its name, so it identifies the file, unless that is overwritten in place.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::XattrFlags;
use rustix::io::Errno;

const ATTRIBUTE: &str = "user.ringlite.database";

/// Marks a file that has no name yet. On a file system without extended attributes, the file stays
/// unmarked.
pub fn set(file: &File, id: u64) -> io::Result<()> {
    let value = id.to_le_bytes();
    match rustix::fs::fsetxattr(file, ATTRIBUTE, &value, XattrFlags::empty()) {
        Err(error) if error != Errno::NOTSUP => Err(error.into()),
        _ => Ok(()),
    }
}

/// Whether the file is marked with another database's id. An unmarked file, such as a copy, is
/// assumed to be the database that its name indicates.
pub fn belongs_to_another(path: &Path, id: u64) -> io::Result<bool> {
    Ok(get(path)?.is_some_and(|mark| mark != id))
}

/// Whether the file is marked with the id of a database that was created later.
pub fn belongs_to_later(path: &Path, id: u64) -> bool {
    get(path).is_ok_and(|mark| mark > Some(id))
}

/// Corrects the mark of a file that is known to be this database. A file that was overwritten in
/// place has kept its earlier one.
pub fn correct(path: &Path, id: u64) {
    if belongs_to_another(path, id).unwrap_or(false)
        && let Err(error) = File::open(path).and_then(|file| set(&file, id))
    {
        warn!(
            "cannot correct the id attribute of {}: {error}",
            path.display()
        );
    }
}

/// Whether the file is marked with this id.
pub fn is_set_to(path: &Path, id: u64) -> bool {
    get(path).is_ok_and(|mark| mark == Some(id))
}

fn get(path: &Path) -> io::Result<Option<u64>> {
    let mut value = [0; 8];
    match rustix::fs::getxattr(path, ATTRIBUTE, &mut value) {
        Ok(8) => Ok(Some(u64::from_le_bytes(value))),
        Ok(_) | Err(Errno::NODATA | Errno::NOTSUP | Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
