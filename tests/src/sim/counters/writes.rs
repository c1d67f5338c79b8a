//! The writes that increment counters, and the responses that they must get.

use ringlite::{Error, Result, Value};
use ringlite_types::{
    Batch, BatchStatement, BatchUse, Executed, OUTPUT_BYTES_MAX, Reply, RowLimit, StatementResult,
    Work,
};
use rusqlite::ffi;

use crate::sim::operation::text;
use crate::sim::procedures;
use crate::sim::random::Random;

/// The second one is attached to the first.
pub(super) const DATABASES: [&str; 2] = ["counters", "counters2"];

pub(super) const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS counter (id INTEGER PRIMARY KEY, n INTEGER CHECK (n > 0));
    CREATE TABLE IF NOT EXISTS output (id INTEGER PRIMARY KEY, data BLOB);
    CREATE TABLE IF NOT EXISTS filler (id INTEGER PRIMARY KEY, data BLOB);";

const COUNTERS_MAX: i64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Statement,
    Returning,
    /// Its later statements depend on `last_insert_rowid()`.
    Script,
    /// Its last statement fails.
    FailingScript,
    /// It has a transaction that is replicated in chunks.
    LargeScript,
    Vacuum,
    /// It commits in an attached database, and in both.
    Joint,
    /// It sets a PRAGMA, and so cannot be resumed.
    ChangesSession,
    Batch,
    BatchTransaction,
    /// Only the COMMIT is tagged.
    Transaction,
    /// A transaction on a lent connection.
    Closure,
    /// A procedure that stores its output, which differs in each run.
    Call,
    /// The same, but it returns an error of the application.
    RejectedCall,
    /// Each statement must change one row, and the second one returns a stored output.
    AtomicBatch,
    /// The same, but its last statement must change two rows.
    UnmetBatch,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) shape: Shape,
    /// The id of its first counter.
    first: i64,
    is_keyed: bool,
}

fn increment(schema: &str, id: impl std::fmt::Display) -> String {
    format!("INSERT INTO {schema}.counter VALUES ({id}, 1) ON CONFLICT DO UPDATE SET n = n + 1")
}

/// Whether faults explain this error.
pub(super) fn may_fail(error: &Error) -> bool {
    error.is_retryable() || error.code() == ffi::SQLITE_FULL
}

impl Write {
    pub(super) fn drawn(number: i64, is_on_leader: bool, random: &mut Random) -> Self {
        let shape = if is_on_leader && random.per_mille(300) {
            Shape::Closure
        } else {
            random.one_of(&[
                Shape::Statement,
                Shape::Statement,
                Shape::Returning,
                Shape::Script,
                Shape::Script,
                Shape::FailingScript,
                Shape::LargeScript,
                Shape::Vacuum,
                Shape::Joint,
                Shape::ChangesSession,
                Shape::Batch,
                Shape::BatchTransaction,
                Shape::Transaction,
            ])
        };
        let mut write = Self {
            shape,
            first: number * COUNTERS_MAX,
            is_keyed: false,
        };
        let is_batch = matches!(shape, Shape::Batch | Shape::BatchTransaction);
        let keyed_per_mille = if is_batch { 700 } else { 250 };
        write.is_keyed = !write.is_transaction() && random.per_mille(keyed_per_mille);
        write
    }

    /// A call of a procedure, or an atomic batch.
    pub(super) fn drawn_one_trip(number: i64, random: &mut Random) -> Self {
        let shape = match random.below(10) {
            0 => Shape::RejectedCall,
            1 => Shape::UnmetBatch,
            2..5 => Shape::AtomicBatch,
            _ => Shape::Call,
        };
        Self {
            shape,
            first: number * COUNTERS_MAX,
            is_keyed: false,
        }
    }

    pub(super) fn is_one_trip(&self) -> bool {
        matches!(
            self.shape,
            Shape::Call | Shape::RejectedCall | Shape::AtomicBatch | Shape::UnmetBatch
        )
    }

    pub(super) fn key(&self) -> Option<[u8; 16]> {
        (self.is_keyed).then(|| i128::from(self.first).to_le_bytes())
    }

    /// Whether it is lost with its session, and so is not run again.
    pub(super) fn is_transaction(&self) -> bool {
        matches!(self.shape, Shape::Transaction | Shape::Closure)
    }

    pub(super) fn counters(&self) -> std::ops::Range<i64> {
        let is_single = matches!(
            self.shape,
            Shape::Statement | Shape::Returning | Shape::Transaction | Shape::Closure
        );
        self.first..self.first + if is_single { 1 } else { COUNTERS_MAX }
    }

    /// What a session runs before the tagged request.
    pub(super) fn prelude(&self, is_retry: bool) -> Option<String> {
        match self.shape {
            Shape::Joint => Some(format!("ATTACH '{}' AS other", DATABASES[1])),
            Shape::Transaction if !is_retry => Some(format!("BEGIN IMMEDIATE; {}", self.sql())),
            _ => None,
        }
    }

    pub(super) fn sql(&self) -> String {
        let [a, b, c] = [0, 1, 2].map(|step| increment("main", self.first + step));
        let next = increment("main", "last_insert_rowid() + 1");
        match self.shape {
            Shape::Returning => format!("{a} RETURNING id, n"),
            Shape::Script => format!("{a}; {next}; {next}"),
            Shape::FailingScript => format!("{a}; {b}; {c}; INSERT INTO counter VALUES (0, 0)"),
            Shape::LargeScript => format!(
                "{a}; BEGIN; {b}; REPLACE INTO filler VALUES (1, randomblob(50000)); COMMIT; {c}"
            ),
            Shape::Vacuum => format!("{a}; {b}; VACUUM; {c}"),
            Shape::Joint => {
                let other = increment("other", self.first + 1);
                format!("{a}; BEGIN; {other}; {c}; COMMIT; DELETE FROM other.filler")
            }
            Shape::ChangesSession => format!("PRAGMA recursive_triggers = 1; {a}; {b}; {c}"),
            Shape::Call | Shape::RejectedCall => {
                let is_large = self.first % 31 == 0;
                let output = self.store_output(if is_large { OUTPUT_BYTES_MAX } else { 8 });
                format!("{a}; {next}; {next}; {output}")
            }
            _ => a,
        }
    }

    /// A statement that stores random bytes under the id of the first counter, and returns them.
    fn store_output(&self, bytes: usize) -> String {
        let id = self.first;
        format!("REPLACE INTO output VALUES ({id}, randomblob({bytes})) RETURNING data")
    }

    /// The tagged request.
    pub(super) fn work(&self) -> Work {
        match self.shape {
            Shape::Transaction | Shape::Closure => Work::Execute(text("COMMIT")),
            Shape::Returning => Work::Query {
                source: text(self.sql()),
                limit: RowLimit::Batches { bytes: 1 },
            },
            Shape::Batch | Shape::BatchTransaction => {
                let [a, b, c] = [0, 1, 2].map(|step| increment("main", self.first + step));
                let texts = if self.shape == Shape::Batch && self.first % 2 == 0 {
                    let first = format!("BEGIN; {a}; COMMIT; VACUUM; {b} RETURNING n");
                    [first, format!("SAVEPOINT s; {c}; RELEASE s")]
                } else {
                    [format!("{a}; {b} RETURNING n"), c]
                };
                let statements = texts.map(|sql| BatchStatement {
                    sql: sql.into(),
                    ..BatchStatement::default()
                });
                Work::Batch(Batch {
                    is_transaction: self.shape == Shape::BatchTransaction,
                    ..Batch::new(statements.into(), BatchUse::Execute)
                })
            }
            Shape::Call | Shape::RejectedCall => Work::Call {
                name: match self.shape {
                    Shape::Call => procedures::COMMIT.into(),
                    _ => procedures::REJECT.into(),
                },
                input: self.sql().into_bytes().into(),
            },
            Shape::AtomicBatch | Shape::UnmetBatch => {
                let [a, b, c] = [0, 1, 2].map(|step| increment("main", self.first + step));
                let last = 1 + u64::from(self.shape == Shape::UnmetBatch);
                let statements = [(a, 1), (self.store_output(8), 1), (b, 1), (c, last)];
                let statements = statements.map(|(sql, changes)| BatchStatement {
                    sql: sql.into(),
                    required_changes: Some(changes),
                    ..BatchStatement::default()
                });
                Work::Batch(Batch::atomic(statements.into()))
            }
            _ => Work::Execute(text(self.sql())),
        }
    }

    /// Checks a final response. Returns whether all increments are committed.
    pub(super) fn is_acknowledged_by(&self, reply: &Result<Reply>) -> bool {
        let last = Executed {
            last_insert_rowid: self.counters().end - 1,
            changes: 1,
        };
        match (self.shape, reply) {
            (Shape::FailingScript, Err(error)) if error.is_constraint_violation() => {}
            (_, Err(error)) if may_fail(error) => return false,
            (Shape::Joint, Ok(Reply::Executed(executed))) => {
                assert_eq!(executed.last_insert_rowid, last.last_insert_rowid);
            }
            (_, Ok(Reply::Executed(executed))) => assert_eq!(*executed, last, "{self:?}"),
            (Shape::Returning, Ok(Reply::Rows(rows))) if rows.complete => {
                assert_eq!(rows.rows, [[self.first, 1].map(Value::Integer)]);
            }
            (_, Ok(Reply::Batch { answers, .. })) => {
                let [
                    (StatementResult::Rows(rows), _),
                    (StatementResult::Executed(executed), _),
                ] = &answers[..]
                else {
                    panic!("{self:?} got {answers:?}");
                };
                assert!(
                    rows.values()
                        .eq([1_i64].map(rusqlite::types::ValueRef::Integer))
                );
                assert_eq!(*executed, last);
            }
            _ => panic!("{self:?} got {reply:?}"),
        }
        true
    }
}
