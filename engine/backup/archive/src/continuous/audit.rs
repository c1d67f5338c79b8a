//! Checks that the store still has the files for the latest restore, also of idle databases.

use super::context::Context;
use crate::chain::Chain;
use crate::error::{Error, Result};
use crate::manifest::Manifest;

/// The full copies that one run opens, in rotation. A listing does not show that one is archived.
pub(super) const OPENED_MAX: usize = 16;

pub(super) fn check(chain: &Chain<'_>, opens_full_copy: bool) -> Result<()> {
    let path = chain.path_to(chain.timeline.tip.moment)?;
    // A crash of a file server can leave files empty. Opening one gives the error.
    let empty = path.iter().filter(|name| chain.bytes([**name]) == 0);
    let mut opened = empty.chain(opens_full_copy.then_some(&path[0]));
    opened.try_for_each(|name| chain.open(*name).map(drop))
}

/// Whether all current timelines of a manifest pass. In an emptied destination they do not.
pub(super) fn has_files(context: &Context, manifest: &Manifest) -> Result<bool> {
    let mut current = (manifest.timelines.iter()).filter(|it| it.end.is_none() && !it.is_damaged);
    let list = |timeline| Chain::list(&context.store, timeline, &context.scratch);
    match current.try_for_each(|timeline| check(&list(timeline)?, false)) {
        Err(Error::Damaged(_)) => Ok(false),
        checked => checked.map(|()| true),
    }
}
