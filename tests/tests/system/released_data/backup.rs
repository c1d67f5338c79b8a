//! A released version's encrypted backup can be restored and continued.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringlite_tests::nodes::wait_until;
use ringlite_tests::process::{self, Finished};
use rusqlite::Connection;
use rusqlite::types::Value as SqlValue;
use serde_json::Value;

use super::{CHANGES, Expected, LIMIT, PROGRAM, SCHEMA, change, each_with, expected_in, rows};

/// An unpacked `backup.tar.gz`.
struct Backup<'a>(&'a Path);

impl Backup<'_> {
    fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }

    fn archive(&self, command: &str, arguments: &[&str]) -> Finished {
        let mut program = Command::new(PROGRAM);
        program.args(["archive", command, &self.path("backup")]);
        program.args(["--key", &self.path("backup.key")]);
        process::run(program.args(arguments), b"", LIMIT)
    }

    fn restores(&self, expected: &Expected, options: &[&str]) -> Result<(), String> {
        let file = self.path("restored.db");
        for (name, connection) in expected {
            let arguments = [&[name.as_str(), &file, "--replace"], options].concat();
            let finished = self.archive("restore", &arguments);
            assert_eq!(finished.code, Some(0), "{finished:?}");
            if content(&Connection::open(&file).unwrap()) != content(connection) {
                return Err(format!("{name} differs"));
            }
        }
        Ok(())
    }

    fn assert_has_history(&self) {
        let moment = fs::read_to_string(self.path("moment")).unwrap();
        let earlier = expected_in(&self.0.join("earlier"));
        self.restores(&earlier, &["--at", moment.trim()]).unwrap();
        self.archive("verify", &[]).succeeded();
    }

    fn timelines(&self) -> Vec<Value> {
        let listed = self.archive("list", &["--json"]).stdout;
        let ranges: Vec<Value> = serde_json::from_str(&listed).unwrap();
        assert!(!ranges.is_empty());
        Vec::from_iter(ranges.iter().map(|range| range["location"].clone()))
    }

    /// Starts a node that has the latest state, and waits until it has backed up a change.
    fn continue_in(&self, data: &str, options: &[&str]) {
        let expected = expected_in(&self.0.join("expected"));
        let (url, key) = (self.path("backup"), self.path("backup.key"));
        let mut options = options.to_vec();
        options.extend(["--backup-to", &url, "--backup-key", &key]);
        // Otherwise the history would expire as the test data ages.
        options.extend(["--backup-retention=100years", "--backup-interval=1s"]);
        options.push("--backup-fine-retention=100years");
        let mut node = super::serve_with(&options, &self.0.join(data), &expected);
        change(&node, &expected, CHANGES[0]);
        wait_until("a backup of the change", || self.restores(&expected, &[]));
        let finished = node.stop();
        assert_eq!(finished.code, Some(0), "{finished:?}");
        self.assert_has_history();
    }
}

/// The schema, and the rows of each table.
fn content(database: &Connection) -> Vec<Vec<SqlValue>> {
    let mut content = rows(database, SCHEMA);
    for table in rows(
        database,
        "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY 1",
    ) {
        let [SqlValue::Text(table)] = table.as_slice() else {
            panic!("{table:?}");
        };
        content.extend(rows(
            database,
            &format!("SELECT rowid, * FROM \"{table}\" ORDER BY 1"),
        ));
    }
    content
}

#[test]
fn it_is_restored_and_its_node_continues_the_same_timelines() {
    for directory in each_with("backup.tar.gz") {
        let backup = Backup(directory.path());
        let latest = expected_in(&directory.path().join("expected"));
        backup.restores(&latest, &[]).unwrap();
        backup.assert_has_history();
        let timelines = backup.timelines();
        backup.continue_in("data", &[]);
        assert_eq!(backup.timelines(), timelines);
    }
}

#[test]
fn a_new_cluster_starts_from_it_and_takes_it_over() {
    for directory in each_with("backup.tar.gz") {
        let backup = Backup(directory.path());
        let key = directory.path().join("backup.key");
        ringlite_archive::release(&backup.path("backup").parse().unwrap(), Some(&key)).unwrap();
        backup.continue_in("new", &["--restore-from", &backup.path("backup")]);
    }
}
