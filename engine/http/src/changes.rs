//! `GET /db/changes`, a database's changes as Server-Sent Events, and `GET /db/watch`.

mod events;
mod feed;

use std::io;
use std::rc::Rc;

use futures_lite::StreamExt as _;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::StatusCode;
use hyper::body::{Bytes, Frame};
use hyper::header::{self, HeaderMap, HeaderValue};
use ringlite_node::changes::ChangeCursor;
use ringlite_node::executor;
use ringlite_node::users::Rights;
use ringlite_replica::{Error, Result};
use ringlite_session::{ChangeReader, ChangeStart, Polled, WatchedDatabase, on_worker};
use serde_json::json;

pub(super) use self::feed::Feeds;
use self::feed::{Feed, Offer};
use super::Http;
use super::bodies::SLICE_BYTES;
use super::operations::{authorize, bad_request};
use super::requests::{RequestContext, database_of, json_response, status_of};
use super::responses::{Response, build_response};
use super::slots::Slot;

/// How much a consumer reads at once while it is behind its feed. It may then stop receiving.
const READ_BYTES: usize = 16 << 10;
const LAST_EVENT_ID: &str = "last-event-id";

/// Responds when the database has changed after the position in `after`, or at the timeout.
pub(super) async fn watch(http: &Http, context: &RequestContext) -> Result<Response> {
    let (parameters, watched) = (&context.parameters, watched(http, context)?);
    let after = parameters.get("after").map(str::parse).transpose()?;
    let changed = async { Ok(watched.changed(after.unwrap_or(watched.origin())).await) };
    let changed = executor::in_time(parameters.timeout(), changed)
        .await
        .ok()
        .transpose()?;
    check_permission(http, context)?;
    if changed.is_none() {
        check_replication(http, context)?;
    }
    let position = changed.or(after).map(|position| position.to_string());
    let body = json!({"changed": changed.is_some(), "position": position});
    Ok(json_response(parameters, body.to_string()))
}

/// Starts a stream of events.
pub(super) async fn stream(
    http: &Rc<Http>,
    context: &RequestContext,
    headers: &HeaderMap,
) -> Result<Response> {
    check_permission(http, context)?;
    let start = start_of(context, headers)?;
    let mut consumer = Consumer {
        http: Rc::clone(http),
        context: context.clone(),
        unsent: Bytes::new(),
        source: None,
        copy_slot: None,
    };
    if start == ChangeStart::Copy {
        let timeout = context.parameters.timeout();
        consumer.copy_slot = Some(http.change_copies.take(timeout).await?);
    }
    let reader = consumer.open(start).await?;
    consumer.unsent = events::ready(reader.cursor());
    consumer.source = Some(Source::Own(Box::new(reader)));
    let (sender, slices) = flume::bounded(1);
    let send = async move {
        while let Some(slice) = consumer.next_slice().await
            && sender.send_async(slice).await.is_ok()
        {}
    };
    executor::spawn(send).detach();
    let frames = (slices.into_stream()).map(|slice| Ok::<_, io::Error>(Frame::data(slice)));
    let mut response = build_response(StatusCode::OK, "text/event-stream", "");
    *response.body_mut() = StreamBody::new(frames).boxed_unsync();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // nginx would otherwise hold events back.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

fn check_permission(http: &Http, context: &RequestContext) -> Result<()> {
    authorize(
        http,
        context,
        Rights::READ,
        Some(database_of(&context.parameters)),
    )
}

/// On a node that is cut off or removed, a consumer would take the silence for an idle database.
fn check_replication(http: &Http, context: &RequestContext) -> Result<()> {
    let shard = http.node.shards.of(database_of(&context.parameters));
    let readers = shard.map(|shard| &shard.readers);
    match readers.is_some_and(|it| it.leadership().leader().is_some() && !it.lags()) {
        true => Ok(()),
        false => Err(Error::NotLeader { leader: None }),
    }
}

fn watched(http: &Http, context: &RequestContext) -> Result<WatchedDatabase> {
    check_permission(http, context)?;
    let name = database_of(&context.parameters);
    let shard = http
        .router
        .shard(name)
        .ok_or(Error::NotLeader { leader: None })?;
    Ok(WatchedDatabase::new(shard, name).with_leader_timeout(context.parameters.timeout()))
}

/// A client that reconnects repeats its URL, so the header overrides the parameters.
fn start_of(context: &RequestContext, headers: &HeaderMap) -> Result<ChangeStart> {
    let last_id = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
    let last_id = last_id.map(|id| id.to_str().unwrap_or_default());
    let parameter = |name| context.parameters.get(name);
    let after = |cursor: &str| match cursor.parse() {
        Ok(cursor) => Ok(ChangeStart::After(cursor)),
        Err(error) => Err(bad_request(error.to_string())),
    };
    match (last_id, parameter("cursor"), parameter("from")) {
        (Some(cursor), _, _) | (None, Some(cursor), None) => after(cursor),
        (None, Some(_), Some(_)) => Err(bad_request("set either cursor or from, not both")),
        (None, None, None | Some("now")) => Ok(ChangeStart::Now),
        (None, None, Some("oldest")) => Ok(ChangeStart::Oldest),
        (None, None, Some("copy")) => Ok(ChangeStart::Copy),
        (None, None, Some(_)) => Err(bad_request("from must be now, oldest or copy")),
    }
}

/// One response. It reads only when the connection can take more.
struct Consumer {
    http: Rc<Http>,
    context: RequestContext,
    unsent: Bytes,
    /// `None` once the stream has ended.
    source: Option<Source>,
    /// Bounds the temporary files of copies.
    copy_slot: Option<Slot>,
}

enum Source {
    Own(Box<ChangeReader>),
    Shared(Rc<Feed>, ChangeCursor),
}

impl Consumer {
    async fn open(&self, start: ChangeStart) -> Result<ChangeReader> {
        let watched = watched(&self.http, &self.context)?;
        let _slot = match start {
            ChangeStart::Copy => None,
            _ => Some(self.take_slot().await?),
        };
        on_worker(move || ChangeReader::open(watched, start)).await
    }

    async fn take_slot(&self) -> Result<Slot> {
        self.http
            .change_reads
            .take(self.context.parameters.timeout())
            .await
    }

    async fn next_slice(&mut self) -> Option<Bytes> {
        while self.unsent.is_empty() {
            let source = self.source.take()?;
            let advanced = self.advance(source).await;
            match advanced
                .and_then(|next| check_permission(&self.http, &self.context).map(|()| next))
            {
                Ok((events, source)) => (self.unsent, self.source) = (events, Some(source)),
                // The client reconnects, possibly to another node.
                Err(error) if status_of(&error) == StatusCode::SERVICE_UNAVAILABLE => {}
                Err(error) => self.unsent = events::failure(&error),
            }
        }
        Some(self.unsent.split_to(self.unsent.len().min(SLICE_BYTES)))
    }

    /// Returns the next events, if there are any, and the source of those after them.
    async fn advance(&mut self, source: Source) -> Result<(Bytes, Source)> {
        match source {
            Source::Own(reader) => self.read(*reader).await,
            Source::Shared(feed, cursor) => match feed.next(cursor).await {
                Offer::Events(events, cursor) => Ok((events, Source::Shared(feed, cursor))),
                Offer::Idle => {
                    check_replication(&self.http, &self.context)?;
                    Ok((events::KEEP_ALIVE, Source::Shared(feed, cursor)))
                }
                Offer::Gone => {
                    let reader = self.open(ChangeStart::After(cursor)).await?;
                    Ok((Bytes::new(), Source::Own(Box::new(reader))))
                }
            },
        }
    }

    async fn read(&mut self, reader: ChangeReader) -> Result<(Bytes, Source)> {
        let _slot = self.take_slot().await?;
        let (polled, reader) = events::poll(reader, READ_BYTES).await?;
        let cursor = reader.cursor();
        self.copy_slot.take_if(|_| cursor.is_some());
        Ok(match (polled, cursor) {
            (Polled::Ready(events), _) => (events::join(&events), Source::Own(Box::new(reader))),
            (Polled::Pending(_), None) => unreachable!("a copy is always ready"),
            (Polled::Pending(_), Some(cursor)) => {
                let feed = self.http.feeds.join(cursor, reader);
                (Bytes::new(), Source::Shared(feed, cursor))
            }
        })
    }
}
