//! Carries out the decisions of `members/` that affect other parts, and handles changes of
//! leadership.

use ringlite_raft::{NodeId, Role, TransferOutcome};
use ringlite_types::{Error, Reply, RequestId};

use super::Replica;
use crate::members::{
    Progress, Purpose, TransferProgress, VERIFICATION_TICKS, WantedTransfer, successor_timed_out,
};
use crate::request::{MemberRequest, Until};
use crate::{ClusterEvent, DatabaseEffect, Effect};

impl Replica {
    /// Handles a new Raft role, with which this node may gain or lose leadership.
    pub(super) fn role_changed(&mut self, role: Role) {
        let leads = role == Role::Leader;
        if self.leading && !leads {
            self.step_down();
            self.members.transfer.stepped_down(&self.context);
        }
        if leads && !self.leading {
            self.members.settle_as_leader(&self.context);
        }
        self.leading = leads;
    }

    pub(super) fn start_serving(&mut self) {
        self.context.serving = true;
        self.context
            .effects
            .push_back(DatabaseEffect::SetWritable(true).into());
        self.databases.surveys.started_serving(&self.context);
        self.members.raise_format_level(&mut self.context);
        self.choose_page_format();
    }

    /// Handles the loss of leadership: speculative state must not reach clients, and is rolled
    /// back.
    fn step_down(&mut self) {
        self.context.serving = false;
        let changed = self.forget_clients(&self.context.not_leader());
        self.context
            .effects
            .push_back(DatabaseEffect::SetWritable(false).into());
        self.clients.end_all_sessions(&mut self.context);
        self.databases.undo_speculation(&mut self.context, changed);
    }

    pub(super) fn take_cluster_event(&mut self, event: ClusterEvent) {
        match event {
            ClusterEvent::OptionsRecorded => self.options_recorded(),
            ClusterEvent::VotersOfOtherShards(ids) => self.members.set_voters_of_other_shards(ids),
            ClusterEvent::Recovered(all) => self.members.recovered.set(all),
            ClusterEvent::Capture(reports) => self.members.capture.record(reports),
            ClusterEvent::FormatLevel(level) => self.members.levels.report(level),
            ClusterEvent::Settings(settings) => self.members.settings.adopt_settings(settings),
        }
    }

    /// Handles a broken connection from a peer.
    pub(super) fn peer_lost(&mut self, peer: NodeId) {
        self.members.levels.disconnected(peer);
        self.members.preference.disconnected(peer);
        self.deltas.drop_appends_from(peer);
        self.context
            .raft
            .step(ringlite_raft::Input::PeerLost { peer });
    }

    /// Whether a membership change waits for [`Input::FilesVerified`](crate::Input::FilesVerified).
    pub fn wants_verification(&self) -> bool {
        self.context.now < self.context.verification_wanted_until
    }

    pub(super) fn files_verified(&mut self) {
        self.context.verification_wanted_until = 0;
        self.context.verified_until = self.context.now + VERIFICATION_TICKS;
    }

    /// Reports the current members to the runtime, which connects to them.
    pub(super) fn publish_members(&mut self) {
        let members = self.context.members();
        self.context
            .effects
            .push_back(Effect::SetMembers { members });
    }

    /// Advances the pending membership requests, and responds to those that are complete. Runs on
    /// each tick, and after each commit.
    pub(super) fn drive_members(&mut self) {
        if !self.context.serving || self.context.is_flushing {
            return;
        }
        if self.members.record_own_options(&mut self.context) {
            self.options_recorded();
        }
        let mut goals = self.members.take_goals();
        goals.retain_mut(|goal| {
            let progress = self
                .members
                .pursue(&mut self.context, &self.databases.catalogue, goal);
            self.act_on(goal.request(), progress)
        });
        self.members.put_back_goals(goals);
    }

    /// Acts on the progress of a membership request. Returns whether it is still pending.
    fn act_on(&mut self, request: RequestId, progress: Progress) -> bool {
        let is_pending = matches!(progress, Progress::Pending | Progress::NeedsTransfer);
        match progress {
            Progress::Pending => {}
            Progress::NeedsTransfer => self.move_leadership(None),
            Progress::Done(reply) => self.respond(request, reply, Until::AllOfTheLog),
            Progress::Rejected(error) => self.reject(request, error),
        }
        is_pending
    }

    pub(super) fn change_members(&mut self, request: RequestId, wanted: MemberRequest) {
        if let MemberRequest::Transfer { to } = wanted {
            return self.transfer_leadership(Some(request), to);
        }
        match self.members.add_goal(&self.context, request, wanted) {
            Ok(()) => self.drive_members(),
            Err(error) => self.reject(request, error),
        }
    }

    fn options_recorded(&mut self) {
        self.members.settings.mark_options_recorded();
        self.publish_members();
    }

    /// On each tick: transfers leadership to a voter with change capture, if this leader lacks it.
    pub(super) fn yield_without_capture(&mut self) {
        if let Some(to) = self.members.successor_with_capture(&self.context) {
            self.move_leadership(Some(to));
        }
    }

    /// On each tick: transfers leadership to a voter with space, or else updates the write limit.
    pub(super) fn react_to_full_disks(&mut self) {
        if !self.context.serving {
            return self.members.disks.lift_write_limit(&mut self.context);
        }
        if !self.members.transfer.is_transferring_leadership()
            && let Some(to) = self.members.successor_with_space(&self.context)
        {
            self.move_leadership(Some(to));
        }
        if !self.members.transfer.is_transferring_leadership() {
            let has_settled = self.members.following.has_settled(&self.context);
            let needs_snapshot = |member| self.databases.snapshots.is_needed_by(member);
            (self.members.disks).limit_writes(&mut self.context, has_settled, needs_snapshot);
        }
    }

    /// On each tick: transfers leadership if this node's disk stays slower than those of a quorum.
    pub(super) fn react_to_slow_disk(&mut self) {
        self.members.disk_lag.tick(&self.context);
        // A transfer would wait in vain for these, which also load the leader's disk the most.
        if let Some(to) = self.members.successor_with_faster_disk(&self.context)
            && !self.clients.long_run_may_commit()
            && self.databases.no_uploads()
            && !self.members.transfer.is_transferring_leadership()
        {
            self.move_leadership(Some(to));
        }
    }

    /// On each tick: transfers leadership to a voter with a higher priority.
    pub(super) fn yield_to_preferred_voter(&mut self) {
        if let Some(to) = self.members.preferred_successor(&self.context) {
            self.transfer_after_transactions(to);
        }
    }

    /// On each tick of the other shards: moves towards the first shard's members and leader.
    pub(super) fn follow_first_shard(&mut self) {
        match self.members.follow_first_shard(&mut self.context) {
            Some(WantedTransfer::Now(to)) => self.move_leadership(to),
            Some(WantedTransfer::AfterTransactions(to)) => self.transfer_after_transactions(to),
            None => {}
        }
    }

    /// Starts a transfer that ends no transaction. Clients would wait in vain for one that has
    /// already lasted a while.
    fn transfer_after_transactions(&mut self, to: NodeId) {
        if !self.members.transfer.is_transferring_leadership()
            && !self.context.is_change_in_flight()
            && self.databases.no_uploads()
            && !self.clients.has_lasting_transaction(&self.context)
            && self
                .members
                .begin_attempt(&self.context, Some(to), Purpose::Preference)
        {
            self.begin_transfer(None, Some(to), Purpose::Preference);
        }
    }

    /// Starts an automatic leadership transfer, unless one was attempted recently.
    pub(super) fn move_leadership(&mut self, to: Option<NodeId>) {
        if self
            .members
            .begin_attempt(&self.context, to, Purpose::Other)
        {
            self.transfer_leadership(None, to);
        }
    }

    /// Starts a leadership transfer to a voter, or to the best one.
    pub(super) fn transfer_leadership(&mut self, request: Option<RequestId>, to: Option<NodeId>) {
        let to = to.or_else(|| self.members.default_successor(&self.context));
        self.begin_transfer(
            request,
            to,
            request.map_or(Purpose::Other, |_| Purpose::Manual),
        );
    }

    fn begin_transfer(&mut self, request: Option<RequestId>, to: Option<NodeId>, purpose: Purpose) {
        let is_fit = to.map_or(Ok(()), |to| self.members.check_has_files(to));
        let transfer = &mut self.members.transfer;
        match is_fit.and_then(|()| transfer.begin(&self.context, request, to, purpose)) {
            Ok(()) => self.drive_transfer(),
            Err(error) => self.respond_to_transfer(request, Err(error)),
        }
    }

    /// Advances a leadership transfer. Runs at the end of each iteration, and on each tick.
    pub(super) fn drive_transfer(&mut self) {
        let transfer = &self.members.transfer;
        let is_drained = transfer.is_draining()
            && self.is_quiescent()
            && !(transfer.awaits_transactions() && self.clients.has_open_transaction());
        match self.members.transfer.advance(&mut self.context, is_drained) {
            Some(TransferProgress::HandingOver(to, purpose)) => {
                self.members.hand_over(&mut self.context, to, purpose);
            }
            Some(TransferProgress::Over(result)) => self.end_transfer(result),
            None => {}
        }
    }

    /// Whether every entry is applied, and no request is in flight that could commit or awaits a
    /// reply.
    fn is_quiescent(&self) -> bool {
        let raft = self.context.raft.status();
        self.speculation.batch().is_empty()
            && raft.commit == raft.last
            && self.context.applied == raft.last
            && self.clients.holds_no_replies()
            && !self.can_resume()
            && (!self.clients.long_run_may_commit() || mutation!(HandedOverInTheMiddle))
    }

    pub(super) fn transfer_ended(&mut self, outcome: TransferOutcome) {
        if outcome == TransferOutcome::Abandoned
            && self.members.transfer.is_transferring_leadership()
        {
            self.end_transfer(Err(successor_timed_out()));
        }
    }

    fn end_transfer(&mut self, result: Result<(), Error>) {
        let request = self.members.transfer.end();
        self.respond_to_transfer(request, result.map(|()| Reply::Done));
        self.databases
            .restores
            .abort_orphaned_restores(&mut self.context, &mut self.databases.catalogue);
    }

    fn respond_to_transfer(&mut self, request: Option<RequestId>, reply: Result<Reply, Error>) {
        if let Some(request) = request {
            self.respond(request, reply, Until::Now);
        }
    }
}
