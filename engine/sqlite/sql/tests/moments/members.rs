//! Membership changes and leadership transfers.

use ringlite_raft::Message;
use ringlite_replica::ClusterEvent;
use ringlite_replica::request::MemberRequest;
use ringlite_types::{Error, FormatLevel, MemberRole, NodeId, Reply, RequestId, SessionId};

use super::test_node::{TestNode, sql_request};
use super::{INSERT, Input, Request};

fn is_asked_to_campaign(node: &TestNode) -> bool {
    let mut sent = node.sent.iter();
    sent.any(|message| matches!(message, Message::TimeoutNow { .. }))
}

fn request_members(node: &mut TestNode, wanted: MemberRequest) -> RequestId {
    let (id, request_input) = node.new_request(SessionId(99), Request::Members(wanted));
    node.handle_inputs([request_input]);
    id
}

#[test]
fn leadership_is_transferred_only_when_requests_in_flight_have_their_replies() {
    let (mut node, session) = TestNode::leading(|_| ());
    let written = node.execute(session, INSERT);
    node.handle_inputs([Input::TransferLeadership]);
    // Node 2 has the whole log, whose end is not committed.
    let accepted = node.accepted(node.last());
    node.handle_inputs([accepted]);
    assert!(!is_asked_to_campaign(&node), "a write is in flight");
    let held_back = node.execute(session, INSERT);
    node.commit_all();
    assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));
    assert!(is_asked_to_campaign(&node));
    assert!(node.answer(held_back).is_none());
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    // The new leader is known by now.
    match node.reply(held_back) {
        Err(Error::NotLeader { leader }) => assert_eq!(leader.map(|at| at.id), Some(NodeId(3))),
        other => panic!("{other:?}"),
    }
    assert_eq!(node.rows(), 1);
}

#[test]
fn held_requests_resume_if_no_node_takes_over() {
    let (mut node, session) = TestNode::leading(|_| ());
    let to = Some(NodeId(2));
    let transfer = request_members(&mut node, MemberRequest::Transfer { to });
    assert!(is_asked_to_campaign(&node));
    let held_back = node.execute(session, INSERT);
    // Node 2 responds, but does not campaign.
    while node.answer(transfer).is_none() {
        node.handle_inputs([Input::Tick]);
        node.confirm();
    }
    let error = node.reply(transfer).unwrap_err();
    assert!(
        error.to_string().contains("leadership transfer failed"),
        "{error}"
    );
    node.commit_all();
    assert!(matches!(node.reply(held_back), Ok(Reply::Executed(_))));
}

#[test]
fn held_requests_of_a_closed_session_do_not_resume() {
    let (mut node, session) = TestNode::leading(|_| ());
    let written = node.execute(session, INSERT);
    node.handle_inputs([Input::TransferLeadership]);
    let (id, request_input) = node.new_request(session, sql_request(INSERT));
    node.handle_inputs([request_input, Input::SessionClosed { session }]);
    assert!(node.reply(id).is_err());
    node.commit_all();
    assert!(node.reply(written).is_ok());
}

#[test]
fn a_role_is_given_when_its_entry_is_committed() {
    let (mut node, _) = TestNode::leading(|_| ());
    let (id, standby) = (NodeId(3), Some(MemberRole::Standby));
    let speaks = node.accepted_by(3, node.last());
    node.handle_inputs([speaks]);
    // If the leader chooses, the member becomes a voter, since three are wanted.
    for (role, becomes) in [(standby, MemberRole::Standby), (None, MemberRole::Voter)] {
        let assigned = request_members(&mut node, MemberRequest::Assign { id, role });
        assert!(node.answer(assigned).is_none());
        // The assignment is recorded first, for future leaders, and then the role changes.
        for _ in 0..3 {
            node.commit_all();
            node.handle_inputs([Input::Tick]);
        }
        node.confirm();
        assert_eq!(node.reply(assigned), Ok(Reply::Done));
        let members = node.replica().members();
        let member = members.iter().find(|member| member.id == id).unwrap();
        assert_eq!((member.role, member.assigned), (becomes, role));
    }
    let unknown = NodeId(77);
    let rejected = request_members(&mut node, MemberRequest::Remove { id: unknown });
    node.commit_all();
    node.confirm();
    let error = node.reply(rejected).unwrap_err();
    assert!(
        error.to_string().contains("no member with the id 77"),
        "{error}"
    );
}

/// A cluster of one used to stall forever when a second voter was assigned before its node ran.
#[test]
fn a_reserved_place_gets_no_vote() {
    let (mut node, _) = TestNode::leading(|_| ());
    let id = NodeId(9);
    let address = "new:9".to_owned();
    let added = MemberRequest::Add {
        id: Some(id),
        address,
    };
    request_members(&mut node, added);
    node.commit_all();
    let role = Some(MemberRole::Voter);
    let assigned = request_members(&mut node, MemberRequest::Assign { id, role });
    while node.answer(assigned).is_none() {
        node.commit_all();
        node.handle_inputs([Input::Tick]);
        node.confirm();
    }
    let error = node.reply(assigned).unwrap_err();
    assert!(error.to_string().contains("is unreachable"), "{error}");
    let members = node.replica().members();
    let member = members.iter().find(|member| member.id == id).unwrap();
    assert_eq!((member.role, member.assigned), (MemberRole::Standby, role));
}

/// A node with fewer descriptors than the leader used to stop at the first database too many, and
/// again at each start.
#[test]
fn there_are_no_more_databases_than_each_node_has_descriptors_for() {
    let (mut node, _) = TestNode::leading(|_| ());
    let join = |databases_max| MemberRequest::Join {
        id: Some(NodeId(50)),
        incarnation: 50,
        address: "new:50".into(),
        failure_domain: None,
        weight: None,
        databases_max: Some(databases_max),
        was_member: false,
        format_level_max: FormatLevel::NEWEST,
        is_read_replica: None,
    };
    node.open_database(2, "second");
    let rejected = request_members(&mut node, join(1));
    node.confirm();
    let rejection = node.reply(rejected).unwrap_err().to_string();
    assert!(
        rejection.contains("1 databases, and there are 2"),
        "{rejection}"
    );
    let joined = request_members(&mut node, join(2));
    node.commit_all();
    node.confirm();
    assert!(matches!(node.reply(joined), Ok(Reply::Joined { .. })));
    let (rejected, request_input) = node.new_request(
        SessionId(3),
        Request::Open {
            database: "third".into(),
            create: true,
        },
    );
    node.handle_inputs([request_input]);
    node.confirm();
    let rejection = node.reply(rejected).unwrap_err().to_string();
    assert!(rejection.contains("2 databases"), "{rejection}");
    assert!(rejection.contains("that node 50 allows"), "{rejection}");
}

#[test]
fn a_chosen_id_never_belonged_to_another_node() {
    let (mut node, _) = TestNode::leading(|_| ());
    let mut chosen = Vec::new();
    for incarnation in [50, 51] {
        let join = MemberRequest::Join {
            id: None,
            incarnation,
            address: format!("new:{incarnation}"),
            failure_domain: None,
            weight: Some(4),
            databases_max: None,
            was_member: false,
            format_level_max: FormatLevel::NEWEST,
            is_read_replica: None,
        };
        let joined = request_members(&mut node, join.clone());
        node.commit_all();
        node.confirm();
        let Ok(Reply::Joined { id }) = node.reply(joined) else {
            panic!("it has not joined");
        };
        // A repeated request gets the same member.
        let again = request_members(&mut node, join);
        node.confirm();
        assert_eq!(node.reply(again), Ok(Reply::Joined { id }));
        chosen.push(id);
        let removed = request_members(&mut node, MemberRequest::Remove { id });
        node.commit_all();
        node.confirm();
        assert_eq!(node.reply(removed), Ok(Reply::Done));
        // Its own log may not show its removal, and it returns with other settings.
        let returns = request_members(
            &mut node,
            MemberRequest::Join {
                id: Some(id),
                incarnation,
                address: "elsewhere:1".into(),
                failure_domain: None,
                weight: None,
                databases_max: None,
                was_member: true,
                format_level_max: FormatLevel::NEWEST,
                is_read_replica: None,
            },
        );
        node.confirm();
        let error = node.reply(returns).unwrap_err();
        assert!(error.to_string().contains("was removed"), "{error}");
    }
    assert!(chosen[0] < chosen[1], "{chosen:?}");
}

/// The session used to stay registered, so its client always got "a database is already open".
#[test]
fn a_session_whose_connection_fails_may_open_again() {
    let (mut node, _) = TestNode::leading(|_| ());
    node.fails_to_connect = true;
    let session = SessionId(5);
    let open = Request::Open {
        database: "app".into(),
        create: true,
    };
    let (id, request_input) = node.new_request(session, open);
    node.handle_inputs([request_input]);
    node.confirm();
    assert!(
        node.reply(id)
            .unwrap_err()
            .to_string()
            .contains("no more files")
    );
    node.fails_to_connect = false;
    node.open(5);
}

#[test]
fn a_voter_leaves_only_if_the_reachable_others_form_a_quorum() {
    let (mut node, _) = TestNode::leading(|config| config.member_wait_ticks = 50);
    let wait_with_node_2 = |node: &mut TestNode, ticks: usize| {
        for _ in 0..ticks {
            node.handle_inputs([Input::Tick]);
            node.confirm();
        }
    };
    // Node 3 is silent.
    wait_with_node_2(&mut node, 40);
    let last = node.last();
    // To remove itself, the leader would transfer leadership first.
    for id in [NodeId(2), NodeId(1)] {
        let removed = request_members(&mut node, MemberRequest::Remove { id });
        wait_with_node_2(&mut node, 60);
        let error = node.reply(removed).unwrap_err();
        assert!(error.to_string().contains("not form a quorum"), "{error}");
        assert!(!is_asked_to_campaign(&node));
    }
    assert_eq!(node.last(), last);
    let removed = request_members(&mut node, MemberRequest::Remove { id: NodeId(3) });
    node.commit_all();
    node.confirm();
    assert_eq!(node.reply(removed), Ok(Reply::Done));
}

/// Once it is removed it may be switched off, and as a spare it would not learn of further changes.
#[test]
fn a_member_stays_a_standby_until_no_other_shard_needs_its_vote() {
    let (id, spare) = (NodeId(3), Some(MemberRole::Spare));
    for (wanted, at_last) in [
        (MemberRequest::Remove { id }, None),
        (MemberRequest::Assign { id, role: spare }, spare),
    ] {
        let (mut node, _) = TestNode::leading(|_| ());
        let request_input = {
            let voters = [1, 2, 3].map(NodeId).into();
            node.handle_inputs([Input::Cluster(ClusterEvent::VotersOfOtherShards(voters))]);
            request_members(&mut node, wanted)
        };
        let settled_role = |node: &mut TestNode| {
            for _ in 0..4 {
                node.handle_inputs([Input::Tick]);
                node.commit_all();
                node.confirm();
            }
            let members = node.replica().members();
            members.iter().find(|it| it.id == id).map(|it| it.role)
        };
        assert_eq!(settled_role(&mut node), Some(MemberRole::Standby));
        assert!(node.answer(request_input).is_none());
        let voters = [1, 2].map(NodeId).into();
        node.handle_inputs([Input::Cluster(ClusterEvent::VotersOfOtherShards(voters))]);
        assert_eq!(settled_role(&mut node), at_last);
        assert_eq!(node.reply(request_input), Ok(Reply::Done));
    }
}

/// A leader whose only other member is node 2, a voter.
fn leader_of_two() -> TestNode {
    let (mut node, _) = TestNode::leading(|config| config.member_wait_ticks = 500);
    let removed = request_members(&mut node, MemberRequest::Remove { id: NodeId(3) });
    assert_eq!(await_reply(&mut node, removed), Ok(Reply::Done));
    node
}

fn await_reply(node: &mut TestNode, request: RequestId) -> Result<Reply, Error> {
    while node.answer(request).is_none() {
        node.commit_all();
        node.handle_inputs([Input::Tick]);
        node.confirm();
    }
    node.reply(request)
}

#[test]
fn the_second_to_last_voter_leaves_only_once_the_last_has_verified_its_files() {
    let mut node = leader_of_two();
    let remove = |node: &mut TestNode| {
        let request = request_members(node, MemberRequest::Remove { id: NodeId(2) });
        await_reply(node, request)
    };
    let error = remove(&mut node).unwrap_err();
    assert!(error.to_string().contains("has not verified"), "{error}");
    assert!(node.replica().wants_verification());
    // A page may have become corrupt since an earlier verification.
    node.handle_inputs([Input::FilesVerified]);
    for _ in 0..200 {
        node.handle_inputs([Input::Tick]);
        node.confirm();
    }
    assert!(!node.replica().wants_verification());
    remove(&mut node).unwrap_err();
    node.handle_inputs([Input::FilesVerified]);
    assert_eq!(remove(&mut node), Ok(Reply::Done));
}

/// The other voter may be declining because its files are damaged.
#[test]
fn a_leader_keeps_its_vote_if_the_only_other_voter_does_not_take_over() {
    let mut node = leader_of_two();
    let removed = request_members(&mut node, MemberRequest::Remove { id: NodeId(1) });
    let error = await_reply(&mut node, removed).unwrap_err();
    assert!(error.to_string().contains("has not taken over"), "{error}");
    assert!(is_asked_to_campaign(&node));
    assert_eq!(node.replica().members().len(), 2);
}
