//! Recoveries that a crash interrupts at each step, or that run on only some of the members.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};

use ringlite_client::Client;
use ringlite_client::wire::Role;
use ringlite_libdqlite::{ListedMember, Node};
use ringlite_types::MemberRole;

use super::{Member, assert_keys, make_leader, on_leader, three_voters, wait_for, write};

/// Each change of a directory ends with one of these system calls.
const STEPS: [&str; 3] = ["fsync", "/^rename", "/^unlink"];

/// Starts a member, after recovering it as the only voter if requested, and ends once its leader
/// has the key 2.
#[test]
#[ignore = "it is what the other tests start"]
fn member_process() {
    let [id, address, directory, recovers] =
        ["ID", "ADDRESS", "DIRECTORY", "RECOVERS"].map(|name| std::env::var(name).unwrap());
    let (id, directory) = (id.parse().unwrap(), directory.as_ref());
    if recovers == "true" {
        let (address, role) = (address.clone(), MemberRole::Voter);
        let list = vec![ListedMember { id, address, role }];
        Node::new(1, "1", directory).unwrap().recover(list).unwrap();
    }
    let mut node = Node::new(id, &address, directory).unwrap();
    node.bind(&address).unwrap();
    node.start().unwrap();
    let has_key = || {
        let leader = Client::connect_to(&address).ok()?.leader().ok()??;
        let mut client = Client::connect_to(&leader.address).ok()?;
        client.open("app").ok()?;
        let found = client.query("SELECT 1 FROM t WHERE key = 2", &[]).ok()?;
        found.rows.first().map(drop)
    };
    wait_for(|| has_key().is_some());
    std::process::exit(0);
}

/// Runs [`member_process`] until one of its threads makes a system call for the `count`th time.
/// Returns whether it was killed there.
fn is_killed_at(member: &Member, recovers: bool, call: &str, count: usize) -> bool {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-o", "/dev/null", "-e", &format!("trace={call}")]);
    strace.args(["-e", &format!("inject={call}:signal=KILL:when={count}")]);
    strace.arg(std::env::current_exe().unwrap());
    strace.args(["--ignored", "--exact", "interruptions::member_process"]);
    strace.env("ID", member.id.to_string());
    strace.env("ADDRESS", &member.address);
    strace.env("DIRECTORY", member.directory.path());
    strace.env("RECOVERS", recovers.to_string());
    let status = strace.stdout(Stdio::null()).status().unwrap();
    assert!(status.success() || status.signal() == Some(libc::SIGKILL));
    !status.success()
}

/// Calls `attempt` with each step in turn, until it reports that there is no further one.
fn for_each_step(mut attempt: impl FnMut(&str, usize) -> bool) {
    let steps = STEPS.map(|call| (1..).take_while(|count| attempt(call, *count)).count());
    assert!(steps[0] > 0 && steps[1] > 0, "{steps:?}");
}

fn saved(member: &Member) -> Member {
    let mut copy = Member::new(member.id);
    copy.copy_from(member.directory.path());
    copy
}

fn recover_alone(member: &mut Member) {
    member.offline().recover(vec![member.as_voter()]).unwrap();
    member.start();
}

#[test]
fn a_recovery_that_is_interrupted_at_any_step_can_be_repeated() {
    let mut members = three_voters();
    write(&members, 2);
    make_leader(&members, 9);
    members.iter_mut().for_each(Member::stop);
    let before = saved(&members[1]);
    for_each_step(|call, count| {
        members[1].copy_from(before.directory.path());
        let is_killed = is_killed_at(&members[1], true, call, count);
        recover_alone(&mut members[1]);
        assert_keys(&members, "12");
        members[1].stop();
        is_killed
    });
}

#[test]
fn a_member_that_is_interrupted_at_any_step_still_follows_a_recovery() {
    let mut members = three_voters();
    members.iter_mut().for_each(Member::stop);
    recover_alone(&mut members[1]);
    write(&members, 2);
    let before = saved(&members[2]);
    let (id, address) = (members[2].id, members[2].address.clone());
    for_each_step(|call, count| {
        members[2].copy_from(before.directory.path());
        on_leader(&members, |it| it.add_member(id, &address));
        let is_killed = is_killed_at(&members[2], false, call, count);
        members[2].start();
        on_leader(&members[1..2], |it| it.assign_role(id, Role::Standby));
        let digest = |at: usize| {
            let mut client = Client::connect_to(&members[at].address).ok()?;
            Some(client.digest("app", 0).ok()?.digest)
        };
        wait_for(|| digest(2).is_some_and(|own| Some(own) == digest(1)));
        assert_eq!(members[2].set_aside().len(), 1, "{call} {count}");
        on_leader(&members[1..2], |it| it.remove_member(id));
        members[2].stop();
        is_killed
    });
}

#[test]
fn a_recovery_on_any_subset_of_the_members_ends_in_one_cluster() {
    for subset in 1..8_u8 {
        let mut members = three_voters();
        for id in [1, 9, 5] {
            make_leader(&members, id);
        }
        members.iter_mut().for_each(Member::stop);
        let list = Vec::from_iter(members.iter().map(Member::as_voter));
        for (at, member) in members.iter_mut().enumerate() {
            if subset >> at & 1 == 1 {
                member.offline().recover(list.clone()).unwrap();
            }
            member.start();
        }
        if subset.is_power_of_two() {
            // That member waits for a quorum, and the others continue until they are recovered.
            assert_keys(&members, "1");
            members.iter_mut().for_each(Member::stop);
            for member in &mut members {
                member.offline().recover(list.clone()).unwrap();
                member.start();
            }
        }
        for id in [1, 9, 5] {
            make_leader(&members, id);
            assert_keys(&members, "1");
        }
        write(&members, 2);
        for at in 0..3 {
            members[at].stop();
            assert_keys(&members, "12");
            members[at].start();
        }
    }
}
