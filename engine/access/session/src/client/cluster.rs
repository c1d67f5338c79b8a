//! What a client knows of its cluster: where to look for the leader, and the link to it.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ring::rand::{SecureRandom as _, SystemRandom};
use ringlite_os::lock;
use ringlite_os::tls::BlockingStream;
use ringlite_os::transport::Transport;
use ringlite_protocol::position::Position;
use ringlite_types::{Error, LogIndex, LogPosition, Result, SessionOptions, Term, WriteIds};
use ringlite_wire::link::{LinkDialer, OpenedLink, limit_silence, limit_unsent_bytes};
use ringlite_wire::{Client, ClientError, ClientOptions};
use rusqlite::ffi;

use super::link::{ClientLink, Inbox};
use super::silence::Probe;
use crate::connect_error::connect_error;
use crate::machine::LEADER_TIMEOUT;

/// A node that does not respond within this time is passed over, until the next round.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The state that the sessions of one client share. Its methods that use the network block.
pub struct Cluster {
    /// The addresses that the user has given.
    given: Vec<String>,
    /// The members, as the last leader has reported them.
    members: Mutex<Vec<String>>,
    database: String,
    transport: Transport,
    write_ids: WriteIds,
    /// It may have ended.
    last_link: Mutex<Option<Arc<ClientLink>>>,
}

/// A link whose bytes nobody moves yet.
pub(super) struct NewLink {
    pub(super) link: Arc<ClientLink>,
    pub(super) stream: BlockingStream,
    pub(super) inbox: Inbox,
}

impl Cluster {
    /// The cluster that has nodes at these addresses, and the database to use in it.
    pub fn new(addresses: Vec<String>, transport: Transport, database: &str) -> Self {
        Self {
            given: addresses,
            members: Mutex::default(),
            database: database.to_owned(),
            transport,
            write_ids: WriteIds::new(random_seed()),
            last_link: Mutex::default(),
        }
    }

    /// The address of the last known leader of the database.
    pub fn leader(&self) -> Option<String> {
        Some(self.last_link()?.leader.clone())
    }

    /// A plain client at the leader of the first shard.
    pub(crate) fn plain_client(&self) -> std::result::Result<Client, ClientError> {
        Client::dial(
            &self.addresses(),
            ClientOptions::default(),
            self.transport.clone(),
        )
    }

    /// Makes a request of a plain client that changes nothing: at the last known leader of the
    /// database, or if that is lost, at the leader of the first shard.
    ///
    /// # Errors
    /// Those of `question`. Also fails if the login is rejected, or no leader is found in time.
    pub fn ask<T>(
        &self,
        question: impl Fn(&mut Client) -> std::result::Result<T, ClientError>,
    ) -> std::result::Result<T, ClientError> {
        let dial = |leader: String| {
            Client::dial_to(&leader, ClientOptions::default(), self.transport.clone())
        };
        match self.leader().map(|leader| question(&mut dial(leader)?)) {
            Some(Err(error)) if !error.ends_session() => Err(error),
            Some(Ok(answer)) => Ok(answer),
            _ => question(&mut self.plain_client()?),
        }
    }

    pub(super) fn database(&self) -> &str {
        &self.database
    }

    pub(super) fn write_ids(&self) -> &WriteIds {
        &self.write_ids
    }

    /// Makes the writes of a forked child differ from those of its parent.
    pub(super) fn draw_write_ids(&self) {
        self.write_ids.reseed(random_seed());
    }

    pub(super) fn last_link(&self) -> Option<Arc<ClientLink>> {
        lock(&self.last_link).clone()
    }

    /// The link, if it takes new calls.
    pub(crate) fn open_link(&self) -> Option<Arc<ClientLink>> {
        self.last_link().filter(|last| last.link.is_open())
    }

    /// A position that includes everything that its sessions have committed. Only a leader of
    /// version 0.4.0 has to be asked for it, once for each link.
    pub(crate) fn position(&self) -> Result<Position> {
        let link = self.last_link();
        if let Some(known) = link.as_ref().and_then(|link| link.newest_position()) {
            return Ok(known);
        }
        let position = self.request_position()?;
        if let Some(link) = link {
            link.position.get_or_init(|| position);
        }
        Ok(position)
    }

    fn request_position(&self) -> Result<Position> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let mut client = self.plain_client().map_err(connect_error)?;
            let opened = client.open_for(SessionOptions::HANDLE, &self.database, false);
            match opened.and_then(|()| client.query("SELECT 1", &[])) {
                Err(error) if error.ends_session() && Instant::now() < deadline => {}
                Err(error) => return Err(client.typed_error(error)),
                Ok(_) => {
                    let what = "the leader has reported no position: retry";
                    return (client.position()).ok_or(Error::misuse(ffi::SQLITE_MISUSE, what));
                }
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Finds the leader and opens a link, which then gets the calls. A read of its stream waits for
    /// up to `read_timeout`.
    pub(super) fn connect(
        &self,
        read_timeout: Option<Duration>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<NewLink> {
        let opened = self.dial_link(is_cancelled).map_err(|error| match error {
            _ if is_cancelled() => Error::interrupted(),
            ClientError::Failure { .. } if error.is_not_leader() => {
                Error::NotLeader { leader: None }
            }
            error => connect_error(error),
        })?;
        let link = Arc::new(ClientLink::new(opened.address, self.write_ids.clone()));
        let socket = opened.stream.socket();
        let inbox = limit_unsent_bytes(socket)
            .and_then(|()| limit_silence(socket))
            .and_then(|()| socket.set_read_timeout(read_timeout))
            .and_then(|()| socket.set_write_timeout(None))
            .and_then(|()| Inbox::new(&link.link, opened.unread))
            .map_err(|error| {
                let what = format!("cannot use the connection to {}: {error}", link.leader);
                Error::misuse(ffi::SQLITE_CANTOPEN, what)
            })?;
        self.write_ids.publish(LogPosition {
            term: Term(opened.term),
            committed: LogIndex(opened.committed),
        });
        if let Some(position) = opened.position {
            link.start_at(position, self.last_link().as_deref());
        }
        *lock(&self.members) = opened.members;
        *lock(&self.last_link) = Some(Arc::clone(&link));
        let stream = opened.stream;
        Ok(NewLink {
            link,
            stream,
            inbox,
        })
    }

    /// The last leader comes last, because it may not respond at all.
    fn addresses(&self) -> Vec<String> {
        let (members, leader) = (lock(&self.members).clone(), self.leader());
        let mut addresses = self.given.clone();
        addresses.extend(members.into_iter().filter(|it| !self.given.contains(it)));
        addresses.sort_by_key(|address| Some(address) == leader.as_ref());
        addresses
    }

    fn dialer<'a>(
        &'a self,
        addresses: &'a [String],
        options: &'a ClientOptions,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> LinkDialer<'a> {
        LinkDialer {
            addresses,
            database: &self.database,
            options,
            transport: &self.transport,
            is_cancelled,
        }
    }

    fn dial_link(
        &self,
        is_cancelled: &dyn Fn() -> bool,
    ) -> std::result::Result<OpenedLink, ClientError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let options = ClientOptions {
                find_leader_timeout: deadline.saturating_duration_since(Instant::now()),
                connect_timeout: CONNECT_TIMEOUT,
                request_timeout: CONNECT_TIMEOUT,
            };
            match self
                .dialer(&self.addresses(), &options, is_cancelled)
                .open()
            {
                Err(error)
                    if error.ends_session() && !error.is_final() && Instant::now() < deadline =>
                {
                    std::thread::sleep(RETRY_INTERVAL);
                }
                opened => return opened,
            }
        }
    }

    /// Whether a node responds. One that has all the clients that it admits still does.
    pub(super) fn is_alive(&self, address: &str) -> bool {
        let options = ClientOptions {
            connect_timeout: PROBE_TIMEOUT,
            request_timeout: PROBE_TIMEOUT,
            ..ClientOptions::default()
        };
        let client = Client::dial_to(address, options, self.transport.clone());
        let answer = client.and_then(|mut client| client.leader());
        !answer.is_err_and(|error| error.is_connection_lost())
    }

    /// Asks the nodes whether `leader` still leads.
    pub(super) fn probe(&self, leader: &str, is_cancelled: &dyn Fn() -> bool) -> Probe {
        let addresses = self.addresses();
        let options = ClientOptions {
            // Each node may be silent, or name a leader that is.
            find_leader_timeout: PROBE_TIMEOUT * (addresses.len() as u32 + 1),
            connect_timeout: PROBE_TIMEOUT,
            request_timeout: PROBE_TIMEOUT,
        };
        match self
            .dialer(&addresses, &options, is_cancelled)
            .find_leader()
        {
            Ok(found) if found == leader => Probe::Leads,
            Ok(_) => Probe::Replaced,
            Err(_) if self.is_alive(leader) => Probe::Leads,
            Err(_) => Probe::NoLeader,
        }
    }
}

/// From the kernel, because the child of a fork inherits the state of other generators.
fn random_seed() -> u64 {
    let mut seed = [0; size_of::<u64>()];
    let filled = SystemRandom::new().fill(&mut seed);
    filled.expect("the kernel provides random bytes");
    u64::from_le_bytes(seed)
}
