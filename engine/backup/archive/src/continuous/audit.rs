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

/// The manifest with those current timelines marked that lack a file. `None` if all of them do, as
/// in an emptied destination.
pub(super) fn salvage(context: &Context, manifest: &Manifest) -> Result<Option<Manifest>> {
    let (mut salvaged, mut has_intact) = (manifest.clone(), false);
    let timelines = salvaged.timelines.iter_mut();
    for timeline in timelines.filter(|it| it.end.is_none() && !it.is_damaged) {
        let chain = Chain::list(&context.store, timeline, &context.scratch)?;
        match check(&chain, false) {
            Ok(()) => has_intact = true,
            Err(Error::Damaged(_)) => timeline.mark_damaged(),
            Err(error) => return Err(error),
        }
    }
    Ok((has_intact || salvaged == *manifest).then_some(salvaged))
}
