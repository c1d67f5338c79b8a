//! Reads files of a bounded size, such as settings and keys.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Reads a file of at most `mib_max` MiB. If access is denied, the error names its owner and mode.
pub fn read_file(path: &Path, mib_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path).map_err(|error| match path.metadata() {
        Ok(metadata) if error.kind() == ErrorKind::PermissionDenied => io::Error::other(format!(
            "{error}: it has the owner {} and the mode {:o}, and this process runs as user {}",
            metadata.uid(),
            metadata.mode() & 0o777,
            rustix::process::geteuid().as_raw()
        )),
        _ => error,
    })?;
    let (mut bytes, bytes_max) = (Vec::new(), mib_max << 20);
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::other(format!("it is larger than {mib_max} MiB")));
    }
    Ok(bytes)
}

/// Reads a text file of at most `mib_max` MiB.
pub fn read_text(path: &Path, mib_max: u64) -> io::Result<String> {
    crate::text_file::decode(&read_file(path, mib_max)?)
}
