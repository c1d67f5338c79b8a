//! Ringlite's extension of the encoding of values, and how both ends agree on it.
//!
//! dqlite terminates a TEXT with NUL, so a value that contains one cannot be represented. In the
//! extended dialect such a value has its own type code and is laid out like a BLOB. A ROWS message
//! also lists the kinds of its columns, after the end marker.
//!
//! A client requests the extension with [`OPEN_EXTENDED`], in OPEN or READ. The server confirms it
//! in the header of each response. dqlite ignores the flag and confirms nothing.

use super::FRAME_HEADER_BYTES;
use super::open_flags::OPEN_EXTENDED;

/// The byte of a response's header that confirms the extended dialect.
const DIALECT_AT: usize = 7;

/// How values are encoded on a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// As dqlite defines it. A TEXT that contains NUL is returned as a BLOB with the same bytes.
    #[default]
    Dqlite,
    /// Every value keeps its type.
    Extended,
}

impl Dialect {
    /// The dialect that the flags of an OPEN, or the level of a READ, request.
    pub fn of_flags(flags: u64) -> Self {
        match flags & OPEN_EXTENDED {
            0 => Self::Dqlite,
            _ => Self::Extended,
        }
    }

    /// The dialect that the header of a response confirms.
    pub fn of_header(header: [u8; FRAME_HEADER_BYTES]) -> Self {
        match header[DIALECT_AT] & 1 {
            0 => Self::Dqlite,
            _ => Self::Extended,
        }
    }

    /// Confirms the dialect in the header of an encoded response.
    pub(super) fn confirm(self, response: &mut [u8]) {
        response[DIALECT_AT] = u8::from(self == Self::Extended);
    }
}
