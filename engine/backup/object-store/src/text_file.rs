//! Line-based files that people edit: keys, credentials and certificates.

use std::io;
use std::path::Path;

use ringlite_os::small_file::read_text;

const FILE_MIB_MAX: u64 = 4;

/// Reads a text file, with LF as its line ending.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    // Each of several concatenated files may have a byte order mark.
    let text = read_text(path, FILE_MIB_MAX)?.replace('\u{feff}', "");
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Whether a file can be read again. A pipe, as from process substitution, cannot.
pub(crate) fn is_rereadable(path: &Path) -> bool {
    path.is_file()
}
