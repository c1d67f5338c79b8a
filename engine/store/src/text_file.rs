//! Line-based files that people edit: keys, credentials and certificates.

use std::io;
use std::path::Path;

use ringlite_runtime::typed_input::{read_file, to_utf8};

const FILE_MIB_MAX: u64 = 4;

/// Reads a file in UTF-8 or UTF-16. The result has no byte order marks, and LF ends its lines.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&read_file(path, FILE_MIB_MAX)?))
}

/// Whether a file can be read again. A pipe, as from process substitution, cannot.
pub(crate) fn is_rereadable(path: &Path) -> bool {
    path.is_file()
}

/// Comments may be in any encoding, so invalid UTF-8 is no error.
pub(crate) fn decode(bytes: &[u8]) -> String {
    // Concatenated files have a mark at the start of each.
    let text = String::from_utf8_lossy(&to_utf8(bytes.to_vec())).replace('\u{feff}', "");
    text.replace("\r\n", "\n").replace('\r', "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_needs_no_byte_order_mark() {
        let bytes = Vec::from_iter("a\r\nb".encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(decode(&bytes), "a\nb");
    }
}
