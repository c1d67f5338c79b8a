//! The operations that the server, the startup code and commands request from a shard. Most
//! delegate to one of its parts.

use std::collections::BTreeMap;
use std::rc::Rc;

use ringlite_client::ClientError;
use ringlite_log::{Claim, DataDirectory};
use ringlite_protocol::DatabaseEntry;
use ringlite_raft::NodeId;
use ringlite_replica::member::Member;
use ringlite_replica::request::{Request, SessionOptions};
use ringlite_replica::{ClusterEvent, Error, Input, Replica};
use ringlite_runtime::executor;
use ringlite_runtime::slow_commits::SlowCommits;
use ringlite_runtime::stages::StageTimes;
use ringlite_runtime::tls::Stream;

use super::backup::{PinRequest, PinnedShard};
use super::long_work::{self, LongWork};
use super::members::{self, RecoveredMembers, settings};
use super::snapshots::Sent;
use super::{Shard, TICK, pages};
use ringlite_peers::Incoming;
use ringlite_peers::handshake::Hello;
use ringlite_peers::joining::Introduction;
use ringlite_peers::seeds::Seeds;

/// Status and databases.
impl Shard {
    /// The databases at the applied index, ordered by name.
    pub fn databases(&self) -> Vec<DatabaseEntry> {
        let sql = self.sql.borrow();
        let databases = self.with_replica(Replica::databases);
        let entries = databases.into_iter().filter_map(|database| {
            Some(DatabaseEntry {
                page_size: u64::from(sql.page_size(database.id)?.bytes()),
                page_count: u64::from(database.commit_point.page_count()),
                id: database.id.0.0,
                name: database.name,
            })
        });
        entries.collect()
    }

    /// Publishes the current impairments, so that they match the `status`, which it returns.
    pub(super) fn published(&self, status: ringlite_replica::Status) -> ringlite_replica::Status {
        (self.handle()).set_impairments(self.with_replica(Replica::impairments));
        status
    }

    /// The latency of each stage of this shard's commits.
    pub fn stages(&self) -> Vec<StageTimes> {
        self.times.stages()
    }

    /// The causes of this shard's slowest commits.
    pub fn slow_commits(&self) -> SlowCommits {
        self.times.slow_commits()
    }

    /// The long-running transactions and checkpoints in this shard's databases.
    pub(crate) fn long_work(&self) -> Vec<LongWork> {
        self.with_replica(|replica| long_work::list(replica, &self.sql.borrow()))
    }

    /// The progress of the snapshots that this node is sending.
    pub(crate) fn snapshots_sent(&self) -> BTreeMap<NodeId, Sent> {
        self.snapshot_sender.progress()
    }

    pub(super) fn pin_databases(&self, wanted: &PinRequest) -> Result<PinnedShard, Error> {
        self.with_replica(|replica| PinnedShard::pin(replica, &self.sql.borrow(), wanted))
    }

    /// Waits until the received chunks of all restores are on disk. So a client sends no faster
    /// than the disk writes, and gets an error if a write fails.
    pub(crate) async fn wait_for_restores(&self) {
        long_work::wait_for_restores(&self.sql, &self.replica, &self.halted).await;
    }

    /// Ends the transactions that have used revoked permissions, so that no writer waits for a lock
    /// whose holder can no longer use it.
    pub(super) fn revoke_permissions(&self) {
        for session in self.sql.borrow().sessions_with_revoked_permissions() {
            // A queued request could otherwise end this transaction, and begin another.
            self.step(Input::PermissionsRevoked { session });
            self.activity.request_iteration();
        }
    }
}

/// Connections from other nodes.
impl Shard {
    /// Returns the response to a peer's hello. Halts the shard if the hello shows that this node's
    /// cluster is a duplicate of an older one.
    pub(crate) fn respond_to_peer(&self, hello: &Hello) -> Hello {
        let mut response = self.duplicates.respond(hello);
        self.moves.respond(hello, &mut response);
        if self.with_replica(|replica| replica.serving_leader().is_some() && !replica.is_removed())
        {
            ringlite_peers::other_cluster::report_leader(hello, &mut response);
        }
        response
    }

    /// Registers the link of a peer whose hello was accepted.
    pub(crate) fn accept_peer(&self, hello: &Hello) -> Rc<Incoming> {
        self.members.accept(hello)
    }

    /// Receives the messages of an accepted peer until its connection ends.
    pub(crate) async fn receive_from_peer(
        &self,
        stream: Stream,
        from: NodeId,
        incoming: &Rc<Incoming>,
    ) {
        self.members.receive(stream, from, incoming).await;
    }

    /// Receives and installs a snapshot.
    pub(crate) async fn receive_snapshot(&self, stream: Stream) {
        self.snapshot_receiver.receive(stream).await;
    }

    /// Responds to a node that requests pages for a repair.
    ///
    /// # Errors
    /// The connection fails, or does not carry a page request.
    pub(crate) async fn serve_pages(&self, stream: Stream) -> std::io::Result<()> {
        pages::serve(stream, &self.replica, &self.sql).await
    }
}

/// Membership and cluster-wide settings.
impl Shard {
    /// This node's entry in the configuration; `None` if it is not a member.
    pub(crate) fn own_member(&self) -> Option<Member> {
        self.with_replica(Replica::own_member)
    }

    /// Reports changes of this node's address or options to the leader, which may be this node.
    pub(crate) async fn introduce(&self, introduction: &Introduction) -> Result<(), ClientError> {
        let identity = self.peers.identity();
        if self.with_replica(Replica::leader_id) != Some(NodeId(identity.node)) {
            return members::introduce_to_leader(&self.replica, &self.peers, introduction).await;
        }
        // The request is submitted directly, since this node's address may be what has changed.
        let request = Request::Members(introduction.member_request(identity));
        let pending = self.submit(self.new_session(), SessionOptions::default(), request);
        let rejected = |error: Error| ClientError::Failure {
            code: u64::try_from(error.code()).unwrap_or(1),
            message: error.to_string(),
        };
        pending.reply().await.map(drop).map_err(rejected)
    }

    /// Records this node's address in the configuration, if that has another one. The log of a
    /// clone has the original's, which a new member must not contact.
    pub(crate) async fn record_own_address(&self) -> Result<(), ClientError> {
        let own = self
            .own_member()
            .filter(|_| !self.peers.identity().is_managed);
        let advertised = own.and_then(|own| {
            self.peers
                .address_of(own.id)
                .filter(|it| it.address != own.address)
        });
        if let Some(advertised) = advertised {
            let introduction = Introduction {
                address: advertised.address,
                ..Introduction::default()
            };
            self.introduce(&introduction).await?;
        }
        Ok(())
    }

    /// See [`settings::record_options`].
    pub(crate) async fn record_options(self: Rc<Self>, introduction: Introduction) {
        settings::record_options(&introduction, &self.replica, &self.peers, &self.halted).await;
    }

    /// On the first shard: applies the settings that are in effect, and passes them to the others.
    pub(crate) fn publish_settings(&self) {
        let settings = self.with_replica(Replica::settings);
        settings::publish(settings, &mut self.sql.borrow_mut(), &self.shards);
    }

    /// Passes the state that the node's other shards have published to the replica.
    pub(crate) fn follow_other_shards(&self) {
        if self.place().is_first() {
            let voters = ClusterEvent::VotersOfOtherShards(self.shards.voters());
            return self.push(Input::Cluster(voters));
        }
        if let Some(settings) = self.shards.settings() {
            settings::apply(settings, &mut self.sql.borrow_mut());
            self.push(Input::Cluster(ClusterEvent::Settings(settings)));
        }
        if let Some(guidance) = self.shards.guidance() {
            self.push(Input::Guided(guidance));
        }
    }

    /// See [`members::Members::search`].
    pub(crate) async fn look_for_members(self: Rc<Self>, seeds: Seeds) {
        self.members.search(&seeds).await;
    }

    /// See [`RecoveredMembers::watch`].
    pub(crate) async fn watch_recovered_members(&self, directory: DataDirectory) {
        let recovered = RecoveredMembers::new(&self.replica, &self.peers, &self.shards);
        recovered.watch(directory).await;
    }

    /// The claim of the other cluster because of which this shard has halted, if any.
    pub(crate) fn claim(&self) -> Option<Claim> {
        self.halted.claim()
    }

    /// Transfers leadership, if this node is the leader and another can take over, and waits until
    /// the transfer has ended.
    pub(crate) async fn transfer_leadership(&self) {
        self.replica.step(Input::TransferLeadership);
        self.activity.request_iteration();
        while self.with_replica(Replica::is_transferring_leadership) && !self.halted.is_raised() {
            executor::sleep(TICK / 10).await;
        }
    }
}
