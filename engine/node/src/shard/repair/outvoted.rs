//! Keeps a copy of a database that the other voters have outvoted, before it is repaired.
//!
//! Data from before format level 10 has no digest, so a majority decides which copy is right. If
//! an operator has spoilt most copies in the same way, the outvoted one is the only good one.

use std::fs::File;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use ringlite_replica::{DatabaseId, Result};
use ringlite_runtime::executor;
use ringlite_runtime::whole_file::WholeFile;

use super::{Repairs, failed};

impl Repairs {
    /// The directory of the copies. Only an operator removes it.
    pub(super) fn outvoted_directory(&self) -> PathBuf {
        self.sql.borrow().directory().with_file_name("outvoted")
    }

    pub(super) async fn save_if_outvoted(&self, id: DatabaseId) -> Result<()> {
        let file = self.replica.with(|replica| replica.wrong_file(id));
        let outvoted = file.filter(|it| it.is_outvoted && !self.saved.borrow().contains(&id));
        let Some(file) = outvoted else {
            return Ok(());
        };
        let source = self.sql.borrow().directory().join(&file.name);
        let path = (self.outvoted_directory()).join(format!("{}.{}", file.name, id.0.0));
        let (name, shown) = (file.name, path.display().to_string());
        match executor::unblock_write(move || save(&source, &path)).await {
            Ok(()) => warn!("database {name} differed from the majority's, and is kept as {shown}"),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                return Err(failed(&format!("cannot first save it as {shown}: {error}")));
            }
            Err(error) => warn!("cannot keep the outvoted database {name} as {shown}: {error}"),
        }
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

/// Whether the directory has a complete copy.
pub(super) fn has_copies(directory: &Path) -> bool {
    let mut files = directory.read_dir().into_iter().flatten().flatten();
    files.any(|file| file.path().extension().is_some_and(|it| it != "partial"))
}

/// Copies the file as of its last checkpoint, since its WAL may have pages of the majority's copy.
/// An earlier copy stays, because the file may be partly repaired by now.
fn save(source: &Path, path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let directory = path.parent().unwrap_or(path);
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)?;
    // The copy must survive a power loss once the repair has changed the file.
    File::open(directory.parent().unwrap_or(directory))?.sync_all()?;
    let (mut source, space) = (File::open(source)?, rustix::fs::statvfs(directory)?);
    if source.metadata()?.len() > space.f_bavail.saturating_mul(space.f_frsize) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let copy = WholeFile::create(path)?;
    io::copy(&mut source, &mut copy.file())?;
    copy.finish()
}
