//! Verifies a backup: downloads every file that a restorable moment needs, applies it, and compares
//! the checksums with those that were recorded at the time of the backup.

use std::os::unix::fs::MetadataExt as _;

use ringlite_object_store::StoreError;

use crate::archive::Archive;
use crate::chain::Chain;
use crate::error::{Damage, Error, Result};
use crate::layout::{self, CHECKSUMMED_PAGES_MIN, FileName, Level};
use crate::manifest::{Fingerprint, Manifest, Timeline};
use crate::moment::Moment;
use crate::pages::Checksums;

/// How often a repair reads the manifest again because a node has changed it meanwhile.
const REPAIR_ATTEMPTS_MAX: usize = 10;

/// The result for one timeline.
#[derive(Debug)]
pub struct Verified {
    pub database: String,
    pub first: Moment,
    pub last: Moment,
    /// The number of files, or the first one that is missing or corrupt.
    pub files: Result<usize, Damage>,
    /// Whether the database was dropped or has a newer timeline.
    pub has_ended: bool,
    start: Moment,
}

/// The files that a timeline must have.
pub(crate) struct Plan {
    /// Each full copy, followed by the changes up to the next one or the tip.
    paths: Vec<Vec<FileName>>,
    /// The retained fine files that coarse ones cover.
    fine: Vec<FileName>,
}

impl Plan {
    pub(crate) fn new(chain: &Chain<'_>, manifest: &Manifest) -> Result<Self> {
        let timeline = chain.timeline;
        let oldest = manifest.oldest().unwrap_or_default();
        let expired = timeline.full_copies.partition_point(|copy| *copy <= oldest);
        let copies = &timeline.full_copies[expired.saturating_sub(1)..];
        let mut paths = Vec::new();
        for (index, copy) in copies.iter().enumerate() {
            let next = copies.get(index + 1).copied();
            let mut path = vec![chain.require(FileName::full(*copy))?];
            path.extend(chain.path(*copy, next.unwrap_or(timeline.compacted), &[Level::Coarse])?);
            if next.is_none() {
                path.extend(chain.path(timeline.compacted, timeline.tip.moment, &[Level::Fine])?);
            }
            paths.push(path);
        }
        let fine_from = chain.state_at(manifest.fine_since.max(timeline.start), true)?;
        let fine = chain.path(fine_from, timeline.compacted, &[Level::Fine])?;
        Ok(Self { paths, fine })
    }

    fn files(&self) -> impl Iterator<Item = FileName> {
        self.paths.iter().flatten().chain(&self.fine).copied()
    }

    fn verify(&self, chain: &Chain<'_>, progress: &mut dyn FnMut(u64)) -> Result<()> {
        let (mut reached, mut done) = (None, 0);
        for path in &self.paths {
            let mut checksums = Checksums::new(chain.scratch);
            for name in path {
                chain.apply(*name, &mut checksums, |_, _, offset| {
                    progress(done + offset);
                    Ok(())
                })?;
                if name.level == Level::Full {
                    check_full_copy(chain, *name, checksums.fingerprint(), reached)?;
                }
                done += chain.bytes([*name]);
            }
            reached = Some(checksums.fingerprint());
        }
        let mut digest = None;
        for name in &self.fine {
            let file = chain.open(*name)?;
            if digest.is_some_and(|before| before != file.header.digest_before) {
                let problem = "does not continue the file before it";
                return Err(chain.damage(*name, problem).into());
            }
            digest = Some(file.header.digest_after);
            file.finish()?;
            done += chain.bytes([*name]);
            progress(done);
        }
        Ok(())
    }
}

/// Compares a full copy with the state that earlier files have `reached`, and with its checksums.
fn check_full_copy(
    chain: &Chain<'_>,
    name: FileName,
    content: Fingerprint,
    reached: Option<Fingerprint>,
) -> Result<()> {
    let stored = (content.page_count >= CHECKSUMMED_PAGES_MIN)
        .then(|| chain.stored_checksums(name.to).map(|it| it.fingerprint()))
        .transpose()?;
    if reached.into_iter().chain(stored).all(|it| it == content) {
        Ok(())
    } else {
        Err((chain.damage(name, "differs from the other files of its moment")).into())
    }
}

impl Archive {
    /// Verifies the timelines of one database, or all. `progress` gets the database, and the bytes
    /// done and in total. Pages are only hashed, so this needs 8 bytes of disk space for each.
    ///
    /// # Errors
    /// The store fails, or there is nothing to verify.
    pub fn verify(
        &mut self,
        database: Option<&str>,
        mut progress: impl FnMut(&str, u64, u64),
    ) -> Result<Vec<Verified>> {
        // A backup without a first state must not pass.
        self.databases(None)?;
        let all = self
            .timelines()
            .map(|(_, it)| (it.database.clone(), it.start));
        let wanted = all.filter(|(name, _)| database.is_none_or(|wanted| wanted == name));
        let mut wanted: Vec<_> = wanted.collect();
        if let (Some(database), []) = (database, &wanted[..]) {
            let what = format!("the backup has no database {database:?}");
            return Err(Error::NotRestorable(what));
        }
        wanted.sort();
        let mut verified = Vec::new();
        for (database, start) in wanted {
            let mut range = None;
            let files = self.despite_retention(|archive| {
                archive.verify_timeline(&database, start, &mut range, &mut progress)
            });
            let files = match files {
                Err(Error::Damaged(damage) | Error::Unreadable(damage)) => Err(damage),
                files => Ok(files?),
            };
            let has_ended =
                (self.timeline(&database, start)).is_none_or(|(_, it)| it.end.is_some());
            verified.extend(range.map(|(first, last)| Verified {
                database,
                first,
                last,
                files,
                has_ended,
                start,
            }));
        }
        Ok(verified)
    }

    /// Marks a timeline as damaged. The node reads the manifest again when its next upload to the
    /// shard conflicts, and then starts a new timeline with a full copy.
    ///
    /// # Errors
    /// The store fails, or the node could not read a manifest that this user writes.
    pub fn repair(&self, damaged: &Verified) -> Result<()> {
        let Some((manifest, timeline)) = self.timeline(&damaged.database, damaged.start) else {
            return Ok(());
        };
        let shard = ringlite_types::shard_of(&timeline.database, manifest.shards);
        let key = layout::manifest(shard);
        if self.store.location().is_directory() {
            let path = self.store.describe(&key);
            let user = rustix::process::geteuid().as_raw();
            if std::fs::metadata(&path).is_ok_and(|file| file.uid() != user) {
                return Err(Error::Conflict(format!(
                    "{path} belongs to another user: run --repair as the user of the nodes"
                )));
            }
        }
        let mut attempts = 1;
        while let Some((mut manifest, version)) = Manifest::load(&self.store, shard)? {
            manifest.find(timeline).map(Timeline::mark_damaged);
            match self.store.swap(&key, Some(&version), &manifest.encode()) {
                Err(StoreError::Conflict { .. }) if attempts < REPAIR_ATTEMPTS_MAX => attempts += 1,
                swapped => return Ok(swapped.map(drop)?),
            }
        }
        Err(Damage::new(self.store.describe(&key), "is missing").into())
    }

    fn timeline(&self, database: &str, start: Moment) -> Option<(&Manifest, &Timeline)> {
        (self.timelines()).find(|(_, it)| it.database == database && it.start == start)
    }

    /// Returns the number of files. `range` becomes `None` if the timeline has expired.
    fn verify_timeline(
        &self,
        database: &str,
        start: Moment,
        range: &mut Option<(Moment, Moment)>,
        progress: &mut impl FnMut(&str, u64, u64),
    ) -> Result<usize> {
        let found = self.timeline(database, start);
        *range = found.and_then(|(manifest, timeline)| manifest.times_of(timeline));
        let (Some((manifest, timeline)), Some(_)) = (found, range) else {
            return Ok(0);
        };
        let scratch = std::env::temp_dir();
        let chain = Chain::list(&self.store, timeline, &scratch)?;
        let explain = |error| chain.with_last_good(error, manifest);
        let plan = Plan::new(&chain, manifest).map_err(explain)?;
        let total = chain.bytes(plan.files());
        (plan.verify(&chain, &mut |done| progress(database, done, total))).map_err(explain)?;
        Ok(plan.files().count())
    }
}
