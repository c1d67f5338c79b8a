//! Nodes that come back at another address: clients and the other nodes find them there.

use std::time::{Duration, Instant};

use ringlite::{Client, ClientOptions, Node, wire::Role};
use ringlite_node::local_cluster::free_addresses;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn client(address: &str) -> Client {
    let options = ClientOptions {
        find_leader_timeout: TIMEOUT,
        ..ClientOptions::default()
    };
    Client::connect(&[address.to_owned()], options).unwrap()
}

fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so() {
        assert!(Instant::now() < deadline, "not {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// It has nobody but itself to tell.
#[test]
fn a_lone_node_is_found_wherever_it_is_started() {
    let directory = directory();
    let (data, joins) = (directory.path().join("1"), directory.path().join("2"));
    let addresses = free_addresses(3).unwrap();
    // Reached from its own process only, at first.
    Node::builder(&data).start().unwrap().stop().unwrap();
    for address in &addresses[..2] {
        let node = Node::builder(&data).listen(address).start().unwrap();
        // Before the log has it, too.
        let leader = node.status().unwrap().leader;
        assert_eq!(leader.unwrap().address, *address);
        assert_eq!(client(address).address(), address);
        node.stop().unwrap();
    }
    let first = Node::builder(&data).listen(&addresses[0]).start().unwrap();
    let second = Node::builder(joins)
        .listen(&addresses[2])
        .join([addresses[0].clone()])
        .start()
        .unwrap();
    wait_until("a cluster of two", || {
        first.status().unwrap().members.len() == 2
    });
    second.stop().unwrap();
}

/// The one that is left needs its vote, and knows its old address only.
#[test]
fn a_voter_that_has_moved_is_answered() {
    let directory = directory();
    let addresses = free_addresses(4).unwrap();
    let members: Vec<_> = (1..).zip(addresses[..3].iter().cloned()).collect();
    let builder = |id: u64| Node::builder(directory.path().join(id.to_string())).id(id);
    let start = |id: u64| {
        builder(id)
            .listen(&members[id as usize - 1].1)
            .cluster(members.clone())
    };
    let mut nodes: Vec<_> = (1..=3).map(|id| start(id).start().unwrap()).collect();
    nodes[0].wait_for_leader(TIMEOUT).unwrap();
    nodes.drain(1..).for_each(|node| node.stop().unwrap());
    // Who leads could still be told of the new address.
    wait_until("without a leader", || {
        nodes[0].status().unwrap().leader.is_none()
    });
    let moved = builder(2).listen(&addresses[3]).start().unwrap();
    moved.wait_for_leader(TIMEOUT).unwrap();
    wait_until("known at its new address", || {
        let status = nodes[0].status().unwrap();
        let mut members = status.members.iter();
        members.any(|status| status.member.address == addresses[3])
    });
}

/// Its own log has it as a member still, and it has something to tell about itself.
#[test]
fn a_node_that_was_removed_while_it_was_down_does_not_come_back() {
    let directory = directory();
    let addresses = free_addresses(2).unwrap();
    let builder =
        |id: usize| Node::builder(directory.path().join(id.to_string())).listen(&addresses[id]);
    let first = builder(0).start().unwrap();
    let second = builder(1).join([addresses[0].clone()]).start().unwrap();
    let members = || first.status().unwrap().members;
    wait_until("a member with the log", || {
        second
            .status()
            .is_some_and(|status| status.members.len() == 2)
    });
    let id = second.status().unwrap().id;
    second.stop().unwrap();
    client(&addresses[0]).remove_member(id.0).unwrap();
    assert_eq!(members().len(), 1);
    let second = builder(1).weight(7).start().unwrap();
    wait_until("told of its removal", || {
        assert_eq!(members().len(), 1);
        second.status().is_some_and(|status| status.removed)
    });
}

/// A spare gets no log that would tell it of the move. With leases a leader that is gone stays the
/// leader for an election timeout, so that nothing but its address changes.
#[test]
fn calls_of_the_rust_api_follow_a_leader_that_has_moved() {
    for (standbys, lease) in [(1, false), (0, false), (0, true)] {
        let directory = directory();
        let addresses = free_addresses(3).unwrap();
        let builder = |name: &str, at: usize| {
            Node::builder(directory.path().join(name))
                .listen(&addresses[at])
                .voters(1)
                .standbys(standbys)
                .lease(lease)
                .timeouts(Duration::from_millis(50), Duration::from_secs(5))
        };
        let first = builder("first", 0).start().unwrap();
        let joins = builder("second", 2).join([addresses[0].clone()]);
        let second = joins.start().unwrap();
        let database = second.database("app").unwrap();
        database.execute("CREATE TABLE t (a)", ()).unwrap();
        wait_until("in its role", || {
            let status = first.status().unwrap();
            let mut members = status.members.iter();
            let role = ["spare", "standby"][standbys];
            members.any(|status| status.member.role.to_string() == role)
        });
        first.stop().unwrap();
        let _first = builder("first", 1).start().unwrap();
        database.execute("INSERT INTO t VALUES (1)", ()).unwrap();
        let mut client = Client::connect_to(&addresses[2]).unwrap();
        let refused = client.open("app").unwrap_err().to_string();
        assert!(refused.contains(&addresses[1]), "{refused}");
    }
}

/// It has no log to see there what the cluster knows of it, or one that ends where it became a
/// spare.
#[test]
fn a_spare_that_has_moved_tells_it() {
    for standbys in [0, 1] {
        let directory = directory();
        let addresses = free_addresses(3).unwrap();
        let builder = |name: &str, at: usize| {
            let builder = Node::builder(directory.path().join(name)).listen(&addresses[at]);
            builder.voters(1).standbys(standbys)
        };
        let first = builder("first", 0).start().unwrap();
        let is_member = |address: &String, role: &str| {
            let status = first.status().unwrap();
            let mut members = status.members.iter().map(|status| &status.member);
            members.any(|member| member.address == *address && member.role.to_string() == role)
        };
        let joins = builder("second", 1).join([addresses[0].clone()]);
        let mut second = joins.start().unwrap();
        wait_until("in its role", || {
            let role = ["spare", "standby"][standbys];
            is_member(&addresses[1], role) && second.status().is_some()
        });
        if standbys == 1 {
            wait_until("told of its role", || {
                second.status().unwrap().members.len() == 2
            });
            let id = second.status().unwrap().id.0;
            client(&addresses[0]).assign_role(id, Role::Spare).unwrap();
        }
        for at in [2, 1] {
            second.stop().unwrap();
            second = builder("second", at).start().unwrap();
            wait_until("known there", || is_member(&addresses[at], "spare"));
        }
    }
}
