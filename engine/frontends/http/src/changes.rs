//! `GET /db/changes`, a database's changes as Server-Sent Events, and `GET /db/watch`.

mod event_source;
mod events;
mod feed;
mod permissions;

use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::StreamExt as _;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::StatusCode;
use hyper::body::{Bytes, Frame};
use hyper::header::{self, HeaderMap, HeaderValue};
use ringlite_changes::{ChangeBatch, ChangeCursor};
use ringlite_router::{ChangeReader, ChangeStart, Polled, WatchedDatabase, on_worker};
use ringlite_runtime::executor;
use ringlite_types::{Error, Result};
use ringlite_users::Permissions;
use serde_json::json;

pub(super) use self::event_source::{invite_retry, is_event_source};
use self::events::{Content, Event};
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
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A consumer that stops receiving within a large event is disconnected, to free its memory.
const LARGE_STALL_MAX: Duration = Duration::from_secs(30);

/// Responds when the database has changed after the position in `after`, or at the timeout.
pub(super) async fn watch(http: &Http, context: &RequestContext) -> Result<Response> {
    let (parameters, watched) = (&context.parameters, watched(http, context)?);
    let after = parameters.get("after").map(str::parse).transpose()?;
    let changed = async { Ok(watched.changed(after.unwrap_or(watched.origin())).await) };
    let changed = executor::with_timeout(parameters.timeout(), changed)
        .await
        .ok()
        .transpose()?;
    if changed.is_some() && after.is_some() {
        permissions::catch_up(&http.node.shards, database_of(parameters)).await?;
    }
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
    let (sender, slices) = flume::bounded(1);
    let mut consumer = Consumer {
        http: Rc::clone(http),
        context: context.clone(),
        slices: sender,
        copy_slot: None,
    };
    if start == ChangeStart::Copy {
        let timeout = context.parameters.timeout();
        consumer.copy_slot = Some(http.thread().change_copies.take(timeout).await?);
    }
    let reader = consumer.open(start).await?;
    executor::spawn(async move { consumer.run(reader).await }).detach();
    let frames = (slices.into_stream()).map(|slice| Ok::<_, io::Error>(Frame::data(slice)));
    let mut response = build_response(StatusCode::OK, event_source::CONTENT_TYPE, "");
    *response.body_mut() = StreamBody::new(frames).boxed_unsync();
    forbid_caching(&mut response);
    Ok(response)
}

fn forbid_caching(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // nginx would otherwise hold events back.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
}

fn check_permission(http: &Http, context: &RequestContext) -> Result<()> {
    authorize(
        http,
        context,
        Permissions::READ,
        Some(database_of(&context.parameters)),
    )
}

/// On a node that is cut off or removed, a consumer would take the silence for an idle database.
fn check_replication(http: &Http, context: &RequestContext) -> Result<()> {
    let shard = http.node.shards.of(database_of(&context.parameters));
    let readers = shard.map(|shard| &shard.readers);
    if readers.is_some_and(|it| it.is_replicating()) {
        Ok(())
    } else {
        Err(Error::NotLeader { leader: None })
    }
}

fn watched(http: &Http, context: &RequestContext) -> Result<WatchedDatabase> {
    check_permission(http, context)?;
    let name = database_of(&context.parameters);
    let shard = http
        .router
        .shard(name)
        .ok_or(Error::NotLeader { leader: None })?;
    Ok(WatchedDatabase::new(shard, name)
        .with_memory_budget()
        .with_leader_timeout(context.parameters.timeout()))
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
    slices: flume::Sender<Bytes>,
    /// Bounds the temporary files of copies.
    copy_slot: Option<Slot>,
}

enum Source {
    Own(Box<ChangeReader>),
    Shared(Rc<Feed>, ChangeCursor),
}

/// What a consumer sends next.
enum Output {
    Events(Vec<Event>),
    KeepAlive,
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
            .thread()
            .change_reads
            .take(self.context.parameters.timeout())
            .await
    }

    /// Sends the stream. Like the other methods that send, it returns `None` if the response has to
    /// end without a further event.
    async fn run(&mut self, reader: ChangeReader) -> Option<()> {
        self.send(events::ready(reader.cursor())).await?;
        let mut source = Source::Own(Box::new(reader));
        loop {
            let advanced = self.advance(source).await;
            let permitted = |next| check_permission(&self.http, &self.context).map(|()| next);
            let output;
            (output, source) = match advanced.and_then(permitted) {
                Ok(next) => next,
                // The client reconnects, possibly to another node.
                Err(error) if status_of(&error) == StatusCode::SERVICE_UNAVAILABLE => return None,
                Err(error) => return self.send(events::failure(&error)).await,
            };
            match output {
                Output::Events(events) => self.send_events(&events).await?,
                Output::KeepAlive => self.send(events::KEEP_ALIVE).await?,
            }
        }
    }

    async fn send(&self, mut bytes: Bytes) -> Option<()> {
        while !bytes.is_empty() {
            let slice = bytes.split_to(bytes.len().min(SLICE_BYTES));
            self.slices.send_async(slice).await.ok()?;
        }
        Some(())
    }

    async fn send_events(&self, events: &[Event]) -> Option<()> {
        for group in events.chunk_by(|a, b| a.encoded().and(b.encoded()).is_some()) {
            match &group[0].content {
                Content::Encoded(_) => self.send(events::join(group)).await?,
                Content::Large(large) => self.send_large(&large.0).await?,
            }
        }
        Some(())
    }

    async fn send_large(&self, batch: &ChangeBatch) -> Option<()> {
        let send = async |out: &mut Vec<u8>| {
            // Clients discard an incomplete event.
            check_permission(&self.http, &self.context).ok()?;
            let sent = async { Ok(self.send(std::mem::take(out).into()).await) };
            executor::with_timeout(LARGE_STALL_MAX, sent).await.ok()?
        };
        let flush = async |out: &mut Vec<u8>| {
            if out.len() >= SLICE_BYTES {
                send(out).await
            } else {
                Some(())
            }
        };
        let mut out = Vec::new();
        events::write(batch, &mut out, flush).await?;
        send(&mut out).await
    }

    /// Returns the next output, and the source of the events after it.
    async fn advance(&mut self, source: Source) -> Result<(Output, Source)> {
        match source {
            Source::Own(reader) => self.read(*reader).await,
            Source::Shared(feed, cursor) => match feed.next(cursor).await {
                Offer::Events(events, cursor) => {
                    Ok((Output::Events(events), Source::Shared(feed, cursor)))
                }
                Offer::Idle => {
                    check_replication(&self.http, &self.context)?;
                    Ok((Output::KeepAlive, Source::Shared(feed, cursor)))
                }
                Offer::Gone => {
                    drop(feed);
                    let reader = self.open(ChangeStart::After(cursor)).await?;
                    self.read(reader).await
                }
            },
        }
    }

    async fn read(&mut self, reader: ChangeReader) -> Result<(Output, Source)> {
        let slot = self.take_slot().await?;
        let (polled, reader) = events::poll(reader, READ_BYTES).await?;
        drop(slot);
        let cursor = reader.cursor();
        self.copy_slot.take_if(|_| cursor.is_some());
        let (shards, database) = (
            &self.http.node.shards,
            database_of(&self.context.parameters),
        );
        let output = match (polled, cursor) {
            (Some(Polled::Ready(events)), _) => {
                permissions::catch_up(shards, database).await?;
                Output::Events(events)
            }
            (Some(Polled::Pending(_)), None) => unreachable!("a copy is always ready"),
            (Some(Polled::Pending(_)), Some(cursor)) => {
                let feed = self
                    .http
                    .thread()
                    .feeds
                    .join(cursor, reader, shards, database);
                return Ok((Output::Events(Vec::new()), Source::Shared(feed, cursor)));
            }
            (None, _) => {
                executor::sleep(MEMORY_POLL_INTERVAL).await;
                Output::KeepAlive
            }
        };
        Ok((output, Source::Own(Box::new(reader))))
    }
}
