//! The files of a timeline: finding a path to a moment, and reading and writing them.
//!
//! A listing may include *orphans*: uploads that the manifest never reached, because their writer
//! failed or was fenced. No file starts where an orphan ends, so no path leads through one.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;

use ringlite_object_store::{Store, StoreError};
use ringlite_vfs::PageNumber;

use crate::error::{Damage, Error, Result};
use crate::layout::{self, CHECKSUMMED_PAGES_MIN, FileName, Level};
use crate::ltx::{Decoder, Encoder, Header};
use crate::manifest::{Manifest, Timeline};
use crate::moment::Moment;
use crate::pages::{Checksums, page_checksum};

pub(crate) struct Chain<'a> {
    store: &'a Store,
    pub(crate) timeline: &'a Timeline,
    pub(crate) scratch: &'a Path,
    files: BTreeMap<FileName, Stored>,
}

#[derive(Clone, Copy)]
struct Stored {
    bytes: u64,
    /// Which of the two forms its key has.
    has_directory_key: bool,
}

impl<'a> Chain<'a> {
    /// A chain for writing, which needs no listing.
    pub(crate) fn unlisted(store: &'a Store, timeline: &'a Timeline, scratch: &'a Path) -> Self {
        Self {
            store,
            timeline,
            scratch,
            files: BTreeMap::new(),
        }
    }

    pub(crate) fn list(
        store: &'a Store,
        timeline: &'a Timeline,
        scratch: &'a Path,
    ) -> Result<Self> {
        let objects = store.list(&timeline.directory())?.into_iter();
        let files = objects.filter_map(|object| {
            let name = FileName::parse(&object.key)?;
            let (bytes, has_directory_key) = (object.bytes, object.key == name.key(true));
            Some((
                name,
                Stored {
                    bytes,
                    has_directory_key,
                },
            ))
        });
        Ok(Self {
            files: files.collect(),
            ..Self::unlisted(store, timeline, scratch)
        })
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = FileName> {
        self.files.keys().copied()
    }

    pub(crate) fn bytes(&self, files: impl IntoIterator<Item = FileName>) -> u64 {
        let objects = files.into_iter().filter_map(|name| self.files.get(&name));
        objects.map(|object| object.bytes).sum()
    }

    /// Leaves a file out of all further paths.
    pub(crate) fn forget(&mut self, name: FileName) {
        self.files.remove(&name);
    }

    /// The last change at or before a restorable moment. Coarse files tell only at coarse moments.
    pub(crate) fn state_at(&self, moment: Moment, is_coarse: bool) -> Result<Moment> {
        let timeline = self.timeline;
        if moment >= timeline.tip.moment {
            return Ok(timeline.tip.moment);
        }
        // A later change would have been compacted for that moment.
        if is_coarse && moment >= timeline.compacted && !timeline.is_damaged {
            return Ok(timeline.compacted);
        }
        let ends = self.files().map(|name| name.to);
        let ends = ends.chain(timeline.full_copies.iter().copied());
        let before = ends.filter(|to| *to <= moment).max();
        let tells = |name: &FileName| match name.level {
            Level::Fine => true,
            Level::Coarse => is_coarse,
            Level::Full => false,
        };
        let covering = self
            .files()
            .filter(|it| it.from <= moment && moment < it.to);
        match covering.filter(tells).map(|name| name.from).max() {
            _ if before == Some(moment) => Ok(moment),
            Some(state) => Ok(state),
            None => {
                let before = before.unwrap_or(timeline.start);
                self.path_to(before)?;
                Err(self.gap(before, &[Level::Fine]).into())
            }
        }
    }

    /// The shortest path from a full copy to a state.
    pub(crate) fn path_to(&self, state: Moment) -> Result<Vec<FileName>> {
        let copies = self.timeline.full_copies.iter().rev();
        let copies = copies.filter(|copy| **copy <= state).map(|copy| {
            let full = self.require(FileName::full(*copy))?;
            let changes = self.path(*copy, state, &[Level::Fine, Level::Coarse])?;
            Ok([vec![full], changes].concat())
        });
        // An older copy may lead around a gap.
        let first_error =
            |newer: Result<_>, older: Result<_>| newer.or_else(|it| older.or(Err(it)));
        let missing = || Err(self.damage(FileName::full(state), "is missing").into());
        copies.reduce(first_error).unwrap_or_else(missing)
    }

    /// The shortest path between two states that has only files of these levels.
    pub(crate) fn path(&self, from: Moment, to: Moment, levels: &[Level]) -> Result<Vec<FileName>> {
        let steps = |from| {
            let names = self.starting_at(from);
            names.filter(move |name| name.to <= to && levels.contains(&name.level))
        };
        let (mut path, mut state) = (Vec::new(), from);
        while state < to {
            let leads_on = |name: &FileName| name.to == to || steps(name.to).next().is_some();
            let next = steps(state).max_by_key(|name| (leads_on(name), *name));
            let next = next.ok_or_else(|| self.gap(state, levels))?;
            path.push(next);
            state = next.to;
        }
        Ok(path)
    }

    pub(crate) fn require(&self, name: FileName) -> Result<FileName> {
        if self.files.contains_key(&name) {
            Ok(name)
        } else {
            Err(self.damage(name, "is missing").into())
        }
    }

    fn starting_at(&self, from: Moment) -> impl Iterator<Item = FileName> {
        let (to, level) = (from, Level::Fine);
        let names = self.files.range(FileName { from, to, level }..);
        (names.map(|(name, _)| *name)).take_while(move |name| name.from == from)
    }

    /// Names the file that is missing after a state.
    fn gap(&self, from: Moment, levels: &[Level]) -> Damage {
        let is_coarse = levels.contains(&Level::Coarse) && from < self.timeline.compacted;
        let (level, last) = if is_coarse {
            (Level::Coarse, self.timeline.compacted)
        } else {
            (Level::Fine, self.timeline.tip.moment)
        };
        let mut later = self
            .files()
            .filter(|it| it.level == level && it.from > from);
        let to = later.next().map_or(last, |name| name.from.min(last));
        self.damage(FileName { from, to, level }, "is missing")
    }

    pub(crate) fn damage(&self, name: FileName, problem: &str) -> Damage {
        let mut copies = self.timeline.full_copies.iter().copied();
        let intact = match name.level {
            Level::Full => copies.rfind(|copy| *copy < name.to),
            _ => Some(name.from),
        };
        Damage {
            intact: intact.map(|state| Box::new(state..name.to)),
            ..Damage::new(self.store.describe(&self.key(name)), problem)
        }
    }

    /// Adds the last good moment to an error about damage, such that a restore accepts it.
    pub(crate) fn with_last_good(&self, error: Error, manifest: &Manifest) -> Error {
        let (mut damage, kind): (_, fn(Damage) -> Error) = match error {
            Error::Damaged(damage) => (damage, Error::Damaged),
            Error::Unreadable(damage) => (damage, Error::Unreadable),
            error => return error,
        };
        if let Some(intact) = damage.intact.take() {
            let is_good = |moment: &Moment| {
                let state = self.state_at(*moment, manifest.coarse.contains(moment));
                self.timeline.covers(*moment)
                    && state.is_ok_and(|state| state < intact.end && self.path_to(state).is_ok())
            };
            let around = [
                manifest.restorable_from(intact.start),
                manifest.restorable(intact.start),
            ];
            let moment = around.into_iter().flatten().find(is_good);
            damage.last_good =
                moment.map(|moment| (self.timeline.database.clone(), manifest.name(moment)));
        }
        kind(damage)
    }

    fn key(&self, name: FileName) -> String {
        let key = match self.files.get(&name) {
            Some(stored) => name.key(stored.has_directory_key),
            None => name.key(self.store.location().is_directory()),
        };
        format!("{}/{key}", self.timeline.directory())
    }

    fn checksums_key(&self, full_copy: Moment) -> String {
        let directory = self.timeline.directory();
        format!("{directory}/{}", layout::checksums(full_copy))
    }

    pub(crate) fn open(&self, name: FileName) -> Result<OpenFile<'_>> {
        let failed = |error| self.read_error(name, &error);
        let input = self.read(&self.key(name))?.map_err(failed)?;
        let decoder = Decoder::new(input).map_err(failed)?;
        let header = *decoder.header();
        if (header.from, header.to) != (name.from, name.to) {
            return Err(self.damage(name, "has the content of another file").into());
        }
        Ok(OpenFile {
            chain: self,
            name,
            header,
            decoder,
        })
    }

    /// The inner error may concern this object alone.
    fn read(&self, key: &str) -> Result<io::Result<Box<dyn Read + Send + 'a>>> {
        match self.store.read(key) {
            Ok(input) => Ok(Ok(input)),
            Err(StoreError::NotFound { .. }) => Ok(Err(io::ErrorKind::NotFound.into())),
            // The manifest was readable, so a key is given if one is needed. `WrongKey` makes the
            // object only unreadable: its header may be corrupt, or its key may have been removed.
            Err(
                StoreError::Corrupt { .. }
                | StoreError::KeyRequired { .. }
                | StoreError::NotEncrypted { .. },
            ) => Ok(Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "it cannot be decrypted",
            ))),
            Err(error @ StoreError::Cancelled { .. }) => Err(error.into()),
            Err(StoreError::Failed { cause, .. }) => Ok(Err(io::Error::other(cause))),
            Err(error) => Ok(Err(io::Error::other(error))),
        }
    }

    fn read_error(&self, name: FileName, source: &io::Error) -> Error {
        classify(source, |problem| self.damage(name, problem))
    }

    /// Applies a file to the checksums of the state before it, and passes its pages to `each`.
    pub(crate) fn apply(
        &self,
        name: FileName,
        checksums: &mut Checksums,
        mut each: impl FnMut(PageNumber, &[u8], u64) -> io::Result<()>,
    ) -> Result<Header> {
        let mut file = self.open(name)?;
        let header = file.header;
        checksums.resize(header.page_count)?;
        let mut offset = 0;
        while let Some((number, page)) = file.next_page()? {
            checksums.replace(number, page_checksum(number, page))?;
            each(number, page, offset)?;
            offset = file.decoder.offset();
        }
        let (found, tip) = (checksums.fingerprint(), self.timeline.tip);
        file.finish()?;
        if found.digest != header.digest_after || (name.to == tip.moment && found != tip.content) {
            let problem = "does not give the database that was backed up";
            return Err(self.damage(name, problem).into());
        }
        Ok(header)
    }

    /// The checksums of the state at the end of a path that starts with a full copy.
    pub(crate) fn replay(&self, path: &[FileName]) -> Result<Checksums> {
        let mut checksums = Checksums::new(self.scratch);
        for name in path {
            self.apply(*name, &mut checksums, |_, _, _| Ok(()))?;
        }
        Ok(checksums)
    }

    /// The checksums at the tip. The full copy is downloaded only if it has no stored checksums.
    pub(crate) fn checksums_at_tip(&self) -> Result<Checksums> {
        let path = self.path_to(self.timeline.tip.moment)?;
        let mut checksums = match self.stored_checksums(path[0].to) {
            Err(Error::Damaged(_)) => return self.replay(&path),
            stored => stored?,
        };
        for name in &path[1..] {
            self.apply(*name, &mut checksums, |_, _, _| Ok(()))?;
        }
        if checksums.fingerprint() == self.timeline.tip.content {
            Ok(checksums)
        } else {
            self.replay(&path)
        }
    }

    pub(crate) fn stored_checksums(&self, full_copy: Moment) -> Result<Checksums> {
        let key = self.checksums_key(full_copy);
        let read = self.read(&key)?;
        let read = read.and_then(|input| Checksums::read(input, self.scratch));
        read.map_err(|source| {
            let object = self.store.describe(&key);
            let tip = self.timeline.tip.moment;
            classify(&source, |problem| Damage {
                intact: Some(Box::new(tip..tip.next())),
                ..Damage::new(object, problem)
            })
        })
    }

    /// Uploads a file. `time` is the wall time of its state, by which Litestream selects it.
    pub(crate) fn upload(
        &self,
        level: Level,
        time: Moment,
        header: &Header,
        add_pages: impl FnOnce(&mut Encoder<&mut dyn Write>) -> Result<()>,
    ) -> Result<()> {
        let (from, to) = (header.from, header.to);
        let mut failure = None;
        let key = self.key(FileName { from, to, level });
        let bytes = u64::from(header.page_count) * u64::from(header.page_size.bytes());
        let (store, time) = (self.store, time.system_time());
        let created = store.create_large(&key, time, bytes, |output| {
            let mut encoder = Encoder::new(output, header, self.scratch)?;
            match add_pages(&mut encoder) {
                Ok(()) => encoder.finish(),
                // It may come from `output`, which only the store can tell.
                Err(Error::Local(error)) => Err(error),
                Err(error) => {
                    failure = Some(error);
                    Err(io::ErrorKind::Other.into())
                }
            }
        });
        match (failure, created) {
            (Some(error), _) => Err(error),
            (None, Err(StoreError::Source(error))) => Err(Error::Local(error)),
            (None, created) => Ok(created.map(drop)?),
        }
    }

    /// Uploads the checksums of a full copy, unless it is small. They save a new leader from
    /// downloading the copy.
    pub(crate) fn upload_checksums(
        &self,
        full_copy: Moment,
        checksums: &mut Checksums,
    ) -> Result<()> {
        if checksums.fingerprint().page_count >= CHECKSUMMED_PAGES_MIN {
            let (key, time) = (self.checksums_key(full_copy), full_copy.system_time());
            self.store
                .create(&key, time, |output| checksums.write(output))?;
        }
        Ok(())
    }

    pub(crate) fn delete(&self, name: FileName) -> Result<()> {
        if name.level == Level::Full {
            self.store.delete(&self.checksums_key(name.to))?;
        }
        Ok(self.store.delete(&self.key(name))?)
    }
}

/// The error for an object whose reading has failed.
fn classify(error: &io::Error, damage: impl FnOnce(&str) -> Damage) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => damage("is missing").into(),
        io::ErrorKind::UnexpectedEof => damage("is truncated").into(),
        io::ErrorKind::InvalidData => damage(&format!("is corrupt: {error}")).into(),
        _ => Error::Unreadable(damage(&format!("cannot be read: {error}"))),
    }
}

/// A file that is being downloaded. Its errors name it.
pub(crate) struct OpenFile<'a> {
    chain: &'a Chain<'a>,
    name: FileName,
    pub(crate) header: Header,
    decoder: Decoder<Box<dyn Read + Send + 'a>>,
}

impl OpenFile<'_> {
    pub(crate) fn next_page(&mut self) -> Result<Option<(PageNumber, &[u8])>> {
        let page = self.decoder.next_page();
        page.map_err(|error| self.chain.read_error(self.name, &error))
    }

    /// Checks the whole file.
    pub(crate) fn finish(self) -> Result<()> {
        let finished = self.decoder.finish();
        finished.map_err(|error| self.chain.read_error(self.name, &error))
    }
}
