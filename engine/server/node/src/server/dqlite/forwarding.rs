//! The session of a dqlite client whose database's shard is led by another node.

use std::io::{ErrorKind, Result};
use std::sync::Arc;

use ringlite_protocol::link::Patience;
use ringlite_protocol::link::messages::Open;
use ringlite_protocol::{OPEN_EXISTING, Trailer, flags_of};
use ringlite_replica::request::Request;
use ringlite_types::{Error, Reply, Source, Work};
use ringlite_wire::link::{LinkFailure, LinkSession, RunOptions};

use super::{ClientConnection, ClientReply};
use crate::server::large_messages::{convert, values_bytes};
use crate::shard::link::Connection;

/// Where the session's requests go. Dropping it ends the session.
pub(super) enum Forwarding {
    /// The next OPEN starts a session on this link.
    Opening(Arc<Connection>),
    Open(Arc<LinkSession>),
}

impl ClientConnection {
    /// Runs an OPEN or SQL on the leader. If the link breaks, the client's connection ends with it.
    pub(super) async fn forward(&mut self, request: Request) -> Result<ClientReply> {
        let (session, work) = match (&self.forwarding, request) {
            (Some(Forwarding::Opening(connection)), Request::Open { database, create }) => {
                (self.new_link_session(connection, database, create), None)
            }
            (Some(Forwarding::Open(session)), Request::Sql(work)) => {
                (Arc::clone(session), Some(work))
            }
            (forwarding, _) => {
                let mut rejected = ClientReply::rejected(Error::AlreadyOpen);
                if let Some(Forwarding::Open(session)) = forwarding {
                    rejected.transaction = session.transaction();
                }
                return Ok(rejected);
            }
        };
        let options = RunOptions {
            patience: Patience::Unrepeatable,
            ..RunOptions::default()
        };
        let (sender, cores) = (Arc::clone(&session), self.gateway.cores.clone());
        let bytes = work.as_ref().map_or(0, request_bytes);
        let sent = convert(bytes, move || sender.send(work.as_ref(), options)).await;
        let reply = async { sent?.reply(|job| cores.spawn(job)).await };
        let (reply, is_interrupted) = self.interruptible(reply, || session.interrupt()).await?;
        let (reply, has_ended) = match reply.map(|response| response.reply) {
            Ok(Err(error)) => {
                let has_ended = error.ends_session() || matches!(error, Error::DatabaseGone { .. });
                (Err(error), has_ended)
            }
            Ok(reply) => (reply, false),
            Err(LinkFailure::Lost) => return Err(ErrorKind::ConnectionReset.into()),
            Err(LinkFailure::Unsent) => (Err(Error::NotLeader { leader: None }), true),
            Err(LinkFailure::OpenFailed(error)) => (Err(error), true),
            Err(LinkFailure::Invalid(error)) => (Err(error), false),
        };
        self.log_denial(&reply);
        self.note_forwarded(&session, &reply);
        self.is_open = !has_ended;
        let transaction = session.transaction();
        self.forwarding = self.is_open.then_some(Forwarding::Open(session));
        Ok(ClientReply {
            reply,
            transaction,
            is_interrupted,
        })
    }

    fn new_link_session(
        &self,
        connection: &Arc<Connection>,
        database: String,
        create: bool,
    ) -> Arc<LinkSession> {
        let open = Open {
            principal: (self.gateway.shards.users()).forwarded_principal(self.caller.account),
            database,
            flags: flags_of(self.options) | if create { 0 } else { OPEN_EXISTING },
            setup: Vec::new(),
        };
        Arc::new(LinkSession::new(Arc::<Connection>::clone(connection), open))
    }

    /// Prepares what the response reports about the session.
    fn note_forwarded(&mut self, session: &LinkSession, reply: &ringlite_types::Result<Reply>) {
        if self.sends_trailers && !matches!(reply, Ok(Reply::Opened)) {
            self.trailer = Some(Trailer {
                position: self.shard.handle().positions.newest(),
                has_state: session.has_state(),
            });
        }
    }
}

fn request_bytes(work: &Work) -> usize {
    match work {
        Work::Execute(source) | Work::Query { source, .. } => match source {
            Source::Text {
                sql, parameters, ..
            } => sql.len() + values_bytes(parameters),
            Source::Prepared { parameters, .. } => values_bytes(parameters),
        },
        Work::Prepare { sql, .. } => sql.len(),
        _ => 0,
    }
}
