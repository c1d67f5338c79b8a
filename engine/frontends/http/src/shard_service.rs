//! The HTTP service on the executor of one shard.

use std::cell::{Cell, OnceCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use futures_lite::future::BoxedLocal;
use ringlite_node::server::http::{HttpCaller, HttpService, Restriction};
use ringlite_node::shard::Shard;
use ringlite_protocol::link::Call;
use ringlite_runtime::executor;
use ringlite_runtime::stream::Stream;

use super::admission::Caller;
use super::client_socket::ClientSocket;
use super::placement::{Client, Executor};
use super::{Http, Shared, connection, link_service, single_request};

pub(super) struct ShardService {
    shared: Arc<Shared>,
    /// Set when the shard has started.
    http: OnceCell<Rc<Http>>,
    /// Completes when the shard's channel is closed and empty.
    accepted_all: Cell<Option<BoxedLocal<()>>>,
}

impl ShardService {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            http: OnceCell::new(),
            accepted_all: Cell::default(),
        }
    }
}

impl HttpService for ShardService {
    fn accept(&self, caller: HttpCaller, restriction: Option<Restriction>) {
        if let Some(restriction) = restriction {
            return single_request::send(&self.shared, caller, restriction);
        }
        let client = Client {
            caller: Caller::new(&caller.stream, caller.address),
            _place: caller.place,
            is_peer: false,
            response: None,
        };
        let socket = ClientSocket::new(caller.stream, caller.first);
        match self.http.get().filter(|http| !http.shutdown.is_closing()) {
            Some(http) => connection::spawn(http, socket, client),
            None => connection::send(&self.shared, Executor::Thread, socket, client),
        }
    }

    fn serve_call(&self, follower: &Stream, address: IpAddr, call: Call) -> Result<(), Call> {
        let Some(http) = self.http.get() else {
            return Err(call);
        };
        let served = link_service::serve(Rc::clone(http), Caller::new(follower, address), call);
        executor::spawn(served).detach();
        Ok(())
    }

    fn start(&self, shard: &Rc<Shard>) {
        let create = || Http::new(Arc::clone(&self.shared), Some(shard));
        let http = Rc::clone(self.http.get_or_init(create));
        let arrivals = self.shared.executors.add_shard(shard.place().number);
        let accepts = executor::spawn(async move { http.accept(&arrivals).await });
        self.accepted_all.set(Some(Box::pin(accepts)));
    }

    /// Each connection finishes its request, and moves to the HTTP thread.
    fn close(self: Rc<Self>) -> BoxedLocal<()> {
        Box::pin(async move {
            if let Some((http, accepted_all)) = self.http.get().zip(self.accepted_all.take())
                && let Executor::Shard(number) = http.executor
            {
                self.shared.executors.remove_shard(number);
                accepted_all.await;
                http.shutdown.close().await;
            }
        })
    }
}
