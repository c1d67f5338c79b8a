//! `GET /db/backup`: a consistent copy of a database, streamed in the requested format.

use std::io;
use std::rc::Rc;

use futures_lite::{Stream, StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::StatusCode;
use hyper::body::{Bytes, Frame};
use hyper::header::{self, HeaderValue};
use ringlite_router::BackupStream;
use ringlite_types::{Error, Result};
use ringlite_users::Permissions;

use super::dumps::{self, Conversion, Format};
use super::operations::{at_leader, authorize, bad_request, leading_shard};
use super::parameters::Parameters;
use super::relay::Forwardable;
use super::requests::{RequestContext, database_of};
use super::responses::{Body, Response, build_response};
use super::{Http, scratch};

/// Names the format of a backup. Version 0.4.0 relays a converted backup only if it has this.
const FORMAT_HEADER: &str = "x-ringlite-backup-format";

pub(super) async fn backup(
    http: &Rc<Http>,
    context: &RequestContext,
    request: &Forwardable,
) -> Result<Response> {
    let database = database_of(&context.parameters);
    authorize(http, context, Permissions::BACKUP, Some(database))?;
    let conversion = conversion(&context.parameters)?;
    if context.parameters.has("noleader") {
        return backup_here(http, context, &conversion, true).await;
    }
    let attempt = async || backup_here(http, context, &conversion, false).await;
    at_leader(http, context, database, request, attempt).await
}

fn conversion(parameters: &Parameters) -> Result<Conversion> {
    let tables = parameters.get("tables").unwrap_or_default().split(',');
    let tables = tables.map(str::trim).filter(|name| !name.is_empty());
    let tables: Vec<_> = tables.map(str::to_owned).collect();
    let name = parameters
        .get("fmt")
        .unwrap_or_default()
        .to_ascii_lowercase();
    let format = match (name.as_str(), parameters.has("vacuum")) {
        ("sql", true) => return Err(bad_request("invalid vacuum: it does not apply to fmt=sql")),
        ("sql", false) => Format::Sql { tables },
        _ if !tables.is_empty() => return Err(bad_request("tables requires fmt=sql")),
        ("" | "binary" | "delete", true) => Format::Vacuumed,
        ("" | "binary", false) => Format::Binary,
        ("delete", false) => Format::Delete,
        _ => return Err(bad_request("fmt must be binary, delete or sql")),
    };
    if parameters.has("noleader") && parameters.has("freshness") {
        return Err(bad_request(
            "freshness does not apply to backups: omit noleader for a current backup",
        ));
    }
    let compresses = parameters.has("compress");
    Ok(Conversion { format, compresses })
}

async fn backup_here(
    http: &Http,
    context: &RequestContext,
    conversion: &Conversion,
    is_local: bool,
) -> Result<Response> {
    let database = database_of(&context.parameters);
    let (name, kind) = match conversion.format {
        Format::Sql { .. } => ("sql", "application/sql"),
        Format::Binary => ("binary", "application/octet-stream"),
        Format::Delete | Format::Vacuumed => ("delete", "application/octet-stream"),
    };
    let mut response = build_response(StatusCode::OK, kind, "");
    response
        .headers_mut()
        .insert(FORMAT_HEADER, HeaderValue::from_static(name));
    let is_plain = matches!(conversion.format, Format::Binary | Format::Delete);
    if is_plain && !conversion.compresses {
        let pages = Pages::request(http, database, is_local, &conversion.format).await?;
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, pages.stream.head.bytes().into());
        *response.body_mut() = streamed(stream::try_unfold(pages, |mut pages| async {
            Ok(pages.next().await?.map(|chunk| (chunk.into(), pages)))
        }));
        return Ok(response);
    }
    let slot = http
        .thread()
        .transfers
        .take(context.parameters.timeout())
        .await?;
    let pages = Pages::request(http, database, is_local, &conversion.format).await?;
    let output = dumps::convert(pages, conversion.clone(), http.node.clone(), slot)?;
    // Most failures come before the first chunk, while the status can still report them.
    let first = stream::iter(output.next().await?.map(Ok));
    let rest = stream::try_unfold(output, |output| async {
        Ok(output.next().await?.map(|chunk| (chunk, output)))
    });
    *response.body_mut() = streamed(first.chain(rest));
    Ok(response)
}

/// A body that aborts its connection after an error.
pub(super) fn streamed(chunks: impl Stream<Item = Result<Bytes>> + Send + 'static) -> Body {
    let frames = chunks.map(|chunk| chunk.map(Frame::data).map_err(io::Error::other));
    StreamBody::new(frames).boxed_unsync()
}

/// The database file in the requested journal mode.
pub(super) struct Pages {
    stream: BackupStream,
    keeps_wal_mode: bool,
}

impl Pages {
    async fn request(http: &Http, database: &str, is_local: bool, format: &Format) -> Result<Self> {
        let shard = if is_local {
            (http.router.shard(database)).ok_or(Error::NotLeader { leader: None })?
        } else {
            leading_shard(http, database)?
        };
        Ok(Self {
            stream: shard.backup(database, is_local).await?,
            keeps_wal_mode: matches!(format, Format::Binary),
        })
    }

    /// The next chunk, or `None` after the whole file.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        let is_first = self.stream.received_bytes == 0;
        let mut chunk = self.stream.next().await?;
        if let Some(chunk) = chunk.as_mut().filter(|_| is_first && !self.keeps_wal_mode) {
            scratch::set_rollback_mode(chunk);
        }
        Ok(chunk)
    }
}
