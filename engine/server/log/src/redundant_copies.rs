//! Records that are stored in two copies, so that one is always intact.
//!
//! The first copy is durable before the second is written, and nothing depends on the record until
//! both are. At startup the valid copy with the higher sequence number wins, and the other is
//! rewritten. Alternating between the copies would lose the newer record if it became corrupt. Only
//! the hard state's durable mark, on which no message depends, is saved that way.

use std::path::Path;

/// Chooses between copy A and copy B, or returns `None` if neither is valid. Also returns which
/// copy, 0 or 1, must be rewritten, if any.
pub(super) fn choose<T>(
    copies: [Option<T>; 2],
    sequence: impl Fn(&T) -> u64,
    path: &Path,
) -> Option<(T, Option<usize>)> {
    let is_a = copies[0].is_some();
    match copies {
        [Some(a), Some(b)] if sequence(&a) == sequence(&b) => Some((a, None)),
        [Some(a), Some(b)] if sequence(&a) > sequence(&b) => Some((a, Some(1))),
        [Some(_), Some(b)] => Some((b, Some(0))),
        [Some(one), None] | [None, Some(one)] => {
            warn!(
                "one of the two copies of {} is corrupt; rewriting it",
                path.display()
            );
            Some((one, Some(usize::from(is_a))))
        }
        [None, None] => None,
    }
}
