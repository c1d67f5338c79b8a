//! Three nodes of Ringlite or rqlite on a private network, with clients over HTTP.

use std::time::Duration;

use tempfile::TempDir;

use crate::error::MeasureError;
use crate::load::Load;
use crate::network::{self, Network};
use crate::operation::Operation;
use crate::outcome::{Failure, Outcome};
use crate::systems::System as _;
use crate::systems::remote::Remote;
use crate::systems::rqlite::{MARKER_TABLE, Rqlite};
use crate::systems::server::Server;
use crate::usage::Usage;

const NODES: usize = 3;
/// The length of an uncounted load after the links have changed their speed.
const ADAPTATION: Duration = Duration::from_secs(2);

/// The result of a load. The byte counts are `None` if the leader changed or nothing committed.
pub(crate) struct Traffic {
    pub(crate) outcome: Outcome,
    /// Bytes that the leader sent, per commit and follower.
    pub(crate) network_bytes: Option<f64>,
    /// Bytes that the leader wrote per commit, if the load ended with a clean stop.
    pub(crate) disk_bytes: Option<f64>,
}

/// A running cluster. Dropping it removes its nodes, network and data, in this order.
pub(crate) struct LinkedCluster {
    remote: Remote<Rqlite>,
    /// The speed of the links, or 0 if they are unlimited.
    mbit: u32,
    _directory: TempDir,
}

impl LinkedCluster {
    /// Starts the nodes, executes `preparation`, and waits until every node has applied it.
    pub(crate) fn start(
        server: &Server,
        directory: TempDir,
        preparation: &[Operation],
    ) -> Result<Self, MeasureError> {
        let network = Network::new(NODES, None)?;
        let mut cluster = Self {
            remote: Remote::start(server, directory.path(), NODES, Some(network))?,
            mbit: 0,
            _directory: directory,
        };
        cluster
            .remote
            .execute([&[Operation::Define(MARKER_TABLE)], preparation].concat())?;
        cluster.remote.wait_for_followers()?;
        Ok(cluster)
    }

    /// Ringlite measures a link only while it carries entries, and encodes them for its speed.
    fn change_speed(&mut self, mbit: u32, load: Load) -> Result<(), MeasureError> {
        self.remote.limit_links(mbit)?;
        if std::mem::replace(&mut self.mbit, mbit) != mbit {
            self.remote.load(load, ADAPTATION)?;
            self.remote.wait_for_followers()?;
        }
        Ok(())
    }

    /// Applies a load over links of `mbit` Mbit/s. The byte counts cover the warm-up, and the time
    /// that followers need to catch up. With `clean_stop`, the cluster is unusable afterwards.
    pub(crate) fn measure(
        &mut self,
        mbit: u32,
        load: Load,
        length: Duration,
        clean_stop: bool,
    ) -> Result<Traffic, MeasureError> {
        self.change_speed(mbit, load)?;
        let leader = self.remote.leader()?.id();
        let sent = || network::sent_bytes(leader).map_err(MeasureError::Processes);
        let sent_before = sent()?;
        let usage_before = Usage::of(leader).map_err(MeasureError::Processes)?;
        let mut traffic = Traffic {
            outcome: self.remote.load(load, length)?,
            network_bytes: None,
            disk_bytes: None,
        };
        self.remote.wait_for_followers()?;
        let commits = traffic.outcome.answered_in_all;
        let per_commit = |bytes: u64| (commits > 0).then(|| bytes as f64 / commits as f64);
        let current = self.remote.leader()?;
        if current.id() != leader {
            let failure = Failure {
                kind: "leader change".to_owned(),
                words: "the leader changed, so bytes were not counted".to_owned(),
            };
            traffic.outcome.fail(failure, 1);
            return Ok(traffic);
        }
        traffic.network_bytes = per_commit((sent()? - sent_before) / (NODES as u64 - 1));
        if clean_stop {
            let written = current.stop().map_err(MeasureError::Processes)?;
            traffic.disk_bytes = per_commit(written.saturating_sub(usage_before.written_bytes));
        }
        Ok(traffic)
    }
}
