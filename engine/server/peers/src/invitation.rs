//! Passive joining: a node of a managed cluster waits until a member connects to it.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use ringlite_log::{DataDirectory, Identity, KnownMember};
use ringlite_os::transport::Transport;
use ringlite_runtime::executor::Signal;

use super::handshake::{Hello, Purpose};
use super::joining::{self, Introduction};
use super::lineage;

const LOG_EVERY: Duration = Duration::from_secs(10);

/// The newest *invitation*: a hello from a cluster that has a member with this node's id, which
/// this node has yet to become.
#[derive(Default)]
pub struct Invitations {
    newest: RefCell<Option<Hello>>,
    arrived: Signal,
}

impl Invitations {
    /// Examines an incoming hello.
    pub fn observe(&self, identity: &Identity, hello: &Hello) {
        let is_open = match identity.cluster {
            // The application has removed this node, and added it again.
            Some(own) if identity.pending_recovery.is_none() => {
                hello.cluster == own && hello.target_incarnation == 0
            }
            _ => hello.cluster != 0,
        };
        self.keep_if(is_open, identity, hello);
    }

    /// Instead keeps the hellos of other clusters, while this node is a member of its own.
    pub fn observe_other_cluster(&self, identity: &Identity, hello: &Hello) {
        let is_member = identity.cluster.is_some() && identity.pending_recovery.is_none();
        let is_other = hello.cluster != 0 && Some(hello.cluster) != identity.cluster;
        self.keep_if(is_member && is_other, identity, hello);
    }

    fn keep_if(&self, is_wanted: bool, identity: &Identity, hello: &Hello) {
        if is_wanted && hello.purpose == Purpose::Link && hello.target.0 == identity.node {
            self.newest.replace(Some(hello.clone()));
            self.arrived.raise();
        }
    }

    /// Waits for an invitation. Only one task may wait.
    pub async fn next(&self) -> Hello {
        loop {
            if let Some(hello) = self.newest.take() {
                return hello;
            }
            self.arrived.wait().await;
        }
    }

    /// Waits for an invitation, except from a cluster that a recovery has left.
    pub(crate) async fn next_for(&self, directory: &DataDirectory) -> Hello {
        loop {
            let hello = self.next().await;
            if !directory.is_former_cluster(hello.cluster) {
                return hello;
            }
        }
    }

    /// Waits until this node is a member, and returns the completed identity.
    pub async fn join(
        &self,
        directory: &DataDirectory,
        introduction: &Introduction,
        transport: &Transport,
    ) -> Identity {
        let identity = directory.identity();
        let mut logged_at = Instant::now();
        let (mut joined, lineage) = loop {
            let hello = self.next_for(directory).await;
            let lineage = lineage::fetch(identity, &hello.address, Some(hello.cluster), transport);
            let Some(lineage) = lineage.await else {
                continue;
            };
            // The cluster knows this very directory. It may need its vote to elect a leader.
            if hello.target_incarnation == identity.incarnation {
                let mut joined = identity.clone();
                (joined.cluster, joined.shards) = (Some(hello.cluster), 1);
                break (joined, lineage);
            }
            let member = std::slice::from_ref(&hello.address);
            match joining::introduce(identity, introduction, member, transport).await {
                Ok(joined) => break (joined, lineage),
                Err(error) if logged_at.elapsed() >= LOG_EVERY => {
                    logged_at = Instant::now();
                    warn!("this node was added to a cluster, but cannot join it yet: {error}");
                }
                Err(_) => {}
            }
        };
        joined.lineage = lineage;
        // A spare gets no log, so a list of the others would go stale. The voters connect to it.
        joined.members = vec![KnownMember {
            id: joined.node,
            address: introduction.address.clone(),
            incarnation: joined.incarnation,
        }];
        // Its cluster is not a duplicate merely because an older one remembers this directory.
        joined.created = 0;
        joined
    }
}
