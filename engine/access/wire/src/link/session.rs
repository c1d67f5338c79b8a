//! A session on the leader, over a link. It ends with the link, and is never opened again.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ringlite_os::lock;
use ringlite_protocol::link::messages::{Header, Kind, Open, Run, RunStatus, decode_reply};
use ringlite_protocol::link::{Broken, Call, CallOptions, Observer, Patience};
use ringlite_protocol::{BODY_BYTES_MAX, OPEN_DECLARED_TYPES};
use ringlite_types::{Error, Reply, TransactionState, Work, WriteTag};
use rusqlite::ffi;

use super::LinkEnd;

/// Blocking work.
pub type Job = Box<dyn FnOnce() + Send>;

/// A larger response is decoded in a [`Job`].
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Any thread may use it. Requests run in the order of their submission, without waiting for each
/// other's responses. Dropping it closes the session.
pub struct LinkSession {
    connection: Arc<dyn LinkEnd>,
    number: u64,
    declares_types: bool,
    /// Locked while a request is queued, so that requests leave in the order of their serials.
    sending: Mutex<Sending>,
    reported: Arc<Reported>,
}

struct Sending {
    /// Until the first request has carried it.
    open: Option<Open>,
    serial: u64,
}

/// What the responses have reported so far. The link updates it in their order.
struct Reported {
    connection: Arc<dyn LinkEnd>,
    state: Mutex<SessionState>,
}

#[derive(Clone, Copy, Default)]
struct SessionState {
    transaction: TransactionState,
    /// The request that has begun the open transaction.
    begun_by: Option<u64>,
    has_state: bool,
    has_ended: bool,
}

/// How a request is sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    /// Makes it run at most once.
    pub tag: Option<WriteTag>,
    /// See [`Run::in_transaction`].
    pub in_transaction: bool,
    /// Whether dropping the [`Forwarded`] cancels it. Otherwise it continues.
    pub is_read: bool,
    /// How long it waits for a former leader.
    pub patience: Patience,
}

/// Why a request has no reply.
#[derive(Debug)]
pub enum LinkFailure {
    /// It has not run.
    Unsent,
    /// It may have run.
    Lost,
    /// It has not run, because the link or the session could not be opened.
    OpenFailed(Error),
    /// It cannot be sent to any leader.
    Invalid(Error),
}

/// A request in flight.
pub struct Forwarded {
    call: Call,
    connection: Arc<dyn LinkEnd>,
    declares_types: bool,
    /// Its number in the session.
    pub serial: u64,
}

/// The leader's response to a request.
pub struct LinkReply {
    /// The request's result.
    pub reply: Result<Reply, Error>,
    /// The session's state after it.
    pub status: RunStatus,
}

impl LinkSession {
    /// A session that opens with its first request.
    pub fn new(connection: Arc<dyn LinkEnd>, open: Open) -> Self {
        let declares_types = open.flags & OPEN_DECLARED_TYPES != 0;
        let (open, serial, state) = (Some(open), 0, Mutex::default());
        Self {
            number: connection.new_session_number(),
            declares_types,
            connection: Arc::clone(&connection),
            sending: Mutex::new(Sending { open, serial }),
            reported: Arc::new(Reported { connection, state }),
        }
    }

    /// Whether it belongs to this link, and no response has reported its end.
    pub fn is_open_on(&self, connection: &Arc<dyn LinkEnd>) -> bool {
        Arc::ptr_eq(&self.connection, connection) && !self.state().has_ended
    }

    fn state(&self) -> SessionState {
        *lock(&self.reported.state)
    }

    /// The transaction, as of the last response before the session's end.
    pub fn transaction(&self) -> TransactionState {
        self.state().transaction
    }

    /// Whether it may differ from a new session.
    pub fn has_state(&self) -> bool {
        self.state().has_state
    }

    /// Replaces its setup statements, unless the first request has carried them.
    pub fn update_setup(&self, setup: impl FnOnce() -> Vec<String>) {
        if let Some(open) = &mut lock(&self.sending).open {
            open.setup = setup();
        }
    }

    /// Queues a request. Without `work`, it only opens the session.
    ///
    /// # Errors
    /// The request is invalid, or the link has ended.
    pub fn send(&self, work: Option<&Work>, options: RunOptions) -> Result<Forwarded, LinkFailure> {
        let mut sending = lock(&self.sending);
        sending.serial += 1;
        let serial = sending.serial;
        let mut request = self.header(Kind::Run, serial);
        let term = self.connection.term();
        Run::encode(
            (term, sending.open.as_ref(), options.tag, work),
            options.in_transaction,
            &mut request,
        )
        .map_err(|error| invalid(ffi::SQLITE_ERROR, error.to_string()))?;
        if request.len() as u64 > BODY_BYTES_MAX {
            let what = format!(
                "a follower forwards requests of at most {} MiB: split the statement or its values",
                BODY_BYTES_MAX >> 20
            );
            return Err(invalid(ffi::SQLITE_TOOBIG, what));
        }
        let options = CallOptions {
            lane: Some(self.number),
            patience: options.patience,
            observer: Some(self.observer(serial)),
            outlives_caller: !options.is_read,
            buffers_response: true,
            expects_large_response: matches!(work, Some(Work::Continue)),
        };
        let call = self.connection.link().call([request.into()], options);
        let call = call.map_err(|broken| failure_of(&*self.connection, broken))?;
        sending.open = None;
        Ok(Forwarded {
            call,
            connection: Arc::clone(&self.connection),
            declares_types: self.declares_types,
            serial,
        })
    }

    fn header(&self, kind: Kind, serial: u64) -> Vec<u8> {
        let session = self.number;
        let header = Header {
            kind,
            session,
            serial,
        };
        header.encode()
    }

    fn observer(&self, serial: u64) -> Observer {
        let reported = Arc::clone(&self.reported);
        Box::new(move |response, has_left| {
            let mut state = lock(&reported.state);
            let Some(status) = RunStatus::decode(response).filter(|at| !at.has_ended) else {
                state.has_ended = true;
                return;
            };
            reported.connection.acknowledge(status.index);
            state.has_state = status.has_state;
            (state.transaction, state.begun_by) = match status.transaction {
                None => return,
                Some(open @ TransactionState::Open) => (open, state.begun_by),
                Some(begun @ TransactionState::Begun) if !has_left => (begun, Some(serial)),
                Some(_) => (TransactionState::None, None),
            };
        })
    }

    /// Interrupts the statement that is running or waiting for the write lock.
    pub fn interrupt(&self) {
        self.notify(Kind::Interrupt, 0);
    }

    /// Rolls back the transaction that a request has begun, because its caller has left. Drop its
    /// [`Forwarded`] first.
    pub fn abandon(&self, serial: u64) {
        self.notify(Kind::Abandon, serial);
        let mut state = lock(&self.reported.state);
        if state.begun_by == Some(serial) {
            (state.transaction, state.begun_by) = (TransactionState::None, None);
        }
    }

    /// Ends the session, which cancels its statement and rolls back its transaction.
    pub fn close(&self) {
        self.notify(Kind::Close, 0);
    }

    fn notify(&self, kind: Kind, serial: u64) {
        let request = self.header(kind, serial).into();
        self.connection.link().notify(request, Some(self.number));
    }
}

impl Drop for LinkSession {
    fn drop(&mut self) {
        self.close();
    }
}

impl Forwarded {
    /// Waits for the leader's reply. A large one is decoded by a job that `offload` runs.
    ///
    /// # Errors
    /// There is none.
    pub async fn reply(&self, offload: impl FnOnce(Job)) -> Result<LinkReply, LinkFailure> {
        let (mut chunks, mut bytes) = (Vec::<Bytes>::with_capacity(2), 0);
        let broken = |broken| failure_of(&*self.connection, broken);
        while let Some(chunk) = self.call.next_chunk().await.map_err(broken)? {
            bytes += chunk.len();
            chunks.push(chunk);
        }
        let declares_types = self.declares_types;
        let decode = move || {
            let response = { chunks }.concat();
            let status = RunStatus::decode(&response)?;
            let reply = decode_reply(&response[status.bytes()..], declares_types)?;
            Some((status, reply))
        };
        let decoded = if bytes <= INLINE_BYTES_MAX {
            decode()
        } else {
            let (sender, decoded) = flume::bounded(1);
            offload(Box::new(move || drop(sender.send(decode()))));
            decoded.recv_async().await.ok().flatten()
        };
        let decoded = decoded.ok_or(LinkFailure::Lost)?;
        if let (
            _,
            Err(Error::NotLeader { .. } | Error::OutcomeUnknown | Error::Stopped | Error::Removed),
        ) = &decoded
        {
            self.connection.note_not_leader();
        }
        match decoded {
            (status, Err(error)) if status.has_open_failed => Err(LinkFailure::OpenFailed(error)),
            (status, reply) => Ok(LinkReply { reply, status }),
        }
    }
}

fn failure_of(connection: &dyn LinkEnd, broken: Broken) -> LinkFailure {
    match (broken, connection.rejection()) {
        (_, Some(error)) => LinkFailure::OpenFailed(error.clone()),
        (Broken::Unsent, None) => LinkFailure::Unsent,
        (Broken::Lost, None) => LinkFailure::Lost,
    }
}

fn invalid(code: i32, what: String) -> LinkFailure {
    LinkFailure::Invalid(Error::misuse(code, what))
}
