//! The state of one seed, and the choice of its steps.
//!
//! One step runs at a time, first in the model and then in Ringlite. While a transaction may write,
//! all other sessions only read, so no step waits for a lock.

use std::fmt::Display;
use std::path::Path;

use fastrand::Rng;
use ringlite_tests::scene;
use rusqlite::Connection;

use super::cluster::{Cluster, NODES};
use super::handles::{FrontEnd, Handle};
use super::model::Model;
use super::response::{self, Response};
use super::statements::{Generator, Statement};

const SCHEMA: &str = include_str!("schema.sql");
/// That of the database which sessions attach.
const OTHER_SCHEMA: &str = "DROP TABLE IF EXISTS shared; CREATE TABLE shared (id UNIQUE, name)";
const FINAL_QUERIES: [&str; 9] = [
    "PRAGMA integrity_check",
    "SELECT * FROM items",
    "SELECT * FROM towns, tags",
    "SELECT * FROM log",
    "SELECT * FROM area LEFT JOIN places USING (id)",
    "SELECT * FROM notes",
    "SELECT * FROM orders",
    "SELECT name, sql FROM sqlite_schema WHERE name NOT GLOB '*ringlite*' ORDER BY name",
    "SELECT * FROM sqlite_stat1 WHERE tbl NOT GLOB '*ringlite*' ORDER BY tbl, idx",
];

/// The error describes a difference from the model.
pub(super) type Checked = Result<(), String>;

pub(super) struct Session {
    pub(super) name: String,
    pub(super) front_end: FrontEnd,
    pub(super) handle: Handle,
    pub(super) model: Model,
    /// Whether its transaction, if it has one, only reads.
    pub(super) is_reader: bool,
}

pub(super) struct Scenario<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) database: &'a str,
    /// That of the model's database.
    pub(super) directory: &'a Path,
    pub(super) random: Rng,
    pub(super) generator: Generator,
    /// Without the one that runs the current step.
    pub(super) sessions: Vec<Session>,
    opened: usize,
    pub(super) journal: Vec<String>,
}

impl<'a> Scenario<'a> {
    pub(super) fn new(
        cluster: &'a mut Cluster,
        database: &'a str,
        directory: &'a Path,
        seed: u64,
    ) -> Self {
        let mut random = Rng::with_seed(seed);
        Self {
            cluster,
            database,
            directory,
            generator: Generator::new(random.fork()),
            random,
            sessions: Vec::new(),
            opened: 0,
            journal: Vec::new(),
        }
    }

    pub(super) fn create_databases(&mut self) -> Checked {
        self.cluster.make_leader(self.random.usize(1..=NODES));
        self.note(format!("node {} leads", self.cluster.leader));
        let mut model = Model::open(self.directory);
        model.connection().execute_batch(SCHEMA).unwrap();
        let other = Connection::open(self.directory.join("other")).unwrap();
        let setup = "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF";
        other
            .execute_batch(&format!("{setup}; {OTHER_SCHEMA}"))
            .unwrap();
        self.administer("other", OTHER_SCHEMA)?;
        self.administer(self.database, SCHEMA)
    }

    /// Runs a script without the model, in a session of its own.
    pub(super) fn administer(&mut self, database: &str, sql: &str) -> Checked {
        let executed = scene::open(&mut self.cluster.processes, database).execute(sql, &[]);
        executed
            .map(drop)
            .map_err(|error| format!("{sql}: {error}"))
    }

    pub(super) fn compare_databases(&mut self) -> Checked {
        let mut session = self.open(FrontEnd::Dqlite)?;
        let mut queries = FINAL_QUERIES.into_iter().map(Statement::plain);
        queries.try_for_each(|query| self.run(&mut session, &query).map(drop))
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.random.usize(..count) == 0
    }

    /// The index of the session whose transaction may write.
    pub(super) fn writer(&mut self) -> Option<usize> {
        let mut sessions = self.sessions.iter_mut();
        sessions.position(|it| !it.is_reader && it.model.in_transaction())
    }

    pub(super) fn open(&mut self, front_end: FrontEnd) -> Result<Session, String> {
        let handle = Handle::open(front_end, self.cluster, self.database, &mut self.random);
        self.opened += 1;
        Ok(Session {
            name: format!("{front_end:?} {}", self.opened),
            front_end,
            handle: handle.map_err(|error| format!("cannot open {front_end:?}: {error}"))?,
            model: Model::open(self.directory),
            is_reader: false,
        })
    }

    pub(super) fn close(&mut self, mut session: Session) {
        self.note(format_args!("{} closes", session.name));
        if let Handle::Hrana(stream) = &mut session.handle {
            stream.close(self.cluster);
        }
    }

    /// Runs a statement in a session and in its model. Returns whether it has succeeded.
    pub(super) fn run(&mut self, session: &mut Session, it: &Statement) -> Result<bool, String> {
        let (expected, is_variant) = (session.model.run(it), self.random.bool());
        let found = session.handle.run(self.cluster, it, is_variant);
        let caller = match (session.front_end, is_variant) {
            (FrontEnd::Dqlite, true) => format!("{}, prepared", session.name),
            _ => session.name.clone(),
        };
        self.check(&caller, it, &found, &expected)?;
        Ok(!response::has_failed(&expected))
    }

    pub(super) fn check(
        &mut self,
        caller: &str,
        statement: &Statement,
        found: &Response,
        expected: &Response,
    ) -> Checked {
        let error = found.get("error").map(|error| format!(" fails: {error}"));
        self.note(format_args!(
            "{caller}: {statement}{}",
            error.unwrap_or_default()
        ));
        if response::matches(found, expected) {
            Ok(())
        } else {
            Err(format!("   found {found}\nexpected {expected}"))
        }
    }

    /// Checks the responses to a request, which may end before its last statement.
    pub(super) fn check_all(
        &mut self,
        caller: &str,
        statements: &[Statement],
        found: &[Response],
        expected: &[Response],
    ) -> Checked {
        self.note(format_args!("{caller}:"));
        if found.len() != expected.len() {
            statements
                .iter()
                .for_each(|it| self.note(format_args!("  - {it}")));
            let [found, expected] = [found, expected].map(Response::from);
            return Err(format!("   found {found}\nexpected {expected}"));
        }
        let mut all = statements.iter().zip(found).zip(expected);
        all.try_for_each(|((it, found), expected)| self.check("  -", it, found, expected))
    }

    pub(super) fn note(&mut self, line: impl Display) {
        self.journal.push(line.to_string());
    }
}
