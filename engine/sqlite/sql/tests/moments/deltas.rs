//! Page deltas between a leader and a follower, both with real SQL.

use ringlite_raft::{Entry, Message};
use ringlite_replica::Config;
use ringlite_replica::deltas::DeltaCounts;
use ringlite_replica::request::Request;
use ringlite_types::{Attempt, FormatLevel, NodeId, Source, Work, WriteIds};

use super::test_node::{BaseFault, TestNode, receive};
use super::{Input, SessionId};

/// Node 1 leads and node 3 follows. Node 2 acknowledges when a test wants a commit.
pub(super) struct Pair {
    pub(super) leader: TestNode,
    session: SessionId,
    pub(super) follower: TestNode,
}

impl Pair {
    /// The follower has the table `t` with some pages, and has not seen a delta yet.
    fn new() -> Self {
        Self::with_follower(|_| {})
    }

    pub(super) fn with_follower(change: impl FnOnce(&mut Config)) -> Self {
        let mut leader = TestNode::new(|config| {
            config.batches_in_flight_max = 8;
            config.part_bytes = 20_000;
        });
        leader.handle_inputs([Input::FastLinks([NodeId(3)].into())]);
        let (leader, session) = leader.lead();
        let follower = TestNode::new(|config| {
            config.raft.id = NodeId(3);
            change(config);
        });
        let mut pair = Self {
            leader,
            session,
            follower,
        };
        pair.write(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 200)
             INSERT INTO t SELECT i, hex(randomblob(200)) FROM n",
        );
        pair.commit();
        pair.exchange();
        pair.leader.wait(2);
        pair.exchange();
        assert_eq!(pair.follower.replica().status().applied, pair.leader.last());
        pair.leader.handle_inputs([Input::FastLinks([].into())]);
        pair
    }

    pub(super) fn write(&mut self, sql: &str) {
        self.leader.execute(self.session, sql);
    }

    /// Proposes entries that each change the same page.
    pub(super) fn update(&mut self, times: usize) {
        for _ in 0..times {
            self.write("UPDATE t SET data = hex(random()) || substr(data, 41) WHERE id = 7");
        }
    }

    pub(super) fn commit(&mut self) {
        while self.leader.replica().status().commit < self.leader.last() {
            self.leader.commit_all();
        }
    }

    /// Delivers messages until there are none. Returns how many entries came with whole pages.
    pub(super) fn exchange(&mut self) -> usize {
        let mut whole = 0;
        loop {
            let sent = self.leader.take_sent_to(3);
            let replies = self.follower.take_sent_to(1);
            if sent.is_empty() && replies.is_empty() {
                return whole;
            }
            for message in sent {
                if let Message::Append { entries, .. } = &message {
                    whole += entries.len();
                }
                self.follower.handle_inputs([receive(1, message)]);
                self.follower.persist();
            }
            for reply in replies {
                self.leader.handle_inputs([receive(3, reply)]);
            }
        }
    }

    fn assert_caught_up(&self, expanded: u64, cold: u64, failed: u64) {
        let log = |node: &TestNode| {
            let appends = node.appends.iter();
            appends
                .flat_map(|it| it.entries.clone())
                .collect::<Vec<_>>()
        };
        assert!(log(&self.follower) == log(&self.leader));
        let wanted = DeltaCounts {
            expanded,
            cold,
            failed,
        };
        assert_eq!(self.follower.replica().delta_counts(), wanted);
    }
}

#[test]
fn a_base_may_be_neither_committed_nor_applied() {
    let mut pair = Pair::new();
    pair.update(5);
    assert_eq!(pair.exchange(), 0);
    pair.assert_caught_up(5, 0, 0);
}

#[test]
fn the_chunks_of_a_large_transaction_travel_as_deltas_and_serve_as_bases() {
    let mut pair = Pair::new();
    let before = pair.leader.last();
    for _ in 0..2 {
        pair.write("UPDATE t SET data = hex(randomblob(2)) || substr(data, 5)");
    }
    while pair.leader.replica().status().commit < pair.leader.last() {
        pair.leader.commit_all();
        assert_eq!(pair.exchange(), 0);
    }
    let entries = pair.leader.last().0 - before.0;
    assert!(entries > 10, "{entries}");
    pair.assert_caught_up(entries, 0, 0);
}

#[test]
fn a_corrupt_base_costs_one_resend_with_appends_in_flight() {
    let mut pair = Pair::new();
    pair.update(5);
    pair.follower.base_fault = Some(BaseFault::Corrupt);
    for message in pair.leader.take_sent_to(3) {
        pair.follower.handle_inputs([receive(1, message)]);
    }
    pair.follower.persist();
    for reply in pair.follower.take_sent_to(1) {
        pair.leader.handle_inputs([receive(3, reply)]);
    }
    let resent = pair.leader.take_sent_to(3);
    let [Message::Application { body, .. }] = &resent[..] else {
        panic!("{} messages", resent.len());
    };
    let entries = pair.leader.appends.iter().flat_map(|it| &it.entries);
    let has_payload = |it: &&Entry| body.windows(it.payload.len()).any(|at| at == it.payload);
    let logged = entries.rev().take(5).filter(has_payload).count();
    assert_eq!(logged, 1, "one entry as it is logged");
    pair.follower.handle_inputs([receive(1, resent[0].clone())]);
    pair.assert_caught_up(4, 0, 1);
}

#[test]
fn heartbeats_pass_while_a_cold_base_is_read() {
    let mut pair = Pair::new();
    pair.follower.base_fault = Some(BaseFault::Cold);
    pair.update(3);
    pair.leader.wait(2);
    for message in pair.leader.take_sent_to(3) {
        pair.follower.handle_inputs([receive(1, message)]);
    }
    let replies = pair.follower.take_sent_to(1);
    assert!(matches!(replies[..], [Message::HeartbeatReply { .. }, ..]));
    assert!(pair.follower.last() < pair.leader.last());
    let bases = pair.follower.cold_bases.take().unwrap();
    pair.follower.handle_inputs([Input::BasesRead(bases)]);
    pair.assert_caught_up(3, 1, 0);
}

#[test]
fn deltas_pause_while_the_link_is_faster_than_the_disk() {
    let mut pair = Pair::new();
    for _ in 0..2 {
        pair.follower.base_fault = Some(BaseFault::Cold);
        pair.update(1);
        pair.exchange();
        let mut bases = pair.follower.cold_bases.take().unwrap();
        bases.is_link_faster = true;
        pair.follower.handle_inputs([Input::BasesRead(bases)]);
        pair.follower.persist();
        pair.commit();
        assert_eq!(pair.exchange(), 0);
        pair.leader.wait(1);
        pair.exchange();
    }
    pair.update(5);
    assert_eq!(pair.exchange(), 3);
    pair.assert_caught_up(4, 2, 0);
}

#[test]
fn a_read_that_hangs_times_out() {
    let mut pair = Pair::new();
    pair.follower.base_fault = Some(BaseFault::Cold);
    pair.update(1);
    while pair.follower.last() < pair.leader.last() {
        pair.leader.wait(1);
        pair.follower.handle_inputs([Input::Tick]);
        pair.exchange();
    }
    let late = pair.follower.cold_bases.take().unwrap();
    pair.follower.handle_inputs([Input::BasesRead(late)]);
    pair.assert_caught_up(0, 1, 1);
}

#[test]
fn a_waiting_append_does_not_revive_a_lost_leader() {
    let mut pair = Pair::new();
    pair.follower.base_fault = Some(BaseFault::Cold);
    pair.update(1);
    pair.exchange();
    let late = pair.follower.cold_bases.take().unwrap();
    let lost = Input::PeerLost { peer: NodeId(1) };
    pair.follower.handle_inputs([lost, Input::BasesRead(late)]);
    assert_eq!(pair.follower.replica().leader_id(), None);
}

#[test]
fn a_long_backlog_is_expanded_in_several_iterations() {
    let mut pair = Pair::new();
    for _ in 0..600 {
        pair.update(1);
        pair.commit();
    }
    let sent = pair.leader.take_sent_to(3).into_iter();
    assert!(pair.follower.iterate_once(sent.map(|it| receive(1, it))));
    assert!(pair.follower.last() < pair.leader.last());
    pair.follower.handle_inputs([]);
    pair.assert_caught_up(600, 0, 0);
}

#[test]
fn a_database_whose_creation_is_not_applied_needs_no_resend() {
    let mut pair = Pair::new();
    pair.session = pair.leader.open_database(2, "other");
    pair.write("CREATE TABLE t (id INTEGER PRIMARY KEY, data TEXT)");
    pair.write("INSERT INTO t VALUES (7, hex(randomblob(200)))");
    pair.update(1);
    let sent = pair.leader.take_sent_to(3).into_iter();
    pair.follower.handle_inputs(sent.map(|it| receive(1, it)));
    assert_eq!(pair.follower.last(), pair.leader.last());
    assert_eq!(pair.follower.replica().delta_counts().failed, 0);
}

#[test]
fn a_member_that_was_offline_catches_up_with_deltas() {
    let mut pair = Pair::new();
    let peer = NodeId(3);
    pair.leader.handle_inputs([Input::PeerLost { peer }]);
    for _ in 0..20 {
        pair.update(1);
        pair.commit();
        pair.leader.wait(1);
    }
    pair.leader.take_sent_to(3);
    pair.leader.handle_inputs([Input::PeerConnected {
        peer,
        format_level_max: FormatLevel::NEWEST,
    }]);
    pair.leader.wait(2);
    assert_eq!(pair.exchange(), 0);
    pair.assert_caught_up(20, 0, 0);
}

#[test]
fn a_write_record_adds_a_few_bytes_to_a_delta() {
    let mut pair = Pair::new();
    let ids = WriteIds::new(1);
    ids.publish(pair.leader.replica().log_position());
    let sent_bytes = [('a', true), ('b', true), ('c', false)].map(|(letter, is_tagged)| {
        let sql = format!("UPDATE t SET data = '{letter}' || substr(data, 2) WHERE id = 7");
        let work = Work::Execute(Source::text(sql, Vec::new()));
        let mut pending = ids.begin();
        let tag = pending.tag(Attempt::First);
        let request = if is_tagged {
            Request::Write { work, tag }
        } else {
            Request::Sql(work)
        };
        let (_, request_input) = pair.leader.new_request(pair.session, request);
        pair.leader.handle_inputs([request_input]);
        let mut sent = pair.leader.sent.iter().rev();
        let bytes = sent.find_map(|message| match message {
            Message::Application { body, .. } => Some(body.len()),
            _ => None,
        });
        pair.commit();
        pending.finish();
        assert_eq!(pair.exchange(), 0, "the follower needed whole pages");
        bytes.expect("a delta")
    });
    // The first record of a writer has its full id.
    let [first, later, untagged] = sent_bytes;
    assert_eq!((first - untagged, later - untagged), (13, 5));
}
