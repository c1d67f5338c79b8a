//! What operations ask, step by step.

use std::sync::OnceLock;

use bytes::Bytes;
use ringlite_replica::request::{Admin, Request};
use ringlite_types::{RowLimit, SessionOptions, Source, Work};

use super::{
    ACCOUNTS, DATABASES, FLEETING, KINDS, Meaning, Operation, PARTS, PIECES, REGISTERS, RESTORED,
    RESTORED_ROWS, Role, Step, UNCONTESTED,
};
use crate::sim::oracle::Oracle;
use crate::sim::random::Random;

pub(crate) fn text(sql: impl AsRef<str>) -> Source {
    Source::text(sql.as_ref(), Vec::new())
}

fn execute(sql: impl AsRef<str>) -> Request {
    Request::Sql(Work::Execute(text(sql)))
}

pub(crate) fn query(sql: impl AsRef<str>) -> Request {
    let limit = RowLimit::Whole { bytes_max: 1 << 20 };
    let source = text(sql);
    Request::Sql(Work::Query { source, limit })
}

fn read_register(key: u64) -> Request {
    query(format!(
        "SELECT version, token FROM register WHERE key = {key}"
    ))
}

fn large_insert(token: u64) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {PARTS})
         INSERT INTO large SELECT {token}, i, replace(hex(zeroblob(900)), '00', 'xy') FROM n"
    )
}

impl Operation {
    /// Something that a client of this role does.
    pub(crate) fn drawn(oracle: &mut Oracle, random: &mut Random, role: Role) -> Operation {
        let (database, key, kind) = match role {
            Role::Any => (
                random.below(DATABASES as u64),
                random.below(REGISTERS),
                random.below(KINDS),
            ),
            Role::Other => (0, random.below(REGISTERS), random.below(KINDS)),
            Role::Writer => (1, 0, 28),
            Role::Reader => (1, 0, random.one_of(&[42, 42, 42, 85])),
            Role::Embedded => (1, 0, 42),
        };
        let mut operation = Operation::empty(database as usize);
        match kind {
            0..18 => operation.insert(oracle, random),
            18..28 => operation.contest(oracle, random),
            28..42 => operation.write_register(key, oracle),
            42..60 => {
                operation.step(
                    read_register(key),
                    Meaning::Register { key, write: false },
                    0,
                );
            }
            60..70 => operation.transfer(oracle, random),
            70..74 => operation.read_all(),
            74..80 => operation.write_large(oracle),
            80..85 => operation.stream(oracle, random),
            85..91 => operation.reopen(key, random),
            91..93 => operation.write_fleeting(oracle),
            93..94 => operation.drop_fleeting(),
            94..95 => operation.restore(random),
            95..96 => operation.read_restored(),
            96..98 => operation.create(oracle, random),
            98..112 => operation.use_cell(oracle, random),
            112..120 => operation.append(oracle, random),
            120..126 => operation.read_lists(random),
            126..132 => operation.write_across(oracle, random),
            132..135 => operation.read_across(),
            _ => operation.work_in_bulk(oracle, random),
        }
        operation.is_alone = operation.steps.len() == 1;
        // A session whose database may be gone is of no use any more.
        operation.walks_out =
            random.per_mille(40) || operation.name == FLEETING || operation.attaches;
        operation
    }

    pub(crate) fn empty(database: usize) -> Operation {
        Operation {
            name: format!("db{database}"),
            database,
            options: SessionOptions::default(),
            steps: std::collections::VecDeque::new(),
            tokens: Vec::new(),
            asked_commit: false,
            asked: None,
            floor: 0,
            looked_at: None,
            register: None,
            call: None,
            is_alone: false,
            attaches: false,
            batch_pause: 0,
            walks_out: false,
        }
    }

    fn step(&mut self, request: Request, meaning: Meaning, pause: u64) {
        self.steps.push_back(Step {
            request,
            meaning,
            commits: false,
            pause,
        });
    }

    pub(super) fn commit_step(&mut self, request: Request, meaning: Meaning, pause: u64) {
        self.steps.push_back(Step {
            request,
            meaning,
            commits: true,
            pause,
        });
    }

    fn new_token(&mut self, oracle: &mut Oracle) -> u64 {
        let token = oracle.token();
        self.tokens.push(token);
        token
    }

    /// A fresh row; two of them in a script; or a script whose second part must fail.
    fn insert(&mut self, oracle: &mut Oracle, random: &mut Random) {
        let first = self.new_token(oracle);
        let insert = |id, token| format!("INSERT INTO item VALUES ({id}, {token});");
        // Rows of scripts are out of the way of those who contest rows.
        let row = UNCONTESTED + first;
        match random.below(5) {
            // What depends on chance and on time is the same on all nodes.
            4 => {
                let noise = "INSERT OR REPLACE INTO noise \
                             VALUES (1, random(), julianday('now'), randomblob(8))";
                self.commit_step(execute(insert(row, first) + noise), Meaning::Committed, 0);
            }
            0 => {
                let second = self.new_token(oracle);
                let sql = insert(row, first) + &insert(UNCONTESTED + second, second);
                self.commit_step(execute(sql), Meaning::Committed, 0);
            }
            1 => {
                let sql = insert(row, first) + &insert(row, first);
                self.commit_step(execute(sql), Meaning::Duplicate { row }, 0);
            }
            _ => {
                let sql = insert(first, first);
                self.commit_step(execute(sql), Meaning::Inserted { row: first }, 0);
            }
        }
    }

    /// A row that somebody else may be inserting right now, or has inserted.
    fn contest(&mut self, oracle: &mut Oracle, random: &mut Random) {
        let known: Vec<_> = oracle
            .rows_that_exist()
            .filter(|(database, _)| *database == self.database)
            .collect();
        if random.per_mille(400) && !known.is_empty() {
            let (_, row) = random.one_of(&known);
            let sql = format!("INSERT INTO item VALUES ({row}, 0)");
            self.step(execute(sql), Meaning::Duplicate { row }, 0);
        } else {
            let row = oracle.newest_token().saturating_sub(random.below(6)).max(1);
            let token = self.new_token(oracle);
            let sql = format!("INSERT INTO item VALUES ({row}, {token})");
            self.commit_step(execute(sql), Meaning::Inserted { row }, 0);
        }
    }

    fn write_register(&mut self, key: u64, oracle: &mut Oracle) {
        let token = self.new_token(oracle);
        let sql = format!(
            "UPDATE register SET version = version + 1, token = {token} WHERE key = {key}
             RETURNING version, token"
        );
        self.commit_step(query(sql), Meaning::Register { key, write: true }, 0);
    }

    /// A transfer between two accounts, over several round trips.
    fn transfer(&mut self, oracle: &mut Oracle, random: &mut Random) {
        let token = self.new_token(oracle);
        let (from, to) = (random.below(ACCOUNTS), random.below(ACCOUNTS));
        let pause = random.one_of(&[0, 0, 0, 3, 20, 90, 200]);
        let script = random.per_mille(150);
        let statements = [
            format!("UPDATE account SET cents = cents - 1 WHERE id = {from}"),
            format!("UPDATE account SET cents = cents + 1 WHERE id = {to}"),
            format!("INSERT INTO transfer VALUES ({token})"),
        ];
        if script {
            let sql = format!("BEGIN; {}; COMMIT", statements.join(";"));
            self.commit_step(execute(sql), Meaning::Committed, 0);
            return;
        }
        self.options.repeats_reads = random.per_mille(500);
        self.step(execute("BEGIN"), Meaning::Nothing, 0);
        if random.per_mille(500) {
            self.step(query("SELECT sum(cents) FROM account"), Meaning::Sum, pause);
        }
        for statement in statements {
            self.step(execute(statement), Meaning::Nothing, random.below(3));
        }
        self.commit_step(execute("COMMIT"), Meaning::Committed, pause);
    }

    /// A row at the end of a list; or of both lists, in a transaction that looks at both.
    fn append(&mut self, oracle: &mut Oracle, random: &mut Random) {
        let token = self.new_token(oracle);
        let append = |key: u64| {
            format!(
                "INSERT INTO list SELECT {key}, coalesce(max(position), 0) + 1, {token} \
                 FROM list WHERE key = {key}"
            )
        };
        let (first, second) = random.one_of(&[(0, 1), (1, 0)]);
        if random.per_mille(500) {
            self.commit_step(execute(append(first)), Meaning::Appended, 0);
            return;
        }
        let pause = random.one_of(&[0, 0, 3, 20]);
        self.options.repeats_reads = random.per_mille(700);
        self.step(execute("BEGIN"), Meaning::Nothing, 0);
        self.read_list(first, true, 0);
        self.step(execute(append(first)), Meaning::Nothing, pause);
        self.read_list(second, false, 0);
        self.step(execute(append(second)), Meaning::Nothing, pause);
        self.commit_step(execute("COMMIT"), Meaning::Appended, pause);
    }

    /// A row in two databases, in one transaction.
    fn write_across(&mut self, oracle: &mut Oracle, random: &mut Random) {
        let token = self.new_token(oracle);
        self.attach_the_other();
        let insert = |table: &str| format!("INSERT INTO {table} VALUES ({token})");
        let (first, second) = (insert("main.pair"), insert("other.pair"));
        if random.per_mille(500) {
            let sql = format!("BEGIN; {first}; {second}; COMMIT");
            self.commit_step(execute(sql), Meaning::Committed, 0);
            return;
        }
        let pause = random.one_of(&[0, 3, 30]);
        self.step(execute("BEGIN"), Meaning::Nothing, 0);
        self.step(execute(first), Meaning::Nothing, 0);
        self.step(execute(second), Meaning::Nothing, pause);
        self.commit_step(execute("COMMIT"), Meaning::Committed, pause);
    }

    fn read_across(&mut self) {
        self.attach_the_other();
        let sql = "SELECT token FROM main.pair EXCEPT SELECT token FROM other.pair UNION ALL
                   SELECT token FROM
                   (SELECT token FROM other.pair EXCEPT SELECT token FROM main.pair)";
        self.step(query(sql), Meaning::Halves, 0);
    }

    fn attach_the_other(&mut self) {
        let other = 1 - self.database;
        let sql = format!("ATTACH 'db{other}' AS other");
        self.step(execute(sql), Meaning::Nothing, 0);
        self.attaches = true;
    }

    fn read_lists(&mut self, random: &mut Random) {
        let key = random.below(2);
        self.read_list(key, true, 0);
    }

    fn read_list(&mut self, key: u64, fresh: bool, pause: u64) {
        let sql = format!("SELECT token FROM list WHERE key = {key} ORDER BY position");
        self.step(query(sql), Meaning::List { key, fresh }, pause);
    }

    /// A register without a version, for the search for a linear order.
    fn use_cell(&mut self, oracle: &mut Oracle, random: &mut Random) {
        (self.database, self.name) = (0, "db0".to_owned());
        let key = oracle.histories.register();
        if random.per_mille(500) {
            let write = None;
            let sql = format!("SELECT value FROM cell WHERE key = {key}");
            self.step(query(sql), Meaning::Cell { key, write }, 0);
        } else {
            let value = oracle.token_of_no_row();
            let write = Some(value);
            let sql = format!(
                "INSERT INTO cell VALUES ({key}, {value})
                 ON CONFLICT DO UPDATE SET value = excluded.value RETURNING value"
            );
            self.commit_step(query(sql), Meaning::Cell { key, write }, 0);
        }
    }

    fn read_all(&mut self) {
        self.step(query("SELECT sum(cents) FROM account"), Meaning::Sum, 0);
        let halves = format!("SELECT token FROM large GROUP BY token HAVING count(*) <> {PARTS}");
        self.step(query(halves), Meaning::Halves, 0);
    }

    /// More than one entry holds.
    fn write_large(&mut self, oracle: &mut Oracle) {
        let token = self.new_token(oracle);
        self.commit_step(execute(large_insert(token)), Meaning::Large, 0);
    }

    /// Work that outgrows a page cache, and rewrites pages that are in the WAL already.
    fn work_in_bulk(&mut self, oracle: &mut Oracle, random: &mut Random) {
        self.step(execute("PRAGMA cache_size = 1"), Meaning::Nothing, 0);
        if random.per_mille(150) {
            let sql = random.one_of(&["VACUUM", "DROP TABLE IF EXISTS bulk"]);
            return self.step(execute(sql), Meaning::Nothing, 0);
        }
        let token = self.new_token(oracle);
        let bulk = "CREATE TABLE IF NOT EXISTS bulk (id INTEGER PRIMARY KEY, data BLOB);
                    REPLACE INTO bulk VALUES (1, randomblob(30000))";
        if random.per_mille(400) {
            // What the same run has committed just before.
            let sql = format!("{bulk}; {}", large_insert(token));
            return self.commit_step(execute(sql), Meaning::Large, 0);
        }
        let between = random.one_of(&["RELEASE s", "ROLLBACK TO s"]);
        self.step(execute("BEGIN IMMEDIATE; SAVEPOINT s"), Meaning::Nothing, 0);
        self.step(execute(bulk), Meaning::Nothing, 0);
        self.step(execute(between), Meaning::Nothing, random.below(3));
        self.step(execute(large_insert(token)), Meaning::Nothing, 0);
        self.commit_step(execute("COMMIT"), Meaning::Large, random.below(3));
    }

    /// A large write whose rows come back in batches: it holds the write lock meanwhile.
    fn stream(&mut self, oracle: &mut Oracle, random: &mut Random) {
        let token = self.new_token(oracle);
        let source = text(large_insert(token) + " RETURNING part");
        let limit = RowLimit::Batches { bytes: 225 };
        self.batch_pause = random.one_of(&[0, 0, 2, 10, 100, 200]);
        self.commit_step(
            Request::Sql(Work::Query { source, limit }),
            Meaning::Returning,
            0,
        );
    }

    /// Two transactions in one session, where the first ends in the request that begins the next.
    fn reopen(&mut self, key: u64, random: &mut Random) {
        let pause = random.one_of(&[0, 3, 30, 100]);
        let meaning = Meaning::Register { key, write: false };
        self.step(execute("BEGIN"), Meaning::Nothing, 0);
        self.step(read_register(key), meaning, 0);
        self.step(read_register(key), Meaning::SameRegister, pause);
        // These pages are not in the connection's cache, and others may have changed them since.
        self.read_all();
        self.read_list(key, false, 0);
        let between = random.one_of(&["ROLLBACK; BEGIN", "COMMIT; BEGIN", "ROLLBACK; SAVEPOINT s"]);
        self.step(execute(between), Meaning::Nothing, pause);
        self.step(read_register(key), meaning, random.below(2));
        self.step(read_register(key), Meaning::SameRegister, pause);
        self.step(execute("ROLLBACK"), Meaning::Nothing, 0);
    }

    /// A database that others may be creating right now.
    fn create(&mut self, oracle: &mut Oracle, random: &mut Random) {
        if random.per_mille(500) {
            oracle.extra_databases += 1;
        }
        self.name = format!("extra{}", oracle.extra_databases);
        let token = self.new_token(oracle);
        let sql = format!(
            "CREATE TABLE IF NOT EXISTS item (id INTEGER PRIMARY KEY, token INTEGER);
             INSERT INTO item VALUES ({token}, {token})"
        );
        self.commit_step(execute(sql), Meaning::Committed, 0);
    }

    /// A row, in whatever life of the database this is, and a look whether it is there.
    fn write_fleeting(&mut self, oracle: &mut Oracle) {
        FLEETING.clone_into(&mut self.name);
        // Nobody keeps account of it: it may go at any time.
        let row = oracle.newest_token();
        let sql = format!(
            "CREATE TABLE IF NOT EXISTS item (id INTEGER PRIMARY KEY, token INTEGER);
             INSERT OR REPLACE INTO item VALUES ({row}, {row})"
        );
        self.step(execute(sql), Meaning::Nothing, 0);
        let look = format!("SELECT count(*) FROM item WHERE id = {row}");
        self.step(query(look), Meaning::Present, 0);
    }

    fn drop_fleeting(&mut self) {
        FLEETING.clone_into(&mut self.name);
        let name = self.name.clone();
        self.step(Request::Admin(Admin::Drop { name }), Meaning::Dropped, 0);
    }

    fn restore(&mut self, random: &mut Random) {
        // The session is on another database, which it does not touch.
        FLEETING.clone_into(&mut self.name);
        let file = restored_file();
        let begin = Admin::BeginRestore {
            name: RESTORED.to_owned(),
            file_bytes: file.len() as u64,
            replace: true,
        };
        self.step(Request::Admin(begin), Meaning::Nothing, 0);
        for piece in file.chunks(file.len().div_ceil(PIECES)) {
            let chunk = Admin::RestoreChunk(Bytes::copy_from_slice(piece));
            let pause = random.one_of(&[0, 0, 5, 50]);
            self.step(Request::Admin(chunk), Meaning::Nothing, pause);
        }
        let finish = Request::Admin(Admin::FinishRestore);
        self.step(finish, Meaning::Restored, 0);
    }

    fn read_restored(&mut self) {
        RESTORED.clone_into(&mut self.name);
        let sql = "SELECT count(*) FROM item";
        self.step(query(sql), Meaning::RestoredRows, 0);
    }
}

/// A small database file with pages of 512 bytes.
pub(crate) fn restored_file() -> &'static [u8] {
    static FILE: OnceLock<Vec<u8>> = OnceLock::new();
    FILE.get_or_init(|| {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file.db");
        let connection = rusqlite::Connection::open(&path).expect("SQLite");
        let sql = format!(
            "PRAGMA page_size = 512;
             CREATE TABLE item (id INTEGER PRIMARY KEY, token INTEGER, data TEXT);
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {RESTORED_ROWS})
             INSERT INTO item
             SELECT i, 0, 'row ' || i || replace(hex(zeroblob(40)), '0', 'x') FROM n"
        );
        connection.execute_batch(&sql).expect("a file");
        drop(connection);
        std::fs::read(&path).expect("a file")
    })
}
