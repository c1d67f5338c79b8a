//! dqlite's encoding of integers and text, and its checksum.

use crc_fast::{CrcAlgorithm, Digest};

/// A result whose error describes a defect of the input.
pub(crate) type Parsed<T> = Result<T, String>;

/// Most fields are padded to this size.
pub(crate) const WORD_BYTES: usize = 8;

/// The rest of an input. All integers are little-endian.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn bytes(&mut self, count: usize) -> Parsed<&'a [u8]> {
        Ok(self.0.split_off(..count).ok_or("it is truncated")?)
    }

    fn array<const N: usize>(&mut self) -> Parsed<[u8; N]> {
        let mut array = [0; N];
        array.copy_from_slice(self.bytes(N)?);
        Ok(array)
    }

    pub(crate) fn u8(&mut self) -> Parsed<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u16(&mut self) -> Parsed<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Parsed<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Parsed<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Checks the word with which a file begins.
    pub(crate) fn format(&mut self) -> Parsed<()> {
        match self.u64()? {
            crate::FORMAT => Ok(()),
            format => Err(format!("its format is {format}")),
        }
    }

    /// Text that ends in a NUL, and is padded to a multiple of `unit` bytes.
    pub(crate) fn text(&mut self, unit: usize) -> Parsed<&'a str> {
        let end = self.0.iter().position(|byte| *byte == 0);
        let end = end.ok_or("it ends within a name")?;
        let padded = self.bytes((end + 1).next_multiple_of(unit))?;
        str::from_utf8(&padded[..end]).map_err(|_| "a name is not UTF-8".to_owned())
    }
}

/// The CRC-32 of POSIX `cksum`, without its final inversion and its length.
pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Cksum);
    digest.update(bytes);
    !(digest.finalize() as u32)
}
