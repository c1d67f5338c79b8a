//! The fields that deltas and their messages consist of. Numbers are LEB128 varints.

/// Why a delta cannot be expanded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeltaError {
    /// No correct peer sends these bytes.
    #[error("the delta is malformed")]
    Malformed,
    /// It copies from a base that the caller did not provide.
    #[error("a base page is missing")]
    MissingBase,
    /// The result is not the leader's entry, so a base differs from the leader's.
    #[error("the expanded entry has the wrong checksum")]
    WrongBase,
}

pub(super) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads a number, which must fit into `T`.
pub(super) fn take_number<T: TryFrom<u64>>(from: &mut &[u8]) -> Result<T, DeltaError> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *from.split_off_first().ok_or(DeltaError::Malformed)?;
        let bits = u64::from(byte & 0x7f);
        if (bits << shift) >> shift != bits {
            break;
        }
        number |= bits << shift;
        if byte < 0x80 {
            return T::try_from(number).map_err(|_| DeltaError::Malformed);
        }
    }
    Err(DeltaError::Malformed)
}

pub(super) fn take_bytes<'a>(from: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], DeltaError> {
    from.split_off(..bytes).ok_or(DeltaError::Malformed)
}

pub(super) fn require(is_valid: bool) -> Result<(), DeltaError> {
    is_valid.then_some(()).ok_or(DeltaError::Malformed)
}
