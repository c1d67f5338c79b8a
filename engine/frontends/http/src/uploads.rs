//! `POST /db/load` and `POST /boot`: a SQLite file or a SQL script of any size.
//!
//! The body is stored on disk before anything runs. So an upload that is interrupted changes
//! nothing, a slow client holds no lock, and a follower can send it again to a new leader.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use futures_lite::stream;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use ringlite_changes::restore::add_stream;
use ringlite_node::startup::NodeHandle;
use ringlite_replica::RESTORE_CHUNK_BYTES_MAX;
use ringlite_replica::file_header::{self, HEADER_BYTES};
use ringlite_replica::request::{Admin, Request};
use ringlite_router::{WatchedDatabase, on_worker};
use ringlite_runtime::executor;
use ringlite_session::machine::WriteId;
use ringlite_sql::depth::guarded;
use ringlite_types::{Error, Result};
use ringlite_users::Permissions;
use rusqlite::ffi;

use super::backups::streamed;
use super::operations::{at_leader, authorize, bad_request, leading_shard};
use super::queries::IDEMPOTENCY_KEY;
use super::relay::{Forwardable, StoredBody};
use super::request_body::RequestBody;
use super::requests::{POLL_INTERVAL, RequestContext, database_of, json_response, route};
use super::responses::{Body, Response, plain};
use super::scratch::{self, ScratchFile};
use super::{Http, scripts};

/// Every SQLite file starts with this.
const MAGIC: &[u8] = b"SQLite format 3\0";
/// How much of an upload is written or forwarded at a time.
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    /// Takes a file or SQL.
    Load,
    /// Takes only a file.
    Boot,
}

pub(super) async fn load(
    http: &Rc<Http>,
    context: &RequestContext,
    endpoint: Endpoint,
    mut parts: Parts,
    body: &mut RequestBody,
) -> Result<Response> {
    let database = database_of(&context.parameters);
    if parts.headers.contains_key(IDEMPOTENCY_KEY) {
        let what = "Idempotency-Key applies only to /db/execute and /db/request: remove it";
        return Err(bad_request(what));
    }
    admit(http, context, endpoint).await?;
    let _slot = http
        .thread()
        .transfers
        .take(context.parameters.timeout())
        .await?;
    let start = async {
        body.detect_gzip().await?;
        next_chunk(body).await
    };
    let mut start = match start.await {
        Ok(start) => start,
        Err(rejection) => return Ok(rejection),
    };
    let is_file = start.starts_with(MAGIC);
    if is_file {
        authorize(http, context, Permissions::OPERATE, Some(database))?;
        scratch::set_rollback_mode(&mut start);
    } else if endpoint == Endpoint::Boot && start.len() < HEADER_BYTES {
        return Ok(plain(StatusCode::SERVICE_UNAVAILABLE, "EOF"));
    } else if endpoint == Endpoint::Boot {
        return Err(bad_request("the body is not a SQLite file"));
    } else if start.is_empty() {
        // A failed backup can leave an empty file.
        return Err(bad_request("the body is empty: send a SQLite file or SQL"));
    } else if context.parameters.has("transaction") {
        return Err(bad_request(
            "transaction does not apply to /db/load: use BEGIN and COMMIT",
        ));
    }
    let file = match store(&http.node, start, body).await? {
        Ok(file) if is_file => Arc::new(keep_capture(http, database, file).await?),
        Ok(file) => Arc::new(file),
        Err(rejection) => return Ok(rejection),
    };
    let stored = Arc::clone(&file);
    parts
        .extensions
        .insert(StoredBody(Arc::new(move || body_of(&stored))));
    let request = Forwardable {
        parts,
        body: Bytes::new(),
    };
    if !is_file {
        let attempt = async |_| Ok(scripts::run(http, context, &file).await?);
        return route(http, context, (database, WriteId::None), &request, attempt).await;
    }
    let attempt = async || {
        restore(http, context, &file).await?;
        Ok(match endpoint {
            Endpoint::Load => json_response(&context.parameters, "{\"results\":[]}".to_owned()),
            Endpoint::Boot => plain(StatusCode::OK, ""),
        })
    };
    at_leader(http, context, database, &request, attempt).await
}

/// Checks what can be checked before the body is read. A node that is starting gets until the
/// timeout to learn its users and to create the directory for the upload.
async fn admit(http: &Http, context: &RequestContext, endpoint: Endpoint) -> Result<()> {
    let (database, users) = (database_of(&context.parameters), http.node.shards.users());
    let deadline = Instant::now() + context.parameters.timeout();
    while users.is_starting() || http.node.shards.of(database).is_none() {
        if Instant::now() >= deadline {
            return Err(Error::NotLeader { leader: None });
        }
        executor::sleep(POLL_INTERVAL).await;
    }
    match (endpoint, users.permissions(context.account, Some(database))) {
        (Endpoint::Boot, _) => authorize(http, context, Permissions::OPERATE, Some(database)),
        (Endpoint::Load, Permissions::NONE) => Err(users
            .refused(context.account, Permissions::NONE, Some(database))
            .into()),
        // The session checks each statement.
        (Endpoint::Load, _) => Ok(()),
    }
}

/// The next bytes of a body; none at its end.
async fn next_chunk(body: &mut RequestBody) -> std::result::Result<Vec<u8>, Response> {
    let mut chunk = Vec::new();
    while chunk.len() < CHUNK_BYTES
        && let Some(more) = body.next().await?
    {
        chunk.extend_from_slice(&more);
    }
    Ok(chunk)
}

/// Writes `chunk` and the rest of the body to a file. The inner error rejects the body.
async fn store(
    node: &NodeHandle,
    mut chunk: Vec<u8>,
    body: &mut RequestBody,
) -> Result<std::result::Result<ScratchFile, Response>> {
    let node = node.clone();
    let mut file = executor::unblock(move || ScratchFile::create(&node)).await?;
    while !chunk.is_empty() {
        file = executor::unblock(move || file.append(&chunk).map(|()| file)).await?;
        chunk = match next_chunk(body).await {
            Ok(chunk) => chunk,
            Err(rejection) => return Ok(Err(rejection)),
        };
    }
    Ok(Ok(file))
}

/// Adds the database's capture settings to a file that lacks a change stream.
async fn keep_capture(http: &Http, database: &str, mut file: ScratchFile) -> Result<ScratchFile> {
    let Some(shard) = http.router.shard(database) else {
        return Ok(file);
    };
    let (replaced, node) = (WatchedDatabase::new(shard, database), http.node.clone());
    on_worker(move || {
        // A restore also has to replace a database that cannot be read.
        if let Ok(Some(configuration)) = replaced.configuration() {
            check_file(&file, &node)?;
            file.edit(|path| guarded(|| add_stream(path, &configuration)))?;
        }
        Ok(file)
    })
    .await
}

async fn read(file: Arc<ScratchFile>, offset: u64, bytes_max: usize) -> Result<Bytes> {
    executor::unblock(move || file.read(offset, bytes_max).map(Bytes::from)).await
}

/// The upload as the body of a forwarded request.
fn body_of(file: &Arc<ScratchFile>) -> Body {
    streamed(stream::try_unfold(
        (Arc::clone(file), 0),
        |(file, offset)| async move {
            let chunk = read(Arc::clone(&file), offset, CHUNK_BYTES).await?;
            let next = (file, offset + chunk.len() as u64);
            Ok((!chunk.is_empty()).then_some((chunk, next)))
        },
    ))
}

/// Replaces the database with the file, if this node leads.
async fn restore(http: &Http, context: &RequestContext, file: &Arc<ScratchFile>) -> Result<()> {
    let database = database_of(&context.parameters);
    let shard = leading_shard(http, database)?;
    let (checked, node) = (Arc::clone(file), http.node.clone());
    executor::unblock(move || check_file(&checked, &node)).await?;
    let session = http.batches.dedicated(context.account, database)?;
    let send = async |request: Admin| {
        // Back-pressure. It also lets the leader abort a restore that its disk cannot store.
        shard.flush_restores().await?;
        let is_last = request == Admin::FinishRestore;
        match session.send(Request::Admin(request)).await {
            // The next leader discards an unfinished restore, so it can be retried there.
            Err(Error::OutcomeUnknown) if !is_last => Err(Error::NotLeader { leader: None }),
            result => result.map(drop),
        }
    };
    let (name, file_bytes) = (database.to_owned(), file.bytes());
    send(Admin::BeginRestore {
        name,
        file_bytes,
        replace: true,
    })
    .await?;
    for offset in (0..file_bytes).step_by(RESTORE_CHUNK_BYTES_MAX) {
        let chunk = read(Arc::clone(file), offset, RESTORE_CHUNK_BYTES_MAX).await?;
        send(Admin::RestoreChunk(chunk)).await?;
    }
    // The permission may have been revoked during a long upload.
    authorize(http, context, Permissions::OPERATE, Some(database))?;
    send(Admin::FinishRestore).await
}

/// Rejects a file that is truncated or corrupt, before it replaces a good database.
fn check_file(file: &ScratchFile, node: &NodeHandle) -> Result<()> {
    let rejected = |reason: &str| bad_request(format!("the file cannot be restored: {reason}"));
    let header = file.read(0, HEADER_BYTES)?;
    file_header::check_header(&header, file.bytes()).map_err(rejected)?;
    file_header::check_whole(&header, file.bytes()).map_err(rejected)?;
    let verdict = guarded(|| {
        let connection = file.connect(node)?;
        let verdict = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0));
        verdict.map_err(|error| scratch::sqlite_error(&error))
    });
    let corrupt = |what: String| {
        Err(rejected(&format!(
            "it is corrupt ({}); `ringlite restore --no-check` skips this check",
            what.replace('\n', " ")
        )))
    };
    match verdict {
        // Only problems of the b-trees start like this, not rows that violate a constraint.
        Ok::<String, _>(verdict) if verdict.starts_with("***") => corrupt(verdict),
        Err(error)
            if [ffi::SQLITE_CORRUPT, ffi::SQLITE_NOTADB].contains(&(error.code() & 0xff)) =>
        {
            corrupt(error.to_string())
        }
        // The check also fails for a valid file that needs a function which this node lacks.
        _ => Ok(()),
    }
}
