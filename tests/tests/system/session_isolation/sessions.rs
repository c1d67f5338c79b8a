//! The steps of a session that spans several calls.

use ringlite::{Client, ReadLevel};

use super::cluster::{EMBEDDED_NODE, NODES};
use super::handles::{self, FrontEnd, Handle};
use super::model::Model;
use super::response::{self, has_failed};
use super::scenario::{Checked, Scenario, Session};
use super::statements::Statement;

/// No writing transaction begins with this text, so the node does not reserve the lock for it.
const TAKE_SNAPSHOT: &str = "SELECT count(*) AS snapshot FROM towns";
const BEGINS: [&str; 3] = ["BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT a"];
const ENDS: [&str; 3] = ["COMMIT", "COMMIT", "ROLLBACK"];
const SAVEPOINTS: [&str; 4] = ["SAVEPOINT a", "SAVEPOINT a", "ROLLBACK TO a", "RELEASE a"];

impl Scenario<'_> {
    pub(super) fn step(&mut self, session: &mut Session) -> Checked {
        let was_open = session.model.in_transaction();
        let may_write = self.writer().is_none() && !(was_open && session.is_reader);
        let control = match (was_open, self.random.u8(..24), session.front_end) {
            (_, 0..3, FrontEnd::Hrana) => return self.describe(session),
            (false, 3..5, FrontEnd::Hrana) if may_write => return self.hrana_batch(session),
            (false, 0..4, FrontEnd::Embedded) => return self.closure(session, may_write),
            (false, 4..7, FrontEnd::Embedded) => return self.embedded_weak_read(session),
            (false, 0..2, FrontEnd::Dqlite) => return self.dqlite_weak_read(),
            (false, 7, _) => return self.begin_snapshot(session),
            (false, 8..10, _) if may_write => self.random.choice(BEGINS),
            (true, 3..8, _) => self.random.choice(ENDS),
            (true, 8..13, _) => self.random.choice(SAVEPOINTS),
            _ => None,
        };
        session.is_reader &= was_open;
        let is_attached = session.model.is_attached();
        let accepts = |it: &Statement| {
            (may_write || !it.needs_write_lock()) && !(is_attached && it.starts_with(&["ATTACH"]))
        };
        let statement = match control {
            Some(sql) => Statement::plain(sql),
            None if was_open => self.generator.next(accepts),
            None => self.generator.next_in_autocommit(accepts),
        };
        let is_aborted = !self.run(session, &statement)? && was_open;
        // A COMMIT has ended the transaction for the client too.
        self.acknowledge_abort(session, is_aborted && control != Some("COMMIT"))
    }

    /// A Hrana stream whose transaction an error has rolled back waits for a `ROLLBACK`.
    fn acknowledge_abort(&mut self, session: &mut Session, may_be_aborted: bool) -> Checked {
        match &mut session.handle {
            Handle::Hrana(stream) if may_be_aborted && !session.model.in_transaction() => {
                let rollback = Statement::plain("ROLLBACK");
                let found = stream.run(self.cluster, &rollback);
                self.check(&session.name, &rollback, &found, &response::done())
            }
            _ => Ok(()),
        }
    }

    fn begin_snapshot(&mut self, session: &mut Session) -> Checked {
        session.is_reader = true;
        self.run(session, &Statement::plain("BEGIN"))?;
        self.run(session, &Statement::plain(TAKE_SNAPSHOT))?;
        // Ringlite's snapshot includes all databases, and SQLite's only those that were read.
        if session.model.is_attached() {
            session.model.run(&Statement::plain("SELECT * FROM shared"));
        }
        Ok(())
    }

    fn describe(&mut self, session: &mut Session) -> Checked {
        let Handle::Hrana(stream) = &mut session.handle else {
            unreachable!()
        };
        // SQLite applies a PRAGMA when it compiles it.
        let accepts = |it: &Statement| !it.is_script() && !it.starts_with(&["PRAGMA"]);
        let statement = self.generator.next(accepts);
        let expected = session.model.describe(&statement);
        let found = stream.describe(self.cluster, &statement);
        let caller = format!("{}, describe", session.name);
        self.check(&caller, &statement, &found, &expected)
    }

    /// A transaction in one request, which stays open after most errors.
    fn hrana_batch(&mut self, session: &mut Session) -> Checked {
        let Handle::Hrana(stream) = &mut session.handle else {
            unreachable!()
        };
        session.is_reader = false;
        let mut statements = vec![Statement::plain(self.random.choice(BEGINS).unwrap())];
        // A batch that writes takes the lock at once, so `query_only` would fail its first step.
        let may_write = !session.model.is_query_only();
        let accepts = |it: &Statement| !it.is_script() && (may_write || !it.needs_write_lock());
        for _ in 0..self.random.usize(1..4) {
            statements.push(self.generator.next(accepts));
        }
        statements.push(Statement::plain("COMMIT"));
        let mut expected = Vec::new();
        for statement in &statements {
            if !expected.last().is_some_and(has_failed) {
                expected.push(session.model.run(statement));
            }
        }
        let found = stream.batch(self.cluster, &statements);
        let caller = format!("{}, batch", session.name);
        self.check_all(&caller, &statements, &found, &expected)?;
        let is_aborted = expected[1..].iter().any(has_failed);
        self.acknowledge_abort(session, is_aborted)
    }

    /// A stream for one statement or description, as libSQL's clients open it.
    pub(super) fn brief_stream(&mut self) -> Checked {
        let (mut session, may_write) = (self.open(FrontEnd::Hrana)?, self.writer().is_none());
        if let Handle::Hrana(stream) = &mut session.handle {
            stream.closes = true;
        }
        session.name += ", closed at once";
        if self.one_in(4) {
            return self.describe(&mut session);
        }
        let statement = (self.generator).next(|it| may_write || !it.needs_write_lock());
        self.run(&mut session, &statement).map(drop)
    }

    /// A level below `linearizable` that still includes all acknowledged writes.
    pub(super) fn weak_level(&mut self, node: usize) -> Result<ReadLevel, String> {
        let position = self.cluster.position(self.database)?;
        Ok(match self.random.u8(..3) {
            0 if node == self.cluster.leader => ReadLevel::Leader,
            1 => ReadLevel::After(position),
            _ => ReadLevel::Local {
                index_min: position.index(),
                staleness_max: None,
            },
        })
    }

    /// Such a read has the handle's settings, but none of its other state.
    fn embedded_weak_read(&mut self, session: &mut Session) -> Checked {
        let Handle::Embedded(database) = &session.handle else {
            unreachable!()
        };
        if session.model.has_private_state() {
            return Ok(());
        }
        let level = self.weak_level(EMBEDDED_NODE)?;
        let query = (self.generator).next(|it| it.is_query() && !it.reads_counters());
        let found = database.query_with(level, &query.sql, query.parameters.as_slice());
        let (found, expected) = (handles::of_rows(found), session.model.run(&query));
        let caller = format!("{}, {level:?}", session.name);
        self.check(&caller, &query, &found, &expected)
    }

    /// Such a read belongs to no session.
    fn dqlite_weak_read(&mut self) -> Checked {
        let node = self.random.usize(1..=NODES);
        let level = self.weak_level(node)?;
        let query = (self.generator).next(|it| it.is_query() && it.parameters.is_empty());
        let client = Client::connect_to(&self.cluster.address(node));
        let found = client.and_then(|mut it| it.query_at(level, self.database, &query.sql));
        let expected = if query.reads_counters() {
            response::rejection("use the level linearizable")
        } else {
            Model::open(self.directory).run(&query)
        };
        let caller = format!("Dqlite at node {node}, {level:?}");
        self.check(&caller, &query, &handles::of_batch(found), &expected)
    }
}
