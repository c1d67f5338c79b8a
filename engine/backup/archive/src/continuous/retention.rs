//! Deletes the files that no restorable moment needs, after verifying those that replace them.
//!
//! The manifest has given up these moments before, and never regains any. So even a fenced writer
//! deletes nothing that is needed. Only in a store that rejects the manifest are files deleted
//! first.

use std::collections::BTreeSet;

use super::context::Context;
use crate::chain::Chain;
use crate::error::Result;
use crate::layout::{self, FileName, Level};
use crate::manifest::{Manifest, Timeline};
use crate::moment::Moment;

/// What is to be deleted of a timeline.
#[derive(Clone, Copy)]
pub(super) enum Expired {
    Everything,
    /// The files up to the full copy at `base`, and the fine files up to `fine`.
    Before {
        base: Moment,
        fine: Moment,
    },
}

impl Expired {
    /// `None` if nothing is left to delete, so that an idle database costs no requests.
    pub(super) fn of(timeline: &Timeline, manifest: &Manifest) -> Option<Self> {
        let oldest = manifest.oldest()?;
        if timeline.end.is_some_and(|end| end <= oldest) {
            let is_covered = successor(timeline, manifest).is_none_or(|it| !it.is_damaged);
            return is_covered.then_some(Self::Everything);
        }
        let first = *timeline.full_copies.first()?;
        let mut copies = timeline.full_copies.iter().copied();
        let base = copies.rfind(|copy| *copy <= oldest).unwrap_or(first);
        let fine = manifest
            .fine_since
            .clamp(timeline.start, timeline.compacted);
        let is_due = (base > first || fine > timeline.trimmed) && !timeline.is_damaged;
        is_due.then_some(Self::Before { base, fine })
    }

    pub(super) fn delete(
        self,
        timeline: &Timeline,
        manifest: &Manifest,
        context: &Context,
    ) -> Result<()> {
        let Self::Before { base, fine } = self else {
            return delete_timeline(timeline, manifest, context);
        };
        if timeline.trimmed == Moment(0) {
            delete_abandoned_timelines(&timeline.database, manifest, context)?;
        }
        let chain = Chain::list(&context.store, timeline, &context.scratch)?;
        let is_before_base = |name: &FileName| name.to <= base && *name != FileName::full(base);
        if chain.files().any(|name| is_before_base(&name)) {
            let next = timeline.full_copies.iter().find(|copy| **copy > base);
            let changes =
                chain.path(base, *next.unwrap_or(&timeline.compacted), &[Level::Coarse])?;
            chain.replay(&[vec![FileName::full(base)], changes].concat())?;
            let mut older = chain.files().filter(is_before_base);
            older.try_for_each(|name| chain.delete(name))?;
        }
        let coarse = chain.path(base, timeline.compacted, &[Level::Coarse])?;
        for cover in coarse.into_iter().take_while(|name| name.to <= fine) {
            let is_covered = |it: &FileName| cover.from <= it.from && it.to <= cover.to;
            let covered = chain.files().filter(|it| is_covered(it) && *it != cover);
            let covered: Vec<_> = covered.filter(|it| it.level != Level::Full).collect();
            if !covered.is_empty() {
                chain.open(cover)?.finish()?;
            }
            covered.into_iter().try_for_each(|it| chain.delete(it))?;
        }
        Ok(())
    }

    /// The timeline whose files [`Expired::delete`] verifies.
    pub(super) fn verified<'a>(
        self,
        timeline: &'a Timeline,
        manifest: &'a Manifest,
    ) -> &'a Timeline {
        match self {
            Self::Everything => successor(timeline, manifest).unwrap_or(timeline),
            Self::Before { .. } => timeline,
        }
    }

    /// Records the deletion.
    pub(super) fn record(self, timeline: &Timeline, manifest: &mut Manifest) {
        match (self, manifest.find(timeline)) {
            (Self::Before { base, fine }, Some(timeline)) => {
                timeline.full_copies.retain(|copy| *copy >= base);
                timeline.trimmed = timeline.trimmed.max(fine);
            }
            (Self::Everything, Some(found)) => {
                let found = found.clone();
                manifest.timelines.retain(|it| *it != found);
            }
            (_, None) => {}
        }
    }
}

/// The timeline that has to be intact before an expired one of the same database is deleted.
fn successor<'a>(expired: &Timeline, manifest: &'a Manifest) -> Option<&'a Timeline> {
    let mut all = manifest.timelines.iter();
    let newest = all.rfind(|it| it.database == expired.database);
    newest.filter(|it| manifest.range_of(it).is_some())
}

fn delete_timeline(timeline: &Timeline, manifest: &Manifest, context: &Context) -> Result<()> {
    if let Some(successor) = successor(timeline, manifest) {
        let chain = Chain::list(&context.store, successor, &context.scratch)?;
        chain.replay(&chain.path_to(successor.tip.moment)?)?;
    }
    delete_directory(&timeline.directory(), context)
}

/// Deletes first full copies that were uploaded, but never committed.
fn delete_abandoned_timelines(
    database: &str,
    manifest: &Manifest,
    context: &Context,
) -> Result<()> {
    let directory = format!("{}/{database}", layout::DATABASES);
    let objects = context.store.list(&directory)?;
    let starts = objects.iter().filter_map(|it| it.key.split('/').next());
    // Older ones are those of a lost manifest, and newer ones may still be committed.
    let (first, last) = (manifest.created.compact(), manifest.newest.compact());
    let starts = starts.filter(|it| it.len() == first.len() && (&*first..=&*last).contains(it));
    for start in BTreeSet::from_iter(starts) {
        let directory = format!("{directory}/{start}");
        let mut own = manifest
            .timelines
            .iter()
            .filter(|it| it.database == database);
        if !own.any(|timeline| timeline.directory() == directory) {
            delete_directory(&directory, context)?;
        }
    }
    Ok(())
}

fn delete_directory(directory: &str, context: &Context) -> Result<()> {
    for object in context.store.list(directory)? {
        (context.store).delete(&format!("{directory}/{}", object.key))?;
    }
    Ok(())
}
