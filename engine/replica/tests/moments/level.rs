//! The format level: when it rises, and whom it keeps out.

use ringlite_raft::{
    Configuration, Entry, EntryId, EntryKind, FormatLevel, LogIndex, MemberRole, Message, NodeId,
    Role, Term,
};

use super::Input;
use super::lone::{Lone, receive};
use ringlite_replica::request::{MemberRequest, Reply, Request, SessionId};
use ringlite_replica::{ClusterSettings, Guidance, ShardPlace};

const FIRST: FormatLevel = FormatLevel(0);
const NEWEST: FormatLevel = FormatLevel::NEWEST;

fn connected(peer: u64, format_level_max: FormatLevel) -> Input {
    Input::PeerConnected {
        peer: NodeId(peer),
        format_level_max,
    }
}

/// The level after a tick with what has happened before it.
fn level_after(lone: &mut Lone, inputs: impl IntoIterator<Item = Input>) -> FormatLevel {
    lone.turn(inputs);
    lone.turn([Input::Tick]);
    lone.commit_all();
    lone.replica().format_level()
}

fn join(lone: &mut Lone, format_level_max: FormatLevel) -> Result<Reply, String> {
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
    let (id, asked) = lone.ask(SessionId(99), Request::Members(wanted));
    lone.turn([asked]);
    lone.commit_all();
    lone.confirm();
    lone.reply(id).map_err(|error| error.to_string())
}

#[test]
fn it_rises_when_all_members_are_connected_and_understand_more() {
    let (mut lone, _) = Lone::leading(|_| ());
    assert_eq!(level_after(&mut lone, []), FIRST);
    assert_eq!(level_after(&mut lone, [connected(2, NEWEST)]), FIRST);
    // The last one is still of an older version, then goes away, and comes back with a newer one.
    assert_eq!(level_after(&mut lone, [connected(3, FIRST)]), FIRST);
    let lost = Input::PeerLost { peer: NodeId(3) };
    assert_eq!(level_after(&mut lone, [lost]), FIRST);
    assert_eq!(level_after(&mut lone, [connected(3, NEWEST)]), NEWEST);
    let levels = lone.replica().format_levels();
    assert_eq!(levels.reached, NEWEST);
    let understood: Vec<_> = levels.understood.into_values().collect();
    assert_eq!(understood, [NEWEST; 3]);
}

/// Whoever is away may come back with an older version.
#[test]
fn a_member_that_is_away_holds_it_whatever_it_has_said_before() {
    let (mut lone, _) = Lone::leading(|_| ());
    let lost = Input::PeerLost { peer: NodeId(2) };
    let told = [connected(2, NEWEST), lost, connected(3, NEWEST)];
    assert_eq!(level_after(&mut lone, told), FIRST);
    assert_eq!(level_after(&mut lone, [connected(2, NEWEST)]), NEWEST);
}

#[test]
fn it_rises_no_higher_than_the_leader_understands() {
    let (mut lone, _) = Lone::leading(|config| config.raft.format_level_max = FIRST);
    let told = [connected(2, NEWEST), connected(3, NEWEST)];
    assert_eq!(level_after(&mut lone, told), FIRST);
}

#[test]
fn a_node_that_has_joined_holds_it_until_it_is_connected_and_a_free_place_does_not() {
    let told = || [connected(2, NEWEST), connected(3, NEWEST)];
    let (mut lone, _) = Lone::leading(|_| ());
    let Ok(Reply::Joined { id }) = join(&mut lone, FIRST) else {
        panic!("an older version may join at level 0");
    };
    assert_eq!(level_after(&mut lone, told()), FIRST);
    assert_eq!(level_after(&mut lone, [connected(id.0, NEWEST)]), NEWEST);

    let (mut lone, _) = Lone::leading(|_| ());
    let place = MemberRequest::Add {
        id: None,
        address: "new:50".into(),
    };
    let (_, asked) = lone.ask(SessionId(99), Request::Members(place));
    lone.turn([asked]);
    lone.commit_all();
    assert_eq!(lone.replica().members().len(), 4);
    assert_eq!(level_after(&mut lone, told()), NEWEST);
    // By now it takes a newer version to have the place.
    let refusal = join(&mut lone, FIRST).unwrap_err();
    assert!(
        refusal.contains(&format!("at format level {NEWEST}")),
        "{refusal}"
    );
    assert!(refusal.contains("a newer version"), "{refusal}");
    assert!(join(&mut lone, NEWEST).is_ok());
}

#[test]
fn another_shard_waits_for_the_first_one() {
    let place = ShardPlace {
        number: 1,
        count: 2,
    };
    let (mut lone, _) = Lone::leading(|config| config.shard = place);
    let told = [connected(2, NEWEST), connected(3, NEWEST)];
    assert_eq!(level_after(&mut lone, told), FIRST);
    let guidance = Guidance {
        members: lone.replica().members(),
        leader: Some(NodeId(1)),
        is_removed: false,
        format_level: NEWEST,
    };
    assert_eq!(level_after(&mut lone, [Input::Guided(guidance)]), NEWEST);
}

fn configure(lone: &mut Lone, options: ClusterSettings) -> Result<Reply, String> {
    let wanted = MemberRequest::Configure { options };
    let (id, asked) = lone.ask(SessionId(99), Request::Members(wanted));
    lone.turn([asked]);
    lone.commit_all();
    lone.confirm();
    lone.reply(id).map_err(|error| error.to_string())
}

#[test]
fn settings_are_stored_from_level_4_on_and_the_last_options_win() {
    let (mut lone, _) = Lone::leading(|config| {
        config.options.standbys = Some(1);
        config.options.spread = Some(true);
    });
    let options = ClusterSettings {
        standbys: Some(2),
        ..ClusterSettings::default()
    };
    let refusal = configure(&mut lone, options).unwrap_err();
    assert!(refusal.contains("format level"), "{refusal}");
    level_after(&mut lone, [connected(2, NEWEST), connected(3, NEWEST)]);
    assert!(!lone.replica().has_unrecorded_options());
    assert_eq!(configure(&mut lone, options), Ok(Reply::Done));
    let settings = lone.replica().settings();
    assert_eq!((settings.standbys, settings.spread), (Some(2), Some(true)));
}

#[test]
fn below_level_4_a_leader_without_options_keeps_the_voters_that_it_finds() {
    let mut lone = Lone::new(|_| ());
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
    lone.turn([receive(2, append)]);
    while lone.replica().role() == Role::Follower {
        lone.turn([Input::Tick]);
    }
    let (term, granted) = (term.next(), true);
    let pre_vote = Message::PreVoteReply { term, granted };
    for vote in [pre_vote, Message::VoteReply { term, granted }] {
        lone.turn((2..=5).map(|from| receive(from, vote.clone())));
        let persisted = lone.persisted();
        lone.turn([persisted]);
    }
    for _ in 0..5 {
        let accepted: Vec<_> = (2..=5)
            .map(|from| lone.accepted_by(from, lone.last()))
            .collect();
        lone.turn(accepted.into_iter().chain([Input::Tick]));
    }
    assert!(lone.replica().serves_at().1);
    let members = lone.replica().members();
    assert!(members.iter().all(|it| it.role == MemberRole::Voter));
}
