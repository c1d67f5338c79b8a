//! Client requests that create, drop, back up and restore databases. They are Ringlite only.

use std::path::Path;

use ringlite_os::whole_file::WholeFile;
use ringlite_protocol::backup_head::BackupHead;
use ringlite_protocol::{DatabaseEntry, Request, Response};
use ringlite_types::LogIndex;

use super::{Client, ClientError};

/// The chunk size of a restore: large enough for throughput, and small enough that another client's
/// commit does not wait long for one.
const CHUNK_BYTES: usize = 256 << 10;

/// The expectation that an error names if a backup's chunks do not add up to its size.
const BACKUP_BYTES: &str = "the number of bytes announced by BACKUP";

/// A database file that [`Client::send_restore`] uploads, such as `ringlite::client::SourceFile`.
pub trait RestoreSource {
    /// The file size in bytes.
    fn bytes(&self) -> u64;

    /// Reads up to `bytes_max` bytes at `offset`. Returns `None` at the end of the file.
    ///
    /// # Errors
    /// The file cannot be read.
    fn read_chunk(&mut self, offset: u64, bytes_max: usize)
    -> Result<Option<Vec<u8>>, ClientError>;

    /// Called after the last chunk.
    ///
    /// # Errors
    /// The file has been modified since it was opened.
    fn check_is_unchanged(&self) -> Result<(), ClientError>;
}

impl Client {
    /// Creates a database with pages of `page_size` bytes, a power of two from 512 to 65536.
    /// [`Client::open`] creates databases with pages of 4096 bytes. Ringlite only.
    ///
    /// # Errors
    /// Fails if the database exists. See also [`Client::execute`].
    pub fn create_database(&mut self, name: &str, page_size: u32) -> Result<(), ClientError> {
        let create = Request::CreateDatabase {
            name: name.to_owned(),
            page_size,
        };
        self.change_database(name, &create)
    }

    /// [`Client::open`] that returns false instead of creating the database.
    #[doc(hidden)]
    pub fn open_existing(&mut self, name: &str) -> Result<bool, ClientError> {
        const NOT_FOUND: u64 = ringlite_protocol::FailureCode::NotFound as u64;
        match self.open_with(name, ringlite_protocol::OPEN_EXISTING) {
            Err(ClientError::Failure {
                code: NOT_FOUND, ..
            }) => Ok(false),
            opened => opened.map(|()| true),
        }
    }

    /// Drops a database on all nodes. Sessions that have it open get an error on their next
    /// request. Ringlite only.
    ///
    /// # Errors
    /// Fails if the database does not exist. See also [`Client::execute`].
    pub fn drop_database(&mut self, name: &str) -> Result<(), ClientError> {
        let drop = Request::DropDatabase {
            name: name.to_owned(),
        };
        self.change_database(name, &drop)
    }

    /// Cancels and rolls back a database's current write transaction, whichever client owns it.
    /// [`Client::status`] lists long-running transactions. Ringlite only.
    ///
    /// # Errors
    /// Fails if there is no write transaction. See also [`Client::execute`].
    pub fn stop_writer(&mut self, name: &str) -> Result<(), ClientError> {
        let stop = Request::StopWriter {
            name: name.to_owned(),
        };
        self.change_database(name, &stop)
    }

    fn change_database(&mut self, name: &str, request: &Request) -> Result<(), ClientError> {
        match self.request_about(name, request)? {
            Response::Empty => Ok(()),
            other => Err(self.unexpected("EMPTY", &other)),
        }
    }

    /// Lists the databases that the node has applied. The leader lists those of the whole cluster,
    /// also in shards that it does not lead. Ringlite only.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn databases(&mut self) -> Result<Vec<DatabaseEntry>, ClientError> {
        match self.request(&Request::Databases)? {
            Response::Databases(databases) => Ok(databases),
            other => Err(self.unexpected("DATABASES", &other)),
        }
    }

    /// Writes a consistent backup of a database to `path` as a SQLite file, without blocking
    /// writers. The file is named `PATH.partial` until it is complete. Ringlite only.
    ///
    /// With `local`, the backup contains what this node has applied. Otherwise the node must be the
    /// leader, and the backup includes every write acknowledged before the call.
    ///
    /// `progress` receives the bytes transferred and the total.
    ///
    /// # Errors
    /// [`ClientError::File`] if the file cannot be written. Fails if the database does not exist.
    /// Also fails if the snapshot is aborted, for example by a leader change; start again in that
    /// case.
    pub fn backup(
        &mut self,
        database: &str,
        local: bool,
        path: &Path,
        progress: impl FnMut(u64, u64),
    ) -> Result<BackupHead, ClientError> {
        let cannot = |action| {
            move |source| ClientError::File {
                path: path.to_owned(),
                action,
                source,
            }
        };
        let mut file = WholeFile::create_copy(path).map_err(cannot("create"))?;
        let write = |bytes: &[u8]| file.write(bytes).map_err(cannot("write"));
        let head = self.stream_backup(database, local, write, progress)?;
        file.finish().map_err(cannot("finish"))?;
        Ok(head)
    }

    /// Like [`Client::backup`], but passes the bytes of the file to `write` as they arrive.
    #[doc(hidden)]
    pub fn stream_backup(
        &mut self,
        database: &str,
        local: bool,
        mut write: impl FnMut(&[u8]) -> Result<(), ClientError>,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<BackupHead, ClientError> {
        let backup = Request::Backup {
            database: database.to_owned(),
            local,
        };
        let head = match self.request_about(database, &backup)? {
            Response::Backup {
                applied,
                page_size,
                page_count,
            } => BackupHead {
                applied: LogIndex(applied),
                page_size: u32::try_from(page_size).unwrap_or(0),
                page_count: u32::try_from(page_count).unwrap_or(0),
            },
            other => return Err(self.unexpected("BACKUP", &other)),
        };
        let mut done = 0;
        while done < head.bytes() {
            let response = self.receive_success()?;
            let Response::BackupChunk { bytes } = &response else {
                return Err(self.unexpected("BACKUP_CHUNK", &response));
            };
            done += bytes.len() as u64;
            if bytes.is_empty() || done > head.bytes() {
                return Err(self.unexpected(BACKUP_BYTES, &response));
            }
            // The rest of the backup cannot be cancelled, so a failure closes the connection.
            write(bytes).inspect_err(|_| self.connection = None)?;
            self.run_callback(|| progress(done, head.bytes()));
        }
        Ok(head)
    }

    /// Uploads a database file to the leader. It is invisible until [`Client::finish_restore`].
    /// Unless `replace` is set, the database must not exist. Ringlite only.
    ///
    /// `progress` receives the bytes that are durable on a quorum, and the total.
    ///
    /// # Errors
    /// Connection and server errors. The database is then unchanged, and the upload is discarded
    /// when the connection closes.
    pub fn send_restore(
        &mut self,
        database: &str,
        file: &mut impl RestoreSource,
        replace: bool,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), ClientError> {
        let begin = Request::BeginRestore {
            database: database.to_owned(),
            file_bytes: file.bytes(),
            replace,
        };
        self.change_database(database, &begin)?;
        let mut done = 0;
        while let Some(bytes) = file.read_chunk(done, CHUNK_BYTES)? {
            done += bytes.len() as u64;
            self.request_empty(&Request::RestoreChunk { bytes })?;
            progress(done, file.bytes());
        }
        file.check_is_unchanged()
    }

    /// Installs the uploaded file as the database. On return, the restore is durable on a quorum,
    /// and all sessions on the replaced database have ended.
    ///
    /// # Errors
    /// See [`Client::execute`]. After [`ClientError::is_outcome_unknown`] or a lost connection, the
    /// restore may or may not have happened. After other errors it has not.
    pub fn finish_restore(&mut self) -> Result<(), ClientError> {
        self.request_empty(&Request::FinishRestore)
    }
}
