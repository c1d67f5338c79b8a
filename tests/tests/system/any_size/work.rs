//! The kinds of large work, and how to tell whether one was done.

use std::io::{BufWriter, Write};
use std::process::{Command, Stdio};

use ringlite::{Client, ClientOptions, Value};
use ringlite_tests::nodes::wait_until;

use super::PROGRAM;

const ROW_BYTES: usize = 1_000;

const TABLE: &str = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, data)";

/// Leaves something in every page, so that all of them are written.
const DELETE: &str = "DELETE FROM t WHERE id % 10 <> 0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Vacuum,
    Index,
    Dump,
    Delete,
}

/// One of them, in a database of its own.
pub(super) struct Work {
    pub(super) kind: Kind,
    pub(super) database: String,
    /// Of the table before anything is deleted.
    rows: usize,
}

/// What a database holds: its rows, its indexes, and whether half of its pages are free.
pub(super) type State = [i64; 3];

/// A program that is built for tests takes too long for many statements.
fn dumped_row_bytes() -> usize {
    ROW_BYTES * if super::is_measured() { 1 } else { 20 }
}

impl Kind {
    /// All, or those that `ANY_WORK` names.
    pub(super) fn wanted() -> impl Iterator<Item = Self> {
        let all = [Self::Vacuum, Self::Index, Self::Dump, Self::Delete];
        super::wanted("ANY_WORK", all)
    }
}

impl Work {
    /// Makes its database, so that the work writes at least `bytes`.
    pub(super) fn prepare(kind: Kind, bytes: usize, addresses: &[String], name: &str) -> Self {
        let rows = match kind {
            Kind::Index => bytes / ROW_BYTES,
            Kind::Dump => bytes / dumped_row_bytes(),
            Kind::Delete => 2 * bytes / ROW_BYTES,
            Kind::Vacuum => 3 * bytes / ROW_BYTES,
        };
        let work = Self {
            kind,
            database: name.to_owned(),
            rows: rows / 10 * 10,
        };
        // A disk may have been full a moment ago. Each statement is idempotent, because after an
        // election a failed one may have been committed.
        let execute = |sql, values: &[Value]| {
            wait_until(sql, || {
                let executed = work.open(addresses)?.execute(sql, values);
                executed.map_err(|error| error.to_string())
            });
        };
        execute(TABLE, &[]);
        if kind != Kind::Dump {
            let fill =
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
                        INSERT OR IGNORE INTO t SELECT i, randomblob(?2) FROM n";
            let values = [work.rows, ROW_BYTES - 20].map(|number| Value::Integer(number as i64));
            execute(fill, &values);
        }
        if kind == Kind::Vacuum {
            let kept = Value::Integer(work.rows as i64 / 3);
            execute("DELETE FROM t WHERE id > ?", &[kept]);
        }
        work
    }

    pub(super) fn open(&self, addresses: &[String]) -> Result<Client, String> {
        let opened = Client::connect(addresses, ClientOptions::default())
            .and_then(|mut client| client.open(&self.database).map(|()| client));
        opened.map_err(|error| error.to_string())
    }

    /// Does it. The error is what its client was told.
    pub(super) fn run(&self, addresses: &[String]) -> Result<(), String> {
        let sql = match self.kind {
            Kind::Vacuum => "VACUUM",
            Kind::Index => "CREATE INDEX by_data ON t (data)",
            Kind::Delete => DELETE,
            Kind::Dump => return self.load_dump(addresses),
        };
        let executed = self.open(addresses)?.execute(sql, &[]);
        executed.map(drop).map_err(|error| error.to_string())
    }

    /// Pipes a statement for each row into the shell, as `sqlite3 .dump` does.
    fn load_dump(&self, addresses: &[String]) -> Result<(), String> {
        let mut shell = Command::new(PROGRAM)
            .args(["shell", &addresses.join(","), "--db", &self.database])
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut dump = BufWriter::new(shell.stdin.take().unwrap());
        let text = "dump".repeat((dumped_row_bytes() - 20) / 4);
        let mut write = || {
            writeln!(dump, "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;")?;
            for id in 1..=self.rows {
                writeln!(dump, "INSERT INTO t VALUES({id},'{text}');")?;
            }
            writeln!(dump, "COMMIT;")
        };
        // A shell that fails reads no more, and says why.
        drop(write());
        drop(dump);
        let ended = shell.wait_with_output().unwrap();
        if ended.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&ended.stderr).trim().to_owned())
        }
    }

    /// What its database holds before it, and after it.
    pub(super) fn states(&self) -> [State; 2] {
        let rows = self.rows as i64;
        match self.kind {
            Kind::Vacuum => [[rows / 3, 0, 1], [rows / 3, 0, 0]],
            Kind::Index => [[rows, 0, 0], [rows, 1, 0]],
            Kind::Dump => [[0, 0, 0], [rows, 0, 0]],
            Kind::Delete => [[rows, 0, 0], [rows / 10, 0, 1]],
        }
    }

    /// What it holds now.
    pub(super) fn state(&self, addresses: &[String]) -> State {
        let sql = "SELECT (SELECT count(*) FROM t),
                          (SELECT count(*) FROM sqlite_schema WHERE type = 'index'),
                          2 * freelist_count > page_count
                   FROM pragma_freelist_count, pragma_page_count";
        let found = wait_until("an answer", || {
            let found = self.open(addresses)?.query(sql, &[]);
            found.map_err(|error| error.to_string())
        });
        [0, 1, 2].map(|column| match found.rows[0][column] {
            Value::Integer(number) => number,
            ref other => panic!("{other:?}"),
        })
    }
}
