//! Client requests.

use ringlite_types::Value;

use super::body::{BodyReader, check_string, put_text, put_u32, put_u64};
use super::cluster::{ClusterFormat, Role};
use super::error::WireError;
use super::extended_requests;
use super::frame::{BODY_BYTES_MAX, put_message};
use super::principal::{Password, Principal};
use super::tuple::{parameters, put_parameters};

/// The VFS name that clients send with OPEN. Servers ignore it.
pub const VFS_NAME: &str = "volatile";

/// The role in ASSIGN that clears an assignment.
const ROLE_NOT_ASSIGNED: u64 = 3;

/// The name of the SQL field in errors.
const SQL: &str = "the text of the statement";

/// The type of each request, as in its frame header.
pub(super) mod kind {
    pub(crate) const LEADER: u8 = 0;
    pub(crate) const CLIENT: u8 = 1;
    pub(crate) const OPEN: u8 = 3;
    pub(crate) const PREPARE: u8 = 4;
    pub(crate) const EXEC: u8 = 5;
    pub(crate) const QUERY: u8 = 6;
    pub(crate) const FINALIZE: u8 = 7;
    pub(crate) const EXEC_SQL: u8 = 8;
    pub(crate) const QUERY_SQL: u8 = 9;
    pub(crate) const INTERRUPT: u8 = 10;
    pub(crate) const CONNECT: u8 = 11;
    pub(crate) const ADD: u8 = 12;
    pub(crate) const ASSIGN: u8 = 13;
    pub(crate) const REMOVE: u8 = 14;
    pub(crate) const DUMP: u8 = 15;
    pub(crate) const CLUSTER: u8 = 16;
    pub(crate) const TRANSFER: u8 = 17;
    pub(crate) const DESCRIBE: u8 = 18;
    pub(crate) const WEIGHT: u8 = 19;
    pub(crate) const DIGEST: u8 = 0x80;
    pub(crate) const STATUS: u8 = 0x81;
    pub(crate) const BACKUP: u8 = 0x90;
    pub(crate) const BEGIN_RESTORE: u8 = 0x91;
    pub(crate) const RESTORE_CHUNK: u8 = 0x92;
    pub(crate) const FINISH_RESTORE: u8 = 0x93;
    pub(crate) const CREATE_DATABASE: u8 = 0x94;
    pub(crate) const DROP_DATABASE: u8 = 0x95;
    pub(crate) const DATABASES: u8 = 0x96;
    pub(crate) const JOIN: u8 = 0x97;
    pub(crate) const LEADER_OF: u8 = 0x98;
    pub(crate) const LOG_IN: u8 = 0x99;
    pub(crate) const ACT_FOR: u8 = 0x9a;
    pub(crate) const STOP_WRITER: u8 = 0x9b;
    pub(crate) const SESSION: u8 = 0x9c;
    pub(crate) const STOP_STATEMENT: u8 = 0x9d;
    pub(crate) const PRIORITIZE: u8 = 0x9e;
    pub(crate) const READ: u8 = 0x82;
}

impl super::FrameHeader {
    /// Whether a request of this type can have parameters.
    #[doc(hidden)]
    pub fn has_parameters(self) -> bool {
        matches!(self.kind, kind::EXEC | kind::QUERY) || self.sql_offset().is_some()
    }

    /// Where the SQL begins in the body of a request that has both SQL and parameters.
    #[doc(hidden)]
    pub fn sql_offset(self) -> Option<usize> {
        matches!(self.kind, kind::EXEC_SQL | kind::QUERY_SQL).then_some(super::WORD_BYTES)
    }
}

/// A request. The numbers are the frame types.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Request {
    /// 0: get the leader.
    Leader,
    /// 1: register a client.
    Client {
        /// Its id; clients send 0.
        id: u64,
    },
    /// 3: open a database, one per connection. It is created on first use, unless a flag says
    /// otherwise.
    Open {
        /// Its name.
        name: String,
        /// Ringlite's flags (`open_flags.rs`); all others are ignored.
        flags: u64,
        /// Ignored.
        vfs: String,
    },
    /// 4: prepare a statement.
    Prepare {
        /// The database's id, 0.
        database: u64,
        /// The SQL.
        sql: String,
        /// Schema 1: another statement may follow, and the response gives its offset.
        with_tail: bool,
    },
    /// 5: run a prepared statement that returns no rows.
    Execute {
        /// The database's id, 0.
        database: u32,
        /// The statement's id.
        statement: u32,
        /// Its parameters, left to right.
        parameters: Vec<Value>,
    },
    /// 6: run a prepared statement and send its rows.
    Query {
        /// The database's id, 0.
        database: u32,
        /// The statement's id.
        statement: u32,
        /// Its parameters, left to right.
        parameters: Vec<Value>,
    },
    /// 7: free a prepared statement.
    Finalize {
        /// The database's id, 0.
        database: u32,
        /// The statement's id.
        statement: u32,
    },
    /// 8: run one or more statements that return no rows.
    ExecuteSql {
        /// The database's id, 0.
        database: u64,
        /// The SQL.
        sql: String,
        /// The parameters of all statements, left to right.
        parameters: Vec<Value>,
    },
    /// 9: run one statement and send its rows.
    QuerySql {
        /// The database's id, 0.
        database: u64,
        /// The SQL.
        sql: String,
        /// Its parameters.
        parameters: Vec<Value>,
    },
    /// 10: stop sending rows.
    Interrupt {
        /// The database's id, 0.
        database: u64,
    },
    /// 11: make this socket a link between dqlite nodes. Clients do not send it.
    Connect {
        /// The node's id.
        id: u64,
        /// Its address.
        address: String,
    },
    /// 12: add a node as a spare.
    Add {
        /// Its id.
        id: u64,
        /// Its address.
        address: String,
    },
    /// 13: assign a role to a node.
    Assign {
        /// Its id.
        id: u64,
        /// The role; a request without one means a voter. `None`, encoded as 3, is a Ringlite
        /// extension that clears the assignment.
        role: Option<Role>,
    },
    /// 14: remove a node.
    Remove {
        /// Its id.
        id: u64,
    },
    /// 15: send a database as files.
    Dump {
        /// Its name.
        name: String,
    },
    /// 16: list the members.
    Cluster {
        /// The layout of the response.
        format: ClusterFormat,
    },
    /// 17: transfer leadership.
    Transfer {
        /// To this node, or to any voter if 0.
        id: u64,
    },
    /// 18: get this node's failure domain and weight.
    Describe,
    /// 19: set the weight of this node.
    Weight {
        /// The weight.
        weight: u64,
    },
    /// 0x80, Ringlite: the digest of this node's copy of a database.
    Digest {
        /// Its name.
        database: String,
        /// Wait until this index is applied.
        index_min: u64,
    },
    /// 0x81, Ringlite: the state of this node, as JSON.
    Status,
    /// 0x90, Ringlite: back up a database. The response is a BACKUP, followed by the file in
    /// BACKUP_CHUNK messages.
    Backup {
        /// Its name.
        database: String,
        /// Whether to back up what this node has applied. Otherwise it must be the leader, and the
        /// backup includes every write acknowledged before the request.
        local: bool,
    },
    /// 0x91, Ringlite: start a restore. The file follows in chunks, one per request.
    BeginRestore {
        /// The name of the database to restore.
        database: String,
        /// The length of the file, in bytes.
        file_bytes: u64,
        /// Whether to replace an existing database of that name.
        replace: bool,
    },
    /// 0x92, Ringlite: the next chunk of the file, at most 1 MiB. The response is sent when it is
    /// committed.
    RestoreChunk {
        /// The bytes.
        bytes: Vec<u8>,
    },
    /// 0x93, Ringlite: install the uploaded file as the database.
    FinishRestore,
    /// 0x94, Ringlite: create a database.
    CreateDatabase {
        /// Its name.
        name: String,
        /// The size of its pages, in bytes.
        page_size: u32,
    },
    /// 0x95, Ringlite: drop a database on all nodes.
    DropDatabase {
        /// Its name.
        name: String,
    },
    /// 0x9b, Ringlite: cancel a database's current write transaction.
    StopWriter {
        /// Its name.
        name: String,
    },
    /// 0x9d, Ringlite: cancel a running statement or a lock holder of this node.
    StopStatement {
        /// Its id in the status.
        id: u64,
    },
    /// 0x81, Ringlite: the node's status with its statement totals.
    StatusWithTotals,
    /// 0x9e, Ringlite: store a member's leader priority.
    #[doc(hidden)]
    Prioritize {
        /// The member.
        id: u64,
        /// Its priority.
        priority: u64,
    },
    /// 0x96, Ringlite: the databases of this node.
    Databases,
    /// 0x97, Ringlite: join the cluster, or update a member's details.
    Join {
        /// The requested id, or 0 to let the leader assign one.
        id: u64,
        /// The incarnation of its data directory.
        incarnation: u64,
        /// Its failure domain; `u64::MAX` keeps the stored value, or 0.
        failure_domain: u64,
        /// Its weight; `u64::MAX` keeps the stored value, or 0.
        weight: u64,
        /// Its number of shards; 0 adopts the cluster's.
        shards: u64,
        /// Its address.
        address: String,
        /// Whether it was a member before, in which case it is not added again after a removal.
        was_member: bool,
        /// The number of databases that it allows, saturating at 65,535. 0 keeps the stored value.
        databases_max: u64,
        /// The highest format level that it supports.
        format_level_max: u64,
    },
    /// 0x97 with its optional fields.
    #[doc(hidden)]
    JoinWith {
        /// A [`Request::Join`].
        join: Box<Request>,
        /// Encoded cluster-wide settings to record; empty for none.
        settings: Vec<u8>,
        /// Whether the node is a read replica; `None` keeps what is stored.
        is_read_replica: Option<bool>,
    },
    /// 0x98, Ringlite: get the leader of a database's shard. The response is that of
    /// [`Request::Leader`].
    LeaderOf {
        /// The name of the database.
        database: String,
    },
    /// 0x99, Ringlite: authenticate. The connection then has the user's permissions.
    LogIn {
        /// The user name.
        user: String,
        /// The password.
        password: Password,
    },
    /// 0x9A, Ringlite: set the identity for later requests. Only a node that has presented its
    /// certificate may send this.
    ActFor {
        /// The identity that the node vouches for.
        principal: Principal,
    },
    /// 0x82, Ringlite: run one statement that reads, at a level below `linearizable`, on any node.
    Read {
        /// 1 for `leader`, 2 for `local`. The upper 32 bits are flags, as in OPEN.
        level: u64,
        /// At `local`: wait until this index is applied.
        index_min: u64,
        /// At `local`: the staleness bound; `u64::MAX` for none.
        staleness_max_ms: u64,
        /// The name of the database.
        database: String,
        /// The SQL.
        sql: String,
    },
    /// 0x9c, Ringlite: open a link, or give write ids to a session.
    #[doc(hidden)]
    Session(super::SessionRequest),
}

impl Request {
    /// Decodes the body of a request with this type and schema.
    ///
    /// Bytes after the last field are ignored, so that fields can be added later.
    ///
    /// # Errors
    /// The [`WireError`] determines which FAILURE to send and whether to close the connection.
    /// HEARTBEAT (2) is an unknown request, as in dqlite.
    pub fn decode(kind: u8, schema: u8, body: &[u8]) -> Result<Self, WireError> {
        check_schema(kind, schema)?;
        let reader = &mut BodyReader::new(body);
        match kind {
            kind::OPEN
            | kind::PREPARE
            | kind::EXEC
            | kind::QUERY
            | kind::FINALIZE
            | kind::EXEC_SQL
            | kind::QUERY_SQL
            | kind::INTERRUPT => decode_sql(kind, schema, reader),
            kind::SESSION => super::SessionRequest::read(kind, reader).map(Self::Session),
            _ => decode_admin(kind, reader),
        }
    }

    /// Appends the message's header and body to `out`.
    ///
    /// Up to 255 parameters use schema 0, and more use schema 1.
    ///
    /// # Errors
    /// Fails if the request exceeds the size limit, has more parameters than SQLite allows, or has
    /// a NUL in its SQL or a database name. `out` is then unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), WireError> {
        match self {
            Self::Execute {
                database,
                statement,
                parameters,
            } => encode_execute(out, *database, *statement, parameters),
            Self::Query {
                database,
                statement,
                parameters,
            } => encode_query(out, *database, *statement, parameters),
            Self::ExecuteSql {
                database,
                sql,
                parameters,
            } => encode_execute_sql(out, *database, sql, parameters),
            Self::QuerySql {
                database,
                sql,
                parameters,
            } => encode_query_sql(out, *database, sql, parameters),
            _ => put_message(out, self.kind(), BODY_BYTES_MAX, |out| {
                self.check_strings()?;
                Ok(self.put_body(out))
            }),
        }
    }

    /// The type in the frame header.
    pub fn kind(&self) -> u8 {
        match self {
            Self::Leader => kind::LEADER,
            Self::Client { .. } => kind::CLIENT,
            Self::Open { .. } => kind::OPEN,
            Self::Prepare { .. } => kind::PREPARE,
            Self::Execute { .. } => kind::EXEC,
            Self::Query { .. } => kind::QUERY,
            Self::Finalize { .. } => kind::FINALIZE,
            Self::ExecuteSql { .. } => kind::EXEC_SQL,
            Self::QuerySql { .. } => kind::QUERY_SQL,
            Self::Interrupt { .. } => kind::INTERRUPT,
            Self::Connect { .. } => kind::CONNECT,
            Self::Add { .. } => kind::ADD,
            Self::Assign { .. } => kind::ASSIGN,
            Self::Remove { .. } => kind::REMOVE,
            Self::Dump { .. } => kind::DUMP,
            Self::Cluster { .. } => kind::CLUSTER,
            Self::Transfer { .. } => kind::TRANSFER,
            Self::Describe => kind::DESCRIBE,
            Self::Weight { .. } => kind::WEIGHT,
            Self::Digest { .. } => kind::DIGEST,
            Self::Status | Self::StatusWithTotals => kind::STATUS,
            Self::Backup { .. } => kind::BACKUP,
            Self::BeginRestore { .. } => kind::BEGIN_RESTORE,
            Self::RestoreChunk { .. } => kind::RESTORE_CHUNK,
            Self::FinishRestore => kind::FINISH_RESTORE,
            Self::CreateDatabase { .. } => kind::CREATE_DATABASE,
            Self::DropDatabase { .. } => kind::DROP_DATABASE,
            Self::StopWriter { .. } => kind::STOP_WRITER,
            Self::StopStatement { .. } => kind::STOP_STATEMENT,
            Self::Prioritize { .. } => kind::PRIORITIZE,
            Self::Databases => kind::DATABASES,
            Self::Join { .. } | Self::JoinWith { .. } => kind::JOIN,
            Self::LeaderOf { .. } => kind::LEADER_OF,
            Self::LogIn { .. } => kind::LOG_IN,
            Self::ActFor { .. } => kind::ACT_FOR,
            Self::Read { .. } => kind::READ,
            Self::Session(_) => kind::SESSION,
        }
    }

    /// Rejects SQL and database names that a NUL would truncate.
    fn check_strings(&self) -> Result<(), WireError> {
        const NAME: &str = "the name of the database";
        match self {
            Self::Prepare { sql, .. } => check_string(sql, SQL),
            Self::Read { database, sql, .. } => {
                check_string(database, NAME).and(check_string(sql, SQL))
            }
            Self::Open { name, .. }
            | Self::Dump { name }
            | Self::CreateDatabase { name, .. }
            | Self::DropDatabase { name }
            | Self::StopWriter { name }
            | Self::Digest { database: name, .. }
            | Self::Backup { database: name, .. }
            | Self::BeginRestore { database: name, .. } => check_string(name, NAME),
            _ => Ok(()),
        }
    }

    /// Writes the body of a request without parameters and returns its schema.
    fn put_body(&self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Leader | Self::Describe => put_u64(out, 0),
            Self::Client { id } | Self::Remove { id } | Self::Transfer { id } => put_u64(out, *id),
            Self::Open { name, flags, vfs } => {
                put_text(out, name);
                put_u64(out, *flags);
                put_text(out, vfs);
            }
            Self::Prepare {
                database,
                sql,
                with_tail,
            } => {
                put_u64(out, *database);
                put_text(out, sql);
                return u8::from(*with_tail);
            }
            Self::Execute {
                database,
                statement,
                ..
            }
            | Self::Query {
                database,
                statement,
                ..
            }
            | Self::Finalize {
                database,
                statement,
            } => {
                put_u32(out, *database);
                put_u32(out, *statement);
            }
            Self::ExecuteSql { database, sql, .. } | Self::QuerySql { database, sql, .. } => {
                put_u64(out, *database);
                put_text(out, sql);
            }
            Self::Interrupt { database: n } | Self::Weight { weight: n } => put_u64(out, *n),
            Self::Connect { id, address } | Self::Add { id, address } => {
                put_u64(out, *id);
                put_text(out, address);
            }
            Self::Assign { id, role } => {
                put_u64(out, *id);
                put_u64(out, role.map_or(ROLE_NOT_ASSIGNED, |role| role as u64));
            }
            Self::Dump { name } => put_text(out, name),
            Self::Cluster { format } => put_u64(out, *format as u64),
            Self::Session(request) => request.put(out),
            _ => extended_requests::put_body(self, out),
        }
        0
    }
}

/// Rejects an unknown request type, or a schema that the type does not have.
fn check_schema(kind: u8, schema: u8) -> Result<(), WireError> {
    let (schema_max, several) = match kind {
        kind::PREPARE | kind::EXEC | kind::QUERY | kind::EXEC_SQL | kind::QUERY_SQL => (1, true),
        kind::LEADER
        | kind::CLIENT
        | kind::OPEN
        | kind::FINALIZE..=kind::WEIGHT
        | kind::DIGEST
        | kind::STATUS
        | kind::READ
        | kind::BACKUP..=kind::PRIORITIZE => (0, false),
        _ => return Err(WireError::UnknownRequest { kind }),
    };
    if schema > schema_max {
        return Err(WireError::UnknownSchema {
            kind,
            schema,
            several,
        });
    }
    Ok(())
}

/// Reads a request of an SQL session.
fn decode_sql(kind: u8, schema: u8, body: &mut BodyReader<'_>) -> Result<Request, WireError> {
    const DATABASE: &str = "the id of the database";
    const STATEMENT: &str = "the id of the statement";
    Ok(match kind {
        kind::OPEN => Request::Open {
            name: body.text("the name of the database")?.to_owned(),
            flags: body.u64("the flags")?,
            vfs: body.text("the name of the VFS")?.to_owned(),
        },
        kind::PREPARE => Request::Prepare {
            database: body.u64(DATABASE)?,
            sql: body.text(SQL)?.to_owned(),
            with_tail: schema == 1,
        },
        kind::EXEC => Request::Execute {
            database: body.u32(DATABASE)?,
            statement: body.u32(STATEMENT)?,
            parameters: parameters(body, schema)?,
        },
        kind::QUERY => Request::Query {
            database: body.u32(DATABASE)?,
            statement: body.u32(STATEMENT)?,
            parameters: parameters(body, schema)?,
        },
        kind::FINALIZE => Request::Finalize {
            database: body.u32(DATABASE)?,
            statement: body.u32(STATEMENT)?,
        },
        kind::EXEC_SQL => Request::ExecuteSql {
            database: body.u64(DATABASE)?,
            sql: body.text(SQL)?.to_owned(),
            parameters: parameters(body, schema)?,
        },
        kind::QUERY_SQL => Request::QuerySql {
            database: body.u64(DATABASE)?,
            sql: body.text(SQL)?.to_owned(),
            parameters: parameters(body, schema)?,
        },
        kind::INTERRUPT => Request::Interrupt {
            database: body.u64(DATABASE)?,
        },
        _ => return Err(WireError::UnknownRequest { kind }),
    })
}

/// Reads a request about the node or the cluster.
fn decode_admin(kind: u8, body: &mut BodyReader<'_>) -> Result<Request, WireError> {
    const ID: &str = "the id of the node";
    const ADDRESS: &str = "the address of the node";
    const FORMAT: &str = "the format";
    const UNUSED: &str = "the unused word";
    Ok(match kind {
        kind::LEADER => {
            body.u64(UNUSED)?;
            Request::Leader
        }
        kind::CLIENT => Request::Client {
            id: body.u64("the id of the client")?,
        },
        kind::CONNECT => Request::Connect {
            id: body.u64(ID)?,
            address: body.text(ADDRESS)?.to_owned(),
        },
        kind::ADD => Request::Add {
            id: body.u64(ID)?,
            address: body.text(ADDRESS)?.to_owned(),
        },
        kind::ASSIGN => Request::Assign {
            id: body.u64(ID)?,
            // The request's old form, PROMOTE, has no role.
            role: if body.left() == 0 {
                Some(Role::Voter)
            } else {
                match body.u64("the role")? {
                    ROLE_NOT_ASSIGNED => None,
                    role => Some(Role::from_word(role)?),
                }
            },
        },
        kind::REMOVE => Request::Remove { id: body.u64(ID)? },
        kind::DUMP => Request::Dump {
            name: body.text("the name of the database")?.to_owned(),
        },
        kind::CLUSTER => Request::Cluster {
            format: match body.u64(FORMAT)? {
                0 => ClusterFormat::WithoutRoles,
                1 => ClusterFormat::WithRoles,
                format => return Err(WireError::UnknownClusterFormat { format }),
            },
        },
        kind::TRANSFER => Request::Transfer { id: body.u64(ID)? },
        kind::DESCRIBE => match body.u64(FORMAT)? {
            0 => Request::Describe,
            format => return Err(WireError::UnknownDescribeFormat { format }),
        },
        kind::WEIGHT => Request::Weight {
            weight: body.u64("the weight")?,
        },
        _ => return extended_requests::decode(kind, body),
    })
}

/// Appends an [`Request::Execute`] from borrowed data. Fails like [`Request::encode`].
pub fn encode_execute(
    out: &mut Vec<u8>,
    database: u32,
    statement: u32,
    parameters: &[Value],
) -> Result<(), WireError> {
    put_prepared(out, kind::EXEC, database, statement, parameters)
}

/// Appends a [`Request::Query`] from borrowed data. Fails like [`Request::encode`].
pub fn encode_query(
    out: &mut Vec<u8>,
    database: u32,
    statement: u32,
    parameters: &[Value],
) -> Result<(), WireError> {
    put_prepared(out, kind::QUERY, database, statement, parameters)
}

/// Appends a [`Request::ExecuteSql`] from borrowed data. Fails like [`Request::encode`].
pub fn encode_execute_sql(
    out: &mut Vec<u8>,
    database: u64,
    sql: &str,
    parameters: &[Value],
) -> Result<(), WireError> {
    put_sql(out, kind::EXEC_SQL, database, sql, parameters)
}

/// Appends a [`Request::QuerySql`] from borrowed data. Fails like [`Request::encode`].
pub fn encode_query_sql(
    out: &mut Vec<u8>,
    database: u64,
    sql: &str,
    parameters: &[Value],
) -> Result<(), WireError> {
    put_sql(out, kind::QUERY_SQL, database, sql, parameters)
}

fn put_prepared(
    out: &mut Vec<u8>,
    kind: u8,
    database: u32,
    statement: u32,
    parameters: &[Value],
) -> Result<(), WireError> {
    put_message(out, kind, BODY_BYTES_MAX, |out| {
        put_u32(out, database);
        put_u32(out, statement);
        put_parameters(out, parameters)
    })
}

fn put_sql(
    out: &mut Vec<u8>,
    kind: u8,
    database: u64,
    sql: &str,
    parameters: &[Value],
) -> Result<(), WireError> {
    check_string(sql, SQL)?;
    put_message(out, kind, BODY_BYTES_MAX, |out| {
        put_u64(out, database);
        put_text(out, sql);
        put_parameters(out, parameters)
    })
}
