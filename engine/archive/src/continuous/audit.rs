//! Checks that the store still has the files for the latest restore, also of idle databases.

use crate::chain::Chain;
use crate::error::Result;

/// The full copies that one run opens, in rotation. A listing does not show that one is archived.
pub(super) const OPENED_MAX: usize = 16;

pub(super) fn check(chain: &Chain<'_>, opens_full_copy: bool) -> Result<()> {
    let path = chain.path_to(chain.timeline.tip.moment)?;
    match opens_full_copy {
        true => chain.open(path[0]).map(drop),
        false => Ok(()),
    }
}
