//! A consumer that applies the output of `ringlite watch` to a SQLite database.

use std::error::Error;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::process::{ChildStdout, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use rusqlite::Connection;
use serde_json::Value;

use super::World;
use super::troubles::Trouble;
use crate::soak::journal::Time;
use crate::soak::tables::Tables;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Stream {
    pub(crate) database: &'static str,
    is_running: AtomicBool,
    copy: Mutex<Copy>,
}

struct Copy {
    connection: Connection,
    cursor: Option<String>,
    /// When the command was started that has made the initial copy.
    begun: Time,
}

impl Stream {
    pub(super) fn new(database: &'static str) -> Self {
        Self {
            database,
            is_running: AtomicBool::new(false),
            copy: Mutex::new(Copy::new(Time::ZERO)),
        }
    }

    /// Kills the consumer. It keeps its copy and its cursor.
    pub(crate) fn pause(&self) {
        self.is_running.store(false, Ordering::Relaxed);
    }

    pub(crate) fn resume(&self) {
        self.is_running.store(true, Ordering::Relaxed);
    }

    pub(crate) fn copy(&self) -> Tables {
        Tables::of_sqlite(&self.copy.lock().unwrap().connection).unwrap()
    }

    pub(crate) fn has_cursor(&self) -> bool {
        self.copy.lock().unwrap().cursor.is_some()
    }

    pub(super) fn consume(&self, world: &World<'_>) {
        let mut addresses = world.access.addresses.clone();
        while world.has_ended.stays_down(POLL_INTERVAL) {
            if self.is_running.load(Ordering::Relaxed) {
                self.watch(world, &addresses.join(","));
                addresses.rotate_left(1);
            }
        }
    }

    /// Runs the command once. Its changes are retained for a day, so only a recovery is a reason
    /// to exit.
    fn watch(&self, world: &World<'_>, addresses: &str) {
        let cursor = self.copy.lock().unwrap().cursor.clone();
        let mut command = world.command();
        command.args(["watch", addresses, "--db", self.database]);
        match &cursor {
            Some(cursor) => command.args(["--cursor", cursor]),
            None => command.args(["--from", "copy"]),
        };
        if cursor.is_none() {
            *self.copy.lock().unwrap() = Copy::new(world.journal.now());
        }
        let log = world.directory.join(format!("watch-{}.log", self.database));
        let errors = File::options().create(true).append(true).open(&log);
        command.args(world.access.options("app"));
        command.stdout(Stdio::piped()).stderr(errors.unwrap());
        let mut child = command.spawn().expect("the binary starts");
        let output = child.stdout.take().unwrap();
        let has_exited = thread::scope(|scope| {
            let reader = scope.spawn(|| self.apply_all(world, output));
            let is_wanted = || self.is_running.load(Ordering::Relaxed);
            while world.has_ended.stays_down(POLL_INTERVAL) && is_wanted() && !reader.is_finished()
            {
            }
            let has_exited = reader.is_finished();
            child.kill().and_then(|()| child.wait()).unwrap();
            has_exited
        });
        if has_exited && self.copy.lock().unwrap().cursor.take().is_some() {
            let log = fs::read_to_string(log).unwrap();
            let (database, cause) = (self.database, log.lines().last().unwrap_or_default());
            let what = format_args!("the consumer of {database} has to start again: {cause}");
            let begun = self.copy.lock().unwrap().begun;
            let troubles = world.troubles.between(begun, world.journal.now());
            if troubles.contains(&Trouble::Recovery) && cause.contains("has expired") {
                world.journal.note(what);
            } else {
                world.journal.finding("stream end", what);
            }
        }
    }

    fn apply_all(&self, world: &World<'_>, output: ChildStdout) {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            // A kill can truncate the last line.
            let Ok(batch) = serde_json::from_str(&line) else {
                continue;
            };
            if let Err(error) = self.copy.lock().unwrap().apply(&batch) {
                let what = format_args!("{}: {error} in {line:.300}", self.database);
                return world.journal.finding("stream order", what);
            }
        }
    }
}

impl Copy {
    fn new(begun: Time) -> Self {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute("PRAGMA foreign_keys = OFF", []).unwrap();
        let cursor = None;
        Self {
            connection,
            cursor,
            begun,
        }
    }

    /// A gap or a duplicate makes a change fail, since each must find exactly its old row.
    fn apply(&mut self, batch: &Value) -> Result<(), Box<dyn Error>> {
        for change in batch["changes"].as_array().ok_or("no changes")? {
            let table = change["table"].as_str().unwrap_or_default();
            if let Some(sql) = change["sql"].as_str() {
                self.connection.execute_batch(sql)?;
            }
            if let Some(old) = change["old"].as_object() {
                let terms = old.keys().map(|name| format!("{name} IS ?1 ->> '{name}'"));
                let terms = Vec::from_iter(terms).join(" AND ");
                let sql = format!("DELETE FROM {table} WHERE {terms}");
                if self.connection.execute(&sql, [change["old"].to_string()])? != 1 {
                    return Err(format!("{table} lacks the old row {}", change["key"]).into());
                }
            }
            if let Some(new) = change["new"].as_object() {
                let names = Vec::from_iter(new.keys().cloned()).join(", ");
                let values = new.keys().map(|name| format!("?1 ->> '{name}'"));
                let values = Vec::from_iter(values).join(", ");
                let sql = format!("INSERT INTO {table} ({names}) VALUES ({values})");
                self.connection.execute(&sql, [change["new"].to_string()])?;
            }
        }
        self.cursor = batch["cursor"].as_str().map(str::to_owned);
        Ok(())
    }
}
