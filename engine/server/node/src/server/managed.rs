//! The local state of a node whose application manages the members, and its responses before it has
//! joined a cluster.

use std::cell::Cell;
use std::rc::Rc;

use ringlite_log::Identity;
use ringlite_peers::comparison::Comparison;
use ringlite_peers::handshake::Hello;
use ringlite_peers::invitation::Invitations;
use ringlite_peers::lineage;
use ringlite_protocol::{Request, Response};

/// The state of a managed node. It has one shard, so there is one of these.
pub(crate) struct ManagedNode {
    pub(crate) invitations: Invitations,
    /// The hellos of clusters that may have been recovered from this node's.
    pub(crate) successors: Rc<Invitations>,
    pub(crate) comparison: Rc<Comparison>,
    /// The application reads these from each node when it assigns roles.
    failure_domain: u64,
    weight: Cell<u64>,
}

impl ManagedNode {
    pub(crate) fn new(failure_domain: u64, weight: u64) -> Self {
        Self {
            invitations: Invitations::default(),
            successors: Rc::default(),
            comparison: Rc::default(),
            failure_domain,
            weight: Cell::new(weight),
        }
    }

    /// Examines a peer's hello. Returns the response if it is about recoveries.
    pub(super) fn greet(&self, identity: &Identity, hello: &Hello) -> Option<Hello> {
        self.invitations.observe(identity, hello);
        self.successors.observe_other_cluster(identity, hello);
        lineage::respond(identity, hello).or_else(|| self.comparison.respond(identity, hello))
    }

    /// The response to a request about the node's own properties, which needs no cluster.
    pub(super) fn respond(&self, request: &Request) -> Option<Response> {
        match request {
            Request::Describe => Some(Response::Metadata {
                failure_domain: self.failure_domain,
                weight: self.weight.get(),
            }),
            Request::Weight { weight } => {
                self.weight.set(*weight);
                Some(Response::Empty)
            }
            _ => None,
        }
    }
}
