//! Membership changes, one at a time. Each takes effect when it is appended (thesis, 4).

use bytes::Bytes;

use super::Raft;
use crate::entry::EntryKind;
use crate::error::{ChangeError, NotLeader, Unfit};
use crate::membership::{Configuration, MembershipChange};
use crate::message::Message;
use crate::progress::Progress;
use crate::status::{Membership, PeerStatus, Role};
use crate::{EntryId, FormatLevel, LogIndex, MemberRole, NodeId};

impl Raft {
    /// The configuration in effect: the newest one in this node's log, committed or not.
    pub fn configuration(&self) -> &Configuration {
        self.log.configuration().1
    }

    /// The configuration as of an entry, which a manifest stores for its base and a snapshot
    /// carries. `None` below the base and beyond the end of the log.
    pub fn configuration_at(&self, index: LogIndex) -> Option<&Configuration> {
        self.log.configuration_at(index)
    }

    /// This leader's view of the other members, in order of their ids. Empty if it is not the
    /// leader.
    pub fn peers(&self) -> impl Iterator<Item = PeerStatus> + '_ {
        self.peers.iter().map(|(&id, progress)| PeerStatus {
            id,
            role: progress.role,
            mode: progress.mode,
            matched: progress.match_index,
            silent_ticks: progress.silent_ticks,
            room_bytes: progress.room_bytes,
        })
    }

    /// Appends a membership change, and returns its index. The change takes effect immediately. It
    /// is permanent if [`Effect::Committed`](crate::Effect::Committed) reaches the index within the
    /// same term.
    ///
    /// A leader that removes or demotes itself leads until the change is committed, and then
    /// transfers leadership to another voter.
    ///
    /// # Errors
    /// Fails if the change is invalid, or not possible now. Nothing is appended.
    pub fn change_membership(
        &mut self,
        change: &MembershipChange,
    ) -> Result<LogIndex, ChangeError> {
        let configuration = self.changeable()?;
        let changed = configuration.changed(change)?;
        let id = change.member();
        if changed.is_voter(id) && !configuration.is_voter(id) {
            self.check_eligible(id)?;
        }
        Ok(self.append_own(EntryKind::Configuration, changed.encode()))
    }

    /// Appends an entry that raises the format level and stores `settings`, and returns its index.
    /// It takes effect like a membership change.
    ///
    /// # Errors
    /// Fails if the configuration cannot be changed now. Nothing is appended.
    ///
    /// # Panics
    /// If the level is not higher than the current one, or higher than this node supports; and as
    /// [`Configuration::with_settings`].
    pub fn raise_format_level(
        &mut self,
        to: FormatLevel,
        settings: Bytes,
    ) -> Result<LogIndex, ChangeError> {
        let configuration = self.changeable()?;
        let reached = configuration.format_level();
        assert!(
            reached < to && to <= self.config.format_level_max,
            "format level {to} follows on {reached}"
        );
        let raised = configuration.clone().with_format_level(to);
        Ok(self.append_own(
            EntryKind::Configuration,
            raised.with_settings(settings).encode(),
        ))
    }

    /// Appends an entry with new [settings](Configuration::settings), and returns its index. It
    /// takes effect like a membership change.
    ///
    /// # Errors
    /// Fails if the configuration cannot be changed now. Nothing is appended.
    ///
    /// # Panics
    /// As [`Configuration::with_settings`].
    pub fn change_settings(&mut self, settings: Bytes) -> Result<LogIndex, ChangeError> {
        let changed = self.changeable()?.clone().with_settings(settings);
        Ok(self.append_own(EntryKind::Configuration, changed.encode()))
    }

    /// The newest configuration, if this leader may append another one now.
    fn changeable(&self) -> Result<&Configuration, ChangeError> {
        if self.role != Role::Leader {
            let leader = self.leader;
            return Err(NotLeader { leader }.into());
        }
        if let Some(to) = self.transferring_to() {
            return Err(ChangeError::Transferring { to });
        }
        if !self.is_serving() && !mutation!(ChangeBeforeTheNoop) {
            return Err(ChangeError::NotServing);
        }
        let (index, configuration) = self.log.configuration();
        if index > self.log.commit() && !mutation!(TwoChangesAtATime) {
            return Err(ChangeError::InProgress { index });
        }
        Ok(configuration)
    }

    /// Checks that a member is reachable and has nearly all of the log, so that the cluster does
    /// not stall when it becomes a voter or the leader. A member that has accepted nothing from
    /// this leader may not be running at all.
    pub(super) fn check_eligible(&self, id: NodeId) -> Result<(), Unfit> {
        let last = self.log.last();
        let progress = self.peers.get(&id);
        let matched = progress.map_or(LogIndex::ZERO, |progress| progress.match_index);
        let silent_ticks = progress.map_or(u32::MAX, |progress| progress.silent_ticks);
        if silent_ticks >= self.config.election_timeout_ticks_min {
            return Err(Unfit::Silent { id, silent_ticks });
        }
        let lags = matched.0 + self.config.lag_entries_max < last.0;
        if lags || (matched == LogIndex::ZERO && !mutation!(VoterNeverHeard)) {
            return Err(Unfit::Lagging { id, matched, last });
        }
        Ok(())
    }

    pub(super) fn is_voter(&self) -> bool {
        self.votes_in(self.configuration())
    }

    fn votes_in(&self, configuration: &Configuration) -> bool {
        self.config.own_role(configuration) == Some(MemberRole::Voter)
    }

    /// Whether this node's role allows it to lead: it is a voter, or was one before a change that
    /// is not committed yet. If no other node has that change, no other node can be elected
    /// (thesis, 4.2.2 and figure 4.6). Its own vote counts only if it is a voter in the newest
    /// configuration.
    pub(super) fn is_electable(&self) -> bool {
        let committed = self.log.configuration_at(self.log.commit());
        self.is_voter() || committed.is_some_and(|known| self.votes_in(known))
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        self.is_voter() && self.configuration().voter_count() == 1
    }

    /// The other voters, ascending.
    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        let voters = self.configuration().voters();
        voters.filter(|&voter| voter != self.config.id).collect()
    }

    pub(super) fn membership(&self) -> Membership {
        if self.is_removed() {
            return Membership::Removed;
        }
        match self.config.own_role(self.configuration()) {
            Some(role) => Membership::Member(role),
            None => Membership::Outside,
        }
    }

    /// Whether any configuration that this node has known has contained it.
    pub fn has_been_member(&self) -> bool {
        self.was_member
    }

    /// Whether this node was a member, and its removal is known to be committed.
    pub(super) fn is_removed(&self) -> bool {
        let (index, configuration) = self.log.configuration();
        let left = index <= self.log.commit() && self.config.own_role(configuration).is_none();
        // Of two committed entries, the later one has the greater id. If this node's configuration
        // has a lower id than the reported removal, it is either superseded, or uncommitted and of
        // an older term, so that it can never be committed.
        let at = index.max(self.log.base());
        let known = self.log.id(at);
        let reported = self.reported_removal.is_some() && self.reported_removal >= known;
        self.was_member && (left || reported)
    }

    /// Updates the state that depends on the newest configuration: whether this node has been a
    /// member, and a leader's progress for each member.
    pub(super) fn configuration_may_have_changed(&mut self) {
        let (_, configuration) = self.log.configuration();
        self.was_member |= self.config.own_role(configuration).is_some();
        if self.role != Role::Leader {
            return;
        }
        self.peers.retain(|&id, _| configuration.role(id).is_some());
        let last = self.log.last();
        for member in configuration.members() {
            if member.id == self.config.id {
                continue;
            }
            let progress = self.peers.entry(member.id);
            let progress = progress.or_insert_with(|| Progress::new(member.role, last));
            progress.role = member.role;
        }
        self.update_matched_by_all();
    }

    /// Called after a leader's commit index has advanced from `before`. Notifies removed members,
    /// and transfers leadership if this node is no longer a voter.
    pub(super) fn configurations_committed(&mut self, before: LogIndex) {
        let up_to = self.log.commit();
        let mut left: Vec<NodeId> = Vec::new();
        for (index, now) in self.log.configurations_between(before, up_to) {
            let earlier = self.log.configuration_at(index.prev());
            let members = earlier.map_or(&[][..], Configuration::members).iter();
            let gone = members.filter(|member| now.role(member.id).is_none());
            left.extend(gone.map(|member| member.id));
        }
        for id in left {
            if id != self.config.id {
                self.send_removed(id);
            }
        }
        let (index, configuration) = self.log.configuration();
        if index <= up_to && !configuration.is_voter(self.config.id) {
            self.resign();
        }
    }

    /// Notifies the sender of a message if it is not in the committed configuration. It may have
    /// been down when it was removed.
    pub(super) fn notify_if_removed(&mut self, from: NodeId) {
        let commit = self.log.commit();
        let configuration = self.log.configuration_at(commit);
        // A node with an empty configuration has not joined a cluster, and knows nothing about its
        // members.
        let is_non_member = configuration
            .is_some_and(|known| !known.members().is_empty() && known.role(from).is_none());
        if is_non_member && from != self.config.id {
            self.send_removed(from);
        }
    }

    fn send_removed(&mut self, to: NodeId) {
        if let Some(commit) = self.log.id(self.log.commit()) {
            let term = self.hard_state.term;
            let message = Message::Removed { term, commit };
            self.send_after_hard_state(to, message);
        }
    }

    pub(super) fn removal_received(&mut self, commit: EntryId) {
        self.reported_removal = self.reported_removal.max(Some(commit));
        if self.is_removed() && matches!(self.role, Role::PreCandidate | Role::Candidate) {
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// Checks whether this node is still a member. A standby or spare without a leader does this,
    /// because it sends no vote requests that would reveal its removal. Only a removed node gets a
    /// response.
    pub(super) fn probe_membership(&mut self) {
        let members = self.configuration().members().iter();
        let others: Vec<NodeId> = members
            .filter(|member| member.id != self.config.id && member.role != MemberRole::Spare)
            .map(|member| member.id)
            .collect();
        for other in others {
            self.send_heartbeat_reply(other, 0);
        }
    }
}
