//! Server responses.

mod failure;
mod reply;

use ringlite_types::{Column, ColumnKind, Error, RowBatch, join_declared_type};

use super::WORD_BYTES;
use super::body::{BodyReader, put_blob, put_i64, put_text, put_u32, put_u64};
use super::cluster::{ClusterFormat, MemberEntry, Role, ServerEntry};
use super::dialect::Dialect;
use super::error::{FailureCode, WireError};
use super::frame::{FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader, put_message};
use super::tuple::{put_row, row};

/// The type of each response, as in its frame header.
mod kind {
    pub(super) const FAILURE: u8 = 0;
    pub(super) const SERVER: u8 = 1;
    pub(super) const WELCOME: u8 = 2;
    pub(super) const SERVERS: u8 = 3;
    pub(super) const DB: u8 = 4;
    pub(super) const STMT: u8 = 5;
    pub(super) const RESULT: u8 = 6;
    pub(super) const ROWS: u8 = 7;
    pub(super) const EMPTY: u8 = 8;
    pub(super) const FILES: u8 = 9;
    pub(super) const METADATA: u8 = 10;
    pub(super) const DIGEST: u8 = 0x80;
    pub(super) const STATUS: u8 = 0x81;
    pub(super) const BACKUP: u8 = 0x90;
    pub(super) const BACKUP_CHUNK: u8 = 0x91;
    pub(super) const DATABASES: u8 = 0x96;
    pub(super) const JOINED: u8 = 0x97;
}

/// Ends the last ROWS message of a result.
const ROWS_COMPLETE: [u8; WORD_BYTES] = [0xff; WORD_BYTES];
/// Ends a ROWS message that is not the last. Neither marker can start a row, since 14 and 15 are
/// not type codes.
const ROWS_FOLLOW: [u8; WORD_BYTES] = [0xee; WORD_BYTES];

/// One file of a dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DumpFile {
    /// Its name.
    pub name: String,
    /// Its content, in whole words of 8 bytes.
    pub bytes: Vec<u8>,
}

/// A database of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseEntry {
    /// Its name.
    pub name: String,
    /// Its id, which is the log index at which it was created.
    pub id: u64,
    /// The size of its pages, in bytes.
    pub page_size: u64,
    /// Its length in pages.
    pub page_count: u64,
}

/// A response. The numbers are the frame types.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Response {
    /// 0: the request failed.
    Failure {
        /// An extended SQLite result code, or a [`FailureCode`].
        code: u64,
        /// The error message.
        message: String,
    },
    /// 0: a FAILURE with the server's error, for a peer that has announced typed errors.
    #[doc(hidden)]
    TypedFailure {
        code: u64,
        message: String,
        error: Box<Error>,
    },
    /// 1: the leader.
    Server {
        /// Its id, 0 if not known.
        id: u64,
        /// Its address, empty if not known.
        address: String,
    },
    /// 1, for a client that sent [`super::PROTOCOL_LEGACY`]: the leader's address.
    ///
    /// On the wire it is indistinguishable from [`Response::Server`], so decoding never returns it.
    LegacyServer {
        /// Its address, empty if not known.
        address: String,
    },
    /// 2: the response to CLIENT.
    Welcome {
        /// The suggested heartbeat interval for clients. It is not enforced.
        heartbeat_timeout_ms: u64,
    },
    /// 3: the members of the cluster.
    Servers {
        /// The requested layout.
        format: ClusterFormat,
        /// The members.
        servers: Vec<ServerEntry>,
    },
    /// 4: a database is open.
    Database {
        /// Its id, 0.
        id: u32,
    },
    /// 5: a statement is prepared.
    Statement {
        /// The database's id, 0.
        database: u32,
        /// The statement's id.
        id: u32,
        /// How many parameters it has.
        parameters: u64,
        /// Where the next statement starts, as an offset in the text. Only in schema 1.
        tail: Option<u64>,
    },
    /// 6: the result of statements that return no rows.
    Result {
        /// The rowid that was inserted last on this connection.
        last_insert_rowid: i64,
        /// The number of rows changed by the last INSERT, UPDATE or DELETE.
        changes: u64,
    },
    /// 7: a batch of rows. The server sends further batches without another request.
    Rows(RowBatch),
    /// 8: success.
    Empty,
    /// 9: a database, as files.
    Files(Vec<DumpFile>),
    /// 10: the response to DESCRIBE.
    Metadata {
        /// The failure domain of the node.
        failure_domain: u64,
        /// Its weight.
        weight: u64,
    },
    /// 0x80, Ringlite: the digest of this node's copy of a database.
    Digest {
        /// The index that the copy is at.
        applied: u64,
        /// Its length in pages.
        page_count: u64,
        /// The length of a page, in bytes.
        page_size: u64,
        /// The digest, in hexadecimal. Equal copies have equal digests.
        digest: String,
    },
    /// 0x81, Ringlite: the state of this node.
    Status {
        /// A JSON object.
        json: String,
    },
    /// 0x90, Ringlite: the header of a backup, whose content follows in BACKUP_CHUNK messages.
    Backup {
        /// The index that the copy is at.
        applied: u64,
        /// The length of a page, in bytes.
        page_size: u64,
        /// Its length in pages.
        page_count: u64,
    },
    /// 0x91, Ringlite: the next chunk of a backup.
    BackupChunk {
        /// Whole pages.
        bytes: Vec<u8>,
    },
    /// 0x96, Ringlite: the databases of this node.
    Databases(Vec<DatabaseEntry>),
    /// 0x97, Ringlite: the requesting node is a member.
    Joined {
        /// The id of the cluster.
        cluster: u128,
        /// The id of the node.
        id: u64,
        /// The number of shards on each node.
        shards: u64,
        /// All members, including the requesting node.
        members: Vec<MemberEntry>,
    },
}

impl From<&WireError> for Response {
    fn from(error: &WireError) -> Self {
        Self::Failure {
            code: error.failure_code(),
            message: error.failure_message(),
        }
    }
}

impl Response {
    /// A FAILURE with a code that is not SQLite's.
    pub fn failure(code: FailureCode, message: impl Into<String>) -> Self {
        Self::Failure {
            code: code as u64,
            message: message.into(),
        }
    }

    /// Appends the message's header and body to `out`.
    ///
    /// # Errors
    /// [`WireError::TooLarge`] above [`FRAME_BYTES_MAX`], and [`WireError::UnalignedFile`]. `out`
    /// is then unchanged, and the error can be sent instead with [`Response::from`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), WireError> {
        self.encode_in(Dialect::Dqlite, out)
    }

    /// [`Response::encode`] in the dialect that the client has requested.
    #[doc(hidden)]
    pub fn encode_in(&self, dialect: Dialect, out: &mut Vec<u8>) -> Result<(), WireError> {
        let start = out.len();
        put_message(out, self.kind(), FRAME_BYTES_MAX, |out| {
            self.put_body(out, dialect)
        })?;
        dialect.confirm(&mut out[start..]);
        Ok(())
    }

    /// The name of the response type in the protocol's specification.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Failure { .. } | Self::TypedFailure { .. } => "FAILURE",
            Self::Server { .. } | Self::LegacyServer { .. } => "SERVER",
            Self::Welcome { .. } => "WELCOME",
            Self::Servers { .. } => "SERVERS",
            Self::Database { .. } => "DB",
            Self::Statement { .. } => "STMT",
            Self::Result { .. } => "RESULT",
            Self::Rows(_) => "ROWS",
            Self::Empty => "EMPTY",
            Self::Files(_) => "FILES",
            Self::Metadata { .. } => "METADATA",
            Self::Digest { .. } => "DIGEST",
            Self::Status { .. } => "STATUS",
            Self::Backup { .. } => "BACKUP",
            Self::BackupChunk { .. } => "BACKUP_CHUNK",
            Self::Databases(_) => "DATABASES",
            Self::Joined { .. } => "JOINED",
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Failure { .. } | Self::TypedFailure { .. } => kind::FAILURE,
            Self::Server { .. } | Self::LegacyServer { .. } => kind::SERVER,
            Self::Welcome { .. } => kind::WELCOME,
            Self::Servers { .. } => kind::SERVERS,
            Self::Database { .. } => kind::DB,
            Self::Statement { .. } => kind::STMT,
            Self::Result { .. } => kind::RESULT,
            Self::Rows(_) => kind::ROWS,
            Self::Empty => kind::EMPTY,
            Self::Files(_) => kind::FILES,
            Self::Metadata { .. } => kind::METADATA,
            Self::Digest { .. } => kind::DIGEST,
            Self::Status { .. } => kind::STATUS,
            Self::Backup { .. } => kind::BACKUP,
            Self::BackupChunk { .. } => kind::BACKUP_CHUNK,
            Self::Databases(_) => kind::DATABASES,
            Self::Joined { .. } => kind::JOINED,
        }
    }

    /// Writes the body and returns its schema.
    fn put_body(&self, out: &mut Vec<u8>, dialect: Dialect) -> Result<u8, WireError> {
        match self {
            Self::Failure { code, message } => {
                put_u64(out, *code);
                put_text(out, message);
            }
            Self::TypedFailure {
                code,
                message,
                error,
            } => return Ok(failure::put(out, *code, message, error)),
            Self::Server { id, address } => {
                put_u64(out, *id);
                put_text(out, address);
            }
            Self::LegacyServer { address } => put_text(out, address),
            Self::Welcome {
                heartbeat_timeout_ms,
            } => put_u64(out, *heartbeat_timeout_ms),
            Self::Servers { format, servers } => put_servers(out, *format, servers),
            Self::Database { id } => {
                put_u32(out, *id);
                put_u32(out, 0);
            }
            Self::Statement {
                database,
                id,
                parameters,
                tail,
            } => {
                put_u32(out, *database);
                put_u32(out, *id);
                put_u64(out, *parameters);
                if let Some(offset) = tail {
                    put_u64(out, *offset);
                    return Ok(1);
                }
            }
            Self::Result {
                last_insert_rowid,
                changes,
            } => {
                put_i64(out, *last_insert_rowid);
                put_u64(out, *changes);
            }
            Self::Rows(batch) => put_rows(out, batch, dialect),
            Self::Empty => put_u64(out, 0),
            Self::Files(files) => put_files(out, files)?,
            Self::Metadata {
                failure_domain,
                weight,
            } => {
                put_u64(out, *failure_domain);
                put_u64(out, *weight);
            }
            Self::Digest { .. }
            | Self::Status { .. }
            | Self::Backup { .. }
            | Self::BackupChunk { .. }
            | Self::Databases(_)
            | Self::Joined { .. } => self.put_extension_body(out),
        }
        Ok(0)
    }

    /// Writes the body of a response that dqlite does not have.
    fn put_extension_body(&self, out: &mut Vec<u8>) {
        match self {
            Self::Digest {
                applied,
                page_count,
                page_size,
                digest,
            } => {
                put_u64(out, *applied);
                put_u64(out, *page_count);
                put_u64(out, *page_size);
                put_text(out, digest);
            }
            Self::Status { json } => put_text(out, json),
            Self::Backup {
                applied,
                page_size,
                page_count,
            } => {
                put_u64(out, *applied);
                put_u64(out, *page_size);
                put_u64(out, *page_count);
            }
            Self::BackupChunk { bytes } => put_blob(out, bytes),
            Self::Databases(databases) => put_databases(out, databases),
            Self::Joined {
                cluster,
                id,
                shards,
                members,
            } => {
                put_u64(out, *cluster as u64);
                put_u64(out, (*cluster >> 64) as u64);
                put_u64(out, *id);
                put_u64(out, *shards);
                put_u64(out, members.len() as u64);
                for member in members {
                    put_u64(out, member.id);
                    put_u64(out, member.incarnation);
                    put_text(out, &member.address);
                }
            }
            _ => unreachable!("`put_body` encodes dqlite's responses"),
        }
    }

    /// Decodes the body of a response with this type and schema.
    ///
    /// SERVERS is decoded with roles, the default of [`Request::Cluster`](super::Request::Cluster);
    /// for the other layout see [`decode_servers`]. Columns have the kind [`ColumnKind::Plain`]
    /// unless a Ringlite node lists their kinds. Values are decoded to the storage class of their
    /// type code.
    ///
    /// # Errors
    /// Fails if the body violates the protocol. The connection is then unusable.
    pub fn decode(kind: u8, schema: u8, body: &[u8]) -> Result<Self, WireError> {
        let reader = &mut BodyReader::new(body);
        Ok(match kind {
            kind::FAILURE => failure::read(reader, schema)?,
            kind::SERVER => Self::Server {
                id: reader.u64("the id of the leader")?,
                address: reader.text("the address of the leader")?.to_owned(),
            },
            kind::WELCOME => Self::Welcome {
                heartbeat_timeout_ms: reader.u64("the heartbeat timeout")?,
            },
            kind::SERVERS => Self::Servers {
                format: ClusterFormat::WithRoles,
                servers: decode_servers(ClusterFormat::WithRoles, body)?,
            },
            kind::DB => {
                let id = reader.u32("the id of the database")?;
                reader.u32("the padding")?;
                Self::Database { id }
            }
            kind::STMT => Self::Statement {
                database: reader.u32("the id of the database")?,
                id: reader.u32("the id of the statement")?,
                parameters: reader.u64("the number of parameters")?,
                tail: if schema == 0 {
                    None
                } else {
                    Some(reader.u64("the tail offset")?)
                },
            },
            kind::RESULT => Self::Result {
                last_insert_rowid: reader.i64("the last rowid")?,
                changes: reader.u64("the number of changes")?,
            },
            kind::ROWS => Self::Rows(rows(reader)?),
            kind::EMPTY => {
                reader.u64("the unused word")?;
                Self::Empty
            }
            kind::FILES => Self::Files(files(reader)?),
            kind::METADATA => Self::Metadata {
                failure_domain: reader.u64("the failure domain")?,
                weight: reader.u64("the weight")?,
            },
            _ => return Self::decode_extension(kind, reader),
        })
    }

    /// Reads the body of a response that dqlite does not have.
    fn decode_extension(kind: u8, reader: &mut BodyReader<'_>) -> Result<Self, WireError> {
        Ok(match kind {
            kind::DIGEST => Self::Digest {
                applied: reader.u64("the applied index")?,
                page_count: reader.u64("the number of pages")?,
                page_size: reader.u64("the page size")?,
                digest: reader.text("the digest")?.to_owned(),
            },
            kind::STATUS => Self::Status {
                json: reader.text("the status")?.to_owned(),
            },
            kind::BACKUP => Self::Backup {
                applied: reader.u64("the applied index")?,
                page_size: reader.u64("the page size")?,
                page_count: reader.u64("the number of pages")?,
            },
            kind::BACKUP_CHUNK => Self::BackupChunk {
                bytes: reader.blob("the bytes of the copy")?.to_owned(),
            },
            kind::DATABASES => Self::Databases(databases(reader)?),
            kind::JOINED => Self::Joined {
                cluster: u128::from(reader.u64("the id of the cluster")?)
                    | u128::from(reader.u64("the id of the cluster")?) << 64,
                id: reader.u64("the id of the node")?,
                shards: reader.u64("the number of shards")?,
                members: members(reader)?,
            },
            _ => return Err(WireError::UnknownResponse { kind }),
        })
    }
}

/// Returns the bytes before and after a database's content in the FILES response to DUMP, so that
/// the content can be streamed. `file_bytes` must be a multiple of 8. The WAL file that follows is
/// empty.
///
/// # Errors
/// [`WireError::TooLarge`] if the response does not fit in a frame.
pub fn dump_around(name: &str, file_bytes: u64) -> Result<(Vec<u8>, Vec<u8>), WireError> {
    let mut before = vec![0; FRAME_HEADER_BYTES];
    put_u64(&mut before, 2);
    put_text(&mut before, name);
    put_u64(&mut before, file_bytes);
    let mut after = Vec::new();
    put_text(&mut after, &format!("{name}-wal"));
    put_u64(&mut after, 0);
    let around = before.len() - FRAME_HEADER_BYTES + after.len();
    let bytes = (around as u64).saturating_add(file_bytes);
    let words = u32::try_from(bytes / WORD_BYTES as u64).ok();
    let Some(words) = words.filter(|_| bytes <= FRAME_BYTES_MAX) else {
        let bytes_max = FRAME_BYTES_MAX;
        return Err(WireError::TooLarge { bytes, bytes_max });
    };
    let header = FrameHeader {
        words,
        kind: kind::FILES,
        schema: 0,
    };
    before[..FRAME_HEADER_BYTES].copy_from_slice(&header.encode());
    Ok((before, after))
}

/// Decodes the body of a SERVERS response in the requested layout.
///
/// # Errors
/// See [`Response::decode`].
pub fn decode_servers(format: ClusterFormat, body: &[u8]) -> Result<Vec<ServerEntry>, WireError> {
    let reader = &mut BodyReader::new(body);
    // An id and the shortest address.
    let count = reader.count(2 * WORD_BYTES, "the number of servers")?;
    (0..count)
        .map(|_| {
            Ok(ServerEntry {
                id: reader.u64("the id of a server")?,
                address: reader.text("the address of a server")?.to_owned(),
                role: match format {
                    ClusterFormat::WithoutRoles => Role::Voter,
                    ClusterFormat::WithRoles => {
                        Role::from_word(reader.u64("the role of a server")?)?
                    }
                },
            })
        })
        .collect()
}

fn put_servers(out: &mut Vec<u8>, format: ClusterFormat, servers: &[ServerEntry]) {
    put_u64(out, servers.len() as u64);
    for server in servers {
        put_u64(out, server.id);
        put_text(out, &server.address);
        if format == ClusterFormat::WithRoles {
            put_u64(out, server.role as u64);
        }
    }
}

fn put_databases(out: &mut Vec<u8>, databases: &[DatabaseEntry]) {
    put_u64(out, databases.len() as u64);
    for database in databases {
        put_text(out, &database.name);
        put_u64(out, database.id);
        put_u64(out, database.page_size);
        put_u64(out, database.page_count);
    }
}

fn databases(reader: &mut BodyReader<'_>) -> Result<Vec<DatabaseEntry>, WireError> {
    // The shortest name and three numbers.
    let count = reader.count(4 * WORD_BYTES, "the number of databases")?;
    (0..count)
        .map(|_| {
            Ok(DatabaseEntry {
                name: reader.text("the name of a database")?.to_owned(),
                id: reader.u64("the id of a database")?,
                page_size: reader.u64("the page size")?,
                page_count: reader.u64("the number of pages")?,
            })
        })
        .collect()
}

fn members(reader: &mut BodyReader<'_>) -> Result<Vec<MemberEntry>, WireError> {
    // The shortest address and two numbers.
    let count = reader.count(3 * WORD_BYTES, "the number of members")?;
    (0..count)
        .map(|_| {
            Ok(MemberEntry {
                id: reader.u64("the id of a member")?,
                incarnation: reader.u64("the incarnation of a member")?,
                address: reader.text("the address of a member")?.to_owned(),
            })
        })
        .collect()
}

fn put_rows(out: &mut Vec<u8>, batch: &RowBatch, dialect: Dialect) {
    put_u64(out, batch.columns.len() as u64);
    for column in batch.columns.iter() {
        put_text(out, &join_declared_type(column));
    }
    if !batch.columns.is_empty() {
        for row in &batch.rows {
            put_row(out, &batch.columns, row, dialect);
        }
    }
    out.extend_from_slice(if batch.complete {
        &ROWS_COMPLETE
    } else {
        &ROWS_FOLLOW
    });
    let kinds = batch.columns.iter().map(|column| column.kind);
    if dialect == Dialect::Extended && kinds.clone().any(|kind| kind != ColumnKind::Plain) {
        let codes: Vec<u8> = kinds.map(kind_code).collect();
        put_blob(out, &codes);
    }
}

fn kind_code(kind: ColumnKind) -> u8 {
    match kind {
        ColumnKind::Plain => 0,
        ColumnKind::DateTime => 1,
        ColumnKind::Boolean => 2,
    }
}

/// Reads the end marker of the rows, and the column kinds that the extended dialect adds.
fn read_kinds(reader: &mut BodyReader<'_>, columns: &mut [Column]) -> Result<(), WireError> {
    reader.u64("the mark at the end of the rows")?;
    if reader.left() == 0 {
        return Ok(());
    }
    for (column, code) in columns
        .iter_mut()
        .zip(reader.blob("the kinds of the columns")?)
    {
        let mut kinds = [ColumnKind::DateTime, ColumnKind::Boolean].into_iter();
        column.kind = kinds
            .find(|kind| kind_code(*kind) == *code)
            .unwrap_or_default();
    }
    Ok(())
}

fn rows(reader: &mut BodyReader<'_>) -> Result<RowBatch, WireError> {
    let count = reader.count(WORD_BYTES, "the number of columns")?;
    let mut columns: Vec<Column> = (0..count)
        .map(|_| {
            let name = reader.text_bytes("the name of a column")?;
            let name = String::from_utf8_lossy(name).into_owned();
            Ok(Column {
                name,
                kind: ColumnKind::Plain,
                declared_type: None,
            })
        })
        .collect::<Result<_, WireError>>()?;
    let mut rows = Vec::new();
    let complete = loop {
        match reader.peek_word() {
            Some(ROWS_COMPLETE) => break true,
            Some(ROWS_FOLLOW) => break false,
            // A row without columns takes no bytes, so the loop would never end.
            Some(_) if count > 0 => rows.push(row(reader, count)?),
            _ => {
                return Err(WireError::Truncated {
                    field: "the mark at the end of the rows",
                    needed: WORD_BYTES as u64,
                    left: reader.left() as u64,
                });
            }
        }
    };
    read_kinds(reader, &mut columns)?;
    Ok(RowBatch {
        columns: columns.into(),
        rows,
        complete,
    })
}

fn put_files(out: &mut Vec<u8>, files: &[DumpFile]) -> Result<(), WireError> {
    put_u64(out, files.len() as u64);
    for DumpFile { name, bytes } in files {
        if !bytes.len().is_multiple_of(WORD_BYTES) {
            return Err(WireError::UnalignedFile {
                name: name.clone(),
                bytes: bytes.len(),
            });
        }
        put_text(out, name);
        put_u64(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
    Ok(())
}

fn files(reader: &mut BodyReader<'_>) -> Result<Vec<DumpFile>, WireError> {
    // The shortest name and a length.
    let count = reader.count(2 * WORD_BYTES, "the number of files")?;
    (0..count)
        .map(|_| {
            let name = reader.text("the name of a file")?.to_owned();
            let length = reader.u64("the length of a file")?;
            Ok(DumpFile {
                name,
                bytes: reader.bytes(length, "the content of a file")?.to_vec(),
            })
        })
        .collect()
}
