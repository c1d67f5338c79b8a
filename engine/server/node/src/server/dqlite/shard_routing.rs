//! Moves a client's connection to the shard of its request.
//!
//! A request that names a database is served on that database's shard, and one about the cluster on
//! the first shard. The connection moves there with its socket and its unread input. While a
//! database is open, its shard is the connection's *home*: the session stays there, and the next
//! statement moves the connection back. The same applies to a restore and its next chunk. A
//! connection has at most one session in each shard.

use std::io::ErrorKind;
use std::rc::Rc;

use ringlite_protocol::{Dialect, FailureCode, Request, SessionRequest};
use ringlite_replica::{Input, Replica};
use ringlite_runtime::stream::{Detached, Stream};
use ringlite_types::{Error, Reply, SessionId, SessionOptions, TransactionState, shard_of};

use super::authentication::Caller;
use super::forwarding::Forwarding;
use super::inbox::Inbox;
use super::pipelining::Pipeline;
use super::{ClientConnection, REQUEST_TIME_PER_MIB, reject, reject_within};
use crate::server::Gateway;
use crate::server::admission::Place;
use crate::server::handoff::MovedConnection;
use crate::shard::commands::ShardCommand;

/// A session whose connection may be on another shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct HomeSession {
    shard: u32,
    session: SessionId,
}

/// Why this executor stops serving a connection.
pub(super) enum Ended {
    /// The client has disconnected.
    Left,
    /// The request belongs to another shard.
    Elsewhere { shard: u32, request: Request },
}

/// A client's connection on its way to another executor.
pub(crate) struct MovedClient {
    stream: Detached,
    /// The first request to serve there.
    request: Request,
    /// The input after that request.
    unread: Vec<u8>,
    legacy: bool,
    options: SessionOptions,
    reported_transaction: Option<TransactionState>,
    sends_trailers: bool,
    dialect: Dialect,
    knows_unknown_outcome: bool,
    has_typed_errors: bool,
    home: Option<HomeSession>,
    restores: Option<HomeSession>,
    place: Place,
    caller: Caller,
    pipeline: Pipeline,
    forwarding: Option<Forwarding>,
}

/// Serves a client that comes from another shard.
pub(crate) async fn resume(moved: Box<MovedClient>, gateway: Rc<Gateway>) -> std::io::Result<()> {
    let mut stream = Stream::attach(moved.stream)?;
    let shard = gateway.shard.borrow().clone();
    let Some(shard) = shard else {
        close_elsewhere(&gateway, [moved.home, moved.restores]);
        let why = gateway.not_started();
        return reject(&mut stream, FailureCode::NotLeader, why).await;
    };
    let number = shard.place().number;
    let mut home = moved.home;
    let back = home.take_if(|home| home.shard == number);
    let is_open = back.is_some();
    let back = back.or(moved.restores.filter(|restores| restores.shard == number));
    let mut incoming = Inbox::new(moved.unread);
    incoming.has_typed_errors = moved.has_typed_errors;
    let connection = ClientConnection {
        knows_unknown_outcome: moved.knows_unknown_outcome,
        stream,
        incoming,
        outgoing: Vec::new(),
        legacy: moved.legacy,
        session: back.map_or_else(|| shard.new_session(), |home| home.session),
        is_open,
        shard,
        home,
        restores: moved.restores,
        gateway,
        options: moved.options,
        reported_transaction: moved.reported_transaction,
        sends_trailers: moved.sends_trailers,
        trailer: None,
        dialect: moved.dialect,
        place: moved.place,
        caller: moved.caller,
        tag: None,
        pipeline: moved.pipeline,
        forwarding: moved.forwarding,
    };
    connection.serve_here(Some(moved.request)).await
}

/// Ends the sessions of a closed connection. The two may be the same.
fn close_elsewhere(gateway: &Gateway, sessions: [Option<HomeSession>; 2]) {
    let all = gateway.shards.all().unwrap_or_default();
    for HomeSession { shard, session } in sessions.into_iter().flatten() {
        if let Some(handle) = all.get(shard as usize) {
            // Sessions end with their shard.
            drop(handle.commands.send(ShardCommand::CloseSession(session)));
        }
    }
}

impl ClientConnection {
    /// Serves the connection until it closes, or moves to another shard.
    pub(super) async fn serve_here(mut self, first: Option<Request>) -> std::io::Result<()> {
        // A slow reader holds memory, and during a backup also the log. It gets as long for each
        // MiB as a read may hold its snapshot.
        let time = self.shard.handle().readers.read_time();
        self.stream.set_write_timeout(Some(time));
        let ended = self.run(first).await;
        let here = self.here();
        let continues = matches!(ended, Ok(Ended::Elsewhere { .. }));
        let restores_here = self.restores.is_some_and(|at| at.shard == here.shard);
        if !continues || !(self.is_open || restores_here) {
            let session = self.session;
            self.shard.push(Input::SessionClosed { session });
        }
        if let Err(error) = &ended
            && error.kind() == ErrorKind::QuotaExceeded
        {
            // Ending the session has freed the result. The client may already have disconnected.
            let (code, time) = (FailureCode::TooBig, REQUEST_TIME_PER_MIB);
            self.forwarding = None;
            let _ = reject_within(&mut self.stream, code, error.to_string(), time).await;
        }
        let home = if continues && self.is_open {
            Some(here)
        } else {
            self.home
        };
        let restores = self.restores;
        let gateway = Rc::clone(&self.gateway);
        let moved = match ended {
            Ok(Ended::Elsewhere { shard, request }) => self.send_to(shard, request, home),
            Ok(Ended::Left) => Err(None),
            Err(error) => Err(Some(error)),
        };
        moved.or_else(|error| {
            close_elsewhere(&gateway, [home, restores]);
            error.map_or(Ok(()), Err)
        })
    }

    /// The connection's session in this shard.
    fn here(&self) -> HomeSession {
        HomeSession {
            shard: self.shard.place().number,
            session: self.session,
        }
    }

    /// Records whether a restore is in progress in this shard.
    pub(super) fn note_restore(&mut self) {
        let here = self.here();
        if self.restores.is_none_or(|at| at.shard == here.shard) {
            let is_here = |replica: &Replica| replica.has_restore(here.session);
            self.restores = self.shard.with_replica(is_here).then_some(here);
        }
    }

    fn send_to(
        self,
        shard: u32,
        request: Request,
        home: Option<HomeSession>,
    ) -> Result<(), Option<std::io::Error>> {
        let moved = MovedConnection::Client(Box::new(MovedClient {
            stream: self.stream.detach()?,
            request,
            unread: self.incoming.rest().to_vec(),
            legacy: self.legacy,
            options: self.options,
            reported_transaction: self.reported_transaction,
            sends_trailers: self.sends_trailers,
            dialect: self.dialect,
            knows_unknown_outcome: self.knows_unknown_outcome,
            has_typed_errors: self.incoming.has_typed_errors,
            home,
            restores: self.restores,
            place: self.place,
            caller: self.caller,
            pipeline: self.pipeline,
            forwarding: self.forwarding,
        }));
        let sent = self.gateway.handoff.send(shard, moved);
        sent.map_err(|_| None)
    }

    /// The shard of a request, if that is not this one.
    pub(super) fn elsewhere(&self, request: &Request) -> Option<u32> {
        let place = self.shard.place();
        if place.count == 1 {
            return None;
        }
        let here = place.number;
        let at_home = self.home.map_or(here, |home| home.shard);
        let wanted = match request {
            // A connection has one database, whose shard reports the error.
            Request::Open { .. } if self.is_open || self.home.is_some() => at_home,
            Request::Open { name, .. }
            | Request::Dump { name }
            | Request::CreateDatabase { name, .. }
            | Request::StopWriter { name }
            | Request::DropDatabase { name } => shard_of(name, place.count),
            // A connection has one restore at a time, whose shard reports the error.
            Request::BeginRestore { database, .. } => self.restores.map_or_else(
                || shard_of(database, place.count),
                |restores| restores.shard,
            ),
            Request::Backup { database, .. }
            | Request::Digest { database, .. }
            | Request::Read { database, .. }
            | Request::Session(SessionRequest::OpenClientLink { database })
            | Request::LeaderOf { database } => shard_of(database, place.count),
            Request::Prepare { .. }
            | Request::Execute { .. }
            | Request::ExecuteSql { .. }
            | Request::Query { .. }
            | Request::QuerySql { .. }
            | Request::Finalize { .. }
            | Request::Session(SessionRequest::LogPosition | SessionRequest::Tag(_))
            | Request::Interrupt { .. } => at_home,
            // These continue a restore.
            Request::RestoreChunk { .. } | Request::FinishRestore => {
                self.restores.map_or(here, |restores| restores.shard)
            }
            Request::Session(SessionRequest::OpenLink { shard, .. }) => {
                (*shard).min(place.count - 1)
            }
            Request::Client { .. } => here,
            _ => 0,
        };
        (wanted != here).then_some(wanted)
    }

    /// Records whether the session has an open database.
    pub(super) fn note_opened(&mut self, reply: &Result<Reply, Error>) {
        match reply {
            Ok(Reply::Opened) => self.is_open = true,
            // After any of these errors the session has ended.
            Err(Error::NoDatabaseOpened | Error::NotLeader { .. } | Error::Removed) => {
                self.is_open = false;
            }
            // It may also have ended after other errors, or independently of this request.
            _ => self.note_ended(),
        }
    }

    /// Records whether the session has ended meanwhile, so that an OPEN may go to any shard.
    pub(super) fn note_ended(&mut self) {
        let has_session = |replica: &Replica| replica.has_session(self.session);
        self.is_open &= self.forwarding.is_some() || self.shard.with_replica(has_session);
    }
}
