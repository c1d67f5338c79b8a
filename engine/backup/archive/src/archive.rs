//! Reading a backup: what it has, and restoring a database to a file.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ringlite_object_store::{Location, Store};
use ringlite_os::whole_file::WholeFile;

use crate::chain::Chain;
use crate::error::{Damage, Error, Result};
use crate::layout::{self, FileName};
use crate::manifest::{Manifest, Timeline};
use crate::moment::{At, Moment};
use crate::pages::Checksums;

/// How often an operation starts again because retention has deleted files meanwhile.
const ATTEMPTS_MAX: usize = 5;

/// A backup as it was when it was opened, so that all restores from it are of one moment.
pub struct Archive {
    pub(crate) store: Store,
    /// The readable manifests, at least one.
    pub(crate) manifests: Vec<Manifest>,
    /// The problem of each other shard's manifest.
    pub(crate) unreadable: BTreeMap<u32, String>,
}

/// The restorable moments of one timeline, as wall times.
#[derive(Debug)]
pub struct Range {
    pub database: String,
    /// The URL or path of its files, which is also the one for Litestream.
    pub location: String,
    pub first: Moment,
    /// Earlier moments are rounded down to coarse ones. `None` if all are.
    pub fine_from: Option<Moment>,
    pub last: Moment,
    /// The times before and after each change of the clock within the range.
    pub clock_steps: Vec<(Moment, Moment)>,
    /// Whether the database was dropped or replaced after `last`.
    pub has_ended: bool,
    /// The size of the timeline's files.
    pub stored_bytes: u64,
    /// A file that the listing shows to be missing.
    pub damage: Option<Damage>,
}

#[derive(Clone, Debug)]
pub struct Restored {
    /// The first restorable moment with this state: its backup, or the next coarse moment.
    pub moment: At,
    /// Whether the requested moment was too old for fine retention.
    pub is_rounded: bool,
    pub bytes: u64,
}

impl Archive {
    /// # Errors
    /// The store fails, has no backup, or no manifest can be read.
    pub fn open(location: &Location, key_file: Option<&Path>) -> Result<Self> {
        let store = Store::open(location, key_file, &std::env::temp_dir())?;
        let (manifests, unreadable) = load_manifests(&store)?;
        Ok(Self {
            store,
            manifests,
            unreadable,
        })
    }

    /// Why the databases of some shards can be neither listed nor restored.
    pub fn unreadable_shards(&self) -> impl Iterator<Item = String> {
        self.unreadable.values().cloned()
    }

    /// The databases that existed at a time, or at the latest one, in the readable shards.
    ///
    /// # Errors
    /// The time is not restorable, or is ambiguous.
    pub fn databases(&self, at: Option<&At>) -> Result<Vec<String>> {
        let (mut names, mut problems) = (Vec::new(), Vec::new());
        for manifest in &self.manifests {
            match self.restorable(manifest, at) {
                Ok(moment) => {
                    let existing = manifest.timelines.iter().filter(|it| it.covers(moment));
                    names.extend(existing.map(|timeline| timeline.database.clone()));
                }
                Err(error) => problems.push(error.to_string()),
            }
        }
        names.sort();
        // Each shard has candidates of its own, which follow the first line.
        if problems.len() > 1 && problems.iter().all(|problem| problem.contains('\n')) {
            problems.push("append the part from # of one candidate of each list".into());
            return Err(Error::NotRestorable(problems.join("\n")));
        }
        let first = problems.into_iter().next();
        first.map_or(Ok(names), |problem| Err(Error::NotRestorable(problem)))
    }

    /// All timelines, by database and start. Only listings are read.
    ///
    /// # Errors
    /// Those of the store.
    pub fn ranges(&mut self) -> Result<Vec<Range>> {
        let ranges = self.list()?;
        if ranges.iter().any(|range| range.damage.is_some()) && self.follow_retention()? {
            self.list()
        } else {
            Ok(ranges)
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
            let time_of = |moment| manifest.clock.time_of(moment);
            let steps = manifest.clock.steps(first, manifest.newest).into_iter();
            let steps = steps.filter(|(since, ..)| *since <= last);
            ranges.push(Range {
                database: timeline.database.clone(),
                location: self.store.describe(&timeline.directory()),
                first: time_of(first),
                fine_from: Some(first.max(manifest.fine_since))
                    .filter(|it| *it <= last)
                    .map(time_of),
                last: time_of(last),
                clock_steps: steps.map(|(_, before, after)| (before, after)).collect(),
                has_ended: timeline.end.is_some(),
                stored_bytes: chain.bytes(chain.files()),
                damage: match planned.map_err(|error| chain.with_last_good(error, manifest)) {
                    Err(Error::Damaged(damage)) => Some(damage),
                    planned => planned.map(|_| None)?,
                },
            });
        }
        ranges.sort_by(|a, b| a.database.cmp(&b.database));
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
            let shard = ringlite_types::shard_of(name, self.manifests[0].shards);
            let manifest = self.manifests.iter().find(|it| it.shard == shard)?;
            let is_older = *start < *manifest.created.compact();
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
        at: Option<&At>,
        file: &Path,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Restored> {
        let (manifest, timeline, moment) = self.find(database, at)?;
        let scratch = file.parent().filter(|it| !it.as_os_str().is_empty());
        let mut chain = Chain::list(&self.store, timeline, scratch.unwrap_or(Path::new(".")))?;
        let restored =
            (chain.state_at(moment, manifest.coarse.contains(&moment))).and_then(|state| {
                Ok(Restored {
                    moment: manifest.name(manifest.restorable_from(state).unwrap_or(moment)),
                    is_rounded: at.is_some() && moment < manifest.fine_since,
                    bytes: write_state(&mut chain, state, file, &mut progress)?,
                })
            });
        restored.map_err(|error| chain.with_last_good(error, manifest))
    }

    /// The timeline of a database at a moment, and the restorable moment for that.
    fn find(&self, database: &str, at: Option<&At>) -> Result<(&Manifest, &Timeline, Moment)> {
        let shard = ringlite_types::shard_of(database, self.manifests[0].shards);
        if let Some(problem) = self.unreadable.get(&shard) {
            return Err(Error::NotRestorable(problem.clone()));
        }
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
        let ranges = own.iter().filter_map(|(_, it)| manifest.times_of(it));
        let moment = manifest.clock.time_of(moment);
        let ranges = Vec::from_iter(ranges.map(|(first, last)| format!("{first} to {last}")));
        let when = match at {
            None => format!("{moment}, the latest backup"),
            Some(at) if at.time == moment => at.to_string(),
            Some(at) => format!("{moment}, the last restorable moment before {at}"),
        };
        Err(Error::NotRestorable(format!(
            "{database} did not exist at {when}; give --at one of its restorable moments, [{}]",
            ranges.join(", ")
        )))
    }

    fn restorable(&self, manifest: &Manifest, at: Option<&At>) -> Result<Moment> {
        let location = self.store.location();
        match at {
            _ if manifest.oldest().is_none() => Err(Error::NotRestorable(format!(
                "the first backup to {location} has not completed yet"
            ))),
            None => Ok(manifest.newest),
            Some(at) if at.choices.iter().any(|it| it.0 >= manifest.shards) => Err(
                Error::NotRestorable(format!("{at} is no candidate in {location}")),
            ),
            Some(at) => manifest.resolve(at),
        }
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
        let (current, unreadable) = load_manifests(&self.store)?;
        let has_advanced = (current.iter().map(retention)).ne(self.manifests.iter().map(retention));
        if has_advanced {
            (self.manifests, self.unreadable) = (current, unreadable);
        }
        Ok(has_advanced)
    }
}

fn load_manifests(store: &Store) -> Result<(Vec<Manifest>, BTreeMap<u32, String>)> {
    let load = |shard| match Manifest::load(store, shard)? {
        Some((manifest, _)) => Ok(manifest),
        None if shard == 0 && store.list(layout::DATABASES)?.is_empty() => {
            Err(Error::NotRestorable(format!(
                "there is no backup at {}: give the URL or directory of --backup-to",
                store.location()
            )))
        }
        None => Err(Damage::new(store.describe(&layout::manifest(shard)), "is missing").into()),
    };
    let mut unreadable = BTreeMap::new();
    // Any manifest has the number of shards.
    let first = load(0).or_else(|error| {
        unreadable.insert(0, error.to_string());
        load(1).map_err(|_| error)
    })?;
    let others = first.shard + 1..first.shards;
    let mut manifests = vec![first];
    for shard in others {
        match load(shard) {
            Ok(manifest) => manifests.push(manifest),
            Err(error) => drop(unreadable.insert(shard, error.to_string())),
        }
    }
    Ok((manifests, unreadable))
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
        let Err(Error::Damaged(damage) | Error::Unreadable(damage)) = &written else {
            return written;
        };
        // The same changes may be in other files.
        chain.forget(current);
        let Ok(detour) = chain.path_to(state) else {
            return written;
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
    let output = WholeFile::create_copy(file)?;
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
