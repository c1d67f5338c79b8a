//! Merges the files of a timeline into coarse files and full copies. The live database is not read.

use std::io::Write;

use ringlite_object_store::StoreError;
use ringlite_vfs::PageNumber;

use crate::chain::{Chain, OpenFile};
use crate::error::{Error, Result};
use crate::layout::{FileName, Level};
use crate::ltx::{Encoder, Header, lock_page};
use crate::moment::Moment;
use crate::pages::{Checksums, Spool, SpooledPages, page_checksum};

/// The newest image of each page in a path.
struct Merged {
    header: Header,
    spool: Spool,
    pages: SpooledPages,
}

impl Merged {
    /// `path` is not empty, and leads to the tip.
    fn new(chain: &Chain<'_>, path: &[FileName]) -> Result<Self> {
        let (mut spool, mut pages) = (
            Spool::create(chain.scratch)?,
            SpooledPages::new(chain.scratch),
        );
        let mut merged: Option<Header> = None;
        for name in path {
            let mut file = chain.open(*name)?;
            let header = file.header;
            while let Some((number, page)) = file.next_page()? {
                pages.put(&mut spool, number, page)?;
            }
            pages.truncate(header.page_count);
            file.finish()?;
            let (first, tip) = (merged.unwrap_or(header), chain.timeline.tip);
            let continues = merged.is_none_or(|it| it.digest_after == header.digest_before);
            if !continues || (name.to == tip.moment && header.digest_after != tip.content.digest) {
                let problem = "does not fit the files around it";
                return Err(chain.damage(*name, problem).into());
            }
            merged = Some(Header {
                from: first.from,
                digest_before: first.digest_before,
                ..header
            });
        }
        let header = merged.expect("the path is not empty");
        Ok(Self {
            header,
            spool,
            pages,
        })
    }
}

/// Merges the fine files since the last compaction into a coarse one, and deletes their orphans.
/// `time` is the wall time of the tip.
pub(super) fn write_coarse_file(chain: &Chain<'_>, time: Moment) -> Result<()> {
    let (compacted, tip) = (chain.timeline.compacted, chain.timeline.tip);
    let path = chain.path(compacted, tip.moment, &[Level::Fine])?;
    let mut merged = Merged::new(chain, &path)?;
    let page_bytes = merged.header.page_size.as_usize();
    unless_uploaded(
        chain.upload(Level::Coarse, time, &merged.header, |encoder| {
            let add = |number, page: &[u8]| encoder.add(number, page);
            merged.pages.for_each(&merged.spool, page_bytes, add)?;
            Ok(())
        }),
    )?;
    let fine = chain.files().filter(|name| name.level == Level::Fine);
    let covered = fine.filter(|name| compacted <= name.from && name.from < tip.moment);
    let mut orphans = covered.filter(|name| path.binary_search(name).is_err());
    // Orphans are harmless, and retention deletes them too, so a locked one must not stop this.
    if let Err(error) = orphans.try_for_each(|name| chain.delete(name)) {
        warn!("an unused upload remains in the backup: {error}");
    }
    Ok(())
}

/// Writes a full copy of the tip, from the previous one and the changes since.
pub(super) fn write_full_copy(chain: &Chain<'_>, time: Moment) -> Result<()> {
    let tip = chain.timeline.tip;
    let path = chain.path_to(tip.moment)?;
    let mut changes = Merged::new(chain, &path[1..])?;
    let header = Header {
        from: FileName::full(tip.moment).from,
        digest_before: 0,
        ..changes.header
    };
    let mut checksums = None;
    unless_uploaded(chain.upload(Level::Full, time, &header, |encoder| {
        let copied = copy(chain.open(path[0])?, &mut changes, encoder, chain)?;
        if copied.fingerprint() != tip.content {
            let problem = "and the files after it do not give the database that was backed up";
            return Err(chain.damage(path[0], problem).into());
        }
        checksums = Some(copied);
        Ok(())
    }))?;
    let mut checksums = checksums.map_or_else(|| chain.checksums_at_tip(), Ok)?;
    unless_uploaded(chain.upload_checksums(tip.moment, &mut checksums))
}

/// Encodes each page from `changes`, or else from the full copy `base`.
fn copy(
    mut base: OpenFile<'_>,
    changes: &mut Merged,
    encoder: &mut Encoder<&mut dyn Write>,
    chain: &Chain<'_>,
) -> Result<Checksums> {
    let header = changes.header;
    let mut checksums = Checksums::new(chain.scratch);
    checksums.resize(header.page_count)?;
    let mut changed = vec![0; header.page_size.as_usize()];
    let numbers = (1..=header.page_count).map(PageNumber);
    for number in numbers.filter(|number| *number != lock_page(header.page_size)) {
        let page = match (base.next_page()?, changes.pages.numbers().contains(number)) {
            (_, true) => {
                changes.pages.get(&changes.spool, number, &mut changed)?;
                &changed
            }
            (Some((_, page)), false) => page,
            // The checksums will show it.
            (None, false) => continue,
        };
        checksums.replace(number, page_checksum(number, page))?;
        encoder.add(number, page)?;
    }
    changes.spool.check()?;
    base.finish()?;
    Ok(checksums)
}

/// An earlier attempt may have uploaded the file. It is verified before anything is deleted for it.
fn unless_uploaded(uploaded: Result<()>) -> Result<()> {
    match uploaded {
        Err(Error::Store(StoreError::Exists { .. })) => Ok(()),
        uploaded => uploaded,
    }
}
