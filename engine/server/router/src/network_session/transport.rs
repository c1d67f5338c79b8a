//! The transport of a [`NetworkSession`](super::NetworkSession). It blocks the calling thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_protocol::Trailer;
use ringlite_protocol::position::Position;
use ringlite_sql::is_cancelled;
use ringlite_syntax::statement_text::is_single_select;
use ringlite_types::{Error, LogIndex, SessionCounts, SessionOptions, WriteIds};
use rusqlite::ffi;

use super::idle;
use super::socket::{ProcessIds, Socket, SocketInterrupter, open_failure};
use super::target::Target;
use crate::calls::{Outgoing, Transport};
use crate::machine::{Attempted, Carryover, Delivery, Destination, Environment, Failure};
use crate::scope::{Scope, sql_of};
use crate::wire_session::{rolled_back, set_up};

pub(super) struct OverSocket {
    pub(super) target: Arc<Target>,
    scope: Scope,
    socket: Option<Socket>,
    /// Counts the sockets.
    generation: u64,
    /// Those of its first socket. A retry on a later one needs the same.
    write_ids: Option<ProcessIds>,
    pub(super) interrupter: SocketInterrupter,
    pub(super) position: Option<Position>,
    /// Whether no statement has run yet. The database of an idle connection may have been dropped.
    is_new: bool,
    login: Login,
}

/// The login of an idle connection may have ended, as when its password is set again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Login {
    Valid,
    /// The connection was idle, and has had no request since.
    Unchecked,
    /// That request was denied, so the next connection is a new one.
    Doubtful,
}

impl OverSocket {
    pub(super) fn new(target: Arc<Target>, scope: Scope) -> Self {
        Self {
            target,
            scope,
            socket: None,
            generation: 0,
            write_ids: None,
            interrupter: SocketInterrupter::default(),
            position: None,
            is_new: true,
            login: Login::Valid,
        }
    }

    /// The transport of another session, whose options `adjust` may change.
    pub(super) fn fork_with(&self, adjust: impl FnOnce(&mut SessionOptions)) -> Self {
        let mut fork = Self::new(Arc::clone(&self.target), self.scope.clone());
        adjust(&mut fork.scope.options);
        (fork.position, fork.is_new) = (self.position, self.is_new);
        fork
    }

    pub(super) fn in_transaction(&self) -> bool {
        (self.socket.as_ref()).is_some_and(|socket| socket.wire.in_transaction())
    }

    /// Takes an idle connection, or opens one.
    pub(super) fn open(&mut self, carryover: &Carryover) -> Attempted<()> {
        self.disconnect();
        let take = || idle::take(&self.target, self.scope.options);
        let idle = (self.login != Login::Doubtful).then(take).flatten();
        let idle = idle.and_then(|mut socket| socket.reset().then_some(socket));
        self.login = idle.as_ref().map_or(Login::Valid, |_| Login::Unchecked);
        let mut socket = match idle {
            Some(socket) => socket,
            None => Socket::dial(&self.target, self.scope.options, self.is_new)?,
        };
        socket.has_counts = carryover.counts != SessionCounts::default();
        let client = &mut socket.connection.client;
        let restored = set_up(client, &self.scope.setup(carryover));
        restored.map_err(|error| open_failure(client, error))?;
        self.write_ids.take_if(|ids| ids.is_inherited());
        socket.write_ids = self.write_ids.get_or_insert(socket.write_ids).clone();
        socket.write_ids.ids.publish(socket.log);
        self.interrupter.set(Some(&socket.connection.interrupter));
        self.generation += 1;
        self.socket = Some(socket);
        Ok(())
    }

    pub(super) fn disconnect(&mut self) -> Option<Socket> {
        self.interrupter.set(None);
        self.socket.take()
    }

    /// Ends the session. If it has no PRAGMAs and no other state, its connection is kept.
    pub(super) fn close(&mut self, has_no_settings: bool) {
        if let Some(socket) = self.disconnect()
            && has_no_settings
            && !(socket.has_state || socket.is_inherited() || socket.wire.in_transaction())
        {
            idle::keep(&self.target, self.scope.options, socket);
        }
    }

    fn exchange(&mut self, request: Outgoing<'_>) -> Delivery {
        let is_wanted = request.dispatch.to == Destination::Remote(self.generation);
        let Some(socket) = self.socket.as_mut().filter(|_| is_wanted) else {
            return Delivery::Unsent;
        };
        if request.dispatch.in_transaction && socket.is_inherited() {
            self.disconnect();
            return inherited_transaction();
        }
        socket.has_counts |= !is_single_select(sql_of(request.work));
        let note = |trailer: Option<Trailer>| {
            socket.has_state = trailer.is_none_or(|trailer| trailer.has_state);
            if let Some(trailer) = trailer {
                self.position = Some(trailer.position);
                socket.log.committed = LogIndex(trailer.position.index());
                socket.write_ids.ids.raise_committed(socket.log.committed);
            }
        };
        let delivery = (socket.wire).run(&mut socket.connection, (request.work, request.tag), note);
        let is_gone = matches!(
            delivery,
            Delivery::Replied {
                reply: Err(Error::DatabaseGone { .. }),
                ..
            }
        );
        let is_denied = matches!(&delivery, Delivery::Replied { reply: Err(error), .. }
            if error.code() == ffi::SQLITE_AUTH);
        self.login = match self.login {
            Login::Unchecked if is_denied => Login::Doubtful,
            _ => Login::Valid,
        };
        if is_gone || self.login == Login::Doubtful || socket.wire.has_ended() {
            self.disconnect();
        }
        if is_gone && self.is_new || self.login == Login::Doubtful {
            return Delivery::Unsent;
        }
        self.is_new &= self.socket.is_none();
        delivery
    }
}

fn inherited_transaction() -> Delivery {
    let what = "the transaction belongs to the process that forked this one: roll it back here, \
                and begin a new one";
    rolled_back(Error::misuse(ffi::SQLITE_ABORT_ROLLBACK, what))
}

impl Environment for OverSocket {
    fn session(&mut self, _: &Carryover) -> Option<Destination> {
        let is_usable = (self.socket.as_ref()).is_some_and(|socket| !socket.is_inherited());
        is_usable.then_some(Destination::Remote(self.generation))
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn can_mark(&self) -> bool {
        false
    }
}

impl Transport for OverSocket {
    fn write_ids(&self) -> Option<&WriteIds> {
        Some(&self.socket.as_ref()?.write_ids.ids)
    }

    async fn connect(&mut self, carryover: &Carryover) -> Attempted<()> {
        let check_signals = || match is_cancelled() {
            true => Err(Failure::OpenFailed(Error::interrupted())),
            false => Ok(()),
        };
        // A signal may have come while the connection broke, and may come during the wait.
        check_signals()?;
        self.open(carryover)?;
        check_signals()
    }

    async fn send(&mut self, request: Outgoing<'_>) -> Delivery {
        self.exchange(request)
    }

    async fn pause(&self, time: Duration) {
        std::thread::sleep(time);
    }
}
