//! `ringlite extract-dqlite`: writes the databases in a data directory of dqlite as SQLite files.

use std::error::Error;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ringlite_dqlite_files::Database;
use ringlite_os::whole_file::WholeFile;
use ringlite_router::SourceFile;

use super::tell;

/// dqlite allows any name, including a path. These characters are percent-encoded in a file name.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');

/// Write the databases in a data directory of dqlite or cowsql as SQLite files
///
/// The directory is not changed. Its node must be stopped. The files have all transactions in that
/// node's log, so use the member whose log ends in the highest term and index.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExtractArgs {
    /// dqlite's data directory, which contains the file metadata1
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The directory for the files; created if missing. Existing files are not replaced
    #[arg(value_name = "OUTPUT")]
    output: PathBuf,
}

/// Runs the command.
pub(crate) fn run(args: &ExtractArgs) -> Result<(), Box<dyn Error>> {
    let contents = ringlite_dqlite_files::read(&args.directory)?;
    let (term, index) = (contents.last.term.0, contents.last.index.0);
    tell(format_args!("the log ends at index {index} of term {term}"));
    if contents.databases.is_empty() {
        return Err("this node has no databases; if it is a spare, use a voter's directory".into());
    }
    for (name, database) in &contents.databases {
        let path = args
            .output
            .join(utf8_percent_encode(name, ENCODED).to_string());
        let written = std::fs::create_dir_all(&args.output).and_then(|()| write(database, &path));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        // An uncompressed snapshot has no checksum.
        SourceFile::open(&path, true)?;
        tell(format_args!("wrote {}", path.display()));
    }
    Ok(())
}

fn write(database: &Database, path: &Path) -> std::io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Err(std::io::Error::other(
            "it exists; choose an empty directory",
        ));
    }
    let file = WholeFile::create_copy(path)?;
    file.file().set_permissions(Permissions::from_mode(0o600))?;
    database.write_to(file.file())?;
    file.finish()
}
