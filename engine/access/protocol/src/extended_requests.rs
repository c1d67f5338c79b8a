//! The bodies of the requests that are Ringlite's extensions.

use super::{
    body::{BodyReader, put_blob, put_text, put_u64},
    error::WireError,
    principal::{self, Password},
    read_level::CODE_MASK,
    request::{Request, kind},
};

/// The word of a STATUS that requests the statement totals.
const WITH_TOTALS: u64 = 1;

/// Writes the body of a request that dqlite does not have.
pub(super) fn put_body(request: &Request, out: &mut Vec<u8>) {
    match request {
        Request::Status | Request::FinishRestore | Request::Databases => put_u64(out, 0),
        Request::StatusWithTotals => put_u64(out, WITH_TOTALS),
        Request::StopStatement { id } => put_u64(out, *id),
        Request::DropDatabase { name } | Request::StopWriter { name } => put_text(out, name),
        Request::Digest {
            database,
            index_min,
        } => {
            put_u64(out, *index_min);
            put_text(out, database);
        }
        Request::Join {
            id,
            incarnation,
            failure_domain,
            weight,
            shards,
            address,
            was_member,
            databases_max,
            format_level_max,
        } => {
            for number in [id, incarnation, failure_domain, weight, shards] {
                put_u64(out, *number);
            }
            put_text(out, address);
            put_u64(out, u64::from(*was_member));
            put_u64(out, *databases_max);
            put_u64(out, *format_level_max);
        }
        Request::JoinWith {
            join,
            settings,
            is_read_replica,
        } => {
            put_body(join, out);
            put_blob(out, settings);
            if let Some(is_read_replica) = is_read_replica {
                put_u64(out, u64::from(*is_read_replica));
            }
        }
        Request::LeaderOf { database } => put_text(out, database),
        Request::LogIn { user, password } => {
            put_text(out, user);
            put_text(out, &password.0);
        }
        Request::ActFor { principal } => principal::put(principal, out),
        Request::Read {
            level,
            index_min,
            staleness_max_ms,
            database,
            sql,
        } => {
            put_u64(out, *level & CODE_MASK);
            put_u64(out, *index_min);
            put_u64(out, *staleness_max_ms);
            put_text(out, database);
            put_text(out, sql);
            if *level & !CODE_MASK != 0 {
                put_u64(out, *level & !CODE_MASK);
            }
        }
        _ => put_other_body(request, out),
    }
}

/// Writes the body of a request that copies or creates a database, or sets a priority.
fn put_other_body(request: &Request, out: &mut Vec<u8>) {
    match request {
        Request::Prioritize { id, priority } => {
            put_u64(out, *id);
            put_u64(out, *priority);
        }
        Request::Backup { database, local } => {
            put_u64(out, u64::from(*local));
            put_text(out, database);
        }
        Request::BeginRestore {
            database,
            file_bytes,
            replace,
        } => {
            put_u64(out, *file_bytes);
            put_u64(out, u64::from(*replace));
            put_text(out, database);
        }
        Request::RestoreChunk { bytes } => put_blob(out, bytes),
        Request::CreateDatabase { name, page_size } => {
            put_u64(out, u64::from(*page_size));
            put_text(out, name);
        }
        _ => unreachable!("`Request` encodes dqlite's requests"),
    }
}

/// Reads a request about the node or the cluster that dqlite does not have.
pub(super) fn decode(kind: u8, body: &mut BodyReader<'_>) -> Result<Request, WireError> {
    Ok(match kind {
        kind::DIGEST => Request::Digest {
            index_min: body.u64("the index to wait for")?,
            database: body.text("the name of the database")?.to_owned(),
        },
        kind::STATUS => match body.u64("whether to include the statement totals")? {
            WITH_TOTALS => Request::StatusWithTotals,
            _ => Request::Status,
        },
        kind::PRIORITIZE => Request::Prioritize {
            id: body.u64("the id of the node")?,
            priority: body.u64("the leader priority")?,
        },
        kind::STOP_STATEMENT => Request::StopStatement {
            id: body.u64("the id of the statement")?,
        },
        kind::READ => decode_read(body)?,
        kind::JOIN => decode_join(body)?,
        kind::LEADER_OF => Request::LeaderOf {
            database: body.text("the name of the database")?.to_owned(),
        },
        kind::LOG_IN => Request::LogIn {
            user: body.text("the name of the user")?.to_owned(),
            password: Password(body.text("the password")?.to_owned()),
        },
        kind::ACT_FOR => Request::ActFor {
            principal: principal::read(body)?,
        },
        _ => return decode_database(kind, body),
    })
}

/// Reads a request about a database as a whole.
fn decode_database(kind: u8, body: &mut BodyReader<'_>) -> Result<Request, WireError> {
    const NAME: &str = "the name of the database";
    const UNUSED: &str = "the unused word";
    Ok(match kind {
        kind::BACKUP => Request::Backup {
            local: body.u64("the level")? != 0,
            database: body.text(NAME)?.to_owned(),
        },
        kind::BEGIN_RESTORE => Request::BeginRestore {
            file_bytes: body.u64("the length of the file")?,
            replace: body.u64("whether to replace")? != 0,
            database: body.text(NAME)?.to_owned(),
        },
        kind::RESTORE_CHUNK => Request::RestoreChunk {
            bytes: body.blob("the bytes of the file")?.to_owned(),
        },
        kind::FINISH_RESTORE => {
            body.u64(UNUSED)?;
            Request::FinishRestore
        }
        kind::CREATE_DATABASE => {
            let page_size = body.u64("the page size")?;
            Request::CreateDatabase {
                // A value that does not fit is an invalid page size anyway.
                page_size: u32::try_from(page_size).unwrap_or(u32::MAX),
                name: body.text(NAME)?.to_owned(),
            }
        }
        kind::DROP_DATABASE => Request::DropDatabase {
            name: body.text(NAME)?.to_owned(),
        },
        kind::STOP_WRITER => Request::StopWriter {
            name: body.text(NAME)?.to_owned(),
        },
        kind::DATABASES => {
            body.u64(UNUSED)?;
            Request::Databases
        }
        _ => return Err(WireError::UnknownRequest { kind }),
    })
}

fn decode_read(body: &mut BodyReader<'_>) -> Result<Request, WireError> {
    let level = body.u64("the level")?;
    let index_min = body.u64("the index to wait for")?;
    let staleness_max_ms = body.u64("the bound on staleness")?;
    let database = body.text("the name of the database")?.to_owned();
    let sql = body.text("the SQL text")?.to_owned();
    let flags = body.peek_word().map_or(0, u64::from_le_bytes);
    Ok(Request::Read {
        level: level | (flags & !CODE_MASK),
        index_min,
        staleness_max_ms,
        database,
        sql,
    })
}

/// A node that is too old sends fewer fields. It has to get a rejection that names the remedy.
fn decode_join(body: &mut BodyReader<'_>) -> Result<Request, WireError> {
    let join = Request::Join {
        id: body.u64("the id of the node")?,
        incarnation: body.u64("the incarnation of the node")?,
        failure_domain: body.u64("the failure domain of the node")?,
        weight: body.u64("the weight of the node")?,
        shards: body.u64("the number of its shards")?,
        address: body.text("the address of the node")?.to_owned(),
        was_member: body.left() > 0 && body.u64("whether it was a member")? != 0,
        databases_max: match body.left() {
            0 => 0,
            _ => body.u64("how many databases it may have")?,
        },
        format_level_max: match body.left() {
            0 => 0,
            _ => body.u64("the highest format level that it understands")?,
        },
    };
    if body.left() == 0 {
        return Ok(join);
    }
    Ok(Request::JoinWith {
        join: Box::new(join),
        settings: body.blob("the settings of the cluster")?.to_owned(),
        is_read_replica: match body.left() {
            0 => None,
            _ => Some(body.u64("whether it is a read replica")? != 0),
        },
    })
}
