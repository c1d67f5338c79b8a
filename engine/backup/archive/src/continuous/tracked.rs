//! The difference between one live database and the tip of its timeline.
//!
//! The VFS reports which pages may have changed, and their checksums decide. So a node can continue
//! any timeline: at first it compares all pages.

use std::path::Path;

use ringlite_vfs::{Database, PageNumber, PageSet, PageSize, PastState, Pin};

use super::context::{Context, ShardBackup};
use crate::chain::Chain;
use crate::clock::Stamp;
use crate::error::{Error, Result};
use crate::layout::{CHECKSUMMED_PAGES_MIN, FileName, Level};
use crate::ltx::{Header, lock_page};
use crate::manifest::{Timeline, Tip};
use crate::moment::Moment;
use crate::pages::{Checksums, Spool, SpooledPages, page_checksum};

pub(super) struct Tracked {
    name: String,
    page_size: PageSize,
    /// The state that the backup has; `None` until a new timeline has its full copy.
    tip: Option<Tip>,
    /// Those of the tip with `spooled` applied. Until `is_aligned`, those of the pages read.
    checksums: Checksums,
    is_aligned: bool,
    /// The pages that may differ from `checksums`.
    unread: PageSet,
    spooled: SpooledPages,
}

impl Tracked {
    pub(super) fn new(pin: &Pin, tip: Option<Tip>, scratch: &Path) -> Self {
        Self {
            name: pin.database().name().to_owned(),
            page_size: pin.database().page_size(),
            tip,
            checksums: Checksums::new(scratch),
            is_aligned: tip.is_none(),
            unread: PageSet::all(pin.at().page_count()),
            spooled: SpooledPages::new(scratch),
        }
    }

    pub(super) fn tip(&self) -> Option<Tip> {
        self.tip
    }

    pub(super) fn is_aligned(&self) -> bool {
        self.is_aligned
    }

    pub(super) fn has_unread_pages(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Whether the state that was read differs from the tip.
    pub(super) fn has_changed(&self) -> bool {
        let content = self.checksums.fingerprint();
        self.tip.is_none_or(|tip| tip.content != content)
    }

    /// Takes note of the commits up to a pin.
    pub(super) fn advance(&mut self, pin: &Pin) -> Result<()> {
        let page_count = pin.at().page_count();
        self.unread.insert_all(&pin.take_changed_pages()?);
        for before in self.checksums.fingerprint().page_count..page_count {
            self.unread.insert(PageNumber(before + 1));
        }
        self.unread.truncate(page_count);
        self.unread.remove(lock_page(self.page_size));
        self.spooled.truncate(page_count);
        Ok(self.checksums.resize(page_count)?)
    }

    /// The unread pages that need no pin, because the database file has them.
    pub(super) fn unread_in_file(&self, state: &PastState) -> PageSet {
        let mut pages = self.unread.clone();
        pages.remove_all(&state.pages_only_in_wal());
        pages
    }

    /// Reads the unread pages of a pinned state, except those that are to come from the file.
    pub(super) fn read_pinned(
        &mut self,
        (database, state): (&Database, &PastState),
        except: &PageSet,
        spool: &mut Spool,
        context: &Context,
    ) -> Result<()> {
        let mut pages = self.unread.clone();
        pages.remove_all(except);
        self.read(&pages, spool, context, |number, into| {
            let copy = &mut |_, page: &[u8]| into.copy_from_slice(page);
            database.read_page_range_at(state, number.0..number.0 + 1, copy)
        })
    }

    /// Reads pages without a pin. One that changes meanwhile is reported by the next pin.
    pub(super) fn read_file(
        &mut self,
        database: &Database,
        pages: &PageSet,
        spool: &mut Spool,
        context: &Context,
    ) -> Result<()> {
        self.read(pages, spool, context, |number, into| {
            database.read_checkpointed_page(number, into)
        })
    }

    fn read(
        &mut self,
        pages: &PageSet,
        spool: &mut Spool,
        context: &Context,
        read_page: impl Fn(PageNumber, &mut [u8]) -> Result<(), ringlite_vfs::VfsError>,
    ) -> Result<()> {
        let mut page = vec![0; self.page_size.as_usize()];
        for number in pages.iter() {
            context.check_running()?;
            read_page(number, &mut page)?;
            let checksum = page_checksum(number, &page);
            if self.checksums.replace(number, checksum)? && self.is_aligned {
                self.spooled.put(spool, number, &page)?;
            }
            self.unread.remove(number);
        }
        Ok(())
    }

    /// After all pages have been read once: finds those that differ from a timeline that another
    /// writer has left. They are read again, to be spooled.
    pub(super) fn align(&mut self, timeline: &Timeline, shard: &ShardBackup<'_>) -> Result<()> {
        let context = shard.context;
        if self.has_changed() {
            let mut stored = if timeline.tip.content.page_count < CHECKSUMMED_PAGES_MIN {
                // Sending all pages is cheaper than the downloads.
                Checksums::new(&context.scratch)
            } else {
                let chain = Chain::list(&context.store, timeline, &context.scratch)?;
                match chain.checksums_at_tip() {
                    // An archived object or a missing old key must not stop the backup.
                    Err(Error::Unreadable(damage)) if shard.check_claim().is_ok() => {
                        warn!("uploading all pages of {}: {damage}", self.name);
                        Checksums::new(&context.scratch)
                    }
                    stored => stored?,
                }
            };
            self.unread
                .insert_all(&self.checksums.differences(&mut stored)?);
            self.checksums = stored;
        }
        self.is_aligned = true;
        Ok(())
    }

    /// Uploads the state that was read. Returns its timeline, which is new if there was none.
    pub(super) fn upload(
        &mut self,
        id: u64,
        timeline: Option<&Timeline>,
        Stamp { moment, time, .. }: Stamp,
        spool: &Spool,
        context: &Context,
    ) -> Result<Timeline> {
        let content = self.checksums.fingerprint();
        let tip = Tip { moment, content };
        let timeline = match timeline.cloned() {
            Some(timeline) => Timeline { tip, ..timeline },
            None => Timeline::new(self.name.clone(), id, tip),
        };
        let header = Header {
            page_size: self.page_size,
            page_count: content.page_count,
            from: self.tip.map_or(Moment(0), |tip| tip.moment),
            digest_before: self.tip.map_or(0, |tip| tip.content.digest),
            to: moment,
            digest_after: content.digest,
        };
        let chain = Chain::unlisted(&context.store, &timeline, &context.scratch);
        let level = self.tip.map_or(Level::Full, |_| Level::Fine);
        chain.upload(level, time, &header, |encoder| {
            let add = |number, page: &[u8]| encoder.add(number, page);
            self.spooled
                .for_each(spool, self.page_size.as_usize(), add)?;
            Ok(())
        })?;
        if level == Level::Full {
            chain.upload_checksums(moment, &mut self.checksums)?;
        }
        Ok(timeline)
    }

    /// Deletes the upload that has led to `timeline`, which will never be committed.
    pub(super) fn discard(&self, timeline: &Timeline, context: &Context) -> Result<()> {
        let to = timeline.tip.moment;
        let fine = |from| FileName {
            from,
            to,
            level: Level::Fine,
        };
        let name = self.tip.map_or(FileName::full(to), |tip| fine(tip.moment));
        Chain::unlisted(&context.store, timeline, &context.scratch).delete(name)
    }

    /// The backup has the state that was read, as of `moment` if it had changed.
    pub(super) fn committed(&mut self, moment: Moment) {
        if self.has_changed() {
            let content = self.checksums.fingerprint();
            self.tip = Some(Tip { moment, content });
        }
        self.spooled.clear();
    }
}
