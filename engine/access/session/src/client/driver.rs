//! The IO that a client's sessions need.

use std::sync::Arc;
use std::time::Duration;

use ringlite_types::Result;
use ringlite_wire::link::{Job, LinkEnd};

use super::cluster::Cluster;
use crate::remote_session::Upstream;

/// Opens the link that a client's sessions share, and moves its bytes.
pub trait Driver: Send + Sync + 'static {
    /// The cluster, with the current link.
    fn cluster(&self) -> &Cluster;

    /// Waits until the cluster has a link that takes new calls.
    fn connect(&self) -> impl Future<Output = Result<()>> + Send;

    /// Waits between two attempts.
    fn pause(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// See [`Upstream::offload`].
    fn offload(&self, job: Job);
}

impl<D: Driver> Upstream for D {
    fn link(&self) -> Option<Arc<dyn LinkEnd>> {
        Some(self.cluster().open_link()?)
    }

    fn offload(&self, job: Job) {
        Driver::offload(self, job);
    }
}
