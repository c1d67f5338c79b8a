//! Clusters whose members the application manages, as go-dqlite does. `tests/libdqlite` runs Go
//! programs on the built library.

mod interruptions;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ringlite_client::wire::Role;
use ringlite_client::{Client, ClientOptions, Value};
use ringlite_libdqlite::{ListedMember, Node};
use ringlite_node::local_cluster::free_addresses;
use ringlite_types::MemberRole;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(120);

struct Member {
    id: u64,
    address: String,
    node: Option<Node>,
    directory: TempDir,
}

impl Member {
    fn new(id: u64) -> Self {
        Self {
            id,
            address: free_addresses(1).unwrap().remove(0),
            node: None,
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn try_start(&mut self) -> ringlite_libdqlite::Result<()> {
        let mut node = Node::new(self.id, &self.address, self.directory.path())?;
        node.bind(&self.address)?;
        node.start()?;
        self.node = Some(node);
        Ok(())
    }

    fn start(&mut self) {
        self.try_start().unwrap();
    }

    fn stop(&mut self) {
        self.node.take().unwrap().stop().unwrap();
    }

    fn wipe(&mut self) {
        self.directory = tempfile::tempdir().unwrap();
    }

    fn copy_from(&mut self, directory: &Path) {
        self.wipe();
        let mut copy = Command::new("cp");
        copy.arg("-rT").args([directory, self.directory.path()]);
        assert!(copy.status().unwrap().success());
    }

    /// A handle with the placeholders that go-dqlite uses for a stopped node.
    fn offline(&self) -> Node {
        Node::new(1, "1", self.directory.path()).unwrap()
    }

    fn client(&self) -> Client {
        Client::connect_to(&self.address).unwrap()
    }

    /// The names of the data that recoveries have replaced.
    fn set_aside(&self) -> Vec<String> {
        let files = self.directory.path().join("ringlite").read_dir().unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with("replaced-")).collect()
    }

    fn as_voter(&self) -> ListedMember {
        ListedMember {
            id: self.id,
            address: self.address.clone(),
            role: MemberRole::Voter,
        }
    }
}

/// Retries a request on the leader of the running members.
fn on_leader<T>(
    members: &[Member],
    request: impl Fn(&mut Client) -> Result<T, ringlite_client::ClientError>,
) -> T {
    let running = members.iter().filter(|member| member.node.is_some());
    let addresses: Vec<_> = running.map(|member| member.address.clone()).collect();
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let leader = Client::connect(&addresses, ClientOptions::default());
        match leader.and_then(|mut leader| request(&mut leader)) {
            Ok(result) => return result,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn write(members: &[Member], key: i64) {
    on_leader(members, |leader| {
        leader.open("app")?;
        leader.execute("CREATE TABLE IF NOT EXISTS t (key PRIMARY KEY)", &[])?;
        leader.execute("INSERT OR IGNORE INTO t VALUES (?)", &[Value::Integer(key)])
    });
}

fn assert_keys(members: &[Member], expected: &str) {
    let rows = on_leader(members, |leader| {
        leader.open("app")?;
        leader.query("SELECT group_concat(key, '') FROM t", &[])
    });
    assert_eq!(rows.rows, [[Value::Text(expected.into())]]);
}

fn roles(members: &[Member]) -> Vec<(u64, Role)> {
    let listed = on_leader(members, Client::cluster).into_iter();
    listed.map(|member| (member.id, member.role)).collect()
}

/// Makes a member the leader, which also shows that it has the data.
fn make_leader(members: &[Member], id: u64) {
    on_leader(members, |leader| {
        leader.assign_role(id, Role::Voter)?;
        if leader.leader()?.is_some_and(|leader| leader.id == id) {
            Ok(())
        } else {
            leader.transfer_leadership(id)
        }
    });
}

#[track_caller]
fn wait_for(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[track_caller]
fn wait_for_role(members: &[Member], id: u64, role: Role) {
    wait_for(|| roles(members).contains(&(id, role)));
}

/// Three voters with the key 1. Their ids are not in order of addition.
fn three_voters() -> [Member; 3] {
    let mut members = [1, 9, 5].map(Member::new);
    members.iter_mut().for_each(Member::start);
    write(&members, 1);
    for member in &members[1..] {
        on_leader(&members, |it| it.add_member(member.id, &member.address));
        on_leader(&members, |it| it.assign_role(member.id, Role::Voter));
    }
    members
}

#[test]
fn a_node_waits_to_be_added_and_keeps_the_role_that_it_is_given() {
    let mut members = [1, 9, 5].map(Member::new);
    members.iter_mut().for_each(Member::start);
    assert_eq!(members[0].client().leader().unwrap().unwrap().id, 1);
    let mut waiting = members[1].client();
    assert!(waiting.leader().unwrap().is_none());
    assert!(waiting.cluster().unwrap().is_empty());
    waiting.set_weight(7).unwrap();
    for member in &members[1..] {
        on_leader(&members, |it| it.add_member(member.id, &member.address));
    }
    on_leader(&members, |it| it.assign_role(5, Role::Voter));
    make_leader(&members, 5);
    // An automatic cluster would promote it within a few ticks.
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(
        roles(&members),
        [(1, Role::Voter), (9, Role::Spare), (5, Role::Voter)]
    );
    assert_eq!(waiting.describe().unwrap(), (0, 7));
    members[2].client().assign_role(5, Role::Standby).unwrap();
    assert_eq!(roles(&members)[2], (5, Role::Standby));
}

#[test]
fn a_removed_node_can_be_added_again() {
    let members = three_voters();
    on_leader(&members, |it| it.remove_member(9));
    write(&members, 2);
    on_leader(&members, |it| it.add_member(9, &members[1].address));
    make_leader(&members, 9);
    assert_keys(&members, "12");
    assert_eq!(roles(&members)[2], (9, Role::Voter));
}

#[test]
fn an_emptied_voter_returns_as_a_spare() {
    let mut members = three_voters();
    members[1].stop();
    members[1].wipe();
    members[1].start();
    wait_for_role(&members, 9, Role::Spare);
    make_leader(&members, 9);
    assert_keys(&members, "1");
}

/// The log that it replays has a configuration in which its id is the only voter.
#[test]
fn an_emptied_first_node_steps_aside_and_rejoins() {
    let mut members = three_voters();
    make_leader(&members, 9);
    members[0].stop();
    members[0].wipe();
    rejoin_first_node(&mut members);
}

#[test]
fn an_emptied_first_node_that_is_added_again_steps_aside() {
    let mut members = three_voters();
    make_leader(&members, 9);
    members[0].stop();
    members[0].wipe();
    on_leader(&members, |it| it.remove_member(1));
    on_leader(&members, |it| it.add_member(1, &members[0].address));
    rejoin_first_node(&mut members);
}

fn rejoin_first_node(members: &mut [Member]) {
    // The others may reach it before its start has returned.
    if members[0].try_start().is_ok() {
        let deadline = Instant::now() + TIMEOUT;
        while std::net::TcpStream::connect(&members[0].address).is_ok() {
            assert!(Instant::now() < deadline, "it leads an empty cluster");
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(members[0].node.take().unwrap().stop().is_err());
    }
    members[0].start();
    wait_for_role(members, 1, Role::Spare);
    make_leader(members, 1);
    assert_keys(members, "1");
}

#[test]
fn a_member_that_was_down_accepts_the_new_directory_of_its_leader() {
    let mut members = Vec::from(three_voters());
    members.push(Member::new(7));
    members[3].start();
    on_leader(&members, |it| it.add_member(7, &members[3].address));
    make_leader(&members, 7);
    make_leader(&members, 1);
    on_leader(&members, |it| it.assign_role(7, Role::Spare));
    members[3].stop();
    members[1].stop();
    members[1].wipe();
    members[1].start();
    wait_for_role(&members, 9, Role::Spare);
    make_leader(&members, 9);
    write(&members, 2);
    members[3].start();
    make_leader(&members, 7);
    assert_keys(&members, "12");
}

#[test]
fn a_removed_node_that_still_runs_does_not_take_its_id_back() {
    let mut members = Vec::from(three_voters());
    on_leader(&members, |it| it.remove_member(9));
    let _removed = std::mem::replace(&mut members[1], Member::new(9));
    members[1].start();
    on_leader(&members, |it| it.add_member(9, &members[1].address));
    on_leader(&members, |it| it.assign_role(9, Role::Voter));
    assert_eq!(members[1].client().cluster().unwrap().len(), 3);
}

#[test]
fn new_nodes_in_a_recovery_wait_for_the_one_with_the_data() {
    let mut members = [1, 9, 5].map(Member::new);
    members[0].start();
    write(&members, 1);
    members[0].stop();
    let list: Vec<_> = members.iter().map(Member::as_voter).collect();
    for member in members.iter_mut().rev() {
        member.offline().recover(list.clone()).unwrap();
        member.start();
        // Time for the two empty nodes to compare their logs.
        std::thread::sleep(Duration::from_millis(500));
    }
    make_leader(&members, 9);
    assert_keys(&members, "1");
}

#[test]
fn copies_of_a_recovered_directory_adopt_the_listed_ids() {
    let mut old = three_voters();
    make_leader(&old, 9);
    old[1].stop();
    // The old cluster keeps running, and connects to the address of node 9.
    let mut new = [1, 9, 7].map(Member::new);
    new[1].address.clone_from(&old[1].address);
    let list = new.iter().map(Member::as_voter).collect();
    old[1].offline().recover(list).unwrap();
    let template = old[1].directory.path();
    write(&old, 2);

    let mut unlisted = Member::new(5);
    unlisted.copy_from(template);
    assert!(
        unlisted
            .try_start()
            .unwrap_err()
            .message
            .contains("not in the list")
    );
    new[0].copy_from(template);
    std::fs::remove_file(
        new[0]
            .directory
            .path()
            .join("ringlite/shard-0/databases/app"),
    )
    .unwrap();
    assert!(new[0].try_start().unwrap_err().message.contains("again"));
    for member in &mut new {
        member.copy_from(template);
    }
    new[..2].iter_mut().for_each(Member::start);
    write(&new, 3);
    new[2].start();
    for id in [7, 1, 9] {
        make_leader(&new, id);
        assert_keys(&new, "13");
    }

    // Another copy cannot vote in place of a member that has voted.
    new[2].stop();
    new[2].copy_from(template);
    new[2].start();
    wait_for_role(&new, 7, Role::Spare);
    // A copy of a directory that has been started is a cloned disk.
    new[0].stop();
    let mut clone = Member::new(7);
    clone.copy_from(new[0].directory.path());
    assert!(clone.try_start().unwrap_err().message.contains("node 1"));
}

#[test]
fn members_that_are_recovered_separately_continue_with_the_longest_log() {
    let mut members = three_voters();
    make_leader(&members, 1);
    members[1].stop();
    write(&members, 2);
    members[2].stop();
    members[0].stop();
    let [longer, shorter] = [0, 1].map(|at| members[at].offline().last_entry().unwrap());
    assert!(longer > shorter);
    let list: Vec<_> = members[..2].iter().map(Member::as_voter).collect();
    for member in &mut members[..2] {
        member.offline().recover(list.clone()).unwrap();
        member.start();
    }
    make_leader(&members, 9);
    assert_keys(&members, "12");
    assert_eq!(roles(&members), [(1, Role::Voter), (9, Role::Voter)]);
}

#[test]
fn a_recovery_to_one_voter_needs_no_standby_and_its_leader_can_be_removed() {
    let mut members = three_voters();
    make_leader(&members, 9);
    members.iter_mut().for_each(Member::stop);
    let mut list: Vec<_> = members.iter().map(Member::as_voter).collect();
    (list[0].role, list[2].role) = (MemberRole::Standby, MemberRole::Spare);
    for member in &members {
        member.offline().recover(list.clone()).unwrap();
    }
    members[1].start();
    write(&members, 2);
    members[0].start();
    on_leader(&members, |it| it.assign_role(1, Role::Voter));
    on_leader(&members, |it| it.remove_member(9));
    members[1].stop();
    assert_keys(&members, "12");
}

/// As Incus does after the loss of the quorum.
#[test]
fn survivors_follow_the_recovered_member_once_it_adds_them() {
    let mut members = three_voters();
    // After this first recovery, two members have already set data aside.
    members.iter_mut().for_each(Member::stop);
    let list: Vec<_> = members.iter().map(Member::as_voter).collect();
    for member in &mut members {
        member.offline().recover(list.clone()).unwrap();
        member.start();
    }
    for id in [1, 5, 9] {
        make_leader(&members, id);
    }
    members.iter_mut().for_each(Member::stop);
    let list = vec![members[1].as_voter()];
    members[1].offline().recover(list).unwrap();
    members[1].start();
    write(&members, 2);
    for at in [0, 2] {
        let earlier = members[at].set_aside().len();
        members[at].start();
        let (id, address) = (members[at].id, &members[at].address);
        on_leader(&members[1..2], |it| it.add_member(id, address));
        on_leader(&members[1..2], |it| it.assign_role(id, Role::Voter));
        assert_eq!(members[at].set_aside().len(), earlier + 1);
    }
    members[1].stop();
    assert_keys(&members, "12");
}

#[test]
fn an_abandoned_recovery_does_not_displace_a_cluster_with_newer_writes() {
    let mut members = three_voters();
    make_leader(&members, 1);
    members[2].stop();
    let mut list: Vec<_> = members.iter().map(Member::as_voter).collect();
    (list[0].role, list[1].role) = (MemberRole::Standby, MemberRole::Standby);
    members[2].offline().recover(list).unwrap();
    write(&members, 2);
    // Both members then know that the write is committed.
    make_leader(&members, 9);
    members[2].start();
    for member in &members[..2] {
        let rejections = member.directory.path().join("ringlite/rejected-recoveries");
        wait_for(|| rejections.exists());
        let warnings = member.client().status().unwrap()["warnings"].to_string();
        assert!(warnings.contains("a second cluster"), "{warnings}");
    }
    write(&members[..2], 3);
    assert_keys(&members[..2], "123");

    // The remedy that the warning names.
    members[2].stop();
    members[2].wipe();
    members[2].start();
    wait_for_role(&members, 5, Role::Spare);
    make_leader(&members, 5);
    assert_keys(&members, "123");
}

#[test]
fn a_member_follows_only_one_of_two_rival_recoveries() {
    let mut members = three_voters();
    make_leader(&members, 9);
    members.iter_mut().for_each(Member::stop);
    let standbys = Vec::from_iter(members.iter().map(|member| ListedMember {
        role: MemberRole::Standby,
        ..member.as_voter()
    }));
    for at in [1, 2] {
        let mut list = standbys.clone();
        list[at].role = MemberRole::Voter;
        members[at].offline().recover(list).unwrap();
    }
    members[0].start();
    members[1].start();
    write(&members[1..2], 2);
    make_leader(&members[..2], 1);
    members[..2].iter_mut().for_each(Member::stop);
    members[2].start();
    write(&members[2..], 3);
    members[..2].iter_mut().for_each(Member::start);
    // Time for the rivals to connect to each other.
    std::thread::sleep(Duration::from_secs(3));
    assert_keys(&members[..2], "12");
    assert_keys(&members[2..], "13");
    assert_eq!(members.each_ref().map(|it| it.set_aside().len()), [1, 0, 0]);
}

#[test]
fn data_that_was_set_aside_counts_until_its_member_has_caught_up() {
    let mut members = three_voters();
    make_leader(&members, 9);
    members.iter_mut().for_each(Member::stop);
    let mut list: Vec<_> = members.iter().map(Member::as_voter).collect();
    (list[0].role, list[2].role) = (MemberRole::Spare, MemberRole::Standby);
    members[1].offline().recover(list).unwrap();
    members[1].start();
    write(&members, 2);
    for at in [0, 2] {
        members[at].start();
        wait_for(|| members[at].set_aside().len() == 1);
    }
    make_leader(&members, 5);
    members.iter_mut().for_each(Member::stop);
    // The spare has got no log since.
    for (at, keys) in [(0, "1"), (2, "12")] {
        assert!(members[at].offline().last_entry().unwrap().index.0 > 0);
        members[at]
            .offline()
            .recover(vec![members[at].as_voter()])
            .unwrap();
        members[at].start();
        assert_keys(&members, keys);
        members[at].stop();
    }
}

#[test]
fn a_member_that_has_missed_a_recovery_does_not_win_the_next_one() {
    let mut members = three_voters();
    make_leader(&members, 9);
    members.iter_mut().for_each(Member::stop);
    members[1]
        .offline()
        .recover(vec![members[1].as_voter()])
        .unwrap();
    members[1].start();
    write(&members, 2);
    members[1].stop();
    let list: Vec<_> = members.iter().map(Member::as_voter).collect();
    for member in &members {
        member.offline().recover(list.clone()).unwrap();
    }
    members[1].start();
    for at in [0, 2] {
        members[at].start();
    }
    assert_keys(&members, "12");
}

#[test]
fn voters_that_have_diverged_wait_for_a_recovery_that_chooses() {
    let mut members = three_voters();
    make_leader(&members, 1);
    members[2].stop();
    write(&members, 2);
    members[..2].iter_mut().for_each(Member::stop);
    let list = vec![members[2].as_voter()];
    members[2].offline().recover(list).unwrap();
    members[2].start();
    write(&members[2..], 3);
    members[2].stop();
    let mut list: Vec<_> = members.iter().map(Member::as_voter).collect();
    for member in &mut members {
        member.offline().recover(list.clone()).unwrap();
        member.start();
    }
    // Longer than they wait for a voter that does not respond.
    std::thread::sleep(Duration::from_secs(12));
    assert!(members.iter().all(|member| member.set_aside().is_empty()));

    members.iter_mut().for_each(Member::stop);
    (list[0].role, list[1].role) = (MemberRole::Spare, MemberRole::Spare);
    members[2].offline().recover(list).unwrap();
    members[2].start();
    assert_keys(&members[2..], "13");
}

/// As LXD does when it enables clustering.
#[test]
fn a_single_node_changes_its_address_by_a_recovery() {
    let mut members = [Member::new(1)];
    assert_eq!(members[0].offline().last_entry().unwrap().index.0, 0);
    assert_eq!(members[0].directory.path().read_dir().unwrap().count(), 0);
    members[0].start();
    write(&members, 1);
    let in_use = members[0].offline().recover(vec![members[0].as_voter()]);
    assert!(in_use.unwrap_err().message.contains("in use"));
    members[0].stop();
    members[0].address = free_addresses(1).unwrap().remove(0);
    let [member] = &mut members;
    let mut node = Node::new(1, &member.address, member.directory.path()).unwrap();
    node.bind(&member.address).unwrap();
    let twice = node.recover(vec![member.as_voter(), member.as_voter()]);
    assert!(twice.unwrap_err().message.contains("two members"));
    node.recover(vec![member.as_voter()]).unwrap();
    node.start().unwrap();
    member.node = Some(node);
    assert_eq!(
        member.client().leader().unwrap().unwrap().address,
        member.address
    );
    assert_eq!(
        member.client().cluster().unwrap()[0].address,
        member.address
    );
    assert_keys(&members, "1");
}

#[test]
fn the_pragma_for_foreign_keys_is_ignored_within_a_transaction() {
    let mut members = [Member::new(1)];
    members[0].start();
    on_leader(&members, |leader| leader.open("app"));
    let mut client = members[0].client();
    client.open("app").unwrap();
    let schema = "CREATE TABLE parent (id INTEGER PRIMARY KEY);
                  CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE);
                  INSERT INTO parent VALUES (1), (2), (3); INSERT INTO child VALUES (1), (2), (3)";
    for sql in [
        schema,
        "BEGIN; PRAGMA foreign_keys = OFF; DELETE FROM parent WHERE id = 1; COMMIT",
        "DELETE FROM parent WHERE id = 2",
        "PRAGMA foreign_keys = OFF",
        "BEGIN; PRAGMA foreign_keys = ON; DELETE FROM parent WHERE id = 3; COMMIT",
    ] {
        client.execute(sql, &[]).unwrap();
    }
    let children = client.query("SELECT id FROM child", &[]).unwrap();
    assert_eq!(children.rows, [[Value::Integer(3)]]);
}

#[test]
fn a_stop_releases_the_name_of_the_socket() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, "1", directory.path()).unwrap();
    let name = node.bind("@").unwrap();
    node.start().unwrap();
    node.stop().unwrap();
    assert_eq!(node.bind(&name).unwrap(), name);
    assert!(node.bind("localhost:1").unwrap_err().is_misuse);
}

#[test]
fn unreadable_files_of_dqlite_stay_in_place() {
    let mut member = Member::new(1);
    let path = member.directory.path().to_owned();
    let metadata = [1_u64, 1, 1, 0].map(u64::to_le_bytes).concat();
    std::fs::write(path.join("metadata1"), &metadata).unwrap();
    assert!(member.try_start().unwrap_err().message.contains("no log"));
    std::fs::write(path.join("0000000000000001-0000000000000001"), "?").unwrap();
    assert!(
        member
            .try_start()
            .unwrap_err()
            .message
            .contains("is corrupt")
    );
    assert_eq!(std::fs::read(path.join("metadata1")).unwrap(), metadata);
    assert!(!path.join("ringlite").exists());
}
