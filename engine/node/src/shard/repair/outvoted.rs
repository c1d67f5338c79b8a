//! Keeps a copy of a database that the other voters have outvoted, before it is repaired.
//!
//! Data from before format level 10 has no digest, so a majority decides which copy is right. If
//! an operator has spoilt most copies in the same way, the outvoted one is the only good one.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};

use ringlite_replica::{DatabaseId, Result};
use ringlite_runtime::executor;
use ringlite_runtime::whole_file::WholeFile;
use ringlite_vfs::{Pin, VfsError};

use super::{Repairs, failed};

impl Repairs {
    /// The directory of the copies. Only an operator removes it.
    pub(super) fn outvoted_directory(&self) -> PathBuf {
        self.sql.borrow().directory().with_file_name("outvoted")
    }

    pub(super) async fn save_if_outvoted(&self, id: DatabaseId) -> Result<()> {
        let file = self.replica.with(|replica| replica.wrong_file(id));
        let outvoted = file.filter(|it| it.is_outvoted && !self.saved.borrow().contains(&id));
        let Some(at) = outvoted.and_then(|file| file.commit_point) else {
            return Ok(());
        };
        let pin = self.sql.borrow().database(id)?.pin(&at);
        let pin = pin.map_err(|error| failed(&error.to_string()))?;
        let name = format!("{}.{}", pin.database().name(), id.0.0);
        let path = self.outvoted_directory().join(name);
        let shown = path.display().to_string();
        let saved = executor::unblock_write(move || save(&pin, &path)).await;
        saved.map_err(|error| failed(&format!("cannot first save it as {shown}: {error}")))?;
        warn!(
            "this node's copy of a database differed from the majority's, and is kept as {shown}"
        );
        self.saved.borrow_mut().insert(id);
        Ok(())
    }

    pub(super) fn report_outvoted(&self, has_copies: bool) {
        let (prefix, node) = (self.peers.place().prefix(), self.peers.identity().node);
        let warning = has_copies.then(|| {
            format!(
                "{prefix}node {node} had a copy of a database that differed from the majority's, \
                 and has kept it in its directory `outvoted`. If that copy was the right one, \
                 load it with `ringlite restore --replace`. Then remove it"
            )
        });
        (self.shards).set_warnings(&format!("{prefix}outvoted"), Vec::from_iter(warning));
    }
}

/// Writes the pinned state as a plain SQLite file, with zeros for corrupt pages. An earlier copy
/// stays, since the file may be partly repaired by now.
fn save(pin: &Pin, path: &Path) -> io::Result<()> {
    let (database, directory) = (pin.database(), path.parent().unwrap_or(path));
    if path.exists() {
        return Ok(());
    }
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)?;
    let page_bytes = u64::from(database.page_size().bytes());
    let bytes = u64::from(pin.at().page_count()) * page_bytes;
    let space = rustix::fs::statvfs(directory)?;
    if bytes > space.f_bavail.saturating_mul(space.f_frsize) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let copy = WholeFile::create(path)?;
    copy.file().set_len(bytes)?;
    let past = database.past_state(pin.at()).map_err(io::Error::other)?;
    for before in 0..past.page_count() {
        let mut written = Ok(());
        let read = database.read_page_range_at(&past, before + 1..before + 2, &mut |_, page| {
            written = (copy.file()).write_all_at(page, u64::from(before) * page_bytes);
        });
        match read {
            Ok(()) | Err(VfsError::DamagedPage { .. }) => written?,
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    copy.finish()
}
