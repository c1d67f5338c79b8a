//! What operators do: they hand leadership over, and stop nodes in an orderly way.

use std::collections::BTreeMap;

use ringlite::{Error, Result};
use ringlite_raft::NodeId;
use ringlite_replica::Input;
use ringlite_replica::request::{MemberRequest, Request};
use ringlite_types::{Reply, RequestId, SessionId, SessionOptions, Work};

use super::clock::TICK;
use super::cluster::Cluster;
use super::operation::text;
use super::tally::Kind;

/// The session of all operators; above those that ask for digests.
pub(super) const OPERATOR_SESSION: SessionId = SessionId(1 << 33);
/// For how long a stop may move into the files what is committed, in units of time.
const FLUSH_TIME_MAX: u64 = 400;

/// A transaction of more pages than a part of the log has room for.
const LARGE: &str = "BEGIN;
    CREATE TABLE IF NOT EXISTS bulk (data TEXT);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40)
        INSERT INTO bulk SELECT replace(hex(zeroblob(1000)), '00', 'xyz') FROM n;
    COMMIT";

/// What operators have asked and not been told yet.
#[derive(Default)]
pub(crate) struct Operators {
    serial: u64,
    asked: BTreeMap<RequestId, Asked>,
}

/// A request, at a node.
struct Asked {
    at: usize,
    wanted: MemberRequest,
}

/// A node that stops, as on a signal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stopping {
    HandsOver,
    /// What is committed moves into the files, until this time at the latest.
    Flushes {
        until: u64,
    },
}

impl Operators {
    /// Whether nobody waits for an answer.
    pub(super) fn is_idle(&self) -> bool {
        self.asked.is_empty()
    }

    /// Nobody answers what was asked there.
    pub(crate) fn process_ended(&mut self, at: usize) {
        self.asked.retain(|_, asked| asked.at != at);
    }
}

impl Cluster {
    /// Perhaps an operator does something now.
    pub(super) fn operate(&mut self) {
        let leader = self.leader();
        if self.random.rarely(self.faults.transfer)
            && let Some(leader) = leader
        {
            let to = self.random.below(self.nodes.len() as u64) as usize;
            let to = self.random.per_mille(300).then(|| self.nodes[to].id);
            let wanted = match (to, self.operators.serial % 4) {
                // The leader then transfers automatically, now and after later elections.
                (Some(id), priority @ 1..=2) => MemberRequest::Prioritize { id, priority },
                _ => MemberRequest::Transfer { to },
            };
            self.request(leader, wanted);
        }
        if self.random.rarely(self.faults.stop) {
            let any = self.random.below(self.nodes.len() as u64) as usize;
            let at = leader.filter(|_| self.random.per_mille(600));
            self.stop(at.unwrap_or(any));
        }
    }

    /// Asks a node for something about the members.
    pub(super) fn request(&mut self, at: usize, wanted: MemberRequest) {
        let Some(process) = &mut self.nodes[at].process else {
            return;
        };
        self.operators.serial += 1;
        let id = RequestId {
            session: OPERATOR_SESSION,
            serial: self.operators.serial,
        };
        process.pending.insert(id);
        process.inbox.push_back(Input::Request {
            id,
            options: SessionOptions::default(),
            request: Request::Members(wanted.clone()),
        });
        self.operators.asked.insert(id, Asked { at, wanted });
    }

    pub(super) fn operator_answered(&mut self, id: RequestId, reply: Result<Reply>) {
        let asked = self.operators.asked.remove(&id);
        let Asked { wanted, at } = asked.expect("a request of an operator");
        match (wanted, reply) {
            (MemberRequest::Join { incarnation, .. }, Ok(Reply::Joined { id })) => {
                self.newcomer_joined(incarnation, id, at);
            }
            (MemberRequest::Join { incarnation, .. }, Err(error)) => {
                self.newcomer_refused(incarnation, &error, at);
            }
            (MemberRequest::Add { address, .. }, Ok(Reply::Done)) => {
                self.place_made(at, &address);
            }
            (MemberRequest::Remove { id }, Ok(Reply::Done)) => self.member_removed(id),
            (MemberRequest::Assign { .. }, Ok(Reply::Done)) => {
                self.tally.count(Kind::RoleAssigned);
            }
            (MemberRequest::Prioritize { .. }, Ok(Reply::Done)) => {}
            (MemberRequest::Transfer { .. }, Ok(Reply::Done)) => {
                self.tally.count(Kind::Transferred);
            }
            (
                _,
                Err(
                    Error::NotLeader { .. }
                    | Error::Busy { .. }
                    | Error::Misuse { .. }
                    | Error::Stopped
                    | Error::Removed
                    | Error::OutcomeUnknown,
                ),
            ) => {
                self.tally.count(Kind::OperatorRefused);
            }
            (wanted, reply) => panic!("{wanted:?} was answered with {reply:?}"),
        }
    }

    /// A node begins to stop.
    pub(super) fn stop(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if let Some(process) = &mut node.process
            && node.stopping.is_none()
        {
            process.inbox.push_back(Input::TransferLeadership);
            node.stopping = Some(Stopping::HandsOver);
        }
    }

    /// Stops go on, as in `engine/server/node/src/startup/lifecycle.rs`.
    pub(super) fn carry_on_stops(&mut self) {
        for at in 0..self.nodes.len() {
            let now = self.now;
            let node = &mut self.nodes[at];
            let (Some(stopping), Some(process)) = (node.stopping, &mut node.process) else {
                continue;
            };
            match stopping {
                _ if now < node.stands_still_until || !process.is_idle() => {}
                // What they read has an end.
                Stopping::Flushes { .. } if !process.has_idle_threads() => {}
                Stopping::HandsOver if process.replica().is_transferring_leadership() => {}
                Stopping::HandsOver => {
                    process.inbox.push_back(Input::Flush);
                    let until = now + FLUSH_TIME_MAX;
                    node.stopping = Some(Stopping::Flushes { until });
                }
                Stopping::Flushes { until } if now < until && !process.replica().is_flushed() => {}
                Stopping::Flushes { .. } => {
                    let has_left = self.leader().is_some_and(|leader| leader != at);
                    let pending = &self.nodes[at].running().pending;
                    assert!(
                        !self.is_orderly || !has_left || pending.is_empty(),
                        "a node has stopped without an answer to {pending:?}"
                    );
                    self.note(("stopped", at));
                    self.tally.count(Kind::CleanStop);
                    self.nodes[at].disk.kill(&mut self.tally);
                    self.end_process(at);
                }
            }
        }
    }

    /// With clients at work and nothing that goes wrong, leadership changes hands and a leader
    /// stops: nobody is told anything worse than "not leader".
    pub(super) fn check_handovers(&mut self) {
        if self.leader().is_none_or(|leader| self.voters(leader) < 2) {
            return;
        }
        for round in 0..2 {
            self.begin_operations();
            let leader = self.lead("a leader that hands over");
            // The leader after the first round may have given other roles.
            let is_alone = self.voters(leader) < 2;
            let begun = self.tally.of(Kind::Transferred);
            self.is_orderly = !is_alone;
            if round == 0 {
                self.request(leader, MemberRequest::Transfer { to: None });
                self.settle("a transfer", |cluster| cluster.operators.is_idle());
                let moved = self.tally.of(Kind::Transferred) > begun;
                self.tally.add(Kind::TransferInCalm, u64::from(moved));
            } else {
                self.stop(leader);
                self.settle("a stop", |cluster| cluster.nodes[leader].process.is_none());
                self.tally.add(Kind::StopInCalm, u64::from(!is_alone));
                self.start(leader);
            }
            self.lead("a leader after that");
            self.settle("the operations", |cluster| {
                cluster.clients.iter().all(super::client::Client::is_idle)
            });
            self.is_orderly = false;
        }
    }

    /// With clients at work, a large commit, and steps that take a little long, nobody stands for
    /// election.
    pub(super) fn check_steadiness(&mut self) {
        if self.leader().is_none_or(|leader| self.voters(leader) < 2) {
            return;
        }
        // All members must learn of the leader. A transfer may start an election meanwhile.
        for attempt in 1.. {
            assert!(attempt <= 10, "leadership keeps moving");
            let leader = self.lead("a leader that stays");
            let steps = u64::from(self.settings.election_ticks_max) * TICK;
            let has_stayed = (0..steps).all(|_| {
                self.step();
                self.leader() == Some(leader)
                    && !self.nodes[leader]
                        .running()
                        .replica()
                        .is_transferring_leadership()
            });
            if has_stayed {
                break;
            }
        }
        self.is_steady = true;
        self.begin_operations();
        self.ask_until_answered("bulk", &Request::Sql(Work::Execute(text(LARGE))));
        self.settle("the operations", |cluster| {
            cluster.clients.iter().all(super::client::Client::is_idle)
        });
        let was_steady = std::mem::take(&mut self.is_steady);
        self.tally.add(Kind::LargeInCalm, u64::from(was_steady));
    }

    fn begin_operations(&mut self) {
        for at in 0..self.clients.len() {
            if self.clients[at].is_idle() {
                self.begin_operation(at);
            }
        }
        for _ in 0..self.random.between(2, 20) {
            self.step();
        }
    }

    /// The leader, once there is one.
    fn lead(&mut self, what: &str) -> usize {
        self.settle(what, |cluster| cluster.leader().is_some());
        self.leader().expect("a leader")
    }

    /// How many members vote, as far as a node knows.
    fn voters(&self, at: usize) -> usize {
        let process = self.nodes[at].process.as_ref();
        let members = process.map(|process| process.replica().members());
        let members = members.unwrap_or_default();
        let is_voter =
            |member: &&ringlite_entries::Member| member.role == ringlite_raft::MemberRole::Voter;
        members.iter().filter(is_voter).count()
    }

    /// The place of a node in the list of all; `None` for one that has joined and does not know it
    /// yet.
    pub(super) fn position(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }
}
