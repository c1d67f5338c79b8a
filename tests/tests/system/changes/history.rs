//! Cursors and retention across disk rollbacks, restores, upgrades and wrong clocks.

use std::path::Path;

use ringlite_tests::clock::Clock;
use ringlite_tests::machine::last_release;

use super::*;

const TEN_YEARS_SECONDS: i64 = 3650 * 86_400;

fn insert(nodes: &Nodes, value: i64) {
    write(nodes, &format!("INSERT INTO t (a) VALUES ({value})"));
}

/// The first batches of the stream.
fn oldest(address: &str, count: usize) -> Vec<Event> {
    Vec::from_iter(Events::open(address, "from=oldest", "").0.take(count))
}

fn status_at(address: &str, event: &Event) -> u16 {
    let path = format!("/db/changes?cursor={}", event.id.as_ref().unwrap());
    Events::request(address, &path, "").unwrap().status
}

fn ringlite(arguments: &[&str], file: &Path) {
    let mut command = Command::new(PROGRAM);
    process::run(command.args(arguments).arg(file), b"", TIMEOUT).succeeded();
}

#[test]
fn a_disk_rollback_expires_the_cursors_of_the_lost_history() {
    let (directory, mut nodes) = start(1, &[]);
    let (address, snapshot) = (&nodes.addresses()[0], directory.path().join("snapshot"));
    let data = nodes.nodes[0].data.clone();
    write(&nodes, CAPTURED_TABLE);
    insert(&nodes, 1);
    nodes.stop(0);
    let mut copy = Command::new("cp");
    process::run(copy.arg("-a").args([&data, &snapshot]), b"", TIMEOUT).succeeded();
    let mut write_history = |is_rolled_back| {
        if is_rolled_back {
            nodes.stop(0);
            std::fs::remove_dir_all(&data).unwrap();
            std::fs::rename(&snapshot, &data).unwrap();
        }
        nodes.restart(0);
        (2..4).for_each(|value| insert(&nodes, value));
        oldest(address, 3)
    };
    let (lost, new) = (write_history(false), write_history(true));
    let statuses =
        |events: &[Event]| Vec::from_iter(events.iter().map(|it| status_at(address, it)));
    assert_eq!(statuses(&lost), [200, 410, 410]);
    assert_eq!(statuses(&new), [200, 200, 200]);
    assert_eq!(lost[0].id, new[0].id);
}

#[test]
fn batches_keep_their_cursors_over_an_upgrade_and_name_them_after_a_restore() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let held = ["--format-level-max", "8"];
    let mut nodes = Nodes::start(&last_release(), directory.path(), &held);
    let (address, file) = (&nodes.addresses()[0], directory.path().join("backup"));
    write(&nodes, CAPTURED_TABLE);
    insert(&nodes, 1);
    let unknown_rows = json!(["SELECT id FROM _ringlite_changes WHERE id < -1"]);
    assert_eq!(
        results(address, "/db/query", &unknown_rows)[0].get("values"),
        None
    );
    let released = oldest(address, 1).remove(0);
    nodes.stop(0);
    nodes.set_program(PROGRAM);
    nodes.set_arguments(&[]);
    nodes.restart(0);
    wait_until("an epoch is stored", || {
        insert(&nodes, 2);
        let rows = results(address, "/db/query", &unknown_rows);
        rows[0].get("values").map(drop).ok_or(rows.to_string())
    });
    let before = oldest(address, 2);
    assert_eq!(
        (&before[0].data, status_at(address, &released)),
        (&released.data, 200)
    );

    ringlite(&["backup", address, "main.db"], &file);
    ringlite(&["restore", "--replace", address, "main.db"], &file);
    for (before, after) in before.iter().zip(oldest(address, 2)) {
        assert_eq!(after.data["original_cursor"], before.data["cursor"]);
        assert_eq!(
            [before, &after].map(|it| status_at(address, it)),
            [410, 200]
        );
    }
}

#[test]
fn capture_stays_on_when_a_file_without_a_stream_replaces_the_database() {
    let (directory, nodes) = start(1, &[]);
    let address = &nodes.addresses()[0];
    let [dump, file] = ["dump.sql", "plain.db"].map(|name| directory.path().join(name));
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, a); CREATE TABLE other (a);";
    std::fs::write(&dump, schema).unwrap();
    ringlite(&["restore", address, "main.db"], &dump);
    ringlite(&["backup", address, "main.db"], &file);
    let plain = std::fs::read(&file).unwrap();
    write(&nodes, "PRAGMA capture_changes = t");
    let upload = || {
        let mut stream = TcpStream::connect(address).unwrap();
        let head = format!(
            "POST /db/load HTTP/1.0\r\nContent-Length: {}\r\n\r\n",
            plain.len()
        );
        stream
            .write_all(&[head.as_bytes(), &plain].concat())
            .unwrap();
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.ends_with(r#"{"results":[]}"#), "{response}");
    };
    for (value, source) in (1..).zip([Some(&dump), Some(&file), None]) {
        let restore = |source: &_| ringlite(&["restore", "--replace", address, "main.db"], source);
        source.map_or_else(upload, |source| restore(source.as_path()));
        write(&nodes, "INSERT INTO other VALUES (0)");
        insert(&nodes, value);
        assert_eq!(new_value(&oldest(address, 1)[0]), value);
    }
    assert!(std::fs::read(&file).unwrap() == plain);
}

#[test]
fn wrong_clocks_neither_expire_changes_nor_stop_their_pruning() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let clocks = ["a", "b"].map(|name| Clock::new(directory.path().join(name)));
    clocks[0].set_to_1970();
    clocks[1].set_offset(TEN_YEARS_SECONDS);
    let mut nodes = Nodes::start(&clocks[0].wrap(PROGRAM), directory.path(), &[]);
    let address = &nodes.addresses()[0];
    let first_retained = |nodes: &Nodes| {
        // Large enough to run the retention.
        write(nodes, "INSERT INTO t (a) VALUES (zeroblob(70000))");
        let select = json!(["SELECT min(id), max(id) FROM _ringlite_changes WHERE id > 0"]);
        let ids = results(address, "/db/query", &select)[0]["values"][0].take();
        [0, 1].map(|column| ids[column].as_u64().unwrap())
    };
    write(&nodes, CAPTURED_TABLE);
    assert_eq!(first_retained(&nodes), [1, 1]);
    for (offset, last) in [(0, 2), (TEN_YEARS_SECONDS, 3), (0, 4)] {
        clocks[0].set_offset(offset);
        write(&nodes, "PRAGMA change_retention = '1h'");
        assert_eq!(first_retained(&nodes), [1, last]);
    }
    nodes.stop(0);
    nodes.set_program(&clocks[1].wrap(PROGRAM));
    nodes.restart(0);
    assert_eq!(first_retained(&nodes), [1, 5]);
    write(&nodes, "PRAGMA change_retention = '300ms'");
    clocks[1].set_to_1970();
    wait_until("the changes from 2036 are pruned", || {
        let ids = first_retained(&nodes);
        (ids[0] > 5).then_some(()).ok_or(format!("{ids:?}"))
    });
}
