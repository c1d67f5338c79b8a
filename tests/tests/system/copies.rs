//! Nodes that start from a disk image, from a copy of a directory, or without a file.

use std::net::TcpListener;
use std::process::Command;

use ringlite::{Client, ClientOptions};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::proxy::Proxy;
use rustix::process::Signal;
use serde_json::Value;

use super::http::{json_of, status_of};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

/// Starts a node without `--join`, and stops it again.
fn run_alone(nodes: &mut Nodes, sql: Option<&str>) -> usize {
    let number = nodes.add(str::to_owned);
    nodes.restart(number);
    wait_for_status(nodes, number, |status| status["leader"].is_object());
    if let Some(sql) = sql {
        open_app(nodes, number).execute(sql, &[]).unwrap();
    }
    nodes.stop(number);
    number
}

fn copy_of(nodes: &mut Nodes, original: usize) -> usize {
    let number = nodes.add(str::to_owned);
    copy_directory(nodes, original, number);
    number
}

fn copy_directory(nodes: &Nodes, from: usize, to: usize) {
    drop(std::fs::remove_dir_all(&nodes.nodes[to].data));
    copy_over(nodes, from, to);
}

fn copy_over(nodes: &Nodes, from: usize, to: usize) {
    let mut copy = Command::new("cp");
    copy.arg("-aT")
        .args([from, to].map(|at| &nodes.nodes[at].data));
    assert!(copy.status().unwrap().success());
}

/// Opens `app` in a node's cluster, once the shard of that database has a leader.
fn open_app(nodes: &Nodes, number: usize) -> Client {
    wait_for_status(nodes, number, |status| status["leader"].is_object());
    let mut client = Client::connect(
        &[nodes.nodes[number].address.clone()],
        ClientOptions::default(),
    )
    .unwrap();
    client.open("app").unwrap();
    client
}

/// Runs a statement in `app` on the leader of a node's cluster, and returns the rows of `t`.
fn rows_after(nodes: &Nodes, number: usize, sql: &str) -> usize {
    let mut client = open_app(nodes, number);
    client.execute(sql, &[]).unwrap();
    client.query("SELECT a FROM t", &[]).unwrap().rows.len()
}

/// Starts a node, and adds new members until its cluster has `N` more.
fn grow<const N: usize>(nodes: &mut Nodes, first: usize) -> [usize; N] {
    nodes.restart(first);
    let others = [(); N].map(|()| nodes.add(str::to_owned));
    others
        .iter()
        .for_each(|it| start_with_join(nodes, *it, &[first]));
    let has_grown = |shard: &Value| {
        let members = shard["members"].as_array().unwrap();
        let voters = members.iter().filter(|it| it["role"] == "voter").count();
        members.len() == N + 1 && (N < 2 || voters == 3)
    };
    for number in others {
        wait_for_status(nodes, number, |status| {
            let mut shards = status["shards"].as_array().into_iter().flatten();
            has_grown(status) && shards.all(has_grown)
        });
    }
    others
}

fn start_with_join(nodes: &mut Nodes, number: usize, seeds: &[usize]) {
    let seeds = Vec::from_iter(seeds.iter().map(|at| nodes.nodes[*at].address.clone()));
    nodes.set_arguments(&["--join", &seeds.join(",")]);
    nodes.restart(number);
    nodes.set_arguments(&[]);
}

fn wait_for_status(nodes: &Nodes, number: usize, is_wanted: impl Fn(&Value) -> bool) -> Value {
    wait_until("a status", || {
        let client = Client::connect_to(&nodes.nodes[number].address);
        let status = client
            .and_then(|mut it| it.status())
            .map_err(|error| error.to_string())?;
        is_wanted(&status)
            .then(|| status.clone())
            .ok_or_else(|| status.to_string())
    })
}

fn wait_for_warning(nodes: &Nodes, number: usize, words: &str) -> Value {
    wait_for_status(nodes, number, |status| {
        status["warnings"].to_string().contains(words)
    })
}

fn member_count(status: &Value) -> usize {
    status["members"].as_array().unwrap().len()
}

#[test]
fn an_unused_node_joins_the_cluster_that_starts_before_or_after_it() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let site = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    let early = run_alone(&mut nodes, None);
    let late = copy_of(&mut nodes, early);
    start_with_join(&mut nodes, early, &[site]);
    // An address that does not respond is harmless.
    let alone = wait_for_status(&nodes, early, |status| status["leader"].is_object());
    assert!(alone["warnings"].is_null(), "{alone}");
    nodes.restart(site);
    wait_for_status(&nodes, site, |status| member_count(status) == 2);
    start_with_join(&mut nodes, late, &[site]);
    wait_for_status(&nodes, site, |status| member_count(status) == 3);
    nodes.wait_for_roles([3, 0, 0]);
    nodes.assert_identical("app");
}

#[test]
fn unused_clones_that_name_each_other_form_one_cluster() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let image = run_alone(&mut nodes, None);
    let clones = [(); 3].map(|()| copy_of(&mut nodes, image));
    let [first, second, third] = clones;
    start_with_join(&mut nodes, first, &[second]);
    start_with_join(&mut nodes, second, &[first]);
    wait_for_status(&nodes, first, |status| member_count(status) == 2);
    start_with_join(&mut nodes, third, &clones);
    for number in clones {
        wait_for_status(&nodes, number, |status| member_count(status) == 3);
    }
    let has_moved = |at: &usize| nodes.words(*at).contains("leaves its own cluster");
    assert_eq!([first, second].into_iter().filter(has_moved).count(), 1);
}

#[test]
fn a_clone_joins_through_a_clone_that_has_joined() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let first = run_alone(&mut nodes, None);
    let [second, third] = [(); 2].map(|()| copy_of(&mut nodes, first));
    nodes.restart(first);
    start_with_join(&mut nodes, second, &[first]);
    wait_for_status(&nodes, second, |status| member_count(status) == 2);
    start_with_join(&mut nodes, third, &[second]);
    wait_for_status(&nodes, third, |status| member_count(status) == 3);
}

#[test]
fn the_first_node_steps_aside_if_it_is_reset_to_its_image() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let first = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    let image = copy_of(&mut nodes, first);
    let others: [_; 2] = grow(&mut nodes, first);
    nodes.wait_for_roles([3, 0, 0]);
    let insert = |nodes: &Nodes, count| {
        let mut client = nodes.leader();
        client.open("app").unwrap();
        for _ in 0..count {
            client.execute("INSERT INTO t VALUES (1)", &[]).unwrap();
        }
        client.query("SELECT a FROM t", &[]).unwrap().rows.len()
    };
    insert(&nodes, 1);
    nodes.assert_identical("app");
    [first, others[0], others[1]]
        .into_iter()
        .for_each(|number| nodes.kill(number));

    copy_directory(&nodes, image, first);
    nodes.restart(first);
    insert(&nodes, 30);
    others.into_iter().for_each(|number| nodes.restart(number));
    wait_until("the exit of the first node", || {
        nodes
            .has_exited(first)
            .then_some(())
            .ok_or(nodes.words(first))
    });
    assert!(nodes.words(first).contains("runs on an image"));
    nodes.kill(first);
    nodes.restart(first);
    wait_for_status(&nodes, first, |status| member_count(status) == 3);
    assert_eq!(insert(&nodes, 1), 2);
    nodes.assert_identical("app");
    assert!(nodes.words(first).contains("set-aside-"));
}

#[test]
fn a_reset_first_node_that_has_grown_again_keeps_its_writes() {
    const INSERT: &str = "INSERT INTO t VALUES (1)";
    for is_recovered in [false, true] {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut nodes = Nodes::none(PROGRAM, directory.path(), &["--shards", "2"]);
        let first = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
        if is_recovered {
            let [member] = grow(&mut nodes, first);
            nodes.kill(member);
            nodes.stop(first);
            nodes.recover(first);
        }
        let image = copy_of(&mut nodes, first);
        let old: [_; 2] = grow(&mut nodes, first);
        assert_eq!(rows_after(&nodes, first, INSERT), 1);
        nodes.kill(first);
        // Their terms are now higher than any in the image.
        assert_eq!(rows_after(&nodes, old[0], INSERT), 2);
        old.into_iter().for_each(|number| nodes.kill(number));

        copy_directory(&nodes, image, first);
        let [new] = grow(&mut nodes, first);
        assert_eq!(
            rows_after(&nodes, first, "INSERT INTO t VALUES (1), (2), (3), (4)"),
            4
        );
        old.into_iter().for_each(|number| nodes.restart(number));
        wait_for_warning(&nodes, first, "expects one of its members");
        assert_eq!(rows_after(&nodes, new, INSERT), 5);
        assert_eq!(rows_after(&nodes, old[0], INSERT), 3);

        assert_ignores_other_node_1(&mut nodes, old);

        // The advice for a reused address.
        let mut leader = Client::connect(
            &[nodes.nodes[old[0]].address.clone()],
            ClientOptions::default(),
        )
        .unwrap();
        leader.remove_member(1).unwrap();
        wait_for_status(&nodes, first, |status| status["warnings"].is_null());
    }
}

/// The node at the address of these members' node 1 leads another cluster.
fn assert_ignores_other_node_1(nodes: &mut Nodes, members: [usize; 2]) {
    let address = nodes.nodes[members[0]].address.clone();
    let mut command = Command::new(PROGRAM);
    command.args(["cluster", "status", &address]);
    let status: Value = serde_json::from_slice(&command.output().unwrap().stdout).unwrap();
    assert!(status["members"][0]["applied_index"].is_null(), "{status}");
    assert!(
        !status["warnings"].to_string().contains("expects one of"),
        "{status}"
    );

    nodes.kill(members[1]);
    wait_for_status(nodes, members[0], |status| status["leader"].is_null());
    let shown = json_of(&address, "/console/status");
    assert_eq!(shown["status"]["cluster"], status["cluster"]);
    nodes.restart(members[1]);
    rows_after(nodes, members[0], "DELETE FROM t WHERE 0");
}

/// As in a cluster that has grown under an older version, or on a full disk.
#[test]
fn a_reset_first_node_rejects_former_members_that_have_its_id() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &["--shards", "2"]);
    let first = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    let image = copy_of(&mut nodes, first);
    // A node that has had a member starts no branch.
    std::fs::write(nodes.nodes[first].data.join("peer-homes"), r#"{"1": 1}"#).unwrap();
    let old: [_; 2] = grow(&mut nodes, first);
    nodes.kill(first);
    assert_eq!(
        rows_after(&nodes, old[0], "INSERT INTO t VALUES (1), (2)"),
        2
    );
    copy_directory(&nodes, image, first);
    nodes.restart(first);
    wait_for_warning(&nodes, first, "expects one of its members");
    assert_eq!(rows_after(&nodes, first, "INSERT INTO t VALUES (1)"), 1);
}

#[test]
fn the_first_node_recovers_from_an_identity_file_from_before_the_others_joined() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &["--shards", "2"]);
    let first = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    let path = nodes.nodes[first].data.join("identity");
    let older = std::fs::read(&path).unwrap();
    grow::<2>(&mut nodes, first);
    nodes.stop(first);
    let newer = std::fs::read(&path).unwrap();
    assert_ne!(older, newer);
    std::fs::write(&path, older).unwrap();
    nodes.restart(first);
    assert_eq!(rows_after(&nodes, first, "INSERT INTO t VALUES (1)"), 1);
    nodes.assert_identical("app");
    assert_eq!(std::fs::read(&path).unwrap(), newer);
}

#[test]
fn a_sole_voter_rejects_writes_if_its_standby_was_recovered_at_another_address() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let voter = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    let [standby] = grow(&mut nodes, voter);
    nodes.assert_identical("app");
    nodes.kill(voter);
    nodes.stop(standby);
    let moved = copy_of(&mut nodes, standby);
    nodes.recover(moved);
    nodes.restart(moved);
    start_with_join(&mut nodes, voter, &[moved]);
    wait_for_warning(&nodes, voter, "rejects writes");
    wait_for_warning(&nodes, moved, "runs again");
    // It was only a copy.
    nodes.restart(standby);
    wait_for_status(&nodes, voter, |it| {
        !it["warnings"].to_string().contains("rejects writes")
    });
    assert_eq!(rows_after(&nodes, voter, "INSERT INTO t VALUES (1)"), 1);
    nodes.stop(voter);
    start_with_join(&mut nodes, voter, &[moved]);
    wait_for_warning(&nodes, voter, "is in another cluster");
    wait_for_status(&nodes, voter, |it| {
        !it["warnings"].to_string().contains("rejects writes")
    });
}

#[test]
fn images_of_a_node_that_was_waiting_to_join_become_new_members() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let first = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    let image = nodes.add(str::to_owned);
    start_with_join(&mut nodes, image, &[first]);
    wait_until("an identity", || {
        let words = nodes.words(image);
        words.contains("listening").then_some(()).ok_or(words)
    });
    nodes.kill(image);
    let clones = [(); 2].map(|()| copy_of(&mut nodes, image));
    nodes.restart(first);
    clones
        .iter()
        .for_each(|it| start_with_join(&mut nodes, *it, &[first]));
    nodes.wait_for_roles([3, 0, 0]);

    // One of the two has kept the image's incarnation, and must not get its vote back.
    for clone in clones {
        let id_of = |nodes: &Nodes| {
            wait_for_status(nodes, clone, |it| it["leader"].is_object())["id"].clone()
        };
        let before = id_of(&nodes);
        nodes.kill(clone);
        copy_directory(&nodes, image, clone);
        start_with_join(&mut nodes, clone, &[first]);
        assert_ne!(id_of(&nodes), before);
        nodes.wait_for_roles([3, 0, 0]);
    }
}

#[test]
fn the_members_of_a_clone_never_contact_the_original() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &["--shards", "2"]);
    let original = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    let clone = copy_of(&mut nodes, original);
    let listener = TcpListener::bind(&nodes.nodes[original].address).unwrap();
    listener.set_nonblocking(true).unwrap();
    let member = nodes.add(str::to_owned);
    start_with_join(&mut nodes, member, &[clone]);
    nodes.restart(clone);
    wait_for_status(&nodes, member, |status| member_count(status) == 2);
    assert_eq!(rows_after(&nodes, member, "INSERT INTO t VALUES (1)"), 1);
    nodes.assert_identical("app");
    // A later member gets the older configurations from a node other than the first.
    let [third, fourth] = [(); 2].map(|()| nodes.add(str::to_owned));
    start_with_join(&mut nodes, third, &[clone]);
    nodes.wait_for_roles([3, 0, 0]);
    nodes.assert_identical("app");
    nodes.stop(clone);
    start_with_join(&mut nodes, fourth, &[member]);
    wait_for_status(&nodes, fourth, |status| member_count(status) == 4);
    assert!(listener.accept().is_err());
}

#[test]
fn a_member_that_is_rebuilt_from_the_image_of_its_cluster_steps_aside() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let first = run_alone(&mut nodes, None);
    let image = copy_of(&mut nodes, first);
    let [member, _] = grow(&mut nodes, first);
    // The second time, it has data from the same image set aside already.
    for _ in 0..2 {
        wait_until("saved homes", || {
            let homes = std::fs::read_to_string(nodes.nodes[first].data.join("peer-homes"))
                .unwrap_or_default();
            let identity =
                std::fs::read_to_string(nodes.nodes[member].data.join("identity")).unwrap();
            let identity: Value = serde_json::from_str(identity.lines().next().unwrap()).unwrap();
            let is_known = homes.contains(&identity["incarnation"].to_string());
            (is_known && nodes.nodes[member].data.join("peer-homes").exists())
                .then_some(())
                .ok_or(homes)
        });
        nodes.kill(member);
        let data = &nodes.nodes[member].data;
        std::fs::remove_dir_all(data.join("shard-0")).unwrap();
        std::fs::remove_file(data.join("peer-homes")).unwrap();
        copy_over(&nodes, image, member);
        nodes.restart(member);
        wait_until("an exit", || {
            nodes
                .has_exited(member)
                .then_some(())
                .ok_or(nodes.words(member))
        });
        nodes.kill(member);
        nodes.restart(member);
        wait_for_status(&nodes, member, |status| {
            member_count(status) == 3 && status["leader"].is_object()
        });
    }
}

#[test]
fn a_cluster_does_not_take_the_backup_of_another_from_the_same_image() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let owner = run_alone(&mut nodes, None);
    let [other, member] = [(); 2].map(|()| copy_of(&mut nodes, owner));
    let store = directory.path().join("backup");
    std::fs::create_dir(&store).unwrap();
    let options = [
        "--backup-to",
        store.to_str().unwrap(),
        "--backup-interval=1s",
    ];
    nodes.set_arguments(&options);
    grow::<1>(&mut nodes, owner);
    rows_after(&nodes, owner, "CREATE TABLE t (a)");
    wait_until("a manifest with a branch", || {
        let manifest = std::fs::read_to_string(store.join("shard-0.manifest")).unwrap_or_default();
        manifest.contains("branch").then_some(()).ok_or(manifest)
    });
    nodes.set_arguments(&options);
    nodes.restart(other);
    // It sets its copy of the image aside, which must not make the backup its own.
    let seed = nodes.nodes[other].address.clone();
    nodes.set_arguments(&[&options[..], &["--join", &seed]].concat());
    nodes.restart(member);
    wait_for_status(&nodes, member, |status| member_count(status) == 2);
    rows_after(&nodes, other, "CREATE TABLE t (a)");
    for number in [other, member] {
        wait_for_status(&nodes, number, |status| {
            status["backup"]
                .to_string()
                .contains("it belongs to another cluster")
        });
    }
}

#[test]
fn an_unused_node_does_not_move_to_a_member_that_it_has_removed() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let first = run_alone(&mut nodes, None);
    let second = run_alone(&mut nodes, None);
    nodes.restart(first);
    start_with_join(&mut nodes, second, &[first]);
    wait_for_status(&nodes, second, |status| member_count(status) == 2);
    nodes.stop(second);
    let address = nodes.nodes[second].address.clone();
    nodes.cluster(&["remove", &address]).succeeded();
    nodes.stop(first);
    nodes.restart(second);
    start_with_join(&mut nodes, first, &[second]);
    std::thread::sleep(std::time::Duration::from_secs(1));
    wait_for_status(&nodes, first, |status| status["leader"].is_object());
    assert!(!nodes.words(first).contains("leaves its own cluster"));
}

#[test]
fn a_used_node_stays_and_names_a_remedy_that_works() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let site = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    let clone = copy_of(&mut nodes, site);
    let emptied = run_alone(&mut nodes, Some("CREATE TABLE t (a)"));
    nodes.restart(emptied);
    wait_for_status(&nodes, emptied, |status| status["leader"].is_object());
    nodes.cluster(&["drop", "app", "--yes"]).succeeded();
    nodes.stop(emptied);
    let recovered = run_alone(&mut nodes, None);
    std::fs::remove_file(nodes.nodes[recovered].data.join("identity")).unwrap();
    nodes.recover(recovered);

    nodes.restart(site);
    for (number, words) in [
        (clone, "runs on a copy"),
        (emptied, "in another cluster"),
        (recovered, "in another cluster"),
    ] {
        start_with_join(&mut nodes, number, &[site]);
        assert_eq!(member_count(&wait_for_warning(&nodes, number, words)), 1);
        nodes.stop(number);
    }
    std::fs::remove_dir_all(&nodes.nodes[clone].data).unwrap();
    start_with_join(&mut nodes, clone, &[site]);
    wait_for_status(&nodes, site, |status| member_count(status) == 2);
}

fn three_voters(directory: &std::path::Path, arguments: &[&str]) -> Nodes {
    let mut nodes = Nodes::start(PROGRAM, directory, arguments);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let mut client = nodes.leader();
    client.open("app").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    nodes.assert_identical("app");
    nodes
}

#[test]
fn two_running_copies_of_a_member_are_reported() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = three_voters(directory.path(), &[]);
    nodes.stop(2);
    let copy = copy_of(&mut nodes, 2);
    nodes.restart(2);
    nodes.restart(copy);
    wait_for_warning(&nodes, 0, "runs twice");
}

#[test]
fn a_member_gets_its_address_back_once_its_copy_is_stopped() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = three_voters(directory.path(), &[]);
    nodes.stop(2);
    let copy = copy_of(&mut nodes, 2);
    nodes.restart(2);
    wait_for_status(&nodes, 2, |status| status["leader"].is_object());
    // Lets it report its address for this start.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let is_listed = |nodes: &Nodes, number: usize| {
        let address = &nodes.nodes[number].address;
        wait_for_status(nodes, 0, |status| {
            status["members"].to_string().contains(address)
        });
    };
    nodes.signal(2, Signal::STOP);
    nodes.restart(copy);
    is_listed(&nodes, copy);
    nodes.kill(copy);
    nodes.signal(2, Signal::CONT);
    // The entries that the copy has acknowledged reach the member only with the next one.
    let mut client = nodes.leader();
    client.open("app").unwrap();
    client.execute("INSERT INTO t VALUES (1)", &[]).unwrap();
    is_listed(&nodes, 2);
}

#[test]
fn a_voter_without_a_file_does_not_count_until_it_has_fetched_it() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut nodes, mut proxies) = (Nodes::none(PROGRAM, directory.path(), &[]), Vec::new());
    for _ in 0..3 {
        nodes.add(|listen| {
            let proxy = Proxy::before(listen);
            proxy.cut_repairs(true);
            proxies.push(proxy.clone());
            proxy.address
        });
    }
    nodes.restart(0);
    let mut client = nodes.leader();
    client.open("app").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    (1..3).for_each(|number| nodes.join_as(number));
    nodes.wait_for_roles([3, 0, 0]);
    nodes.assert_identical("app");
    let wait_for_losses = |nodes: &Nodes, count: u64| {
        wait_until("the number of failures", || {
            let status = nodes.cluster(&["status"]).stdout;
            let json: Value = serde_json::from_str(&status).unwrap_or_default();
            let is_reachable = |member: &Value| member["reachable"] == true;
            let all = json["members"]
                .as_array()
                .is_some_and(|it| it.iter().all(is_reachable));
            (all && json["losses_survived"] == count)
                .then_some(())
                .ok_or(status)
        });
    };
    nodes.stop(2);
    std::fs::remove_file(nodes.nodes[2].data.join("shard-0/databases/app")).unwrap();
    nodes.restart(2);
    wait_for_warning(&nodes, 2, "missing or wrong database file");
    wait_for_status(&nodes, 0, |it| {
        it["members"].to_string().contains("missing_file")
    });
    wait_for_losses(&nodes, 0);
    assert_eq!(status_of(&nodes.nodes[2].address, "/readyz?sync"), 503);

    proxies.iter().for_each(|proxy| proxy.cut_repairs(false));
    wait_for_losses(&nodes, 1);
    nodes.assert_identical("app");
}
