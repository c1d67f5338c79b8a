//! No answer depends on data that its user may not read.
//!
//! Generated statements run twice for each user, against two data sets that differ wherever the
//! user lacks `read`, and all rows and errors must be the same. What `docs/guides/security.md`
//! names as visible is left out: both sets have one schema, no statement violates a constraint, and
//! rowids and counts of changed rows are not compared. `PERMISSION_SEEDS` runs more seeds.

use std::process::Command;
use std::time::Duration;

use ringlite::{Client, ClientError, ClientOptions, ReadLevel, Value};
use ringlite_tests::generator::Random;
use ringlite_tests::nodes::Nodes;
use ringlite_tests::{certificates, process};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASES: [&str; 2] = ["app", "app.other"];
const STATEMENTS: usize = 160;

/// Users, with their permissions in each of the two databases.
const USERS: [(&str, [&str; 2]); 10] = [
    ("reader", ["read", "read"]),
    ("writer", ["write", "write"]),
    ("designer", ["schema", "schema"]),
    ("creator", ["create", "create"]),
    ("copier", ["backup", "backup"]),
    ("operator", ["operate", "operate"]),
    ("administrator", ["users", "users"]),
    ("owner", ["read,write,schema", "write"]),
    ("feeder", ["write", "read,write,schema"]),
    ("builder", ["write,schema", "read"]),
];

/// Every table has the columns `id` and `v`.
const SCHEMA: &str = "
    CREATE TABLE plain (id, v);
    CREATE TABLE keyed (id INTEGER PRIMARY KEY AUTOINCREMENT, v);
    CREATE INDEX by_v ON keyed (v);
    CREATE TABLE clustered (id PRIMARY KEY, v) WITHOUT ROWID;
    CREATE INDEX clustered_by_v ON clustered (v);
    CREATE TABLE sink (id, v);
    CREATE TABLE watched (id, v);
    CREATE TRIGGER copies AFTER INSERT ON watched BEGIN INSERT INTO sink SELECT * FROM plain; END;
    CREATE VIEW seen AS SELECT * FROM plain;
    CREATE VIEW joined AS SELECT 1 AS id, n.v FROM (SELECT 3 AS v) AS n JOIN plain USING (v);
    CREATE VIRTUAL TABLE words USING fts5 (id, v);
    CREATE VIRTUAL TABLE boxes USING rtree_i32 (id, v, w);
    CREATE VIRTUAL TABLE pages USING dbstat;";
const TABLES: [&str; 8] = [
    "plain",
    "keyed",
    "clustered",
    "sink",
    "seen",
    "joined",
    "words",
    "boxes",
];

/// A node with users.
struct Server {
    nodes: Nodes,
    directory: TempDir,
}

impl Server {
    fn start(users: &[(&str, [&str; 2])]) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut names = vec!["--host", "127.0.0.1", "--client", "root"];
        names.extend(users.iter().flat_map(|(name, _)| ["--client", name]));
        certificates::make(PROGRAM, directory.path(), &names);
        let options = certificates::options(directory.path(), "127.0.0.1");
        let mut arguments: Vec<_> = options.iter().map(String::as_str).collect();
        arguments.extend(["--vacuum-into", directory.path().to_str().unwrap()]);
        let nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
        let server = Self { nodes, directory };
        server.user("add", &["root"]);
        for database in DATABASES {
            server
                .client("root", database)
                .execute(SCHEMA, &[])
                .unwrap();
        }
        for (name, permissions) in users {
            if permissions[0] == permissions[1] {
                server.user("add", &[name, "--grant", permissions[0]]);
            } else {
                server.user(
                    "add",
                    &[name, "--grant", permissions[0], "--on", DATABASES[0]],
                );
                server.user("grant", &[name, permissions[1], "--on", DATABASES[1]]);
            }
        }
        server
    }

    fn user(&self, verb: &str, arguments: &[&str]) {
        let mut command = Command::new(PROGRAM);
        command.args(["user", verb, &self.nodes.addresses()[0]]);
        command.args(arguments);
        command.args(certificates::options(self.directory.path(), "client-root"));
        process::run(&mut command, b"", Duration::from_secs(60)).succeeded();
    }

    fn client(&self, user: &str, database: &str) -> Client {
        let files = certificates::client(self.directory.path(), user);
        let addresses = self.nodes.addresses();
        let client = Client::connect_with_tls(&addresses, ClientOptions::default(), &files);
        let mut client = client.unwrap();
        client.open(database).unwrap();
        client
    }

    /// Replaces all rows of a database by one of two data sets.
    fn fill(&self, database: &str, set: usize) {
        let rows = [
            "(1, 1), (2, 3), (3, 3)",
            "(2, 2), (4, 4), (5, 5), (6, 5), (7, 6)",
        ][set];
        let mut script = String::from("BEGIN; DROP TABLE IF EXISTS made;");
        for table in ["watched", "plain", "keyed", "clustered", "sink", "words"] {
            script += &format!("DELETE FROM {table}; INSERT INTO {table} VALUES {rows};");
        }
        script += &format!(
            "DELETE FROM boxes; INSERT INTO boxes SELECT id, v, v FROM plain;
             DROP TABLE IF EXISTS filler; CREATE TABLE filler AS SELECT zeroblob({set} * 90000);
             ANALYZE; COMMIT; VACUUM"
        );
        self.client("root", database).execute(&script, &[]).unwrap();
    }
}

/// Generates statements over `main` and the attached `o`.
struct Generator(Random);

impl Generator {
    fn schema(&mut self) -> &'static str {
        self.0
            .of::<&str>(&["", "main.", "MAIN.", "o.", "o.", "\"O\"."])
    }

    fn table(&mut self, tables: &[&str]) -> String {
        format!("{}{}", self.schema(), self.0.of(tables))
    }

    /// A SELECT of two columns.
    fn select(&mut self, depth: usize) -> String {
        let table = if depth > 0 && self.0.percent(25) {
            format!("({})", self.select(depth - 1))
        } else {
            self.table(&TABLES)
        };
        let column = *self.0.of(&["v", "v", "id"]);
        let guesses = format!("(SELECT column1 AS {column} FROM (VALUES (1), (2), (3), (4))) n");
        let pick = format!("SELECT n.{column} AS id, n.{column} AS v FROM");
        let (pages, schema) = (self.0.of(&["dbstat", "pages"]), self.0.of(&["main", "o"]));
        let join = *self
            .0
            .of(&["JOIN", "CROSS JOIN", "LEFT JOIN", "RIGHT JOIN"]);
        match self.0.below(12) {
            0 => format!("SELECT id, v FROM {table}"),
            1 => format!("SELECT count(*) AS id, 1 AS v FROM {table}"),
            2..=4 => format!("{pick} {guesses} {join} {table} USING ({column})"),
            5 => format!("{pick} {table} NATURAL {join} {guesses}"),
            6 => format!(
                "{pick} {guesses} WHERE (n.{column}, 3) IN {}",
                self.table(&TABLES)
            ),
            7 => format!("{pick} {guesses} WHERE EXISTS (SELECT 1 FROM {table} LIMIT 1 OFFSET 4)"),
            8 => format!(
                "WITH w AS MATERIALIZED ({pick} {guesses} NATURAL JOIN {table}) SELECT * FROM w"
            ),
            9 => format!(
                "SELECT count(*) AS id, 1 AS v FROM (SELECT '{schema}' AS schema) \
                 CROSS JOIN {pages} USING (schema)"
            ),
            10 => format!(
                "SELECT id, v FROM (SELECT 1 AS id, 1 AS v) FULL JOIN {table} USING (id, v)"
            ),
            _ => "SELECT 1 AS id, value AS v FROM json_each('[1, 2]')".to_owned(),
        }
    }

    fn statement(&mut self) -> String {
        let select = self.select(2);
        let target = self.table(&["sink", "plain", "watched"]);
        let keyed = self.table(&["keyed", "clustered"]);
        let returning = *self
            .0
            .of(&["", " RETURNING v", " RETURNING *", " RETURNING (SELECT v)"]);
        let pragma = *self.0.of(&["page_count", "freelist_count", "quick_check"]);
        match self.0.below(21) {
            0..=5 => select,
            6 => format!("INSERT INTO {target} SELECT * FROM ({select}){returning}"),
            7 => format!(
                "INSERT INTO kept SELECT * FROM {}",
                self.table(&TABLES[..4])
            ),
            8 => format!("INSERT INTO kept SELECT * FROM ({select})"),
            9 => format!("UPDATE {target} SET id = (SELECT sum(v) FROM ({select}))"),
            10 => format!("UPDATE {keyed} SET v = 2{returning}"),
            11 => format!("UPDATE kept SET v = s.v FROM ({select}) s"),
            12 => format!(
                "DELETE FROM {}{returning}",
                self.table(&["sink", "watched"])
            ),
            13 => format!(
                "INSERT INTO {keyed} VALUES (2, 0) ON CONFLICT DO UPDATE SET id = 2{returning}"
            ),
            14 => format!(
                "CREATE TABLE {}made AS {select}",
                self.0.of(&["temp.", "", "o."])
            ),
            15 => format!("SELECT * FROM {}", self.0.of(&["kept", "made", "o.made"])),
            16 => (*self.0.of(&["DROP TABLE temp.made", "DELETE FROM kept"])).to_owned(),
            17 => format!("PRAGMA {}{pragma}", self.schema()),
            18 => format!("SELECT count(*) FROM pragma_{pragma} NATURAL JOIN (SELECT 1)"),
            19 => format!("EXPLAIN QUERY PLAN {select}"),
            _ => format!("SELECT json(char(123) || (SELECT sum(v) FROM ({select})) % 2)"),
        }
    }
}

fn answer(client: &mut Client, sql: &str) -> Result<Vec<Vec<Value>>, String> {
    match client.query(sql, &[]) {
        Ok(batch) => Ok(batch.rows),
        Err(error @ ClientError::Failure { .. }) => Err(error.to_string()),
        Err(error) => panic!("{sql}: {error}"),
    }
}

/// Each statement of a seed with its answer, and that of a read at the level `local`.
fn transcript(server: &Server, user: &str, seed: u64) -> Vec<(String, String)> {
    let mut client = server.client(user, DATABASES[0]);
    let setup = "ATTACH 'app.other' AS o; CREATE TEMP TABLE kept (id, v)";
    client.execute(setup, &[]).unwrap();
    let mut generator = Generator(Random::new(seed));
    let run = |_| {
        let sql = generator.statement();
        let local = client.query_at(ReadLevel::LOCAL, DATABASES[1], &sql);
        let local = local.map(|batch| batch.rows).ok();
        let answers = format!("{:?}, {local:?}", answer(&mut client, &sql));
        (sql, answers)
    };
    (0..STATEMENTS).map(run).collect()
}

#[test]
fn no_answer_depends_on_data_that_the_user_may_not_read() {
    let server = Server::start(&USERS);
    let seeds = process::size("PERMISSION_SEEDS", 1) as u64;
    for (seed, (user, permissions)) in (0..seeds * 10).zip(USERS.iter().cycle()) {
        let [first, second] = [0, 1].map(|set| {
            for (database, permissions) in DATABASES.iter().zip(permissions) {
                // The reader shows that the statements can tell the sets apart.
                let is_visible = permissions.contains("read") && *user != "reader";
                server.fill(database, if is_visible { 0 } else { set });
            }
            transcript(&server, user, seed)
        });
        let mut pairs = first.iter().zip(&second);
        if *user == "reader" {
            let different = pairs.filter(|(one, other)| one != other).count();
            assert!(different > STATEMENTS / 5, "{different}");
        } else if let Some(difference) = pairs.find(|(one, other)| one != other) {
            panic!("seed {seed}, {user}: {difference:#?}");
        }
    }
}

fn is_denied<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Failure { code: 23, .. }))
}

#[test]
fn writes_that_reveal_nothing_need_no_read() {
    let server = Server::start(&[("writer", ["write"; 2]), ("loader", ["read", "write"])]);
    let mut writer = server.client("writer", "app");
    for sql in [
        "INSERT INTO keyed (v) VALUES (1)",
        "DELETE FROM plain RETURNING 1",
        "INSERT OR REPLACE INTO clustered VALUES (1, 1), (1, 2)",
        "INSERT INTO plain SELECT 1, 2 UNION ALL SELECT 3, 4",
        "INSERT INTO keyed VALUES (1, 1) ON CONFLICT DO UPDATE SET v = 5",
        "UPDATE plain SET v = 1",
        "UPDATE keyed SET v = (SELECT 1)",
        "UPDATE OR REPLACE keyed SET id = 1",
        "UPDATE OR REPLACE clustered SET id = 1",
        "UPDATE clustered SET v = 1",
        "DELETE FROM keyed",
        "DELETE FROM clustered WHERE random()",
        "SELECT name FROM sqlite_schema",
    ] {
        assert_eq!(answer(&mut writer, sql).err(), None, "{sql}");
    }
    let load = "ATTACH 'app.other' AS o; INSERT INTO o.sink SELECT * FROM plain;
                INSERT INTO o.sink SELECT 1, value FROM json_each('[1]')";
    server.client("loader", "app").execute(load, &[]).unwrap();
}

#[test]
fn a_compiled_statement_is_checked_again_when_anything_changes() {
    let server = Server::start(&[("writer", ["write"; 2])]);
    server.fill("app", 0);
    let (mut root, mut writer) = (server.client("root", "app"), server.client("writer", "app"));
    // The shared connections have compiled these for another user.
    let guess = "SELECT n.v FROM (SELECT 3 AS v) AS n JOIN plain USING (v)";
    let insert = format!("INSERT INTO sink (v) {guess}");
    root.execute(&insert, &[]).unwrap();
    root.query_at(ReadLevel::LOCAL, "app", guess).unwrap();
    assert!(is_denied(&writer.execute(&insert, &[])));
    assert!(is_denied(&writer.query_at(ReadLevel::LOCAL, "app", guess)));

    // A name comes to mean another table.
    for sql in [guess, "DELETE FROM plain RETURNING v"] {
        writer.execute("CREATE TEMP TABLE plain (v)", &[]).unwrap();
        let prepared = writer.prepare(sql).unwrap();
        writer.query_prepared(&prepared, &[]).unwrap();
        writer.execute("DROP TABLE temp.plain", &[]).unwrap();
        assert!(is_denied(&writer.query_prepared(&prepared, &[])), "{sql}");
    }

    // Another session changes the schema, which SQLite notices only when the statement runs.
    let trigger = format!("CREATE TRIGGER t AFTER INSERT ON keyed BEGIN {insert}; END");
    let prepared = writer
        .prepare("INSERT INTO keyed (v) VALUES (?) RETURNING 7")
        .unwrap();
    let run = |writer: &mut Client| writer.query_prepared(&prepared, &[Value::Integer(7)]);
    root.execute("CREATE TABLE harmless (a)", &[]).unwrap();
    assert_eq!(run(&mut writer).unwrap().rows, [[Value::Integer(7)]]);
    root.execute(&trigger, &[]).unwrap();
    assert!(is_denied(&run(&mut writer)));

    server.user("grant", &["writer", "read"]);
    run(&mut writer).unwrap();
    writer.query(guess, &[]).unwrap();
    server.user("revoke", &["writer", "read"]);
    assert!(is_denied(&writer.query(guess, &[])));
}

/// The reads of a transaction are repeated on a connection that lacks its temporary tables.
#[test]
fn repeated_reads_confirm_no_guess() {
    let server = Server::start(&[("writer", ["write"; 2])]);
    server.fill("app", 0);
    let insert = "INSERT INTO sink VALUES (1, 1)";
    let goes_on = |guess: i64| {
        let mut writer = server.client("writer", "app");
        let begin = format!("CREATE TEMP TABLE plain AS SELECT {guess} AS v; BEGIN");
        writer.execute(&begin, &[]).unwrap();
        let read = "SELECT max(v) FROM plain, main.sqlite_schema";
        writer.query(read, &[]).unwrap();
        server.client("writer", "app").execute(insert, &[]).unwrap();
        writer.execute(insert, &[]).is_ok()
    };
    assert_eq!(goes_on(2), goes_on(3));
}

/// These run their own queries, here on temporary views that join without naming a column.
#[test]
fn modules_and_functions_cannot_read_on_behalf_of_a_user() {
    let server = Server::start(&[("writer", ["write"; 2])]);
    server.fill("app", 0);
    let mut writer = server.client("writer", "app");
    let views = "CREATE TEMP VIEW x_rowid AS
                     SELECT 1 AS nodeno, n.v FROM (SELECT 3 AS v) AS n JOIN plain USING (v);
                 CREATE TEMP VIEW x (id, a, b) AS SELECT 1, 1, 1";
    writer.execute(views, &[]).unwrap();
    for sql in [
        "CREATE VIRTUAL TABLE temp.f USING fts5 (v, content = x_rowid, content_rowid = nodeno);
         INSERT INTO f (f) VALUES ('rebuild')",
        "CREATE VIRTUAL TABLE temp.s USING dbstat (main); CREATE TEMP TABLE t AS SELECT * FROM s",
        "CREATE TEMP TABLE report AS SELECT rtreecheck('temp', 'x')",
        "BEGIN IMMEDIATE; PRAGMA temp.delete_database; COMMIT",
    ] {
        assert!(is_denied(&writer.execute(sql, &[])), "{sql}");
    }
}

/// FTS4 compiles a PRAGMA when a connection first meets it, here while the INSERT is recompiled.
#[test]
fn a_call_of_optimize_hides_no_other_action() {
    let server = Server::start(&USERS[..1]);
    server.fill("app", 0);
    let mut root = server.client("root", "app");
    let create = "CREATE VIRTUAL TABLE f USING fts4 (x)";
    root.execute(create, &[]).unwrap();
    let mut reader = server.client("reader", "app");
    reader.execute("CREATE TEMP TABLE t (a)", &[]).unwrap();
    let insert = "INSERT INTO t VALUES (1) RETURNING 1";
    let prepared = reader.prepare(insert).unwrap();
    let trigger = "CREATE TEMP TRIGGER deletes AFTER INSERT ON t BEGIN
        SELECT optimize(1) WHERE 0; SELECT 1 FROM f WHERE 0; DELETE FROM sink; END";
    reader.execute(trigger, &[]).unwrap();
    assert!(is_denied(&reader.query_prepared(&prepared, &[])));
    assert!(!answer(&mut root, "SELECT 1 FROM sink").unwrap().is_empty());
}

#[test]
fn vacuum_into_needs_the_permission_backup() {
    let server = Server::start(&[
        ("owner", ["read,write,schema"; 2]),
        ("copier", ["backup"; 2]),
    ]);
    let copy = server.directory.path().join("copy.db");
    let vacuum = "VACUUM INTO 'copy.db'";
    let mut owner = server.client("owner", "app");
    owner.execute("VACUUM", &[]).unwrap();
    assert!(is_denied(&owner.execute(vacuum, &[])));
    let computed = "VACUUM INTO (SELECT 'copy.db' FROM (SELECT count(*) FROM words))";
    owner.execute(computed, &[]).unwrap_err();
    assert!(!copy.exists());
    let mut copier = server.client("copier", "app");
    assert!(is_denied(&copier.execute("VACUUM", &[])));
    copier.execute(vacuum, &[]).unwrap();
    assert!(copy.exists());
}
