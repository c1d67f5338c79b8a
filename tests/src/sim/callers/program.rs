//! What a caller asks of its session: transactions and single writes, which it may pipeline.

use std::collections::VecDeque;

use ringlite_types::Work;

use crate::sim::random::Random;

pub(super) const DATABASE: &str = "ledger";
pub(super) const SCHEMA: &str =
    "CREATE TABLE IF NOT EXISTS entry (position INTEGER PRIMARY KEY, id INTEGER NOT NULL)";
pub(super) const ALL_ROWS: &str = "SELECT id FROM entry ORDER BY position";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Statement {
    Begin(&'static str),
    Read,
    Write(i64),
    /// A script that may move to a worker before it reaches its write.
    SlowWrite(i64),
    /// It has no effect on the rows.
    Other(&'static str),
    Commit,
    Rollback,
}

impl Statement {
    pub(super) fn work(self) -> Work {
        let insert = |id| format!("INSERT INTO entry (id) VALUES ({id})");
        let sql = match self {
            Self::Read => return Work::query("SELECT max(position) FROM entry", Vec::new()),
            Self::Begin(sql) | Self::Other(sql) => sql.to_owned(),
            Self::Write(id) => insert(id),
            Self::SlowWrite(id) => format!(
                "SELECT 1 FROM (SELECT id FROM entry LIMIT 9) WHERE id < 0; {}",
                insert(id)
            ),
            Self::Commit => "COMMIT".to_owned(),
            Self::Rollback => "ROLLBACK".to_owned(),
        };
        Work::execute(&sql, Vec::new())
    }
}

/// Draws the statements of a round. `ids` counts the writes of all callers.
pub(super) fn draw(random: &mut Random, ids: &mut i64) -> VecDeque<Statement> {
    let mut write = |random: &mut Random| {
        *ids += 1;
        if random.per_mille(300) {
            Statement::SlowWrite(*ids)
        } else {
            Statement::Write(*ids)
        }
    };
    if random.per_mille(250) {
        return (0..random.between(1, 4)).map(|_| write(random)).collect();
    }
    let begin = random.one_of(&["BEGIN", "BEGIN", "BEGIN IMMEDIATE"]);
    let mut statements = VecDeque::from([Statement::Begin(begin)]);
    statements.extend(random.per_mille(600).then_some(Statement::Read));
    for _ in 0..random.between(1, 4) {
        match random.below(10) {
            0 | 1 => statements.push_back(Statement::Other(
                "INSERT OR ROLLBACK INTO entry (id) VALUES (NULL)",
            )),
            2 => statements.extend(["SAVEPOINT s", "RELEASE s"].map(Statement::Other)),
            _ => {}
        }
        statements.push_back(write(random));
    }
    statements.push_back(random.one_of(&[
        Statement::Commit,
        Statement::Commit,
        Statement::Rollback,
    ]));
    statements
}
