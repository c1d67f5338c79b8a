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

/// Reads a number, which must fit into `T`.
///
/// # Errors
/// It is truncated or too large.
pub fn take_number<T: TryFrom<u64>>(from: &mut &[u8]) -> Result<T, DeltaError> {
    ringlite_types::varint::take_number(from).ok_or(DeltaError::Malformed)
}

/// Splits off the next bytes.
///
/// # Errors
/// There are too few.
pub fn take_bytes<'a>(from: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], DeltaError> {
    from.split_off(..bytes).ok_or(DeltaError::Malformed)
}

/// Checks a condition on a field.
///
/// # Errors
/// It does not hold.
pub fn require(is_valid: bool) -> Result<(), DeltaError> {
    is_valid.then_some(()).ok_or(DeltaError::Malformed)
}
