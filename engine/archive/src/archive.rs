//! Reading a backup: what it has, and restoring a database to a file.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ringlite_node::whole_file::WholeFile;
use ringlite_store::{Location, Store};

use crate::chain::Chain;
use crate::error::{Damage, Error, Result};
use crate::layout::{self, FileName};
use crate::manifest::{Manifest, Timeline};
use crate::moment::Moment;
use crate::pages::Checksums;

/// How often an operation starts again because retention has deleted files meanwhile.
const ATTEMPTS_MAX: usize = 5;

/// A backup as it was when it was opened, so that all restores from it are of one moment.
pub struct Archive {
    pub(crate) store: Store,
    pub(crate) manifests: Vec<Manifest>,
}

/// The restorable moments of one timeline.
#[derive(Debug)]
pub struct Range {
    pub database: String,
    /// The URL or path of its files, which is also the one for Litestream.
    pub location: String,
    pub first: Moment,
    /// Earlier moments are rounded down to coarse ones. `None` if all are.
    pub fine_from: Option<Moment>,
    pub last: Moment,
    /// Whether the database was dropped or replaced after `last`.
    pub has_ended: bool,
    /// The size of the timeline's files.
    pub stored_bytes: u64,
    /// A file that the listing shows to be missing.
    pub damage: Option<Damage>,
}

#[derive(Clone, Copy, Debug)]
pub struct Restored {
    /// The first restorable moment with this state: its backup, or the next coarse moment.
    pub moment: Moment,
    /// Whether the requested moment was too old for fine retention.
    pub is_rounded: bool,
    pub bytes: u64,
}

impl Archive {
    /// # Errors
    /// The store fails, has no backup, or a manifest is missing or corrupt.
    pub fn open(location: &Location, key_file: Option<&Path>) -> Result<Self> {
        let store = Store::open(location, key_file, &std::env::temp_dir())?;
        let manifests = load_manifests(&store)?;
        Ok(Self { store, manifests })
    }

    /// The databases that existed at a moment, or at the latest one.
    ///
    /// # Errors
    /// The moment is not restorable.
    pub fn databases(&self, at: Option<Moment>) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for manifest in &self.manifests {
            let moment = self.restorable(manifest, at)?;
            let existing = manifest.timelines.iter().filter(|it| it.covers(moment));
            names.extend(existing.map(|timeline| timeline.database.clone()));
        }
        names.sort();
        Ok(names)
    }

    /// All timelines, by database and start. Only listings are read.
    ///
    /// # Errors
    /// Those of the store.
    pub fn ranges(&mut self) -> Result<Vec<Range>> {
        let ranges = self.list()?;
        match ranges.iter().any(|range| range.damage.is_some()) && self.follow_retention()? {
            true => self.list(),
            false => Ok(ranges),
        }
    }

    fn list(&self) -> Result<Vec<Range>> {
        let (mut ranges, scratch) = (Vec::new(), std::env::temp_dir());
        for (manifest, timeline) in self.timelines() {
            let Some((first, last)) = manifest.range_of(timeline) else {
                continue;
            };
            let chain = Chain::list(&self.store, timeline, &scratch)?;
            let planned = crate::verification::Plan::new(&chain, manifest);
            ranges.push(Range {
                database: timeline.database.clone(),
                location: self.store.describe(&timeline.directory()),
                first,
                fine_from: Some(first.max(manifest.fine_since)).filter(|it| *it <= last),
                last,
                has_ended: timeline.end.is_some(),
                stored_bytes: chain.bytes(chain.files()),
                damage: match planned.map_err(|error| chain.with_last_good(error, manifest)) {
                    Err(Error::Damaged(damage)) => Some(damage),
                    planned => planned.map(|_| None)?,
                },
            });
        }
        ranges.sort_by(|a, b| (&a.database, a.first).cmp(&(&b.database, b.first)));
        Ok(ranges)
    }

    /// The locations of the timelines that a lost manifest has left behind.
    ///
    /// A timeline that is being uploaded is newer than its shard's manifest, and one that is being
    /// deleted stays in the manifest until its files are gone.
    ///
    /// # Errors
    /// Those of the store.
    pub fn lost_timelines(&self, database: Option<&str>) -> Result<Vec<String>> {
        let known = BTreeSet::from_iter(self.timelines().map(|(_, it)| it.directory()));
        let objects = self.store.list(layout::DATABASES)?;
        let lost = objects.iter().filter_map(|object| {
            let (name, rest) = object.key.split_once('/')?;
            let (start, file) = rest.split_once('/')?;
            FileName::parse(file)?;
            let shard = ringlite_replica::shard_of(name, self.manifests[0].shards);
            let is_older = *start < *self.manifests[shard as usize].created.compact();
            let directory = format!("{}/{name}/{start}", layout::DATABASES);
            let is_wanted = database.is_none_or(|wanted| wanted == name);
            (is_wanted && is_older && !known.contains(&directory)).then_some(directory)
        });
        let lost = BTreeSet::from_iter(lost);
        Ok(lost.iter().map(|it| self.store.describe(it)).collect())
    }

    pub(crate) fn timelines(&self) -> impl Iterator<Item = (&Manifest, &Timeline)> {
        let manifests = self.manifests.iter();
        manifests.flat_map(|manifest| manifest.timelines.iter().map(move |it| (manifest, it)))
    }

    /// Writes a database as it was at a moment, or at the latest one, to a SQLite file. The file
    /// appears only once it is complete and verified. `progress` gets bytes done and in total.
    ///
    /// # Errors
    /// The backup lacks the database or the moment, is damaged, or cannot be read.
    pub fn restore(
        &self,
        database: &str,
        at: Option<Moment>,
        file: &Path,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Restored> {
        let (manifest, timeline, moment) = self.find(database, at)?;
        let scratch = file.parent().filter(|it| !it.as_os_str().is_empty());
        let mut chain = Chain::list(&self.store, timeline, scratch.unwrap_or(Path::new(".")))?;
        let restored =
            (chain.state_at(moment, manifest.coarse.contains(&moment))).and_then(|state| {
                Ok(Restored {
                    moment: manifest.restorable_from(state).unwrap_or(moment),
                    is_rounded: at.is_some_and(|at| at < manifest.fine_since),
                    bytes: write_state(&mut chain, state, file, &mut progress)?,
                })
            });
        restored.map_err(|error| chain.with_last_good(error, manifest))
    }

    /// The timeline of a database at a moment, and the restorable moment for that.
    fn find(&self, database: &str, at: Option<Moment>) -> Result<(&Manifest, &Timeline, Moment)> {
        let own = self.timelines().filter(|(_, it)| it.database == database);
        let own: Vec<_> = own.collect();
        let Some((manifest, _)) = own.first() else {
            let names = self.timelines().map(|(_, it)| it.database.as_str());
            let names = Vec::from_iter(BTreeSet::from_iter(names).into_iter().take(20));
            return Err(Error::NotRestorable(format!(
                "the backup has no database {database:?}; it has {names:?}"
            )));
        };
        let moment = self.restorable(manifest, at)?;
        if let Some((_, timeline)) = own.iter().find(|(_, it)| it.covers(moment)) {
            return Ok((manifest, timeline, moment));
        }
        let ranges = own.iter().filter_map(|(_, it)| manifest.range_of(it));
        let ranges = Vec::from_iter(ranges.map(|(first, last)| format!("{first} to {last}")));
        let when = match at {
            None => format!("{moment}, the latest backup"),
            Some(at) if at == moment => at.to_string(),
            Some(at) => format!("{moment}, the last restorable moment before {at}"),
        };
        Err(Error::NotRestorable(format!(
            "{database} did not exist at {when}; give --at one of its restorable moments, [{}]",
            ranges.join(", ")
        )))
    }

    fn restorable(&self, manifest: &Manifest, at: Option<Moment>) -> Result<Moment> {
        let wanted = at.unwrap_or(manifest.newest);
        manifest.restorable(wanted).ok_or_else(|| {
            let location = self.store.location();
            Error::NotRestorable(match manifest.oldest() {
                Some(oldest) => format!("the backup starts at {oldest}, after {wanted}"),
                None => format!("the first backup to {location} has not completed yet"),
            })
        })
    }

    /// Runs `read` again while it finds damage that retention may have caused.
    ///
    /// # Errors
    /// The last one of `read`.
    pub fn despite_retention<T>(&mut self, mut read: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        let mut attempts = 1;
        loop {
            let result = read(self);
            let may_pass = matches!(result, Err(Error::Damaged(_))) && attempts < ATTEMPTS_MAX;
            if !may_pass || !self.follow_retention()? {
                return result;
            }
            attempts += 1;
        }
    }

    /// Reads the manifests again if retention has advanced, and returns whether it has.
    fn follow_retention(&mut self) -> Result<bool> {
        let retention = |it: &Manifest| (it.fine_since, it.oldest());
        let current = load_manifests(&self.store)?;
        let has_advanced = (current.iter().map(retention)).ne(self.manifests.iter().map(retention));
        if has_advanced {
            self.manifests = current;
        }
        Ok(has_advanced)
    }
}

fn load_manifests(store: &Store) -> Result<Vec<Manifest>> {
    let missing = |shard| Damage::new(store.describe(&layout::manifest(shard)), "is missing");
    let Some((first, _)) = Manifest::load(store, 0)? else {
        return Err(match store.list(layout::DATABASES)?.is_empty() {
            true => Error::NotRestorable(format!(
                "there is no backup at {}: give the URL or directory of --backup-to",
                store.location()
            )),
            false => missing(0).into(),
        });
    };
    let others = (1..first.shards).map(|shard| {
        let (manifest, _) = Manifest::load(store, shard)?.ok_or_else(|| missing(shard))?;
        Ok(manifest)
    });
    std::iter::once(Ok(first)).chain(others).collect()
}

/// Writes a state to a new file, and returns its size. The chain forgets its damaged files.
fn write_state(
    chain: &mut Chain<'_>,
    state: Moment,
    file: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<u64> {
    let mut path = chain.path_to(state)?;
    loop {
        let mut current = path[0];
        let written = write_file(chain, &path, file, &mut |name, done, total| {
            current = name;
            progress(done, total);
        });
        let Err(Error::Damaged(damage)) = written else {
            return written;
        };
        // The same changes may be in other files.
        chain.forget(current);
        let Ok(detour) = chain.path_to(state) else {
            return Err(damage.into());
        };
        warn!("{} {}; using other files", damage.object, damage.problem);
        path = detour;
    }
}

/// Applies a path to a new file, and returns its size. `progress` also gets the current LTX file.
fn write_file(
    chain: &Chain<'_>,
    path: &[FileName],
    file: &Path,
    progress: &mut dyn FnMut(FileName, u64, u64),
) -> Result<u64> {
    let output = WholeFile::create(file)?;
    let mut checksums = Checksums::new(chain.scratch);
    let (mut done, total) = (0, chain.bytes(path.iter().copied()));
    let mut bytes = 0;
    for name in path {
        progress(*name, done, total);
        let header = chain.apply(*name, &mut checksums, |number, page, offset| {
            progress(*name, done + offset, total);
            let offset = u64::from(number.0 - 1) * page.len() as u64;
            output.file().write_all_at(page, offset)
        })?;
        bytes = u64::from(header.page_count) * u64::from(header.page_size.bytes());
        output.file().set_len(bytes)?;
        done += chain.bytes([*name]);
    }
    output.finish()?;
    Ok(bytes)
}
