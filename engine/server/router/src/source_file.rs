//! A SQLite file to restore. It is validated, and checked for changes while it is read.

use std::error::Error;
use std::fs::{File, Metadata};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use ringlite_changes::configuration::Configuration;
use ringlite_changes::restore;
use ringlite_os::whole_file::{is_database_of_running_node, reject_journal_or_wal};
use ringlite_replica::file_header::{self, HEADER_BYTES};
use ringlite_sql::depth::{self, GuardedDrop, guarded};
use ringlite_wire::{ClientError, RestoreSource};
use rusqlite::{Connection, OpenFlags};
use tempfile::{NamedTempFile, TempPath};

const COPY_CHUNK_BYTES: usize = 1 << 20;

/// A self-contained SQLite database file, for
/// [`Client::send_restore`](ringlite_wire::Client::send_restore).
#[derive(Debug)]
pub struct SourceFile {
    path: PathBuf,
    /// Holds a read transaction, which blocks writers in rollback-journal mode. It is dropped
    /// before `file`, because closing any other handle of the file releases the process's locks on
    /// it.
    reader: GuardedDrop<Connection>,
    file: File,
    bytes: u64,
    modified: Option<SystemTime>,
}

impl SourceFile {
    /// Opens a database file in rollback-journal or WAL mode. With `check`, it runs `PRAGMA
    /// quick_check`, which reads the whole file.
    ///
    /// # Errors
    /// [`ClientError::File`] if the file cannot be read. [`ClientError::NotRestorable`] if it is
    /// corrupt, or part of the database is still in its journal, its WAL or a running node's log.
    pub fn open(path: &Path, check: bool) -> Result<Self, ClientError> {
        let rejected = |reason: &dyn std::fmt::Display| ClientError::NotRestorable {
            path: path.to_owned(),
            reason: reason.to_string(),
        };
        if is_database_of_running_node(path) {
            return Err(rejected(
                &"it belongs to a running node, and may lack the latest commits: copy the \
                  database with `ringlite backup`, and restore that copy",
            ));
        }
        let cannot = |action| move |source| file_error(path, action, source);
        let file = File::open(path).map_err(cannot("open"))?;
        let metadata = file.metadata().map_err(cannot("examine"))?;
        let mut header = Vec::new();
        let start = (&file).take(HEADER_BYTES as u64).read_to_end(&mut header);
        start.map_err(cannot("read"))?;
        file_header::check_header(&header, metadata.len()).map_err(|reason| rejected(&reason))?;
        reject_journal_or_wal(path).map_err(|reason| rejected(&reason))?;
        let reader = guarded(|| open_reader(path, file_header::is_in_wal_mode(&header), check))
            .map_err(|error| rejected(&format!("SQLite says: {error}")))?;
        Ok(Self {
            path: path.to_owned(),
            reader: reader.into(),
            file,
            bytes: metadata.len(),
            modified: modified(&metadata),
        })
    }

    /// The file size in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A temporary copy with the capture settings of the database that the file will replace.
    /// Returns `None` if the file has its own settings, or the database has none.
    #[doc(hidden)]
    pub fn copy_with_capture<E: Error + 'static>(
        &mut self,
        settings: impl FnOnce() -> Result<Option<Configuration>, E>,
    ) -> Result<Option<(Self, TempPath)>, Box<dyn Error>> {
        if guarded(|| restore::has_stream(&self.reader))? {
            return Ok(None);
        }
        let Some(settings) = settings()? else {
            return Ok(None);
        };
        let (mut copy, mut offset) = (NamedTempFile::new()?, 0);
        while let Some(chunk) = self.read_chunk(offset, COPY_CHUNK_BYTES)? {
            copy.write_all(&chunk)?;
            offset += chunk.len() as u64;
        }
        self.check_is_unchanged()?;
        let path = copy.into_temp_path();
        guarded(|| restore::add_stream(&path, &settings))?;
        Ok(Some((Self::open(&path, false)?, path)))
    }
}

impl RestoreSource for SourceFile {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read_chunk(
        &mut self,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, ClientError> {
        let left = usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        if left == 0 {
            return Ok(None);
        }
        let mut chunk = vec![0; left.min(bytes_max)];
        self.file
            .read_exact_at(&mut chunk, offset)
            .map_err(|source| file_error(&self.path, "read", source))?;
        Ok(Some(chunk))
    }

    fn check_is_unchanged(&self) -> Result<(), ClientError> {
        let metadata = std::fs::metadata(&self.path)
            .map_err(|source| file_error(&self.path, "examine", source))?;
        let unchanged = metadata.len() == self.bytes && modified(&metadata) == self.modified;
        let companions = reject_journal_or_wal(&self.path);
        let reason = match (unchanged, companions) {
            (false, _) => {
                "it was modified while being read; restore a copy that is not in use".into()
            }
            (true, Err(reason)) => reason,
            (true, Ok(())) => return Ok(()),
        };
        Err(ClientError::NotRestorable {
            path: self.path.clone(),
            reason,
        })
    }
}

fn modified(metadata: &Metadata) -> Option<SystemTime> {
    metadata.modified().ok()
}

fn file_error(path: &Path, action: &'static str, source: std::io::Error) -> ClientError {
    ClientError::File {
        path: path.to_owned(),
        action,
        source,
    }
}

/// Opens a connection and starts a read transaction, which it keeps open.
fn open_reader(path: &Path, is_in_wal_mode: bool, check: bool) -> rusqlite::Result<Connection> {
    let mut flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = if is_in_wal_mode {
        // The WAL is empty. Without `immutable`, SQLite would create files next to the database.
        flags |= OpenFlags::SQLITE_OPEN_URI;
        Connection::open_with_flags(immutable_uri(path), flags)?
    } else {
        Connection::open_with_flags(path, flags)?
    };
    connection.execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema")?;
    if check {
        // Tables may use the nodes' built-in functions. CHECK constraints are ignored, because a
        // row may have satisfied one when it was written and no longer does.
        ringlite_sql::functions::add(&connection)?;
        depth::add_authorizer(&connection);
        connection.pragma_update(None, "ignore_check_constraints", true)?;
        // A virtual table may need an extension, such as a tokenizer. Without modules, SQLite
        // checks only its shadow tables.
        ringlite_sql::functions::drop_modules(&connection);
        let verdict = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0));
        let verdict: String = match verdict {
            // A table that is too deep to compile does not make the file corrupt.
            Err(_) if depth::take_error().is_some() => return Ok(connection),
            Err(error) if needs_application(&error) => return Ok(connection),
            verdict => verdict?,
        };
        if verdict != "ok" {
            return Err(rusqlite::Error::SqliteFailure(
                rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT),
                Some(verdict),
            ));
        }
    }
    Ok(connection)
}

/// Whether the check cannot run without a function or collation of the application.
fn needs_application(error: &rusqlite::Error) -> bool {
    let causes = [
        "no such collation sequence",
        "unknown function",
        "no such function",
    ];
    causes
        .iter()
        .any(|cause| error.to_string().starts_with(cause))
}

fn immutable_uri(path: &Path) -> String {
    use std::os::unix::ffi::OsStrExt as _;
    let mut uri = "file:".to_owned();
    for byte in path.as_os_str().as_bytes() {
        if byte.is_ascii_alphanumeric() || b"/._-".contains(byte) {
            uri.push(char::from(*byte));
        } else {
            uri.push_str(&format!("%{byte:02X}"));
        }
    }
    uri + "?immutable=1"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_may_use_the_built_in_functions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("of_node.db");
        let connection = Connection::open(&path).unwrap();
        ringlite_sql::functions::add(&connection).unwrap();
        connection
            .execute_batch(
                "CREATE TABLE t (x REAL CHECK (sqrt(x) < 10), r REAL AS (sqrt(x))); \
                 INSERT INTO t VALUES (4)",
            )
            .unwrap();
        drop(connection);
        open_reader(&path, false, true).unwrap();
    }

    #[test]
    fn a_full_text_index_may_have_its_own_tokenizer() {
        let directory = tempfile::tempdir().unwrap();
        for module in ["fts4", "fts5"] {
            let path = directory.path().join(module);
            let script = format!(
                "CREATE VIRTUAL TABLE s USING {module}(title, tokenize=porter);
                 INSERT INTO s VALUES ('one'); PRAGMA writable_schema = ON;
                 UPDATE sqlite_schema SET sql = replace(sql, 'porter', 'own')"
            );
            Connection::open(&path)
                .unwrap()
                .execute_batch(&script)
                .unwrap();
            SourceFile::open(&path, true).unwrap();
        }
    }

    fn database(path: &Path, mode: &str) -> Connection {
        let connection = Connection::open(path).unwrap();
        let _: String = connection
            .query_row(&format!("PRAGMA journal_mode={mode}"), [], |row| row.get(0))
            .unwrap();
        connection
            .execute_batch("CREATE TABLE t (x); INSERT INTO t VALUES (randomblob(20000))")
            .unwrap();
        connection
    }

    fn rejection(path: &Path) -> String {
        match SourceFile::open(path, true) {
            Err(ClientError::NotRestorable { reason, .. }) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_closed_file_is_read_unchanged_in_each_journal_mode() {
        let directory = tempfile::tempdir().unwrap();
        for (mode, name) in [
            ("delete", "a b%?#ä.db"),
            ("wal", "c d%?#ö.db"),
            ("persist", "p.db"),
        ] {
            let path = directory.path().join(name);
            drop(database(&path, mode));
            let mut source = SourceFile::open(&path, true).unwrap();
            let mut read = Vec::new();
            while let Some(chunk) = source.read_chunk(read.len() as u64, 1000).unwrap() {
                read.extend(chunk);
            }
            assert_eq!(read, std::fs::read(&path).unwrap(), "{mode}");
            source.check_is_unchanged().unwrap();
        }
    }

    #[test]
    fn an_incomplete_or_corrupt_database_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.db");
        std::fs::write(&path, [7; 8192]).unwrap();
        assert!(rejection(&path).contains("does not begin"));
        std::fs::remove_file(&path).unwrap();

        let open = database(&path, "wal");
        assert!(rejection(&path).contains("wal_checkpoint"));
        drop(open);
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, &whole[..whole.len() - 100]).unwrap();
        assert!(rejection(&path).contains("cut off"));

        let mut corrupt = whole;
        corrupt[4096..4200].fill(0xee);
        std::fs::write(&path, &corrupt).unwrap();
        assert!(rejection(&path).contains("SQLite says"));
        assert!(
            SourceFile::open(&path, false).is_ok(),
            "no check was requested"
        );
        assert!(matches!(
            SourceFile::open(&directory.path().join("missing"), true),
            Err(ClientError::File { .. })
        ));
    }

    #[test]
    fn a_hot_journal_and_a_modified_file_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.db");
        let mut writer = database(&path, "delete");
        let source = SourceFile::open(&path, true).unwrap();
        let busy = writer.execute("INSERT INTO t VALUES (1)", []);
        assert!(busy.is_err(), "the reader's lock keeps writers out");
        drop(source);
        writer.pragma_update(None, "cache_size", 1).unwrap();
        let transaction = writer.transaction().unwrap();
        transaction
            .execute("UPDATE t SET x = randomblob(50000)", [])
            .unwrap();
        transaction
            .execute("INSERT INTO t VALUES (randomblob(90000))", [])
            .unwrap();
        assert!(rejection(&path).contains("hot journal"));
        transaction.rollback().unwrap();
        let source = SourceFile::open(&path, true).unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes.extend([0; 4096]);
        std::fs::write(&path, bytes).unwrap();
        assert!(source.check_is_unchanged().is_err());
    }
}
