//! The file of the users is corrupt or missing on a node.

use std::fs;
use std::path::PathBuf;

use ringlite_tests::nodes::wait_until;

use super::Guarded;

fn file_of(guarded: &Guarded, number: usize) -> PathBuf {
    let data = &guarded.nodes.nodes[number].data;
    data.join("shard-0/databases/ringlite.users")
}

fn restart_with_corrupt_pages(guarded: &mut Guarded, number: usize) {
    guarded.nodes.stop(number);
    let mut bytes = fs::read(file_of(guarded, number)).unwrap();
    for page in bytes.chunks_mut(4096).skip(1) {
        page[2000] ^= 1;
    }
    fs::write(file_of(guarded, number), bytes).unwrap();
    guarded.nodes.restart(number);
    wait_until("an error", || {
        let log = guarded.nodes.words(number);
        log.contains("rejects all clients").then_some(()).ok_or(log)
    });
}

/// Waits until a node accepts `root`, and checks that it rejects a client who is no user.
fn assert_knows_users(guarded: &Guarded, number: usize) {
    let address = &guarded.nodes.nodes[number].address;
    let copy = guarded.path().join("copy");
    let arguments = ["backup", "--local", address, "app", copy.to_str().unwrap()];
    wait_until("a local backup", || {
        let finished = guarded.run_as("root", &arguments, "");
        (finished.code == Some(0))
            .then_some(())
            .ok_or(finished.stderr)
    });
    fs::remove_file(&copy).unwrap();
    assert_ne!(guarded.run_as("eve", &arguments, "").code, Some(0));
}

fn with_database(count: usize) -> Guarded {
    let guarded = Guarded::start(count, &["eve"], &[]);
    let mut client = guarded.client_of("root", "app").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    (0..count).for_each(|number| assert_knows_users(&guarded, number));
    guarded
}

#[test]
fn a_member_accepts_clients_once_it_has_repaired_the_file() {
    let mut guarded = with_database(3);
    restart_with_corrupt_pages(&mut guarded, 2);
    assert_knows_users(&guarded, 2);

    guarded.nodes.stop(2);
    fs::remove_file(file_of(&guarded, 2)).unwrap();
    guarded.nodes.restart(2);
    assert_knows_users(&guarded, 2);
}

#[test]
fn a_single_node_names_a_remedy_that_works() {
    let mut guarded = with_database(1);
    restart_with_corrupt_pages(&mut guarded, 0);
    guarded.nodes.stop(0);
    fs::rename(file_of(&guarded, 0), guarded.path().join("moved")).unwrap();
    let recovered = guarded.nodes.recover(0);
    assert!(recovered.stderr.contains("has full access"));
    guarded.nodes.restart(0);
    guarded.user(&["add", "root"]).succeeded();
    assert_knows_users(&guarded, 0);
}

#[test]
fn a_restore_does_not_replace_the_users() {
    let guarded = with_database(1);
    let (address, copy) = (&guarded.nodes.nodes[0].address, guarded.path().join("app"));
    let copy = copy.to_str().unwrap();
    (guarded.run_as("root", &["backup", address, "app", copy], "")).succeeded();
    let restore = ["restore", "--replace", address, "ringlite.users", copy];
    let refused = guarded.run_as("root", &restore, "");
    assert!(refused.refusal().contains("not authorized"), "{refused:?}");
    assert_knows_users(&guarded, 0);
}
