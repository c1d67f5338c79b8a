//! Keeps database files that a node would otherwise overwrite, and that its log cannot recreate.
//! Only an operator removes them.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use ringlite_os::whole_file::WholeFile;

/// SQLite's files that may hold the latest commits of a database. They move first, so that an
/// interrupted move is completed under the same name.
const COMPANIONS: [&str; 2] = ["-wal", "-journal"];

/// The files that were set aside from one directory of databases.
#[derive(Clone, Debug)]
pub struct SetAside {
    databases: PathBuf,
    directory: PathBuf,
}

impl SetAside {
    /// They are in a directory next to `databases`.
    pub fn of(databases: &Path) -> Self {
        Self {
            databases: databases.to_owned(),
            directory: databases.with_file_name("set-aside"),
        }
    }

    /// Whether there is a complete file.
    pub fn has_files(&self) -> bool {
        let mut files = self.directory.read_dir().into_iter().flatten().flatten();
        files.any(|file| file.path().extension().is_some_and(|it| it != "partial"))
    }

    /// Durably moves a file that belongs to none of the node's databases.
    ///
    /// # Errors
    /// The file system reports one.
    pub fn move_unlisted(&self, name: &str) -> io::Result<()> {
        self.create_directory()?;
        let mut candidates = (1_u64..).map(|number| format!("{name}.unlisted-{number}"));
        let kept = candidates.find(|it| !self.directory.join(it).exists());
        let kept = kept.unwrap_or_default();
        for suffix in COMPANIONS.into_iter().chain([""]) {
            let from = self.databases.join(format!("{name}{suffix}"));
            match fs::rename(from, self.directory.join(format!("{kept}{suffix}"))) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        File::open(&self.directory)?.sync_all()?;
        let (from, to) = (self.databases.join(name), self.directory.join(kept));
        let (from, to) = (from.display(), to.display());
        warn!("{from} belonged to none of this node's databases, and is kept as {to}");
        Ok(())
    }

    /// Durably copies the file of a database that differs from the majority's. An earlier copy
    /// stays, because the file may be partly repaired by now.
    ///
    /// # Errors
    /// The file system reports one, or `free_bytes` finds too little space in the copy's directory.
    pub fn copy_outvoted(
        &self,
        name: &str,
        id: u64,
        free_bytes: impl FnOnce(&Path) -> io::Result<u64>,
    ) -> io::Result<()> {
        let path = self.directory.join(format!("{name}.outvoted-{id}"));
        if path.exists() {
            return Ok(());
        }
        let mut source = File::open(self.databases.join(name))?;
        self.create_directory()?;
        if source.metadata()?.len() > free_bytes(&self.directory)? {
            return Err(ErrorKind::StorageFull.into());
        }
        let copy = WholeFile::create(&path)?;
        io::copy(&mut source, &mut copy.file())?;
        copy.finish()?;
        let path = path.display();
        warn!("database {name} differed from the majority's, and is kept as {path}");
        Ok(())
    }

    fn create_directory(&self) -> io::Result<()> {
        (DirBuilder::new().recursive(true).mode(0o700)).create(&self.directory)?;
        File::open(self.directory.join(".."))?.sync_all()
    }
}
