//! Stores a database's id in an extended attribute of its file.
//!
//! A name can be reused for another database, and a node can crash before the next manifest records
//! that. The file is then newer than the manifest's entry for its name. The attribute is set before
//! the file gets its name, so it always identifies the file.

use std::fs::File;
use std::io;
use std::path::Path;

use ringlite_replica::DatabaseId;
use rustix::fs::XattrFlags;
use rustix::io::Errno;

const ATTRIBUTE: &str = "user.ringlite.database";

/// Marks a file that has no name yet. Where the file system has no such attributes, it stays
/// unmarked.
pub(crate) fn set(file: &File, id: DatabaseId) -> io::Result<()> {
    let value = id.0.0.to_le_bytes();
    match rustix::fs::fsetxattr(file, ATTRIBUTE, &value, XattrFlags::empty()) {
        Err(error) if error != Errno::NOTSUP => Err(error.into()),
        _ => Ok(()),
    }
}

/// Whether a file is marked as that of another database. One without a mark, as a copy has none, is
/// taken for what its name says.
pub(crate) fn is_of_another(path: &Path, id: DatabaseId) -> io::Result<bool> {
    let mut value = [0; 8];
    match rustix::fs::getxattr(path, ATTRIBUTE, &mut value) {
        Ok(8) => Ok(u64::from_le_bytes(value) != id.0.0),
        Ok(_) | Err(Errno::NODATA | Errno::NOTSUP | Errno::NOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
