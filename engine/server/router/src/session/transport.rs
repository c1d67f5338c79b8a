//! The transport of a [`NodeSession`]: this node's shard while it leads, and otherwise its link.

use std::sync::atomic::Ordering;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use ringlite_node::shard::commands::ShardCommand;
use ringlite_replica::request::{Replied, Request};
use ringlite_session::machine::{
    Attempted, Carryover, Delivery, Destination, Environment, Failure, Leadership,
};
use ringlite_session::{Outgoing, Transport, is_read};
use ringlite_types::{Error, RequestId, Result, Work, WriteIds};

use super::NodeSession;
use crate::mode::Mode;
use crate::shard_client::ShardClient;

/// Whether the session on this node's shard is open. Requests are sent under its lock, so that none
/// comes between an open and its setup, or reaches another session than it was meant for.
#[derive(Default)]
pub(super) struct LocalState(RwLock<Opening>);

#[derive(Default)]
struct Opening {
    /// Counts the requests to open it.
    generation: u64,
    is_open: bool,
}

impl Opening {
    fn destination(&self) -> Option<Destination> {
        self.is_open.then_some(Destination::Local(self.generation))
    }
}

impl LocalState {
    fn read(&self) -> RwLockReadGuard<'_, Opening> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Opening> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The transport of one call.
pub(crate) struct ViaNode<'a> {
    pub(crate) session: &'a NodeSession,
    pub(crate) mode: Mode,
}

impl Environment for ViaNode<'_> {
    fn session(&mut self, carryover: &Carryover) -> Option<Destination> {
        if self.session.is_local() {
            self.session.local_state.read().destination()
        } else {
            self.session.remote.session(carryover)
        }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn leadership(&self) -> Leadership {
        self.session.shard().leadership_now()
    }
}

impl Transport for ViaNode<'_> {
    fn write_ids(&self) -> Option<&WriteIds> {
        self.session.shard().write_ids()
    }

    async fn connect(&mut self, carryover: &Carryover) -> Attempted<()> {
        if !self.session.is_local() {
            return Err(Failure::NotExecuted);
        }
        let opened = self.session.open_locally(false, carryover).await;
        opened.map_err(Failure::of_open)
    }

    async fn send(&mut self, request: Outgoing<'_>) -> Delivery {
        match request.dispatch.to {
            Destination::Local(_) => self.session.send_locally(request, self.mode).await,
            _ if self.session.shard().leadership().is_stopped() => {
                Delivery::rejected(Error::Stopped)
            }
            Destination::Remote(_) => self.session.remote.send(request).await,
        }
    }

    async fn pause(&self, time: Duration) {
        self.session.shard().pause(time).await;
    }
}

impl NodeSession {
    /// Whether this node's shard gets the next session. One that has stopped rejects it.
    pub(super) fn is_local(&self) -> bool {
        let leadership = self.shard().leadership();
        leadership.is_serving() || leadership.is_stopped()
    }

    /// Opens the session on this node's shard, unless another call has done so.
    pub(super) async fn open_locally(&self, create: bool, carryover: &Carryover) -> Result<()> {
        let (opened, setup, session) = {
            let mut opening = self.local_state.write();
            if std::mem::replace(&mut opening.is_open, true) {
                return Ok(());
            }
            opening.generation += 1;
            let opened = self.local.open(self.database(), create);
            let run = |sql: String| self.local.send(Request::Sql(Work::query(&sql, Vec::new())));
            let setup = Vec::from_iter(self.scope.setup(carryover).into_iter().map(run));
            (opened, setup, Destination::Local(opening.generation))
        };
        match opened.wait().await {
            // It has outlived an unknown outcome.
            Err(Error::AlreadyOpen) => return Ok(()),
            opened => opened.inspect_err(|_| self.forget_local(session, false))?,
        };
        for reply in setup {
            // The session must not continue without its scope.
            (reply.wait().await).inspect_err(|_| self.forget_local(session, true))?;
        }
        Ok(())
    }

    /// Ends the session on this node's shard, if it is open.
    pub(super) fn close_locally(&self) {
        let mut opening = self.local_state.write();
        opening.is_open = false;
        (self.local.notes.in_transaction).store(false, Ordering::Relaxed);
        self.local.close();
    }

    /// Makes the next call open the session again. `closes`: the shard must not keep it.
    fn forget_local(&self, session: Destination, closes: bool) {
        let mut opening = self.local_state.write();
        if opening.destination() == Some(session) {
            opening.is_open = false;
            (self.local.notes.in_transaction).store(false, Ordering::Relaxed);
            if closes {
                self.local.close();
            }
        }
    }

    async fn send_locally(&self, request: Outgoing<'_>, mode: Mode) -> Delivery {
        let (dispatch, id) = (request.dispatch, self.local.new_request_id());
        let (guard, pending) = {
            let opening = self.local_state.read();
            if opening.destination() != Some(dispatch.to) {
                return Delivery::Unsent;
            }
            let guard = AbandonGuard::new(self, id, request.work, mode);
            let request = Request::run(request.work.clone(), request.tag, dispatch.is_marked);
            (guard, self.local.send_tracked(id, request))
        };
        let Replied {
            reply,
            transaction,
            report,
        } = pending.wait_with_state().await;
        guard.disarm();
        let delivery = match reply {
            // This node will not find another leader.
            Err(error @ (Error::Stopped | Error::Removed)) => Delivery::rejected(error),
            reply => Delivery::of_reply(reply, Some(transaction), report),
        };
        if !matches!(delivery, Delivery::Replied { .. }) {
            self.forget_local(dispatch.to, dispatch.in_transaction);
        }
        delivery
    }
}

/// If the future of a local request is dropped, cancels a read, or rolls back the transaction that
/// the request began. Other users of the session would continue in that transaction, and none of
/// them would commit it.
struct AbandonGuard<'a> {
    shard: Option<&'a ShardClient>,
    request: RequestId,
    is_read: bool,
}

impl<'a> AbandonGuard<'a> {
    fn new(session: &'a NodeSession, request: RequestId, work: &Work, mode: Mode) -> Self {
        let is_read = mode == Mode::Async && is_read(work);
        // The session of a transaction has no other users.
        let may_begin = !session.scope.options.is_transaction && !work.is_one_trip_transaction();
        let is_needed = is_read || mode == Mode::Async && may_begin;
        Self {
            shard: is_needed.then_some(session.shard()),
            request,
            is_read,
        }
    }

    fn disarm(mut self) {
        self.shard = None;
    }
}

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        if let Some(shard) = self.shard {
            shard.notify(if self.is_read {
                ShardCommand::CancelRead(self.request)
            } else {
                ShardCommand::Abandoned(self.request)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;

    use futures_lite::future::poll_once;
    use ringlite_node::shard::handles::ShardHandle;
    use ringlite_node::shard::readers::Readers;
    use ringlite_os::transport;
    use ringlite_runtime::executor;
    use ringlite_runtime::machine::cores::WorkerCores;
    use ringlite_session::machine::Dispatch;
    use ringlite_types::pragmas::Settings;
    use ringlite_types::{NodeAddress, NodeId};

    use super::*;

    /// A follower's shard, whose link runs on this executor.
    fn follower_of(leader: &TcpListener) -> Arc<ShardClient> {
        let cores = WorkerCores::excluding(None, &[0]);
        let readers = Readers::new(Default::default(), Duration::ZERO, cores.clone());
        readers.leadership().set_leader(Some(NodeAddress {
            id: NodeId(1),
            address: leader.local_addr().unwrap().to_string(),
        }));
        let (commands, _) = executor::channel();
        let handle = ShardHandle::new(commands, Arc::new(readers), 0, 0);
        let transport = transport::Transport::default();
        handle.link.start(NodeId(2), 0, transport.clone());
        Arc::new(ShardClient::new(handle, transport, cores, Arc::default()))
    }

    /// It would overtake the earlier calls, which have yet to be sent again.
    #[test]
    fn a_call_is_not_sent_to_a_session_that_has_replaced_its_destination() {
        let thread = executor::spawn_thread_for_test(|| async {
            let leader = TcpListener::bind("127.0.0.1:0").unwrap();
            let session = NodeSession::lazy(&follower_of(&leader), "app");
            let mut node = ViaNode {
                session: &session,
                mode: Mode::Async,
            };
            let current = node.session(&Carryover::of(Settings::NONE));
            assert_eq!(current, Some(Destination::Remote(1)));
            let work = Work::query("SELECT 1", Vec::new());
            for to in [Destination::Remote(0), Destination::Local(0)] {
                let dispatch = Dispatch::outside_transaction(to, None);
                let sent = node.send(Outgoing {
                    dispatch: &dispatch,
                    work: &work,
                    tag: None,
                });
                assert!(matches!(poll_once(sent).await, Some(Delivery::Unsent)));
            }
        });
        thread.join().unwrap();
    }
}
