//! Small text files that people edit: keys, credentials and certificates.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

const FILE_BYTES_MAX: u64 = 4 << 20;

/// Reads a file in UTF-8 or UTF-16. The result has no byte order marks, and LF ends its lines.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(FILE_BYTES_MAX + 1);
    match file.read_to_end(&mut bytes)? as u64 {
        ..=FILE_BYTES_MAX => Ok(decode(&bytes)),
        _ => Err(io::Error::other("it is larger than 4 MiB")),
    }
}

/// Whether a file can be read again. A pipe, as from process substitution, cannot.
pub(crate) fn is_rereadable(path: &Path) -> bool {
    path.is_file()
}

pub(crate) fn decode(bytes: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units = bytes.as_chunks().0.iter().copied().map(unit);
        String::from_utf16_lossy(&Vec::from_iter(units))
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    // Concatenated files have a mark at the start of each.
    let text = text.replace('\u{feff}', "");
    text.replace("\r\n", "\n").replace('\r', "\n")
}
