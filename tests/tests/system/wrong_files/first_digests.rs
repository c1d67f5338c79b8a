//! Copies that have diverged at format level 9, before they had digests.

use ringlite_tests::machine::last_release;

use super::*;

fn without_digests(directory: &Path, roles: [usize; 3]) -> Nodes {
    let held = ["--format-level-max", "9"];
    cluster_of(Nodes::start(&last_release(), directory, &held), roles)
}

fn upgrade(nodes: &mut Nodes) {
    nodes.set_program(PROGRAM);
    nodes.set_arguments(&[]);
}

#[test]
fn a_copy_that_differs_before_the_upgrade_is_repaired_after_it() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = without_digests(directory.path(), [3, 0, 0]);
    let older = stop_with_older_copy(&mut nodes, 2);
    write(&nodes, 2, &older);
    upgrade(&mut nodes);
    for number in [0, 1] {
        nodes.stop(number);
    }
    for number in [2, 0, 1] {
        nodes.restart(number);
    }
    wait_for_log(&nodes, 2, "repaired database app", 1);
    lead(&nodes, 2);
    add_rows(&nodes, "app");
    assert_rows(&nodes, 300);

    wait_for_log(&nodes, 2, "has set aside a database file", 1);
    let outvoted = nodes.nodes[2].data.join("shard-0/set-aside");
    let copy = outvoted.read_dir().unwrap().next().unwrap().unwrap();
    let mut restore = Command::new(PROGRAM);
    restore.args(["restore", "--replace", &nodes.nodes[2].address, "app"]);
    assert!(restore.arg(copy.path()).status().unwrap().success());
    assert_rows(&nodes, 100);
}

/// A digest with that checksum would make the only intact copy a wrong one.
#[test]
fn a_corrupt_checksum_of_a_majority_does_not_enter_the_first_digest() {
    for (roles, intact) in [([1, 1, 0], 1), ([3, 0, 0], 2)] {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut nodes = without_digests(directory.path(), roles);
        let older = stop_with_older_copy(&mut nodes, intact);
        (0..intact).for_each(|number| _ = nodes.stop(number));
        let mut files = read(&nodes, 0, "app");
        files[1][40] ^= 1;
        (0..intact).for_each(|number| write(&nodes, number, &files));
        upgrade(&mut nodes);
        (0..=intact).for_each(|number| nodes.restart(number));
        for number in 0..intact {
            wait_for_log(&nodes, number, "pages replaced: 1", 1);
        }
        assert_rows(&nodes, 200);

        // Only a digest reveals an older file.
        nodes.stop(intact);
        write(&nodes, intact, &older);
        nodes.restart(intact);
        wait_for_log(&nodes, intact, "wrong pages replaced", 1);
        nodes.assert_identical("app");
    }
}

#[test]
fn copies_that_differ_without_a_majority_are_kept_until_one_is_restored() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = without_digests(directory.path(), [3, 0, 0]);
    let oldest = stop_with_older_copy(&mut nodes, 0);
    nodes.restart(0);
    let older = stop_with_older_copy(&mut nodes, 1);
    nodes.stop(0);
    nodes.stop(2);
    write(&nodes, 0, &oldest);
    write(&nodes, 1, &older);
    upgrade(&mut nodes);
    (0..3).for_each(|number| nodes.restart(number));
    wait_until("a rejected write", || {
        match session(&nodes, "app").execute("DELETE FROM t WHERE 0", &[]) {
            Err(error) if error.to_string().contains("copies of it differ") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    add_rows(&nodes, "other");
    let successor = (nodes.at(nodes.leader().address()) + 1) % 3;
    lead(&nodes, successor);
    assert!(
        session(&nodes, "app")
            .execute("DELETE FROM t", &[])
            .is_err()
    );

    let (address, copy) = (&nodes.nodes[2].address, directory.path().join("copy"));
    for command in [["backup", "--local"], ["restore", "--replace"]] {
        let mut run = Command::new(PROGRAM);
        run.args(command).args([address, "app"]).arg(&copy);
        assert!(run.status().unwrap().success());
    }
    add_rows(&nodes, "app");
    assert_rows(&nodes, 400);
}
