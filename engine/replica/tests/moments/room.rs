//! Disks that are nearly full.

use ringlite_raft::{FormatLevel, Message, NodeId};

use super::lone::Lone;
use super::{INSERT, Input, WHOLE};
use ringlite_replica::request::Reply;
use ringlite_replica::{DiskSpace, Error, Guidance, ShardPlace};

const FULL: u64 = 0;
const ROOMY: u64 = 1 << 40;

/// The replica ticks, and then its peers tell how much their disks take.
fn tick(lone: &mut Lone, rooms: [u64; 2]) {
    lone.turn([Input::Tick]);
    for (node, room_bytes) in (2..).zip(rooms) {
        lone.confirm_by(node, room_bytes);
    }
}

/// Else the log of each of them would grow until it had stopped its node.
#[test]
fn writes_are_refused_unless_a_majority_has_room() {
    let (mut lone, session) = Lone::leading(|_| ());
    tick(&mut lone, [ROOMY, FULL]);
    lone.turn([Input::Tick]);
    let written = lone.execute(session, INSERT);
    lone.commit_all();
    assert!(matches!(lone.reply(written), Ok(Reply::Executed(_))));

    for _ in 0..100 {
        tick(&mut lone, [FULL, FULL]);
    }
    let refused = lone.execute(session, INSERT);
    lone.turn([Input::Tick]);
    let refused = lone.reply(refused).unwrap_err().to_string();
    assert!(refused.contains("full on node 2 and node 3"), "{refused}");

    tick(&mut lone, [ROOMY, FULL]);
    lone.turn([Input::Tick]);
    let written = lone.execute(session, INSERT);
    lone.commit_all();
    assert!(matches!(lone.reply(written), Ok(Reply::Executed(_))));
    assert_eq!(lone.rows(), 2);
}

#[test]
fn a_leader_without_room_hands_over_to_a_majority_that_has_it() {
    let (mut lone, _) = Lone::leading(|_| ());
    lone.turn([Input::DiskSpace(DiskSpace::Exhausted)]);
    let is_told_to_stand = |lone: &Lone| {
        let mut sent = lone.sent.iter();
        sent.any(|message| matches!(message, Message::TimeoutNow { .. }))
    };
    for _ in 0..100 {
        tick(&mut lone, [FULL, ROOMY]);
        assert!(!is_told_to_stand(&lone));
    }
    assert!(lone.replica().check_writes().is_err());
    let accepted = lone.accepted(lone.last());
    lone.turn([accepted]);
    tick(&mut lone, [ROOMY, ROOMY]);
    lone.turn([Input::Tick]);
    // Node 2, as the other one has not caught up.
    assert!(is_told_to_stand(&lone));
}

/// Before that it does not hand over, and its reserve is there for what is written meanwhile.
#[test]
fn a_leader_without_room_takes_writes_until_it_has_settled() {
    let (mut lone, session) = Lone::leading(|_| ());
    lone.turn([Input::DiskSpace(DiskSpace::Exhausted)]);
    tick(&mut lone, [ROOMY, ROOMY]);
    let written = lone.execute(session, INSERT);
    lone.commit_all();
    assert!(matches!(lone.reply(written), Ok(Reply::Executed(_))));
    for _ in 0..100 {
        if !lone.replica().is_handing_over() {
            assert!(lone.replica().check_writes().is_ok());
            tick(&mut lone, [ROOMY, ROOMY]);
        }
    }
    assert!(lone.replica().is_handing_over());
}

/// It would hand over at once what it got.
#[test]
fn other_shards_follow_no_leader_without_room() {
    let place = ShardPlace {
        number: 1,
        count: 2,
    };
    let (mut lone, _) = Lone::leading(|config| config.shard = place);
    lone.turn([Input::Guided(Guidance {
        members: lone.replica().members(),
        leader: Some(NodeId(2)),
        is_removed: false,
        format_level: FormatLevel::default(),
    })]);
    let accepted = lone.accepted(lone.last());
    lone.turn([accepted]);
    for _ in 0..100 {
        tick(&mut lone, [FULL, ROOMY]);
        assert!(!lone.replica().is_handing_over());
    }
    tick(&mut lone, [ROOMY, ROOMY]);
    lone.turn([Input::Tick]);
    assert!(lone.replica().is_handing_over());
}

#[test]
fn with_only_the_reserve_left_no_database_grows_but_free_pages_are_reused() {
    let (mut lone, session) = Lone::leading(|_| ());
    let execute = |lone: &mut Lone, rooms, sql: &str| {
        (0..2).for_each(|_| tick(lone, rooms));
        let request = lone.execute(session, sql);
        lone.commit_all();
        // An error depends on what was read, so it waits for a quorum's confirmation.
        (0..2).for_each(|_| tick(lone, rooms));
        lone.reply(request).map(drop).map_err(|it| it.to_string())
    };
    let (roomy, reserve) = ([ROOMY; 2], [DiskSpace::Reserve(0).encode(); 2]);
    let insert = "INSERT INTO large VALUES (zeroblob(10000))";
    execute(&mut lone, roomy, "CREATE TABLE large (a)").unwrap();
    execute(&mut lone, roomy, insert).unwrap();
    let rejected = execute(&mut lone, reserve, insert).unwrap_err();
    assert!(rejected.contains("no database can grow"), "{rejected}");
    execute(&mut lone, reserve, "DELETE FROM large").unwrap();
    execute(&mut lone, reserve, insert).unwrap();
    assert_eq!(execute(&mut lone, reserve, insert), Err(rejected));
    execute(&mut lone, [ROOMY, FULL], insert).unwrap();
}

#[test]
fn a_reader_that_blocks_the_compaction_of_an_exhausted_log_is_ended() {
    const SELECT: &str = "SELECT id FROM t";
    let (mut lone, writer) = Lone::leading(|_| ());
    let reader = lone.open(2);
    lone.execute(reader, "BEGIN");
    let first = lone.query(reader, SELECT, WHOLE);
    lone.confirm();
    lone.reply(first).unwrap();
    let written = lone.execute(writer, INSERT);
    lone.commit_all();
    lone.reply(written).unwrap();
    // The WAL is short, so the reader may block the checkpoint while the log has space.
    lone.wait(600);
    let in_time = lone.query(reader, SELECT, WHOLE);
    lone.confirm();
    lone.reply(in_time).unwrap();

    lone.turn([Input::DiskSpace(DiskSpace::Exhausted)]);
    lone.wait(30);
    let late = lone.query(reader, SELECT, WHOLE);
    lone.confirm();
    assert_eq!(lone.reply(late), Err(Error::snapshot_too_old()));
}
