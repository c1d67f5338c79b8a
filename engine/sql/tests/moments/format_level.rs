//! The format level: when it rises, and which nodes it excludes.

use ringlite_raft::{
    Configuration, Entry, EntryId, EntryKind, FormatLevel, LogIndex, MemberRole, Message, NodeId,
    Role, Term,
};

use super::Input;
use super::test_node::{TestNode, receive};
use ringlite_replica::request::{MemberRequest, Reply, Request, RequestId, SessionId};
use ringlite_replica::{ClusterSettings, Config, Error, Guidance, ShardPlace};

const FIRST: FormatLevel = FormatLevel(0);
const NEWEST: FormatLevel = FormatLevel::NEWEST;
const SECOND_SHARD: ShardPlace = ShardPlace {
    number: 1,
    count: 2,
};

fn connected(peer: u64, format_level_max: FormatLevel) -> Input {
    Input::PeerConnected {
        peer: NodeId(peer),
        format_level_max,
    }
}

/// The first shard's report that it has this level.
fn guided_to(node: &TestNode, format_level: FormatLevel) -> Input {
    Input::Guided(Guidance {
        members: node.replica().members(),
        leader: Some(NodeId(1)),
        leader_has_priority: false,
        is_removed: false,
        format_level,
    })
}

/// The level after these inputs and a tick.
fn level_after(node: &mut TestNode, inputs: impl IntoIterator<Item = Input>) -> FormatLevel {
    node.handle_inputs(inputs);
    node.handle_inputs([Input::Tick]);
    node.commit_all();
    node.replica().format_level()
}

fn join(node: &mut TestNode, format_level_max: FormatLevel) -> Result<Reply, String> {
    let wanted = MemberRequest::Join {
        id: None,
        incarnation: 50,
        address: "new:50".into(),
        failure_domain: None,
        weight: None,
        databases_max: None,
        was_member: false,
        format_level_max,
        is_read_replica: None,
    };
    let (id, request_input) = node.new_request(SessionId(99), Request::Members(wanted));
    node.handle_inputs([request_input]);
    node.commit_all();
    node.confirm();
    node.reply(id).map_err(|error| error.to_string())
}

#[test]
fn the_level_rises_when_all_members_are_connected_and_support_more() {
    let (mut node, _) = TestNode::leading(|_| ());
    assert_eq!(level_after(&mut node, []), FIRST);
    assert_eq!(level_after(&mut node, [connected(2, NEWEST)]), FIRST);
    // The last member has an older version, then disconnects, and returns with a newer one.
    assert_eq!(level_after(&mut node, [connected(3, FIRST)]), FIRST);
    let lost = Input::PeerLost { peer: NodeId(3) };
    assert_eq!(level_after(&mut node, [lost]), FIRST);
    assert_eq!(level_after(&mut node, [connected(3, NEWEST)]), NEWEST);
    let levels = node.replica().format_levels();
    assert_eq!(levels.reached, NEWEST);
    let supported: Vec<_> = levels.understood.into_values().collect();
    assert_eq!(supported, [NEWEST; 3]);
}

/// An offline member may return with an older version.
#[test]
fn an_offline_member_blocks_the_level_whatever_it_has_announced() {
    let (mut node, _) = TestNode::leading(|_| ());
    let lost = Input::PeerLost { peer: NodeId(2) };
    let reported = [connected(2, NEWEST), lost, connected(3, NEWEST)];
    assert_eq!(level_after(&mut node, reported), FIRST);
    assert_eq!(level_after(&mut node, [connected(2, NEWEST)]), NEWEST);
}

#[test]
fn the_level_rises_no_higher_than_the_leader_supports() {
    let (mut node, _) = TestNode::leading(|config| config.raft.format_level_max = FIRST);
    let reported = [connected(2, NEWEST), connected(3, NEWEST)];
    assert_eq!(level_after(&mut node, reported), FIRST);
}

#[test]
fn a_joined_node_blocks_the_level_until_it_connects_and_a_reserved_place_does_not() {
    let reported = || [connected(2, NEWEST), connected(3, NEWEST)];
    let (mut node, _) = TestNode::leading(|_| ());
    let Ok(Reply::Joined { id }) = join(&mut node, FIRST) else {
        panic!("an older version may join at level 0");
    };
    assert_eq!(level_after(&mut node, reported()), FIRST);
    assert_eq!(level_after(&mut node, [connected(id.0, NEWEST)]), NEWEST);

    let (mut node, _) = TestNode::leading(|_| ());
    let place = MemberRequest::Add {
        id: None,
        address: "new:50".into(),
    };
    let (_, request_input) = node.new_request(SessionId(99), Request::Members(place));
    node.handle_inputs([request_input]);
    node.commit_all();
    assert_eq!(node.replica().members().len(), 4);
    assert_eq!(level_after(&mut node, reported()), NEWEST);
    // Now only a newer version can take the reserved place.
    let rejection = join(&mut node, FIRST).unwrap_err();
    assert!(
        rejection.contains(&format!("at format level {NEWEST}")),
        "{rejection}"
    );
    assert!(rejection.contains("a newer version"), "{rejection}");
    assert!(join(&mut node, NEWEST).is_ok());
}

#[test]
fn another_shard_waits_for_the_first_one() {
    let (mut node, _) = TestNode::leading(|config| config.shard = SECOND_SHARD);
    let reported = [connected(2, NEWEST), connected(3, NEWEST)];
    assert_eq!(level_after(&mut node, reported), FIRST);
    let guided = guided_to(&node, NEWEST);
    assert_eq!(level_after(&mut node, [guided]), NEWEST);
}

fn configure(node: &mut TestNode, options: ClusterSettings) -> Result<Reply, String> {
    let wanted = MemberRequest::Configure { options };
    let (id, request_input) = node.new_request(SessionId(99), Request::Members(wanted));
    node.handle_inputs([request_input]);
    node.commit_all();
    node.confirm();
    node.reply(id).map_err(|error| error.to_string())
}

#[test]
fn settings_are_stored_from_level_4_on_and_the_last_options_win() {
    let (mut node, _) = TestNode::leading(|config| {
        config.options.standbys = Some(1);
        config.options.spread = Some(true);
    });
    let options = ClusterSettings {
        standbys: Some(2),
        ..ClusterSettings::default()
    };
    let rejection = configure(&mut node, options).unwrap_err();
    assert!(rejection.contains("format level"), "{rejection}");
    level_after(&mut node, [connected(2, NEWEST), connected(3, NEWEST)]);
    assert!(!node.replica().has_unrecorded_options());
    assert_eq!(configure(&mut node, options), Ok(Reply::Done));
    let settings = node.replica().settings();
    assert_eq!((settings.standbys, settings.spread), (Some(2), Some(true)));
}

#[test]
fn below_level_4_a_leader_without_options_keeps_the_voters_that_it_finds() {
    let mut node = TestNode::new(|_| ());
    let five = Configuration::of_voters((1..=5).map(NodeId)).unwrap();
    let term = Term(1);
    let entry = Entry {
        term,
        index: LogIndex(1),
        kind: EntryKind::Configuration,
        payload: five.encode(),
    };
    let append = Message::Append {
        term,
        prev: EntryId::default(),
        commit: entry.index,
        matched_by_all: LogIndex::ZERO,
        entries: vec![entry],
    };
    node.handle_inputs([receive(2, append)]);
    while node.replica().role() == Role::Follower {
        node.handle_inputs([Input::Tick]);
    }
    let (term, granted) = (term.next(), true);
    let pre_vote = Message::PreVoteReply { term, granted };
    for vote in [pre_vote, Message::VoteReply { term, granted }] {
        node.handle_inputs((2..=5).map(|from| receive(from, vote.clone())));
        let persisted = node.persisted();
        node.handle_inputs([persisted]);
    }
    for _ in 0..5 {
        let accepted: Vec<_> = (2..=5)
            .map(|from| node.accepted_by(from, node.last()))
            .collect();
        node.handle_inputs(accepted.into_iter().chain([Input::Tick]));
    }
    assert!(node.replica().serves_at().1);
    let members = node.replica().members();
    assert!(members.iter().all(|it| it.role == MemberRole::Voter));
}

/// The leader of a new log, which waits 100 ticks for the level, and a request to it.
fn new_leader(change: impl FnOnce(&mut Config)) -> (TestNode, RequestId) {
    let mut node = TestNode::new(|config| {
        config.level_wait_ticks = 100;
        change(config);
    });
    node.handle_inputs([connected(2, NEWEST)]);
    // The time without a leader does not count.
    node.handle_inputs((0..100).map(|_| Input::Tick));
    node.win();
    let (database, create) = ("app".to_owned(), true);
    let (id, input) = node.new_request(SessionId(1), Request::Open { database, create });
    node.handle_inputs([input]);
    (node, id)
}

/// The level once the request has succeeded; `None` while it waits.
fn level_of_reply(node: &mut TestNode, request: RequestId) -> Option<FormatLevel> {
    node.commit_all();
    node.confirm();
    node.replies.remove(&request)?.unwrap();
    Some(node.replica().format_level())
}

#[test]
fn a_leader_raises_the_level_without_waiting_for_a_tick() {
    let mut node = TestNode::new(|_| ());
    node.handle_inputs([connected(2, NEWEST), connected(3, NEWEST)]);
    node.win();
    assert_eq!(node.replica().format_level(), NEWEST);
}

#[test]
fn a_request_to_a_new_log_waits_until_the_last_member_has_connected() {
    for level in [NEWEST, FormatLevel::SETTINGS, FIRST] {
        let (mut node, request) = new_leader(|_| ());
        node.wait(3);
        assert_eq!(level_of_reply(&mut node, request), None);
        node.handle_inputs([connected(3, level), Input::Tick]);
        assert_eq!(level_of_reply(&mut node, request), Some(level));
    }
}

#[test]
fn a_member_that_never_connects_delays_a_new_log_only_for_a_while() {
    let (mut node, request) = new_leader(|_| ());
    node.wait(100);
    assert_eq!(level_of_reply(&mut node, request), Some(FIRST));
}

#[test]
fn a_new_log_that_cannot_have_a_higher_level_delays_no_request() {
    let (mut node, request) = new_leader(|config| config.raft.format_level_max = FIRST);
    assert_eq!(level_of_reply(&mut node, request), Some(FIRST));
}

#[test]
fn a_request_that_waits_for_the_level_is_rejected_when_the_leader_steps_down() {
    let (mut node, request) = new_leader(|_| ());
    node.handle_inputs([node.deposed()]);
    assert!(matches!(node.reply(request), Err(Error::NotLeader { .. })));
}

#[test]
fn a_request_to_the_new_log_of_another_shard_waits_for_the_first_shard() {
    let (mut node, request) = new_leader(|config| config.shard = SECOND_SHARD);
    node.handle_inputs([connected(3, NEWEST), Input::Tick]);
    assert_eq!(level_of_reply(&mut node, request), None);
    let guided = guided_to(&node, NEWEST);
    node.handle_inputs([guided, Input::Tick]);
    assert_eq!(level_of_reply(&mut node, request), Some(NEWEST));
}
