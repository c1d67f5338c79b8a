//! Starts the links of followers and clients, takes the write ids of clients, and runs the pooled
//! sessions of older followers. See [`PoolRequest`].

use std::cell::RefCell;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::rc::Rc;

use ringlite_raft::{FormatLevel, NodeId};
use ringlite_replica::request::{SessionId, TransactionState, WriteTag};
use ringlite_replica::{Input, Replica};

use super::{ClientConnection, Ended, reject};
use crate::server::admission::Place;
use crate::server::link::{self, Follower};
use ringlite_protocol::{FailureCode, PoolId, PoolRequest, Response};

/// The pools of one shard, each with its sessions by number.
#[derive(Default)]
pub(crate) struct Pools(RefCell<HashMap<PoolId, HashMap<u64, Rc<PooledSession>>>>);

/// Held by its pool, and by the connection that serves a request of it.
struct PooledSession {
    id: SessionId,
    /// It counts as a client, so that its memory is bounded.
    _place: Place,
}

/// A connection's part in a pool.
#[derive(Default)]
pub(super) struct PoolState {
    /// The pool whose control connection it is.
    controls: Option<PoolId>,
    /// The session of the current request, and the connection's own.
    borrowed: Option<(Rc<PooledSession>, SessionId)>,
    /// The pool and number of that session, if the current request has created it.
    created: Option<(PoolId, u64)>,
    /// The session in which the last request left a transaction open.
    in_transaction: Option<SessionId>,
    /// The tag of the current request.
    pub(super) tag: Option<WriteTag>,
}

type Rejection = (FailureCode, String);

fn protocol_error(message: &str) -> Rejection {
    (FailureCode::Protocol, message.to_owned())
}

impl ClientConnection {
    /// Serves a POOL request. A rejection closes the connection, because the client has already
    /// sent the request that was meant for the session.
    pub(super) async fn serve_pool(
        &mut self,
        request: PoolRequest,
    ) -> std::io::Result<Option<Ended>> {
        let is_open = matches!(request, PoolRequest::Open(_));
        let served = match request {
            PoolRequest::LogPosition => {
                return self.write(self.log_position()).await.map(|()| None);
            }
            // A key could reveal the result of another user's write. Other ids are random.
            PoolRequest::Tag(tag) if tag.id().is_key() || self.forwarding.is_some() => {
                Err(protocol_error("the session does not take this write id"))
            }
            PoolRequest::Tag(tag) => {
                self.pool.tag = Some(tag);
                Ok(())
            }
            _ if self.is_open || self.home.is_some() || self.restores.is_some() => {
                Err(protocol_error("the connection already has a session"))
            }
            PoolRequest::OpenLink { .. } | PoolRequest::OpenClientLink { .. }
                if self.gateway.links.is_draining() =>
            {
                let why = "not leader: this node is stopping";
                Err((FailureCode::NotLeader, why.to_owned()))
            }
            PoolRequest::OpenClientLink { .. } => return self.serve_client_link().await,
            _ if !self.caller.may_pool(self.gateway.shards.users()) => {
                Err(protocol_error("only cluster members may pool sessions"))
            }
            PoolRequest::OpenLink { node, .. } => {
                return self.serve_link(Some(NodeId(node)), Response::Empty).await;
            }
            PoolRequest::Open(pool) => self.open_pool(pool),
            PoolRequest::UseSession {
                pool,
                session,
                flags,
                tag,
            } => self.borrow_session(pool, session).map(|()| {
                self.apply_flags(flags);
                // A request that is rejected before it runs must not report the transaction as
                // over.
                if self.pool.in_transaction.take() == Some(self.session) {
                    self.reported_transaction = Some(TransactionState::Open);
                }
                self.pool.tag = tag;
            }),
            PoolRequest::CloseSession(number) => {
                let mut pools = self.gateway.pools.0.borrow_mut();
                let sessions = self.pool.controls.and_then(|pool| pools.get_mut(&pool));
                let session = sessions.and_then(|sessions| sessions.remove(&number));
                session.into_iter().for_each(|at| self.close_if_last(at));
                Ok(())
            }
        };
        match served {
            Ok(()) if is_open => self.write(Response::Empty).await.map(|()| None),
            Ok(()) => Ok(None),
            Err((code, message)) => {
                reject(&mut self.stream, code, message).await?;
                Ok(Some(Ended::Left))
            }
        }
    }

    /// A client has no log, so the response gives it what its write ids need.
    async fn serve_client_link(&mut self) -> std::io::Result<Option<Ended>> {
        match self.log_position() {
            position @ Response::Result { .. } => self.serve_link(None, position).await,
            failure => self.write(failure).await.map(|()| None),
        }
    }

    fn log_position(&self) -> Response {
        let raft = self.shard.with_replica(Replica::consensus);
        match raft.serving {
            true => Response::Result {
                last_insert_rowid: raft.term.0.cast_signed(),
                changes: raft.commit.0,
            },
            false => Response::failure(FailureCode::NotLeader, "not leader"),
        }
    }

    /// Turns the connection into a link. A node that is held below the level of links behaves like
    /// the releases of its level.
    async fn serve_link(
        &mut self,
        id: Option<NodeId>,
        response: Response,
    ) -> std::io::Result<Option<Ended>> {
        if self.shard.peers().identity().format_level_max < FormatLevel::UNATTENDED {
            let unknown = Response::failure(FailureCode::Parse, "this format level has no links");
            return self.write(unknown).await.map(|()| None);
        }
        self.write(response).await?;
        let follower = Follower {
            gateway: Rc::clone(&self.gateway),
            shard: Rc::clone(&self.shard),
            address: self.address(),
            id,
            term: self.shard.with_replica(Replica::consensus).term,
            account: self.caller.own_account(),
        };
        link::serve(follower, &self.stream, self.incoming.rest()).await?;
        Ok(Some(Ended::Left))
    }

    fn open_pool(&mut self, pool: PoolId) -> Result<(), Rejection> {
        let mut pools = self.gateway.pools.0.borrow_mut();
        if self.pool.controls.is_some() || pools.contains_key(&pool) {
            return Err(protocol_error("the pool is already open"));
        }
        pools.insert(pool, HashMap::new());
        self.pool.controls = Some(pool);
        Ok(())
    }

    fn borrow_session(&mut self, pool: PoolId, number: u64) -> Result<(), Rejection> {
        let mut pools = self.gateway.pools.0.borrow_mut();
        let Some(sessions) = pools.get_mut(&pool) else {
            let message = "not leader: the pool's control connection is closed";
            return Err((FailureCode::NotLeader, message.to_owned()));
        };
        let session = match sessions.entry(number) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let _place = self
                    .gateway
                    .handoff
                    .admission
                    .add_client()
                    .map_err(|why| (FailureCode::Busy, why))?;
                let id = self.shard.new_session();
                self.pool.created = Some((pool, number));
                entry.insert(Rc::new(PooledSession { id, _place }))
            }
        };
        if self.pool.borrowed.is_some() || Rc::strong_count(session) > 1 {
            return Err(protocol_error("the session has a request in flight"));
        }
        let own = std::mem::replace(&mut self.session, session.id);
        self.pool.borrowed = Some((Rc::clone(session), own));
        Ok(())
    }

    /// Returns the borrowed session. It is called before the last response of a request is sent,
    /// since the next request may arrive on another connection.
    pub(super) fn return_session(&mut self) {
        // A statement that arrives after its session was closed must not create it again.
        if let Some((pool, number)) = self.pool.created.take().filter(|_| !self.is_open)
            && let Some(sessions) = self.gateway.pools.0.borrow_mut().get_mut(&pool)
        {
            sessions.remove(&number);
        }
        if let Some((session, own)) = self.pool.borrowed.take() {
            let is_open = self
                .reported_transaction
                .is_some_and(|at| at != TransactionState::None);
            self.pool.in_transaction = is_open.then_some(session.id);
            (self.session, self.is_open, self.pool.tag) = (own, false, None);
            self.close_if_last(session);
        }
    }

    /// Ends the sessions that depend on this connection.
    pub(super) fn leave_pool(&mut self) {
        let borrowed = self.pool.borrowed.as_ref().map(|(session, _)| session.id);
        if let Some(session) = borrowed.or(self.pool.in_transaction) {
            self.shard.push(Input::SessionClosed { session });
        }
        self.return_session();
        let pool = self.pool.controls.take();
        let sessions = pool.and_then(|pool| self.gateway.pools.0.borrow_mut().remove(&pool));
        for (_, session) in sessions.into_iter().flatten() {
            self.close_if_last(session);
        }
    }

    fn close_if_last(&self, session: Rc<PooledSession>) {
        if let Some(PooledSession { id: session, .. }) = Rc::into_inner(session) {
            self.shard.push(Input::SessionClosed { session });
        }
    }
}
