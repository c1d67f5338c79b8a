//! How a client's connection gets to the shard that its requests are about.
//!
//! Each request is served on the executor of the shard that it is about: one that names a database
//! on that database's, one about the cluster on the first one. The connection goes there with its
//! socket and with what has arrived and is not served yet. While a database is open, its shard is
//! the connection's *home*: the session stays there, and the next statement brings the connection
//! back. So it is with a restore and its next piece. A connection has one session in each shard at
//! the most.

use std::io::ErrorKind;
use std::rc::Rc;

use ringlite_replica::{
    Error, Input, Replica,
    request::{Reply, SessionId, SessionOptions, TransactionState},
    shard_of,
};

use super::authentication::Caller;
use super::inbox::Inbox;
use super::{ClientConnection, REQUEST_PIECE_TIME_MAX, refuse, refuse_within};
use crate::server::Gateway;
use crate::server::admission::Place;
use crate::server::handoff::MovedConnection;
use crate::shard::commands::ShardCommand;
use crate::tls::{Detached, Stream};
use crate::wire::{Dialect, FailureCode, PoolRequest, Request};

/// Where a session is whose connection is elsewhere.
#[derive(Clone, Copy, Debug)]
pub(super) struct HomeSession {
    shard: u32,
    session: SessionId,
}

/// Why a connection is served here no longer.
pub(super) enum Ended {
    /// The client has left.
    Left,
    /// Another shard has to answer what the client asks.
    Elsewhere { shard: u32, request: Request },
}

/// A client's connection on its way to another executor.
pub(crate) struct MovedClient {
    stream: Detached,
    /// The request that is to be served there first.
    request: Request,
    /// The bytes that have arrived behind that request.
    unread: Vec<u8>,
    legacy: bool,
    options: SessionOptions,
    told: Option<TransactionState>,
    sends_trailers: bool,
    dialect: Dialect,
    knows_doubt: bool,
    has_typed_errors: bool,
    home: Option<HomeSession>,
    restores: Option<HomeSession>,
    place: Place,
    caller: Caller,
}

/// Serves a client that comes from another shard.
pub(crate) async fn go_on(moved: Box<MovedClient>, gateway: Rc<Gateway>) -> std::io::Result<()> {
    let mut stream = Stream::attach(moved.stream)?;
    let shard = gateway.shard.borrow().clone();
    let Some(shard) = shard else {
        close_elsewhere(&gateway, [moved.home, moved.restores]);
        let why = gateway.not_started();
        return refuse(&mut stream, FailureCode::NotLeader, why).await;
    };
    let number = shard.place().number;
    let mut home = moved.home;
    let back = home.take_if(|home| home.shard == number);
    let is_open = back.is_some();
    let back = back.or(moved.restores.filter(|restores| restores.shard == number));
    let mut incoming = Inbox::new(moved.unread);
    incoming.has_typed_errors = moved.has_typed_errors;
    let connection = ClientConnection {
        knows_doubt: moved.knows_doubt,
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
        told: moved.told,
        sends_trailers: moved.sends_trailers,
        trailer: None,
        dialect: moved.dialect,
        place: moved.place,
        caller: moved.caller,
        pool: Default::default(),
    };
    connection.live(Some(moved.request)).await
}

/// Ends the sessions of a connection that is gone. One may be named twice.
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
    /// Serves the connection until it ends here, and hands it on if it goes on elsewhere.
    pub(super) async fn live(mut self, first: Option<Request>) -> std::io::Result<()> {
        // A client that takes less than a MiB of an answer in this time keeps memory, and for a
        // copy the log, no longer than one that holds a snapshot.
        let time = self.shard.handle().readers.read_time();
        self.stream.set_write_timeout(Some(time));
        let ended = self.run(first).await;
        self.leave_pool();
        let here = self.here();
        let goes_on = matches!(ended, Ok(Ended::Elsewhere { .. }));
        let restores_here = self.restores.is_some_and(|at| at.shard == here.shard);
        if !goes_on || !(self.is_open || restores_here) {
            let session = self.session;
            self.shard.push(Input::SessionClosed { session });
        }
        if let Err(error) = &ended
            && error.kind() == ErrorKind::QuotaExceeded
        {
            // The end of the session frees what the answer was made of. A client that has left
            // hears nothing.
            let (code, time) = (FailureCode::TooBig, REQUEST_PIECE_TIME_MAX);
            let _ = refuse_within(&mut self.stream, code, error.to_string(), time).await;
        }
        let home = match goes_on && self.is_open {
            true => Some(here),
            false => self.home,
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

    /// Takes note of whether a restore is under way here.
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
            told: self.told,
            sends_trailers: self.sends_trailers,
            dialect: self.dialect,
            knows_doubt: self.knows_doubt,
            has_typed_errors: self.incoming.has_typed_errors,
            home,
            restores: self.restores,
            place: self.place,
            caller: self.caller,
        }));
        let sent = self.gateway.handoff.send(shard, moved);
        sent.map_err(|_| None)
    }

    /// The shard that a request is about, if it is another one.
    pub(super) fn elsewhere(&self, request: &Request) -> Option<u32> {
        let place = self.shard.place();
        if place.count == 1 {
            return None;
        }
        let here = place.number;
        let at_home = self.home.map_or(here, |home| home.shard);
        let wanted = match request {
            // A connection has one database. The shard of that one tells the client so.
            Request::Open { .. } if self.is_open || self.home.is_some() => at_home,
            Request::Open { name, .. }
            | Request::Dump { name }
            | Request::CreateDatabase { name, .. }
            | Request::StopWriter { name }
            | Request::DropDatabase { name } => shard_of(name, place.count),
            // A connection has one restore at a time. The shard of that one tells the client so.
            Request::BeginRestore { database, .. } => self.restores.map_or_else(
                || shard_of(database, place.count),
                |restores| restores.shard,
            ),
            Request::Backup { database, .. }
            | Request::Digest { database, .. }
            | Request::Read { database, .. }
            | Request::LeaderOf { database } => shard_of(database, place.count),
            Request::Prepare { .. }
            | Request::Execute { .. }
            | Request::ExecuteSql { .. }
            | Request::Query { .. }
            | Request::QuerySql { .. }
            | Request::Finalize { .. }
            | Request::Interrupt { .. } => at_home,
            // These go on with a restore that was begun before.
            Request::RestoreChunk { .. } | Request::FinishRestore => {
                self.restores.map_or(here, |restores| restores.shard)
            }
            Request::Pool(PoolRequest::Open(pool) | PoolRequest::UseSession { pool, .. }) => {
                pool.shard.min(place.count - 1)
            }
            Request::Client { .. } | Request::Pool(PoolRequest::CloseSession(_)) => here,
            _ => 0,
        };
        (wanted != here).then_some(wanted)
    }

    /// Takes note of whether a database is open in the session.
    pub(super) fn note_opened(&mut self, reply: &Result<Reply, Error>) {
        match reply {
            Ok(Reply::Opened) => self.is_open = true,
            // After any of these errors the session has ended.
            Err(Error::NoDatabaseOpened | Error::NotLeader { .. } | Error::Removed) => {
                self.is_open = false;
            }
            // After others it may have ended, or by itself.
            _ => self.note_ended(),
        }
    }

    /// Takes note of whether the session has ended by itself, so that an OPEN may go to any shard.
    pub(super) fn note_ended(&mut self) {
        self.is_open = self.is_open
            && self
                .shard
                .with_replica(|replica| replica.has_session(self.session));
    }
}
