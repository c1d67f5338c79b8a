//! Tests of the handshake's verdicts, and of the set of links.

use super::*;

fn member(id: u64, incarnation: u64) -> KnownMember {
    KnownMember {
        id,
        address: format!("host:{id}"),
        incarnation,
    }
}

fn identity(id: u64, members: &[KnownMember]) -> Identity {
    let mut identity = Identity::new(NodeId(id), id * 10, members.to_vec());
    identity.cluster = Some(7);
    identity
}

fn three() -> Vec<KnownMember> {
    (1..=3).map(|id| member(id, id * 10)).collect()
}

fn peers() -> Peers {
    Peers::new(
        identity(1, &three()),
        "host:1".into(),
        0,
        Transport::default(),
    )
}

fn request(id: u64) -> Hello {
    Peers::new(
        identity(id, &three()),
        format!("host:{id}"),
        0,
        Transport::default(),
    )
    .hello(NodeId(1), Purpose::Link)
}

fn verdict(peers: &Peers, request: &Hello) -> Verdict {
    peers.respond(request).verdict
}

fn addresses(peers: &Peers) -> Vec<String> {
    let links = peers.links();
    links
        .iter()
        .map(|link| link.peer().address.clone())
        .collect()
}

#[test]
fn nodes_of_this_cluster_are_accepted_but_not_with_another_directory() {
    let peers = peers();
    assert_eq!(verdict(&peers, &request(2)), Verdict::Accepted);
    assert_eq!(verdict(&peers, &request(9)), Verdict::Accepted);
    let mut with_leases = request(2);
    with_leases.lease_promise_ms = 250;
    assert_eq!(verdict(&peers, &with_leases), Verdict::OtherLeases);
    let mut with_shards = request(2);
    with_shards.shards = 2;
    assert_eq!(verdict(&peers, &with_shards), Verdict::OtherShards);
    let of_another_shard = Hello {
        shard: 1,
        ..request(2)
    };
    assert_eq!(verdict(&peers, &of_another_shard), Verdict::OtherShards);
    let other_cluster = Hello {
        cluster: 8,
        ..request(2)
    };
    assert_eq!(verdict(&peers, &other_cluster), Verdict::OtherCluster);
    let wiped = Hello {
        incarnation: 21,
        cluster: 0,
        purpose: Purpose::Formation,
        ..request(2)
    };
    assert_eq!(verdict(&peers, &wiped), Verdict::OtherIncarnation);
    let unknown = Hello {
        cluster: 0,
        purpose: Purpose::Formation,
        ..request(9)
    };
    assert_eq!(verdict(&peers, &unknown), Verdict::NotMember);
    let for_old_directory = Hello {
        target_incarnation: 11,
        ..request(2)
    };
    assert_eq!(verdict(&peers, &for_old_directory), Verdict::NotMe);
}

#[test]
fn a_node_below_the_format_level_is_rejected_in_both_directions() {
    let up_to = |id, level| {
        let mut identity = identity(id, &three());
        identity.format_level_max = FormatLevel(level);
        Peers::new(identity, format!("host:{id}"), 0, Transport::default())
    };
    let verdicts = |one: &Peers, two: &Peers| {
        let request_of = |peers: &Peers, target| peers.hello(NodeId(target), Purpose::Link);
        [
            verdict(one, &request_of(two, 1)),
            verdict(two, &request_of(one, 2)),
        ]
    };
    let (newer, rejected) = (up_to(1, 11), [Verdict::NoCommonVersion; 2]);
    assert_eq!(verdicts(&newer, &up_to(2, 9)), rejected);
    assert_eq!(verdicts(&newer, &up_to(2, 10)), [Verdict::Accepted; 2]);
    assert!(newer.set_format_level(FormatLevel(11)));
    assert!(!newer.set_format_level(FormatLevel(11)));
    assert_eq!(verdicts(&newer, &up_to(2, 10)), rejected);
    assert_eq!(verdicts(&newer, &up_to(2, 11)), [Verdict::Accepted; 2]);
}

#[test]
fn an_unknown_node_has_a_link_while_it_is_connected() {
    let peers = peers();
    let (incoming, link) = peers.accept(&request(9));
    assert!(link.is_some());
    assert!(peers.set(&three()).is_empty());
    assert_eq!(addresses(&peers), ["host:2", "host:3", "host:9"]);
    assert!(peers.ended(NodeId(9), &incoming));
    assert_eq!(addresses(&peers), ["host:2", "host:3"]);
}

#[test]
fn only_the_end_of_the_newest_connection_loses_a_peer() {
    let peers = peers();
    let (old, _) = peers.accept(&request(2));
    let (new, _) = peers.accept(&request(2));
    assert!(!peers.ended(NodeId(2), &old));
    assert!(peers.ended(NodeId(2), &new));
    assert!(!peers.ended(NodeId(2), &new));
    assert_eq!(addresses(&peers), ["host:2", "host:3"]);
}

#[test]
fn the_address_in_a_hello_overrides_the_one_in_the_log() {
    let peers = peers();
    let moved = Hello {
        address: "elsewhere:2".into(),
        ..request(2)
    };
    let (incoming, link) = peers.accept(&moved);
    assert!(link.is_some());
    assert!(peers.set(&three()).is_empty());
    assert_eq!(addresses(&peers), ["elsewhere:2", "host:3"]);
    // A peer that advertises no address, or an invalid one.
    for address in ["", "host", "0.0.0.0:3"] {
        let lost = Hello {
            address: address.into(),
            ..request(3)
        };
        assert!(peers.accept(&lost).1.is_none());
        assert!(peers.set(&three()).is_empty());
    }
    assert!(peers.ended(NodeId(2), &incoming));
    assert_eq!(addresses(&peers), ["elsewhere:2", "host:3"]);
    assert_eq!(peers.set(&three()).len(), 1);
    assert_eq!(addresses(&peers), ["host:2", "host:3"]);
}

#[test]
fn a_moved_member_gets_a_new_link_and_a_removed_one_keeps_it_until_it_disconnects() {
    let peers = peers();
    let mut moved = three();
    moved[1].address = "elsewhere:2".into();
    let (incoming, _) = peers.accept(&request(3));
    assert_eq!(peers.set(&moved).len(), 1);
    assert_eq!(addresses(&peers), ["elsewhere:2", "host:3"]);
    peers.set(&moved[..2]);
    assert_eq!(addresses(&peers), ["elsewhere:2", "host:3"]);
    peers.ended(NodeId(3), &incoming);
    assert_eq!(addresses(&peers), ["elsewhere:2"]);
    peers.set(&moved[..1]);
    assert!(addresses(&peers).is_empty());
}
