//! Gives a digest to each database that has none, because it is older than format level 10.
//!
//! Its copies may already differ, so no single one is trusted. The leader logs a request, and each
//! voter reports its own digest as of that entry. If a majority agree with the leader, it logs that
//! digest, plus the changes since. If they agree on another, the leader's file is wrong. Without a
//! majority the leader tries again later. If the reports differ, it rejects writes and sends no
//! snapshots meanwhile, since pages of its own copy would corrupt the others.
//!
//! A digest is computed from page checksums, and a snapshot can have copied a corrupt checksum to a
//! majority. No intact file would ever match that digest. So the leader logs only the result of a
//! survey that began after it had scanned its file. An earlier agreement only lets writes continue.

use std::collections::BTreeMap;

use ringlite_entries::payload::{DatabaseAct, encode_act};
use ringlite_raft::{EntryKind, FormatLevel, LogIndex, Message, NodeId, Term};
use ringlite_types::{DatabaseId, USERS_DATABASE};
use ringlite_vfs::ContentDigest;

use super::content::FileStatus;
use super::{Catalogue, DatabaseState, Databases};
use crate::DatabaseEffect;
use crate::context::Context;

/// The first byte of the message. Those of deltas, holds and member reports are lower.
const REPORT_KIND: u8 = 5;
/// The most databases in one survey, all of which a member examines in one iteration.
const DATABASES_MAX: usize = 32;
/// The leader waits for reports for this many election timeouts.
const WAIT_TIMEOUTS: u64 = 2;
/// The pause before the next survey of a database doubles, from that time up to an hour.
const PAUSE_TICKS_MAX: u64 = 360_000;
/// The same while writes wait for the result: ten seconds.
const DISPUTE_PAUSE_TICKS_MAX: u64 = 1_000;

/// A member's digest of a database, as of the entry that has requested it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestReport {
    /// That entry.
    pub index: LogIndex,
    /// The database.
    pub database: DatabaseId,
    /// The digest of the member's copy.
    pub digest: ContentDigest,
}

impl DigestReport {
    /// Its message, which belongs to no term.
    pub fn encode(&self) -> Message {
        let words = [self.index.0, self.database.0.0, self.digest.0].map(u64::to_le_bytes);
        let body = [&[REPORT_KIND], words.as_flattened()].concat().into();
        let term = Term(0);
        Message::Application { term, body }
    }

    /// Parses the body of a [`Message::Application`]. Returns `None` for any other message.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let (&[index, database, digest], []) = body.strip_prefix(&[REPORT_KIND])?.as_chunks()
        else {
            return None;
        };
        Some(Self {
            index: LogIndex(u64::from_le_bytes(index)),
            database: DatabaseId(LogIndex(u64::from_le_bytes(database))),
            digest: ContentDigest(u64::from_le_bytes(digest)),
        })
    }
}

/// One database in a survey.
#[derive(Debug, Default)]
struct Poll {
    reports: BTreeMap<NodeId, ContentDigest>,
    /// What the leader's entries have changed since the request.
    change: ContentDigest,
    /// Whether an agreed digest may be logged, without a scan and another survey.
    is_final: bool,
}

impl Poll {
    fn of_voters(&self, context: &Context) -> Vec<ContentDigest> {
        let voters = context.raft.configuration().voters();
        let reports = voters.filter_map(|voter| self.reports.get(&voter));
        reports.copied().collect()
    }

    fn differs(&self, context: &Context) -> bool {
        (self.of_voters(context).windows(2)).any(|pair| pair[0] != pair[1])
    }

    /// The digest that a majority of the voters have reported.
    fn agreed(&self, context: &Context) -> Option<ContentDigest> {
        let mut digests = self.of_voters(context);
        digests.sort_unstable();
        let voters = context.raft.configuration().voter_count();
        let mut groups = digests.chunk_by(PartialEq::eq);
        Some(groups.find(|group| 2 * group.len() > voters)?[0])
    }
}

/// A database whose survey has found no majority.
#[derive(Debug)]
struct Undecided {
    retry_at: u64,
    pause_ticks: u64,
    has_differing_copies: bool,
}

/// A leader's surveys.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    /// The entry and the deadline of the current survey, which lasts while it has polls.
    index: LogIndex,
    ends_at: u64,
    polls: BTreeMap<DatabaseId, Poll>,
    undecided: BTreeMap<DatabaseId, Undecided>,
    /// The members that have agreed with the leader, where the digest is not logged yet.
    agreeing: BTreeMap<DatabaseId, Vec<NodeId>>,
    /// Whether this node has led since before the level of digests. Otherwise an earlier leader
    /// may have found copies that differ.
    is_first_leader: bool,
}

/// What a leader knows about differences between the voters' copies of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dispute {
    None,
    /// Writes wait for the end of a survey.
    Possible,
    /// Writes are rejected.
    Found,
}

impl Databases {
    pub(crate) fn dispute_of(&self, context: &Context, id: DatabaseId) -> Dispute {
        // The users stay writable, because no restore could end a dispute about them.
        let is_exposed = |state: &DatabaseState| {
            state.digests.newest().is_none() && state.name() != USERS_DATABASE
        };
        if !self.catalogue.get(id).is_some_and(is_exposed)
            || context.format_level() < FormatLevel::CONTENT_DIGESTS
            || context.is_sole_voter()
        {
            return Dispute::None;
        }
        let surveys = &self.surveys;
        let differs = (surveys.polls.get(&id)).is_some_and(|poll| poll.differs(context));
        let is_trusted = surveys.is_first_leader || surveys.agreeing.contains_key(&id);
        match surveys.undecided.get(&id) {
            Some(undecided) if undecided.has_differing_copies => Dispute::Found,
            _ if differs || !is_trusted => Dispute::Possible,
            _ => Dispute::None,
        }
    }

    /// The files to scan for their first digests: that of the users, and then the smallest first.
    /// Followers scan too, since their corrupt checksums could cause a dispute.
    pub(crate) fn files_to_scan(&self, context: &Context) -> Vec<DatabaseId> {
        if context.format_level() < FormatLevel::CONTENT_DIGESTS || !context.has_other_copies() {
            return Vec::new();
        }
        let mut files = Vec::from_iter(self.catalogue.active().filter(|(_, state)| {
            !state.is_scanned && state.digests.newest().is_none() && !state.is_wrong()
        }));
        files.sort_by_key(|(_, state)| (state.name() != USERS_DATABASE, state.bytes()));
        files.into_iter().map(|(id, _)| id).collect()
    }

    pub(crate) fn set_scanned(&mut self, id: DatabaseId) {
        if let Some(state) = self.catalogue.get_mut(id) {
            state.is_scanned = true;
        }
    }

    /// Whether a snapshot could replace a right copy with a wrong one, and so decide a dispute.
    /// A leader that cannot commit its first entry or its survey may need one for its quorum.
    pub(super) fn has_dispute(&self, context: &Context) -> bool {
        let is_disputed =
            |(id, _)| self.catalogue.is_live(id) && self.dispute_of(context, id) != Dispute::None;
        let surveys = &self.surveys;
        let waits = !context.serving || context.raft.commit() < surveys.index;
        let is_stuck = waits && context.now >= surveys.ends_at;
        !is_stuck && self.catalogue.active().any(is_disputed)
    }
}

impl Surveys {
    pub(crate) fn receive(&mut self, from: NodeId, report: DigestReport) {
        let poll = self.polls.get_mut(&report.database);
        if let Some(poll) = poll.filter(|_| report.index == self.index) {
            poll.reports.insert(from, report.digest);
        }
    }

    /// Records an entry that this leader has proposed.
    pub(super) fn note_change(&mut self, database: DatabaseId, change: ContentDigest) {
        if let Some(poll) = self.polls.get_mut(&database) {
            poll.change += change;
        }
    }

    /// The members that are known to have the leader's copy of a database without a digest.
    pub(crate) fn agreeing_members(&self, id: DatabaseId) -> &[NodeId] {
        self.agreeing.get(&id).map_or(&[], Vec::as_slice)
    }

    /// The databases whose copies differ, without a majority for any of them.
    pub(crate) fn disputed(&self) -> impl Iterator<Item = DatabaseId> {
        let disputed = self.undecided.iter();
        disputed.filter_map(|(id, it)| it.has_differing_copies.then_some(*id))
    }

    /// Called when this node starts to serve, before it raises the format level.
    pub(crate) fn started_serving(&mut self, context: &Context) {
        self.is_first_leader |= context.format_level() < FormatLevel::CONTENT_DIGESTS;
    }

    /// On each tick. Returns a database whose file on this leader differs from the majority's.
    pub(crate) fn tick(
        &mut self,
        context: &mut Context,
        catalogue: &mut Catalogue,
    ) -> Option<DatabaseId> {
        let has_digests = context.format_level() >= FormatLevel::CONTENT_DIGESTS;
        if context.raft.leader() != Some(context.raft.id()) {
            // The deadline for the first entry, if this node is elected now.
            self.ends_at = context.now + WAIT_TIMEOUTS * context.election_ticks();
        }
        if !has_digests || !context.takes_proposals() || context.is_flushing {
            return None;
        }
        self.polls.retain(|id, _| catalogue.is_live(*id));
        self.undecided.retain(|id, _| catalogue.is_live(*id));
        self.agreeing.retain(|id, _| catalogue.is_live(*id));
        if self.polls.is_empty() {
            self.begin(context, catalogue);
            return None;
        }
        let (mut agreed, mut to_scan) = (Vec::new(), Vec::new());
        for (id, poll) in &self.polls {
            match poll.agreed(context) {
                Some(digest) if poll.reports.get(&context.raft.id()) != Some(&digest) => {
                    return Some(*id);
                }
                Some(digest) if poll.is_final => agreed.push((*id, digest + poll.change)),
                Some(digest) => to_scan.push((*id, digest)),
                None => {}
            }
        }
        for (id, digest) in to_scan {
            self.undecided.remove(&id);
            let mut reports = self.polls.remove(&id).unwrap_or_default().reports;
            reports.retain(|_, reported| *reported == digest);
            self.agreeing.insert(id, reports.into_keys().collect());
        }
        self.log_digests(context, catalogue, &agreed);
        if context.now >= self.ends_at {
            self.postpone_rest(context);
        }
        None
    }

    fn begin(&mut self, context: &mut Context, catalogue: &Catalogue) {
        let due_at = |id| self.undecided.get(&id).map_or(0, |it| it.retry_at);
        // Without another copy, a scan could not change the digest.
        let is_alone = !context.has_other_copies();
        let is_final = |state: &DatabaseState| state.is_scanned || is_alone;
        let lacking = catalogue.active().filter(|(id, state)| {
            state.digests.newest().is_none()
                && due_at(*id) <= context.now
                && catalogue.is_live(*id)
                && (is_final(state) || !self.agreeing.contains_key(id))
        });
        let mut lacking = Vec::from_iter(lacking);
        lacking.sort_by_key(|(id, _)| due_at(*id));
        lacking.truncate(DATABASES_MAX);
        let acts = (lacking.iter()).map(|&(database, _)| DatabaseAct::RequestDigest { database });
        let Some(index) = propose_acts(context, acts) else {
            return;
        };
        self.index = index;
        // Reports that were too slow for the last survey get more time.
        let pauses = lacking.iter().filter_map(|(id, _)| self.undecided.get(id));
        let extra_ticks = pauses.map(|it| it.pause_ticks).max().unwrap_or(0);
        self.ends_at = context.now
            + WAIT_TIMEOUTS * context.election_ticks()
            + extra_ticks.min(DISPUTE_PAUSE_TICKS_MAX);
        for (database, state) in lacking {
            let poll = Poll {
                is_final: is_final(state),
                ..Poll::default()
            };
            self.polls.insert(database, poll);
            let (at, survey) = (state.logged(), Some(index));
            let effect = DatabaseEffect::ComputeDigest {
                database,
                at,
                survey,
            };
            context.effects.push_back(effect.into());
        }
    }

    fn log_digests(
        &mut self,
        context: &mut Context,
        catalogue: &mut Catalogue,
        agreed: &[(DatabaseId, ContentDigest)],
    ) {
        let acts = agreed.iter().map(|&(database, digest)| {
            let digest = Some(digest);
            DatabaseAct::SetDigest { database, digest }
        });
        let Some(index) = propose_acts(context, acts) else {
            return;
        };
        for (id, digest) in agreed {
            self.polls.remove(id);
            self.undecided.remove(id);
            self.agreeing.remove(id);
            if let Some(state) = catalogue.get_mut(*id) {
                state.digests.note(index, Some(*digest));
            }
        }
    }

    fn postpone_rest(&mut self, context: &Context) {
        for (id, poll) in std::mem::take(&mut self.polls) {
            let before = self.undecided.get(&id);
            // Members report only once the request is committed.
            let was_committed = context.raft.commit() >= self.index;
            let doubled = before
                .filter(|_| was_committed)
                .map(|it| it.pause_ticks * 2);
            let pause_ticks = doubled.unwrap_or(context.election_ticks());
            // Voters that never report have lost their files.
            let lacks_copies = !self.is_first_leader && pause_ticks >= DISPUTE_PAUSE_TICKS_MAX;
            let has_differed = before.is_some_and(|it| it.has_differing_copies);
            let has_differing_copies = poll.differs(context) || has_differed || lacks_copies;
            let pause_ticks = pause_ticks.min(if has_differing_copies {
                DISPUTE_PAUSE_TICKS_MAX
            } else {
                PAUSE_TICKS_MAX
            });
            let undecided = Undecided {
                retry_at: context.now + pause_ticks,
                pause_ticks,
                has_differing_copies,
            };
            self.undecided.insert(id, undecided);
        }
    }
}

impl Catalogue {
    /// On a follower: computes the digest that the committed entry `index` requests.
    pub(crate) fn digest_requested(
        &self,
        context: &mut Context,
        database: DatabaseId,
        index: LogIndex,
    ) {
        let state = self.get(database);
        let is_complete = state.is_some_and(|state| state.status != FileStatus::Unchecked);
        // During the replay at startup, no leader waits for it.
        if is_complete && context.raft.leader().is_some() {
            let effect = DatabaseEffect::ComputeDigest {
                database,
                at: None,
                survey: Some(index),
            };
            context.effects.push_back(effect.into());
        }
    }
}

/// Proposes one entry with these acts, unless there are none.
pub(crate) fn propose_acts(
    context: &mut Context,
    acts: impl Iterator<Item = DatabaseAct>,
) -> Option<LogIndex> {
    let sections = Vec::from_iter(acts.map(|act| encode_act(&act)));
    let payload = (!sections.is_empty()).then(|| sections.concat().into())?;
    context.raft.propose(EntryKind::Data, payload).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn body_of(report: DigestReport) -> Vec<u8> {
        match report.encode() {
            Message::Application { body, .. } => body.to_vec(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_report_has_its_documented_bytes() {
        let report = DigestReport {
            index: LogIndex(1),
            database: DatabaseId(LogIndex(2)),
            digest: ContentDigest(3),
        };
        let word = |low| [low, 0, 0, 0, 0, 0, 0, 0];
        let expected = [&[5][..], &word(1), &word(2), &word(3)].concat();
        assert_eq!(body_of(report), expected);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn only_the_encoding_of_a_report_is_decoded(
            kind in 4..7_u8,
            rest in prop::collection::vec(any::<u8>(), 23..26),
        ) {
            let body = [&[kind][..], &rest].concat();
            let is_report = kind == REPORT_KIND && rest.len() == 24;
            prop_assert_eq!(DigestReport::decode(&body).map(body_of), is_report.then_some(body));
        }
    }
}
