//! The space of a file system.

use rustix::fs::StatVfs;

/// The bytes of a number of free blocks that `disk` reports. A full XFS can briefly report a
/// negative number, which counts as none.
pub fn free_bytes(disk: &StatVfs, blocks: u64) -> u64 {
    match blocks.cast_signed() < 0 {
        true => 0,
        false => blocks.saturating_mul(disk.f_frsize),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_number_of_blocks_is_no_space() {
        let disk = rustix::fs::statvfs("/").unwrap();
        assert_eq!(free_bytes(&disk, 3), 3 * disk.f_frsize);
        assert_eq!(free_bytes(&disk, (-3_i64).cast_unsigned()), 0);
    }
}
