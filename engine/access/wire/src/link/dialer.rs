//! Turns a connection into a [link](ringlite_protocol::link) to the leader of a database.

use ringlite_os::deadline;
use ringlite_os::tls::BlockingStream;
use ringlite_os::transport::Transport;
use ringlite_protocol::position::Position;
use ringlite_protocol::{Request, Response, SessionRequest};

use crate::connection::Connection;
use crate::{ClientError, ClientOptions, leader, success};

/// A connection on which both ends now send the frames of a link.
#[derive(Debug)]
pub struct OpenedLink {
    /// The connection. It has the timeouts of the handshake.
    pub stream: BlockingStream,
    /// Frames that have arrived with the handshake.
    pub unread: Vec<u8>,
    /// The leader's address.
    pub address: String,
    /// The addresses of all members.
    pub members: Vec<String>,
    /// The leader's term, which write ids carry.
    pub term: u64,
    /// An index that is committed.
    pub committed: u64,
    /// The position of that index. Version 0.4.0 does not report it.
    pub position: Option<Position>,
}

/// The nodes of a cluster, and how to reach them.
#[derive(Clone, Copy)]
pub struct LinkDialer<'a> {
    /// They are tried in order.
    pub addresses: &'a [String],
    /// The database whose leader is wanted.
    pub database: &'a str,
    /// The timeouts.
    pub options: &'a ClientOptions,
    /// Plain TCP or TLS, and the login.
    pub transport: &'a Transport,
    /// Polled between two nodes. The search ends if it is true.
    pub is_cancelled: &'a dyn Fn() -> bool,
}

impl LinkDialer<'_> {
    /// The address of a node that confirms that it is the leader.
    ///
    /// # Errors
    /// None is found in time.
    pub fn find_leader(self) -> Result<String, ClientError> {
        Ok(self.connect()?.address().to_owned())
    }

    /// Finds the leader, and opens a link to it.
    ///
    /// # Errors
    /// No leader is found in time, it has just lost the role, or it rejects this client.
    pub fn open(self) -> Result<OpenedLink, ClientError> {
        let mut connection = self.connect()?;
        connection.set_timeout(self.options.connect_timeout)?;
        let format = ringlite_protocol::ClusterFormat::WithRoles;
        let members = match exchange(&mut connection, &Request::Cluster { format })? {
            Response::Servers { servers, .. } => servers.into_iter().map(|it| it.address).collect(),
            other => return Err(leader::unexpected(connection.address(), "SERVERS", &other)),
        };
        let database = self.database.to_owned();
        let open = Request::Session(SessionRequest::OpenClientLink { database });
        let (term, committed) = match exchange(&mut connection, &open)? {
            Response::Result {
                last_insert_rowid,
                changes,
            } => (last_insert_rowid.cast_unsigned(), changes),
            other => return Err(leader::unexpected(connection.address(), "RESULT", &other)),
        };
        let address = connection.address().to_owned();
        let position = connection.trailer.map(|trailer| trailer.position);
        let (stream, unread) = connection.into_stream();
        Ok(OpenedLink {
            stream,
            unread,
            address,
            members,
            term,
            committed,
            position,
        })
    }

    fn connect(self) -> Result<Connection, ClientError> {
        let database = self.database.to_owned();
        let deadline = deadline::after(self.options.find_leader_timeout);
        let settings = (self.options, self.transport);
        let request = Request::LeaderOf { database };
        leader::find(
            self.addresses,
            &request,
            settings,
            deadline,
            self.is_cancelled,
        )
    }
}

fn exchange(connection: &mut Connection, request: &Request) -> Result<Response, ClientError> {
    connection.send(|out| request.encode(out))?;
    success(connection.receive()?)
}
