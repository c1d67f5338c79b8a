//! The format level: when it rises, and which nodes it excludes.

use ringlite_entries::ClusterSettings;
use ringlite_raft::{Configuration, Entry, EntryKind, Message, Role};
use ringlite_replica::request::{MemberRequest, Request};
use ringlite_replica::{Config, Guidance};
use ringlite_types::{
    EntryId, FormatLevel, LogIndex, MemberRole, NodeId, Reply, SessionId, ShardPlace, Term,
};

use super::Input;
use super::test_node::{TestNode, receive};

const OLDEST: FormatLevel = FormatLevel::OLDEST_SERVED;
/// The level of a future version.
const NEXT: FormatLevel = FormatLevel(FormatLevel::NEWEST.0 + 1);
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

/// A leader that supports the next level, in a cluster that has the oldest one.
fn upgraded_leader(change: impl FnOnce(&mut Config)) -> TestNode {
    let mut node = TestNode::new(|config| {
        config.raft.format_level_max = NEXT;
        change(config);
    });
    node.handle_inputs([connected(2, OLDEST)]);
    node.win();
    node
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
    let mut node = upgraded_leader(|_| ());
    assert_eq!(level_after(&mut node, []), OLDEST);
    assert_eq!(level_after(&mut node, [connected(2, NEXT)]), OLDEST);
    // The last member has an older version, then disconnects, and returns with a newer one.
    assert_eq!(level_after(&mut node, [connected(3, OLDEST)]), OLDEST);
    let lost = Input::PeerLost { peer: NodeId(3) };
    assert_eq!(level_after(&mut node, [lost]), OLDEST);
    assert_eq!(level_after(&mut node, [connected(3, NEXT)]), NEXT);
    let levels = node.replica().format_levels();
    assert_eq!(levels.reached, NEXT);
    let supported: Vec<_> = levels.understood.into_values().collect();
    assert_eq!(supported, [NEXT; 3]);
}

/// An offline member may return with an older version.
#[test]
fn an_offline_member_blocks_the_level_whatever_it_has_announced() {
    let mut node = upgraded_leader(|_| ());
    let lost = Input::PeerLost { peer: NodeId(2) };
    let reported = [connected(2, NEXT), lost, connected(3, NEXT)];
    assert_eq!(level_after(&mut node, reported), OLDEST);
    assert_eq!(level_after(&mut node, [connected(2, NEXT)]), NEXT);
}

#[test]
fn the_level_rises_no_higher_than_the_leader_supports() {
    let (mut node, _) = TestNode::leading(|config| config.raft.format_level_max = OLDEST);
    let reported = [connected(2, NEXT), connected(3, NEXT)];
    assert_eq!(level_after(&mut node, reported), OLDEST);
}

#[test]
fn a_joined_node_blocks_the_level_until_it_connects_and_a_reserved_place_does_not() {
    let reported = || [connected(2, NEXT), connected(3, NEXT)];
    let mut node = upgraded_leader(|_| ());
    let Ok(Reply::Joined { id }) = join(&mut node, OLDEST) else {
        panic!("an older version may join at its level");
    };
    assert_eq!(level_after(&mut node, reported()), OLDEST);
    assert_eq!(level_after(&mut node, [connected(id.0, NEXT)]), NEXT);

    let mut node = upgraded_leader(|_| ());
    let place = MemberRequest::Add {
        id: None,
        address: "new:50".into(),
    };
    let (_, request_input) = node.new_request(SessionId(99), Request::Members(place));
    node.handle_inputs([request_input]);
    node.commit_all();
    assert_eq!(node.replica().members().len(), 4);
    assert_eq!(level_after(&mut node, reported()), NEXT);
    // Now only a newer version can take the reserved place.
    let rejection = join(&mut node, OLDEST).unwrap_err();
    assert!(
        rejection.contains(&format!("at format level {NEXT}")),
        "{rejection}"
    );
    assert!(rejection.contains("a newer version"), "{rejection}");
    assert!(join(&mut node, NEXT).is_ok());
}

#[test]
fn another_shard_waits_for_the_first_one() {
    let mut node = upgraded_leader(|config| config.shard = SECOND_SHARD);
    let reported = [connected(2, NEXT), connected(3, NEXT)];
    assert_eq!(level_after(&mut node, reported), OLDEST);
    let guided = guided_to(&node, NEXT);
    assert_eq!(level_after(&mut node, [guided]), NEXT);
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
fn the_last_options_win() {
    let (mut node, _) = TestNode::leading(|config| {
        config.options.standbys = Some(1);
        config.options.spread = Some(true);
    });
    let options = ClusterSettings {
        standbys: Some(2),
        ..ClusterSettings::default()
    };
    level_after(&mut node, []);
    assert!(!node.replica().has_unrecorded_options());
    assert_eq!(configure(&mut node, options), Ok(Reply::Done));
    let settings = node.replica().settings();
    assert_eq!((settings.standbys, settings.spread), (Some(2), Some(true)));
}

#[test]
fn a_log_without_settings_keeps_its_voters() {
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

#[test]
fn a_new_log_has_the_highest_level_of_the_connected_members_before_its_first_request() {
    for shard in [
        ShardPlace {
            number: 0,
            count: 2,
        },
        SECOND_SHARD,
    ] {
        for (own, other, expected) in [
            (NEXT, NEXT, NEXT),
            (NEXT, OLDEST, OLDEST),
            (OLDEST, NEXT, OLDEST),
        ] {
            let mut node = TestNode::new(|config| {
                (config.shard, config.raft.format_level_max) = (shard, own);
            });
            node.handle_inputs([connected(2, other)]);
            node.be_elected();
            assert!(!node.replica().serves_at().1);
            node.commit_all();
            assert!(node.replica().serves_at().1);
            assert_eq!(node.replica().format_level(), expected);
        }
    }
}
