//! Table rebuilds as `drizzle-kit push` runs them: each step in a Hrana stream of its own.

use std::time::Duration;

use fastrand::Rng;
use serde_json::Value;

use super::hrana::{Stream, integer};
use crate::soak::ledger::{DATABASES, Failure};
use crate::soak::world::{TIMEOUT, World};

const FOREIGN_KEYS_OFF: &str = "PRAGMA foreign_keys = OFF";

struct Migrator<'a> {
    world: &'a World<'a>,
    random: Rng,
    user: String,
}

/// A step with an unknown outcome may still run at any later time, so its migration is abandoned.
/// Each one has its own tables for that reason.
pub(super) fn run(world: &World<'_>, random: Rng) {
    let mut migrator = Migrator {
        world,
        random,
        user: "migrator-0".into(),
    };
    let mut users = ["migrator-1"].into_iter();
    for number in 0.. {
        let (author, book) = (format!("author_{number}"), format!("book_{number}"));
        let is_complete = migrator.rebuild(&author, &book).is_some();
        if !world.is_quiet.stays_down(Duration::ZERO) {
            return;
        }
        // If this PRAGMA ran late, it would affect a later migration of the same user.
        if migrator.step("PRAGMA foreign_keys = ON").is_none() {
            let Some(next) = users.next() else { return };
            migrator.user = next.into();
        }
        if is_complete && number % 3 > 0 {
            migrator.step(&format!("DROP TABLE {book}"));
            migrator.step(&format!("DROP TABLE {author}"));
        }
    }
}

impl Migrator<'_> {
    /// The new table omits one row and changes the others, so that consumers have to follow.
    fn rebuild(&mut self, author: &str, book: &str) -> Option<()> {
        let (key, reference) = ("id INTEGER PRIMARY KEY", "ON DELETE CASCADE");
        for sql in [
            &format!("CREATE TABLE {author} ({key}, name TEXT)"),
            &format!("CREATE TABLE {book} ({key}, author REFERENCES {author} {reference})"),
            &format!("INSERT INTO {author} VALUES (1, 'A'), (2, 'B'), (3, NULL)"),
            &format!("INSERT INTO {book} VALUES (1, 1), (2, 1), (3, 2)"),
            FOREIGN_KEYS_OFF,
            &format!("CREATE TABLE new_{author} ({key}, name TEXT NOT NULL)"),
            &format!("INSERT INTO new_{author} SELECT id, lower(name) FROM {author} LIMIT 2"),
            &format!("DROP TABLE {author}"),
            &format!("ALTER TABLE new_{author} RENAME TO {author}"),
        ] {
            self.step(sql)?;
        }
        let count = self.step(&format!("SELECT count(*) FROM {book}"))?;
        let journal = self.world.journal;
        match integer(&count["rows"][0][0]["value"]) {
            Some(3) => journal.note(format_args!("    {author} is rebuilt")),
            rows => journal.finding("migration", format_args!("{book} has {rows:?} of 3 rows")),
        }
        Some(())
    }

    /// Retries a statement while it is rejected. Returns `None` if its outcome is unknown, or the
    /// run ends.
    fn step(&mut self, sql: &str) -> Option<Value> {
        let world = self.world;
        while (world.is_quiet).stays_down(Duration::from_millis(self.random.u64(0..800))) {
            match self.send(sql) {
                Ok(result) => return Some(result),
                Err(Failure::Unknown(_)) => break,
                Err(Failure::Rejected(cause)) => {
                    world.journal.note(format_args!("    {sql}: {cause}"));
                    // The DROP fails if the PRAGMA is too long ago. A user starts the tool again.
                    if sql.starts_with("DROP") {
                        drop(self.send(FOREIGN_KEYS_OFF));
                    }
                }
            }
        }
        None
    }

    fn send(&mut self, sql: &str) -> Result<Value, Failure> {
        let node = self.random.usize(..self.world.machines.len());
        // A node that does not respond would only make the outcome unknown.
        if let Err(cause) = self.world.access.probe(node, "/livez") {
            return Err(Failure::Rejected(cause));
        }
        if let ["DROP" | "ALTER", "TABLE", table, ..] = Vec::from_iter(sql.split(' '))[..] {
            let mut dropped = self.world.dropped_tables.lock().unwrap();
            dropped.insert(table.to_owned());
        }
        let mut stream = Stream::new(self.world, &self.user, DATABASES[0]);
        stream.timeout = TIMEOUT / 3;
        stream.finish(node, sql)
    }
}
