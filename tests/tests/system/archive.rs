//! Continuous backup and `ringlite archive`, with real nodes, directories, MinIO and Litestream.

mod clocks;
mod commands;
mod damage;
mod destinations;
mod failover;
mod full_disk;
mod litestream;
mod lost_objects;
mod many_databases;
mod restore_input;
mod retention;
mod timelines;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ringlite::Client;
use ringlite_archive::Moment;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process::{self, Finished};
use serde_json::Value;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const LIMIT: Duration = Duration::from_secs(120);
const EVERY_SECOND: [&str; 2] = ["--backup-interval", "1s"];

/// A directory for a test's nodes and files, and the backup that they use.
struct Site {
    directory: TempDir,
    url: String,
}

impl Site {
    /// With a backup in a directory.
    fn new() -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let url = text(&directory.path().join("backup")).to_owned();
        Self { directory, url }
    }

    fn at(url: String) -> Self {
        Self { url, ..Self::new() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn options<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        [&["--backup-to", &self.url][..], &EVERY_SECOND, more].concat()
    }

    /// Starts a cluster in a subdirectory.
    fn start(&self, name: &str, count: usize, more: &[&str]) -> Nodes {
        std::fs::create_dir_all(self.path(name)).unwrap();
        let mut nodes = Nodes::start(PROGRAM, &self.path(name), &self.options(more));
        for _ in 1..count {
            nodes.join();
        }
        if count == 3 {
            nodes.wait_for_roles([3, 0, 0]);
        }
        nodes
    }

    /// Starts a node that restores the backup and continues it.
    fn succeed(&self, name: &str, more: &[&str]) -> Nodes {
        let key = more.iter().skip_while(|it| **it != "--backup-key").nth(1);
        let key = key.map(|file| ["--key", file]);
        self.archive("release", key.as_ref().map_or(&[], |it| it))
            .succeeded();
        self.start(name, 1, &[more, &["--restore-from", &self.url]].concat())
    }

    fn archive(&self, command: &str, more: &[&str]) -> Finished {
        ringlite(&[&["archive", command, &self.url], more].concat())
    }

    fn manifest(&self) -> Value {
        let text = std::fs::read_to_string(Path::new(&self.url).join("shard-0.manifest"));
        let line = text.unwrap_or_default().lines().next().map(str::to_owned);
        line.map_or(Value::Null, |line| serde_json::from_str(&line).unwrap())
    }

    fn wait_for_manifest(&self, what: &str, check: impl Fn(&Value) -> bool) {
        wait_until(what, || {
            let manifest = self.manifest();
            check(&manifest).then_some(()).ok_or(manifest.to_string())
        });
    }

    /// Waits until the newest state is a coarse moment.
    fn wait_for_compaction(&self) {
        self.wait_for_manifest("a compaction", |manifest| {
            manifest["coarse"].as_array().and_then(|it| it.last()) == Some(&manifest["newest"])
        });
    }

    /// The first full copy of a database.
    fn full_copy(&self, database: &str) -> PathBuf {
        let files = files_in(&Path::new(&self.url).join("databases").join(database));
        (files.into_iter().find(|it| text(it).contains("/ltx/9/"))).unwrap()
    }

    /// The timelines of a database.
    fn ranges(&self, database: &str) -> Vec<Value> {
        let listed = self.archive("list", &[]).stdout;
        let ranges: Vec<Value> = serde_json::from_str(&listed).unwrap_or_default();
        let own = ranges.into_iter().filter(|it| it["database"] == database);
        own.collect()
    }

    /// Restores to a file, whose integrity is checked.
    fn restore(&self, database: &str, at: Option<Moment>) -> Result<PathBuf, String> {
        let (file, at) = (self.path("restored.db"), at.map(|at| at.to_string()));
        let mut arguments = vec![database, text(&file), "--replace"];
        arguments.extend(at.iter().flat_map(|at| ["--at", at]));
        let finished = self.archive("restore", &arguments);
        if finished.code != Some(0) {
            return Err(finished.refusal().to_owned());
        }
        assert_eq!(value_in(&file, "PRAGMA integrity_check"), "ok");
        Ok(file)
    }

    fn value(&self, database: &str, at: Option<Moment>, sql: &str) -> String {
        value_in(&self.restore(database, at).unwrap(), sql)
    }

    /// Waits until the latest backup is the leader's database, byte for byte.
    fn assert_current(&self, nodes: &Nodes, database: &str) {
        let live = self.path("live.db");
        (nodes.leader().backup(database, false, &live, |_, _| {})).unwrap();
        let live = std::fs::read(live).unwrap();
        wait_until("a current backup", || {
            let restored = std::fs::read(self.restore(database, None)?).unwrap();
            (restored == live).then_some(()).ok_or("another".to_owned())
        });
    }
}

fn ringlite(arguments: &[&str]) -> Finished {
    process::run(Command::new(PROGRAM).args(arguments), b"", LIMIT)
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The first value of a query in a SQLite file.
fn value_in(file: &Path, sql: &str) -> String {
    use rusqlite::types::Value::{Integer, Text};
    let connection = rusqlite::Connection::open(file).unwrap();
    match connection.query_row(sql, [], |row| row.get(0)).unwrap() {
        Integer(number) => number.to_string(),
        Text(text) => text,
        other => format!("{other:?}"),
    }
}

fn execute(nodes: &Nodes, database: &str, statements: &str) -> Client {
    let mut client = nodes.leader();
    client.open(database).unwrap();
    client.execute(statements, &[]).unwrap();
    client
}

/// Runs statements, and returns a moment at which the backup has them.
fn write(nodes: &Nodes, database: &str, statements: &str) -> Moment {
    let mut client = execute(nodes, database, statements);
    wait_for_reported_backup(|| {
        let backup = client.status().unwrap()["backup"].take();
        // Only the writer reports an age, and the leadership of a shard may have moved.
        if backup["age_seconds"].is_null() {
            client = nodes.leader();
            client.open(database).unwrap();
        }
        backup
    })
}

/// Waits until a node's backup has everything that is committed.
fn wait_for_backup(client: &mut Client) -> Moment {
    wait_for_reported_backup(|| client.status().unwrap()["backup"].take())
}

fn wait_for_reported_backup(mut report: impl FnMut() -> serde_json::Value) -> Moment {
    // A moment would be too coarse: a commit can take less than a millisecond.
    let began = Instant::now();
    wait_until("a complete backup", || {
        let elapsed = began.elapsed().as_secs_f64();
        let backup = report();
        let is_newer = backup["age_seconds"]
            .as_f64()
            .is_some_and(|age| age < elapsed);
        // The state may have been taken while the request was on its way.
        is_newer.then(Moment::now).ok_or(backup.to_string())
    })
}

/// Waits until the leader's backup fails with this text, and returns its error.
fn wait_for_error(nodes: &Nodes, expected: &str) -> String {
    wait_until(expected, || {
        let status = nodes.leader().status().unwrap();
        let error = status["backup"]["error"].to_string();
        let is_reported = error.contains(expected) && status["warnings"].is_array();
        is_reported.then(|| error.clone()).ok_or(error)
    })
}

/// Waits until the leader has a warning with this text, or until it has none.
fn wait_for_warning(nodes: &Nodes, expected: &str, is_shown: bool) {
    wait_until(expected, || {
        let warnings = nodes.leader().status().unwrap()["warnings"].to_string();
        (warnings.contains(expected) == is_shown)
            .then_some(())
            .ok_or(warnings)
    });
}

/// Runs the command that the error of a cluster's backup offers.
fn assign(site: &Site, error: &str) {
    let command = format!("`ringlite archive assign '{}' --cluster ", site.url);
    let (_, rest) = error.split_once(&command).expect(error);
    site.archive("assign", &["--cluster", &rest[..16]])
        .succeeded();
}

/// A table `t` with so many rows of about one page each.
fn fill(rows: usize) -> String {
    format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, flag, data);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
         INSERT INTO t SELECT i, 'a', randomblob(3900) FROM n"
    )
}

/// All files below a directory, sorted.
fn files_in(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let below = |path: PathBuf| {
        if path.is_dir() {
            files_in(&path)
        } else {
            vec![path]
        }
    };
    let mut files: Vec<_> = entries.flat_map(|entry| below(entry.path())).collect();
    files.retain(|file| {
        !file
            .file_name()
            .unwrap()
            .as_encoded_bytes()
            .starts_with(b".")
    });
    files.sort();
    files
}
