//! What members report beyond Raft's messages. A follower reports to its leader why it could not
//! take over, and which voters it cannot reach. A leader reports to all why it cannot serve.
//!
//! A member repeats its report while the report is not empty, and the receiver forgets a report
//! that is not repeated. So a lost message needs no special case.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringlite_raft::{EntryId, MEMBERS_MAX, Message, NodeId, Term};

use crate::Effect;
use crate::context::Context;

/// The first byte of the message. Those of deltas and holds are lower.
const REPORT_KIND: u8 = 4;
/// Reports follow the heartbeat interval, but are at most this far apart.
const INTERVAL_TICKS_MAX: u32 = 50;
/// A report expires after this many election timeouts.
const LIFETIME_TIMEOUTS: u64 = 2;
/// The interval between the probes of a voter that does not outrank its leader.
const PROBE_TICKS: u64 = 100;
/// A link counts as broken after this time, in which a voter that has returned is reached again.
const BROKEN_LINK_TICKS: u64 = 400;

/// Why a member that is running could not acknowledge entries, or could not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// Its disk has no space for the log.
    FullDisk = 1,
    /// A write of its log has not completed.
    HangingDisk = 2,
    /// Its log has lost entries, which the leader has yet to send again.
    CorruptLog = 3,
    /// It lacks the file of a database.
    MissingFile = 4,
    /// It needs entries that have been compacted. Only the leader knows this.
    NeedsSnapshot = 5,
    /// The file of a database differs from the log, or its repair has not ended.
    WrongFile = 6,
    /// It does not reach a voter that the leader reaches. Only the leader knows this.
    BrokenLink = 7,
}

impl Impairment {
    /// The impairments that a report may contain.
    const ALL: [Self; 6] = [
        Self::FullDisk,
        Self::HangingDisk,
        Self::CorruptLog,
        Self::MissingFile,
        Self::NeedsSnapshot,
        Self::WrongFile,
    ];

    /// Its name in the status.
    pub fn name(self) -> &'static str {
        match self {
            Self::FullDisk => "full_disk",
            Self::HangingDisk => "hanging_disk",
            Self::CorruptLog => "corrupt_log",
            Self::MissingFile => "missing_file",
            Self::NeedsSnapshot => "needs_snapshot",
            Self::WrongFile => "wrong_file",
            Self::BrokenLink => "broken_link",
        }
    }
}

/// A member's report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberReport {
    /// Its own impairment, if it has one.
    pub impairment: Option<Impairment>,
    /// The voters that do not respond to it, if it is a voter.
    pub unreached: Vec<NodeId>,
}

impl MemberReport {
    /// Its message, which belongs to no term.
    pub fn encode(&self) -> Message {
        let mut body = vec![REPORT_KIND, self.impairment.map_or(0, |it| it as u8)];
        body.extend(self.unreached.iter().flat_map(|id| id.0.to_le_bytes()));
        let (term, body) = (Term(0), body.into());
        Message::Application { term, body }
    }

    /// Parses the body of a [`Message::Application`]. Returns `None` for any other message.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let (&code, ids) = body.strip_prefix(&[REPORT_KIND])?.split_first()?;
        let impairment = Impairment::ALL.into_iter().find(|it| *it as u8 == code);
        let (ids, rest) = ids.as_chunks();
        let is_valid = impairment.is_some() == (code != 0) && rest.is_empty();
        (is_valid && ids.len() <= MEMBERS_MAX).then(|| Self {
            impairment,
            unreached: Vec::from_iter(ids.iter().map(|id| NodeId(u64::from_le_bytes(*id)))),
        })
    }
}

/// The reports that this node sends and receives.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// Each member's last report, with the tick at which it expires.
    received: BTreeMap<NodeId, (MemberReport, u64)>,
    /// The tick until which each voter counts as reached.
    reached_until: BTreeMap<NodeId, u64>,
    /// Since when each member has not reached a voter that this leader reaches.
    cut_off_since: BTreeMap<NodeId, u64>,
    next_at: u64,
    next_probe_at: u64,
    /// Whether a receiver may still hold a report that is not empty.
    has_reported: bool,
}

impl Reports {
    pub(crate) fn receive(&mut self, context: &mut Context, from: NodeId, report: MemberReport) {
        let until = context.now + LIFETIME_TIMEOUTS * context.election_ticks();
        if context.raft.leader() == Some(from) {
            let term = context.raft.status().term;
            context.impaired_leader = report.impairment.map(|_| (term, until));
        } else {
            self.received.insert(from, (report, until));
        }
    }

    /// Records a response to a probe, or to any other pre-vote.
    pub(crate) fn probe_answered(&mut self, context: &Context, from: NodeId) {
        let until = self.next_probe_at.max(context.now) + context.election_ticks();
        self.reached_until.insert(from, until);
    }

    /// On each tick: sends this node's report, if one is due.
    pub(crate) fn tick(
        &mut self,
        context: &mut Context,
        own: impl Fn(&Context) -> Option<Impairment>,
    ) {
        let (now, id) = (context.now, context.raft.id());
        for (member, (report, until)) in &mut self.received {
            // A member cannot repair its files while it is absent.
            let files = [Impairment::MissingFile, Impairment::WrongFile].map(Some);
            if files.contains(&report.impairment) && context.is_silent(*member) {
                *until = now + LIFETIME_TIMEOUTS * context.election_ticks();
            }
        }
        self.received.retain(|_, (_, until)| *until > now);
        self.reached_until.retain(|_, until| *until > now);
        let cut_off = (self.received.keys()).filter(|it| self.would_cut_off_voter(context, **it));
        let since = |id: &NodeId| (*id, *self.cut_off_since.get(id).unwrap_or(&now));
        self.cut_off_since = cut_off.map(since).collect();
        context.impaired_leader.take_if(|(_, until)| *until <= now);
        let Some(leader) = context.raft.leader().filter(|_| now >= self.next_at) else {
            return;
        };
        self.next_at = now + u64::from(context.config.raft.heartbeat_ticks.min(INTERVAL_TICKS_MAX));
        let unreached = self.probe_voters(context, leader);
        let report = MemberReport {
            impairment: (!context.serving).then(|| own(context)).flatten(),
            unreached,
        };
        let has_content = report != MemberReport::default();
        if std::mem::replace(&mut self.has_reported, has_content) || has_content {
            let receivers = if leader == id {
                Vec::from_iter(context.raft.peers().map(|peer| peer.id))
            } else {
                vec![leader]
            };
            for to in receivers {
                send(context, to, report.encode());
            }
        }
    }

    /// The impairment that a member has reported.
    pub(crate) fn impairment_of(&self, member: NodeId) -> Option<Impairment> {
        self.received.get(&member)?.0.impairment
    }

    pub(super) fn has_impairments(&self) -> bool {
        (self.received.values()).any(|(report, _)| report.impairment.is_some())
    }

    /// Whether a member fails to reach a voter that this leader reaches.
    pub(super) fn would_cut_off_voter(&self, context: &Context, member: NodeId) -> bool {
        let is_reached =
            |id: &NodeId| context.raft.configuration().is_voter(*id) && !context.is_silent(*id);
        let report = self.received.get(&member);
        report.is_some_and(|(report, _)| report.unreached.iter().any(is_reached))
    }

    /// On a leader: one end of each broken link between two other voters.
    pub(crate) fn cut_off_voters(&self, context: &Context) -> Vec<NodeId> {
        let is_lasting = |since: &u64| context.serving && context.now >= since + BROKEN_LINK_TICKS;
        let mut reports = Vec::from_iter(&self.received);
        reports.retain(|(id, _)| self.cut_off_since.get(id).is_some_and(is_lasting));
        reports.sort_by_key(|(_, (report, _))| Reverse(report.unreached.len()));
        let mut ends = Vec::new();
        let works = |id: &NodeId| !context.is_silent(*id) && self.impairment_of(*id).is_none();
        for (id, (report, _)) in reports {
            if (report.unreached.iter()).any(|it| !ends.contains(it) && works(it)) {
                ends.push(*id);
            }
        }
        ends
    }

    /// On a voter that follows: probes the other followers, and returns those that do not respond.
    ///
    /// The probe is a pre-vote for term 0. Every version rejects that, so it changes nothing, and
    /// the response shows that messages pass in both directions.
    fn probe_voters(&mut self, context: &mut Context, leader: NodeId) -> Vec<NodeId> {
        let (own, configuration) = (context.raft.id(), context.raft.configuration());
        if own == leader || !configuration.is_voter(own) {
            return Vec::new();
        }
        let mut others = Vec::from_iter(configuration.voters());
        others.retain(|id| ![own, leader].contains(id));
        // A voter that may get the leadership for its priority needs a recent result.
        let outranks = context.leader_priority_of(own) > context.leader_priority_of(leader);
        if outranks || context.now >= self.next_probe_at {
            self.next_probe_at = context.now + if outranks { 0 } else { PROBE_TICKS };
            for voter in &others {
                let (term, last) = (Term(0), EntryId::default());
                send(context, *voter, Message::PreVote { term, last });
            }
        }
        others.retain(|voter| !self.reached_until.contains_key(voter));
        others
    }
}

fn send(context: &mut Context, to: NodeId, message: Message) {
    let after = None;
    (context.effects).push_back(Effect::Send { to, message, after });
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn body_of(report: &MemberReport) -> Vec<u8> {
        match report.encode() {
            Message::Application { body, .. } => body.to_vec(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_report_has_its_documented_bytes() {
        let report = MemberReport {
            impairment: Some(Impairment::MissingFile),
            unreached: vec![NodeId(258)],
        };
        assert_eq!(body_of(&report), [4, 4, 2, 1, 0, 0, 0, 0, 0, 0]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn only_the_encoding_of_a_report_is_decoded(
            kind in 3..6_u8,
            code in 0..8_u8,
            rest in prop::collection::vec(any::<u8>(), 0..18),
        ) {
            let body = [&[kind, code][..], &rest].concat();
            let is_report = kind == REPORT_KIND && code <= 6 && rest.len() % 8 == 0;
            let again = MemberReport::decode(&body).as_ref().map(body_of);
            prop_assert_eq!(again, is_report.then_some(body));
        }
    }
}
