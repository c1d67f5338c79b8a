//! Provokes the errors and warnings of bad days, and follows their advice.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite::{Client, ClientOptions, Value};
use ringlite_tests::nodes::{Nodes, wait_until};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

/// A cluster with one row.
fn cluster(directory: &Path, roles: [usize; 3], arguments: &[&str]) -> Nodes {
    let mut nodes = Nodes::start(PROGRAM, directory, arguments);
    for _ in 1..roles.iter().sum() {
        nodes.join();
    }
    nodes.wait_for_roles(roles);
    let mut client = nodes.leader();
    client.open("app").unwrap();
    (client.execute("CREATE TABLE t AS SELECT 1 AS a", &[])).unwrap();
    nodes
}

fn assert_has_row(nodes: &Nodes) {
    let rows = wait_until("a read", || {
        let mut client = nodes.leader();
        let rows = (client.open("app")).and_then(|()| client.query("SELECT a FROM t", &[]));
        rows.map_err(|error| error.to_string())
    });
    assert_eq!(rows.rows, [[Value::Integer(1)]]);
}

/// Starts a node, which must stop with these words in its last line.
fn assert_refuses(nodes: &mut Nodes, number: usize, words: &str) {
    nodes.restart(number);
    wait_until("an exit", || {
        if nodes.has_exited(number) {
            Ok(())
        } else {
            Err(nodes.words(number))
        }
    });
    nodes.kill(number);
    let log = nodes.words(number);
    assert!(log.lines().last().unwrap().contains(words), "{log}");
}

fn refusal_of_recovery(data: &Path) -> String {
    let mut recover = Command::new(PROGRAM);
    let output = recover.args(["recover", "--yes"]).arg(data).output();
    let output = output.unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

fn wait_for_warning(nodes: &Nodes, number: usize, words: &str, is_expected: bool) {
    wait_until(words, || {
        let client = Client::connect_to(&nodes.nodes[number].address);
        let status = client.and_then(|mut it| it.node_status());
        let warnings = status
            .map_err(|error| error.to_string())?
            .warnings
            .join("; ");
        (warnings.contains(words) == is_expected)
            .then_some(())
            .ok_or(warnings)
    });
}

#[test]
fn recover_replaces_a_lost_or_outdated_hard_state_and_identity() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    let data = nodes.nodes[0].data.clone();
    let hard_state = data.join("shard-0/hard-state");
    nodes.stop(0);
    let older = fs::read(&hard_state).unwrap();
    nodes.restart(0);
    let other = tempfile::tempdir_in(directory.path()).unwrap();
    let mut foreign = cluster(other.path(), [1, 0, 0], &[]);
    foreign.stop(0);
    let foreign = fs::read(foreign.nodes[0].data.join("shard-0/hard-state")).unwrap();
    for mistake in ["older", "foreign", "missing", "missing with the identity"] {
        assert_has_row(&nodes);
        nodes.stop(0);
        match mistake {
            "older" => fs::write(&hard_state, &older).unwrap(),
            "foreign" => fs::write(&hard_state, &foreign).unwrap(),
            _ => fs::remove_file(&hard_state).unwrap(),
        }
        if mistake.ends_with("identity") {
            fs::remove_file(data.join("identity")).unwrap();
        }
        assert_refuses(&mut nodes, 0, "run `ringlite recover");
        nodes.recover(0);
        nodes.restart(0);
    }
    assert_has_row(&nodes);
}

#[test]
fn a_manifest_of_another_shard_or_cluster_does_not_replace_the_right_copy() {
    let directories = [(); 2].map(|()| tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let [mut nodes, mut foreign] = directories
        .each_ref()
        .map(|it| cluster(it.path(), [1, 0, 0], &["--shards", "2"]));
    // These manifests get higher sequence numbers than that of `app`.
    for (nodes, database) in [(&mut nodes, "orders"), (&mut foreign, "app")] {
        for number in 0..3 {
            let mut client = nodes.leader();
            client.open(database).unwrap();
            client
                .execute(&format!("CREATE TABLE t{number} (a)"), &[])
                .unwrap();
            nodes.stop(0);
            nodes.restart(0);
        }
    }
    foreign.stop(0);
    let path = |nodes: &Nodes, database| {
        let shard = ringlite_types::shard_of(database, 2);
        nodes.nodes[0]
            .data
            .join(format!("shard-{shard}/manifest.a"))
    };
    for source in [path(&nodes, "orders"), path(&foreign, "app")] {
        nodes.stop(0);
        fs::copy(source, path(&nodes, "app")).unwrap();
        nodes.restart(0);
        assert_has_row(&nodes);
    }
}

#[test]
fn a_wrong_identity_is_removed_and_recovered() {
    let directories = [(); 2].map(|()| tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let [mut nodes, foreign] = directories
        .each_ref()
        .map(|it| cluster(it.path(), [1, 0, 0], &[]));
    nodes.stop(0);
    let identity = nodes.nodes[0].data.join("identity");
    fs::copy(foreign.nodes[0].data.join("identity"), &identity).unwrap();
    assert_refuses(
        &mut nodes,
        0,
        "`identity` is the wrong one instead, remove it",
    );
    fs::remove_file(identity).unwrap();
    nodes.recover(0);
    nodes.restart(0);
    assert_has_row(&nodes);
}

#[test]
fn a_file_that_is_put_back_after_recover_has_dropped_it_is_set_aside() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let shard = nodes.nodes[0].data.join("shard-0");
    let (databases, moved) = (shard.join("databases"), directory.path().join("moved"));
    let content = fs::read(databases.join("app")).unwrap();
    fs::rename(&databases, &moved).unwrap();
    nodes.recover(0);
    fs::rename(&moved, &databases).unwrap();
    nodes.restart(0);
    wait_for_warning(&nodes, 0, "has set aside a database file", true);
    assert_eq!(
        fs::read(shard.join("set-aside/app.unlisted-1")).unwrap(),
        content
    );

    // A copy without checksums, after a crash between an ordinary drop and the next manifest.
    let mut client = nodes.leader();
    client.open("app").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    nodes.stop(0);
    let manifests = ["manifest.a", "manifest.b"].map(|name| shard.join(name));
    let manifests = manifests.map(|path| (fs::read(&path).unwrap(), path));
    nodes.restart(0);
    nodes.leader().drop_database("app").unwrap();
    nodes.kill(0);
    for (bytes, path) in manifests {
        fs::write(path, bytes).unwrap();
    }
    fs::write(databases.join("app"), &content).unwrap();
    nodes.restart(0);
    nodes.leader();
    assert_eq!(
        fs::read(shard.join("set-aside/app.unlisted-2")).unwrap(),
        content
    );
}

#[test]
fn recover_works_without_the_directory_of_the_log() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    fs::remove_dir_all(nodes.nodes[0].data.join("shard-0/log")).unwrap();
    nodes.recover(0);
    nodes.restart(0);
    assert_has_row(&nodes);
}

#[test]
fn database_files_without_other_files_are_kept_and_can_be_restored() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let (data, saved) = (nodes.nodes[0].data.clone(), directory.path().join("saved"));
    fs::rename(data.join("shard-0/databases"), &saved).unwrap();
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir_all(data.join("shard-0")).unwrap();
    fs::rename(&saved, data.join("shard-0/databases")).unwrap();
    assert_refuses(&mut nodes, 0, "run `ringlite recover");
    assert!(refusal_of_recovery(&data).contains("`ringlite restore`"));

    fs::rename(&data, &saved).unwrap();
    nodes.restart(0);
    let mut restore = Command::new(PROGRAM);
    restore.args(["restore", nodes.leader().address(), "app"]);
    let restored = restore.arg(saved.join("shard-0/databases/app")).status();
    assert!(restored.unwrap().success());
    assert_has_row(&nodes);
}

#[test]
fn recover_keeps_a_file_whose_creation_is_lost() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let data = nodes.nodes[0].data.clone();
    fs::write(data.join("shard-0/databases/younger"), "its pages").unwrap();
    fs::remove_file(data.join("shard-0/hard-state")).unwrap();
    nodes.recover(0);
    let kept = fs::read(data.join("before-recover-1/databases/younger"));
    assert_eq!(kept.unwrap(), b"its pages");
}

#[test]
fn recover_does_not_guess_too_few_shards() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &["--shards", "3"]);
    for number in 0..8 {
        let mut client = nodes.leader();
        client.open(&format!("app{number}")).unwrap();
        client.execute("CREATE TABLE t (a)", &[]).unwrap();
    }
    nodes.stop(0);
    let data = &nodes.nodes[0].data.clone();
    fs::remove_dir_all(data.join("shard-2")).unwrap();
    assert_refuses(&mut nodes, 0, "load a backup");
    fs::remove_file(data.join("identity")).unwrap();
    // The failed start has created it again.
    fs::remove_dir_all(data.join("shard-2")).unwrap();
    assert!(refusal_of_recovery(data).contains("shard-2/manifest"));
    fs::rename(data.join("shard-1"), data.join("shard-2")).unwrap();
    assert!(refusal_of_recovery(data).contains("shard-1/manifest"));
}

#[test]
fn a_spare_is_not_recovered_and_two_recovered_members_warn() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 1], &["--standbys", "0"]);
    assert_has_row(&nodes);
    let members = nodes.members();
    let spare = members.iter().find(|it| it["role"] == "spare").unwrap();
    let spare = nodes.at(spare["address"].as_str().unwrap());
    let other = if spare == 1 { 2 } else { 1 };
    (0..4).rev().for_each(|number| nodes.kill(number));
    assert!(refusal_of_recovery(&nodes.nodes[spare].data).contains("has no data"));
    for number in [0, other] {
        nodes.recover(number);
        nodes.restart(number);
    }
    for number in [0, other] {
        wait_for_warning(&nodes, number, "made two clusters", true);
    }
    nodes.kill(other);
    fs::remove_dir_all(&nodes.nodes[other].data).unwrap();
    nodes.join_as(other);
    nodes.wait_for_roles([1, 1, 0]);
    wait_for_warning(&nodes, 0, "made two clusters", false);
    assert_has_row(&nodes);
}

#[test]
fn an_initial_member_that_has_lost_its_directory_is_removed_and_joins_again() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::none(PROGRAM, directory.path(), &[]);
    let members = [1, 2, 3].map(|id| {
        let number = nodes.add(str::to_owned);
        format!("{id}={}", nodes.nodes[number].address)
    });
    for (number, id) in ["1", "2", "3"].into_iter().enumerate() {
        nodes.set_arguments(&["--id", id, "--cluster", &members.join(",")]);
        nodes.restart(number);
    }
    nodes.wait_for_roles([3, 0, 0]);
    nodes.kill(2);
    fs::remove_dir_all(&nodes.nodes[2].data).unwrap();
    assert_refuses(&mut nodes, 2, "`ringlite cluster remove`");
    nodes.cluster(&["remove", "3"]).succeeded();
    nodes.set_arguments(&[]);
    nodes.join_as(2);
    nodes.wait_for_roles([3, 0, 0]);
}

#[test]
fn a_restore_ends_the_warning_about_corrupt_pages() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let file = nodes.nodes[0].data.join("shard-0/databases/app");
    let backup = directory.path().join("backup");
    let mut bytes = fs::read(&file).unwrap();
    fs::write(&backup, &bytes).unwrap();
    bytes[5000] ^= 1;
    fs::write(&file, bytes).unwrap();
    nodes.restart(0);
    wait_until("a failed read", || match nodes.leader().digest("app", 0) {
        Err(error) if error.to_string().contains("is corrupt") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    wait_for_warning(&nodes, 0, "has corrupt pages", true);
    let mut restore = Command::new(PROGRAM);
    restore.args(["restore", "--replace", nodes.leader().address(), "app"]);
    assert!(restore.arg(backup).status().unwrap().success());
    wait_for_warning(&nodes, 0, "has corrupt pages", false);
    assert_has_row(&nodes);
}

#[test]
fn a_file_that_is_deleted_while_the_node_runs_can_still_be_saved() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    fs::remove_dir_all(nodes.nodes[0].data.join("shard-0/databases")).unwrap();
    wait_for_warning(&nodes, 0, "was deleted, moved or replaced", true);
    for command in [&["backup"][..], &["restore", "--replace"]] {
        let mut run = Command::new(PROGRAM);
        run.args(command).args([&nodes.nodes[0].address, "app"]);
        run.arg(directory.path().join("backup"));
        assert!(run.status().unwrap().success());
    }
    wait_for_warning(&nodes, 0, "was deleted, moved or replaced", false);
    nodes.stop(0);
    nodes.restart(0);
    assert_has_row(&nodes);
}

#[test]
fn a_truncated_file_is_rejected_and_the_right_one_can_be_put_back() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let (data, moved) = (nodes.nodes[0].data.clone(), directory.path().join("app"));
    let file = data.join("shard-0/databases/app");
    fs::rename(&file, &moved).unwrap();
    for length in [0, 4096] {
        fs::write(&file, &fs::read(&moved).unwrap()[..length]).unwrap();
        fs::remove_file(file.with_extension("sum")).unwrap();
        assert_refuses(&mut nodes, 0, "do not match this node's log");
    }

    fs::remove_file(&file).unwrap();
    fs::remove_file(file.with_extension("sum")).unwrap();
    let mut recover = Command::new(PROGRAM);
    let unconfirmed = recover.arg("recover").arg(&data).output().unwrap();
    let plan = String::from_utf8(unconfirmed.stderr).unwrap();
    assert!(plan.contains("do not confirm: put it back"), "{plan}");
    fs::rename(&moved, &file).unwrap();
    assert!(refusal_of_recovery(&data).contains("needs no recovery"));
    nodes.restart(0);
    assert_has_row(&nodes);
}

#[test]
fn the_status_warns_about_an_address_of_another_cluster() {
    let directories = [(); 2].map(|()| tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let clusters = (directories.each_ref()).map(|it| cluster(it.path(), [1, 0, 0], &[]));
    let [first, second] = clusters.each_ref().map(|it| &it.nodes[0].address);
    for (other, warns) in [(first, false), (second, true)] {
        let mut status = Command::new(PROGRAM);
        let output = status
            .args(["cluster", "status", &format!("{first},{other}")])
            .output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        assert_eq!(text.contains("belongs to another cluster"), warns, "{text}");
    }
}

#[test]
fn a_restore_that_fails_names_the_remedy() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = cluster(directory.path(), [1, 0, 0], &[]);
    for (dump, words) in [
        ("CREATE TABLE u (a);", "--replace"),
        ("-- dump\rCREATE TABLE u (a);\r", "carriage return"),
    ] {
        let file = directory.path().join("dump.sql");
        fs::write(&file, dump).unwrap();
        let mut restore = Command::new(PROGRAM);
        restore.args(["restore", &nodes.nodes[0].address, "app"]);
        let error = String::from_utf8(restore.arg(file).output().unwrap().stderr).unwrap();
        assert!(error.contains(words), "{error}");
    }
    assert_has_row(&nodes);
}

#[test]
fn an_address_without_a_port_is_explained() {
    let options = ClientOptions {
        find_leader_timeout: Duration::from_millis(200),
        ..ClientOptions::default()
    };
    let error = Client::connect(&["localhost".to_owned()], options)
        .map(drop)
        .unwrap_err();
    assert!(error.to_string().contains("write HOST:PORT"), "{error}");
}
