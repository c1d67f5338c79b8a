//! Every value round-trips bit for bit through every front end, import and dump.
//!
//! `VALUES_SEED` and `VALUES_ROWS` choose the generated rows.

use std::fmt::Write as _;
use std::time::Duration;

use ringlite::{Client, ClientOptions, ColumnKind, Database, Node, ReadLevel, Value};
use ringlite_node::local_cluster::free_addresses;
use ringlite_protocol::{Request, Response};
use ringlite_tests::nodes::wait_until;
use ringlite_tests::{process, raw};
use serde_json::value::RawValue;

use super::{Desk, LIMIT};

const COLUMNS: &str = "(i INTEGER, r REAL, t TEXT, b BLOB, a)";

const INTEGERS: [i64; 7] = [0, 1, -1, i64::MIN, i64::MAX, (1 << 53) + 1, -(1 << 53) - 1];

const REALS: [f64; 12] = [
    -0.0,
    0.0,
    f64::INFINITY,
    f64::NEG_INFINITY,
    f64::MAX,
    f64::MIN_POSITIVE,
    5e-324,
    0.1 + 0.2,
    3.0,
    1e16,
    9_223_372_036_854_775_808.0,
    1e22,
];

const FRAGMENTS: [&str; 20] = [
    "\0",
    "\r",
    "\n",
    "\r\n",
    "\t",
    " ",
    "'",
    "\"",
    "\\",
    ",",
    ";",
    "\\0000",
    "\u{1b}",
    "\u{feff}",
    "\u{10ffff}",
    "\u{a0}",
    "007",
    "1e3",
    "NULL",
    "\n.quit\n",
];

type Rows = Vec<Vec<Value>>;

fn generate(random: &mut fastrand::Rng, kind: usize) -> Value {
    let is_edge = random.bool();
    match kind {
        _ if random.u8(..20) == 0 => Value::Null,
        0 if is_edge => Value::Integer(random.choice(INTEGERS).unwrap()),
        0 => Value::Integer(random.i64(..) >> random.u32(..64)),
        1 if is_edge => Value::Real(random.choice(REALS).unwrap()),
        // Shifted bits are subnormal. SQLite stores NaN as NULL.
        1 => Some(f64::from_bits(
            random.u64(..) >> random.choice([0, 0, 0, 12]).unwrap(),
        ))
        .filter(|real| !real.is_nan())
        .map_or(Value::Null, Value::Real),
        2 => {
            let mut text = String::new();
            for _ in 0..random.u8(..8) {
                match random.u8(..3) {
                    0 => text.push(random.char(..)),
                    _ => text.push_str(random.choice(FRAGMENTS).unwrap()),
                }
            }
            Value::Text(text)
        }
        _ => Value::Blob(
            (0..random.u8(..12))
                .map(|_| random.u8(..) >> random.u8(..8))
                .collect(),
        ),
    }
}

/// Rows as SQLite keeps them: a REAL column has no negative zero.
fn generate_rows() -> Rows {
    let mut random = fastrand::Rng::with_seed(process::size("VALUES_SEED", 1) as u64);
    let row = |number: usize| {
        let mut row: Vec<_> = [0, 1, 2, 3, number % 4]
            .map(|kind| generate(&mut random, kind))
            .into();
        if let Value::Real(real) = &mut row[1] {
            *real += 0.0;
        }
        row
    };
    let mut rows: Rows = (0..process::size("VALUES_ROWS", 60)).map(row).collect();
    rows[0][4] = Value::Real(-0.0);
    rows[0][2] = Value::Text("a\0b".into());
    rows
}

#[track_caller]
fn assert_same(way: &str, found: &[Vec<Value>], expected: &[Vec<Value>]) {
    assert_eq!(found.len(), expected.len(), "{way}");
    for (found, expected) in found.iter().zip(expected) {
        // Not `==`, for which -0.0 is 0.0.
        assert_eq!(format!("{found:?}"), format!("{expected:?}"), "{way}");
    }
}

/// Three embedded nodes, and the rows in their table `source`.
struct Scene {
    /// The leader first.
    nodes: Vec<(Node, String)>,
    rows: Rows,
    desk: Desk,
}

impl Scene {
    fn new() -> Self {
        let desk = Desk::new();
        let members: Vec<_> = (1..).zip(free_addresses(3).unwrap()).collect();
        let start = |(id, address): &(u64, String)| {
            let builder = Node::builder(desk.path(&format!("embedded-{id}")))
                .id(*id)
                .listen(address)
                .cluster(members.clone())
                .timeouts(Duration::from_millis(50), Duration::from_secs(3));
            let node = builder.start().unwrap();
            ringlite::http::serve(&node).unwrap();
            (node, address.clone())
        };
        let mut nodes: Vec<_> = members.iter().map(start).collect();
        let leader = Client::connect(&[members[0].1.clone()], ClientOptions::default()).unwrap();
        nodes.sort_by_key(|(_, address)| address != leader.address());
        let rows = generate_rows();
        let scene = Self { nodes, rows, desk };
        scene.check_writer("source", |insert, row| {
            scene.database(0).execute(insert, row).unwrap();
        });
        scene
    }

    fn database(&self, node: usize) -> Database {
        self.nodes[node].0.database("main.db").unwrap()
    }

    fn select(&self, node: usize, sql: &str) -> Rows {
        self.database(node).query(sql, ()).unwrap().into_values()
    }

    /// Creates a table, and returns the INSERT for it.
    fn create(&self, table: &str) -> String {
        let create = format!("CREATE TABLE {table} {COLUMNS}");
        self.database(0).execute(&create, ()).unwrap();
        format!("INSERT INTO {table} VALUES (?, ?, ?, ?, ?)")
    }

    fn check_table(&self, table: &str) {
        assert_same(
            table,
            &self.select(0, &format!("SELECT * FROM {table}")),
            &self.rows,
        );
    }

    fn check_writer(&self, table: &str, mut write: impl FnMut(&str, &[Value])) {
        let insert = self.create(table);
        self.rows.iter().for_each(|row| write(&insert, row));
        self.check_table(table);
    }

    /// Runs a shell line, in which `$F` is a follower and `$A` a separate node.
    fn run(&self, line: &str) -> String {
        let mut command = self.desk.command(line);
        command.env("F", &self.nodes[1].1).env("no_proxy", "*");
        process::run(&mut command, b"", LIMIT).succeeded()
    }
}

#[test]
fn every_value_round_trips_through_every_front_end() {
    let scene = Scene::new();
    through_a_follower(&scene);
    through_the_client(&scene);
    through_dqlite_protocol(&scene);
    through_the_shell(&scene);
    through_imports(&scene);
    through_dumps(&scene);
    through_http(&scene);
}

fn through_a_follower(scene: &Scene) {
    let follower = scene.database(1);
    scene.check_writer("follower", |insert, row| {
        follower.execute(insert, row).unwrap();
    });
    assert_same(
        "follower",
        &scene.select(1, "SELECT * FROM source"),
        &scene.rows,
    );

    // dqlite's protocol has special types for these columns.
    let declared = "CREATE TABLE declared (d DATETIME, b BOOLEAN, t TEXT);
        INSERT INTO declared SELECT a, a, t FROM source;
        INSERT INTO declared VALUES (1709212455, 2, CAST(x'66ff006f' AS TEXT)),
            ('2024-02-29T13:14:15Z', -1, CAST(x'fe' AS TEXT))";
    follower.execute(declared, ()).unwrap();
    let [at_leader, at_follower] = [0, 1].map(|node| {
        let rows = scene
            .database(node)
            .query("SELECT * FROM declared", ())
            .unwrap();
        let kinds: Vec<_> = rows.columns().iter().map(|column| column.kind).collect();
        assert_eq!(
            kinds,
            [ColumnKind::DateTime, ColumnKind::Boolean, ColumnKind::Plain]
        );
        rows.into_values()
    });
    assert_same("declared types", &at_follower, &at_leader);
}

fn through_the_client(scene: &Scene) {
    let mut client = Client::connect_to(&scene.nodes[0].1).unwrap();
    client.open("main.db").unwrap();
    scene.check_writer("client", |insert, row| {
        client.execute(insert, row).unwrap();
    });
    let echo = client.prepare("SELECT ?, ?, ?, ?, ?").unwrap();
    let echoed = |row: &Vec<Value>| client.query_prepared(&echo, row).unwrap().rows.concat();
    assert_same(
        "prepared",
        &scene.rows.iter().map(echoed).collect::<Rows>(),
        &scene.rows,
    );

    let mut local = Client::connect_to(&scene.nodes[1].1).unwrap();
    let found = wait_until("the follower has applied the rows", || {
        let read = local.query_at(ReadLevel::LOCAL, "main.db", "SELECT * FROM source");
        let rows = read.map_err(|error| error.to_string())?.rows;
        (rows.len() == scene.rows.len())
            .then_some(rows)
            .ok_or("some are missing".to_owned())
    });
    assert_same("local read", &found, &scene.rows);
}

/// Without Ringlite's extension, a TEXT with NUL travels as a BLOB.
fn through_dqlite_protocol(scene: &Scene) {
    let mut connection = raw::RawConnection::with_database(&scene.nodes[0].1, "main.db");
    let as_sent = |value: &Value| match value {
        Value::Text(text) if text.contains('\0') => Value::Blob(text.clone().into_bytes()),
        other => other.clone(),
    };
    let mut ask = |sql: String, parameters| {
        let query = Request::QuerySql {
            database: 0,
            sql,
            parameters,
        };
        match connection.ask(&query) {
            raw::Answer::Response(Response::Rows(batch)) => batch.rows,
            other => panic!("{other:?}"),
        }
    };
    scene.check_writer("dqlite", |_, row| {
        let sent: Vec<_> = row.iter().map(as_sent).collect();
        let place = |(sent, value)| {
            if sent == value {
                "?"
            } else {
                "CAST(? AS TEXT)"
            }
        };
        let places: Vec<_> = sent.iter().zip(row).map(place).collect();
        let insert = format!(
            "INSERT INTO dqlite VALUES ({}) RETURNING *",
            places.join(",")
        );
        assert_same("dqlite", &ask(insert, sent.clone()), &[sent]);
    });
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut digits, byte| {
        write!(digits, "{byte:02x}").unwrap();
        digits
    })
}

/// A number or NULL, as both SQL and JSON write it.
fn scalar(value: &Value) -> String {
    match value {
        Value::Integer(integer) => integer.to_string(),
        Value::Real(real) => format!("{real:?}").replace("inf", "9e999"),
        _ => "null".to_owned(),
    }
}

fn through_the_shell(scene: &Scene) {
    scene.create("printed");
    scene.run("$R shell $F '.mode insert printed' 'SELECT * FROM source' | $R shell $F");
    scene.check_table("printed");

    let (insert, mut script) = (scene.create("parameters"), String::new());
    for row in &scene.rows {
        for (value, number) in row.iter().zip(1..) {
            let literal = match value {
                Value::Text(text) => format!("CAST(x'{}' AS TEXT)", hex(text.as_bytes())),
                Value::Blob(bytes) => format!("x'{}'", hex(bytes)),
                other => scalar(other),
            };
            writeln!(script, ".parameter set ?{number} \"{literal}\"").unwrap();
        }
        writeln!(script, "{insert};").unwrap();
    }
    scene.desk.write("parameters.sql", script);
    scene.run("$R shell $F < parameters.sql");
    scene.check_table("parameters");
}

/// These formats leave the type of a value to its column, so the untyped one is left out.
fn through_imports(scene: &Scene) {
    let expected: Rows = scene.rows.iter().map(|row| row[..4].to_vec()).collect();
    for format in ["csv", "tsv", "ndjson"] {
        scene.create(format);
        scene.run(&format!(
            "$R shell $F --format {format} 'SELECT i, r, t, b FROM source' |
             $R import $F - {format}"
        ));
        let found = scene.select(0, &format!("SELECT i, r, t, b FROM {format}"));
        assert_same(format, &found, &expected);
    }
}

fn through_dumps(scene: &Scene) {
    scene.run(
        "$R shell $F '.dump source' > shell.sql
         curl -sSfL \"$F/db/backup?fmt=sql\" -o http.sql
         for from in shell http; do
           $R shell $A --db $from-shell < $from.sql
           $R restore $A $from-restore $from.sql
           $R shell $A --db $from-http 'SELECT 1'
           curl -sSf \"$A/db/load?database=$from-http\" --data-binary @$from.sql
         done
         $R backup $F main.db - | $R restore $A file -",
    );
    let dumps =
        ["shell", "http"].map(|from| ["shell", "restore", "http"].map(|to| format!("{from}-{to}")));
    for database in dumps.concat().iter().map(String::as_str).chain(["file"]) {
        let mut client = scene.desk.node.client().unwrap();
        client.open(database).unwrap();
        let found = client.query("SELECT * FROM source", &[]).unwrap();
        assert_same(database, &found.rows, &scene.rows);
    }
}

fn through_http(scene: &Scene) {
    let insert = scene.create("http");
    let parameter = |value: &Value| match value {
        Value::Text(text) => serde_json::to_string(text).unwrap(),
        Value::Blob(bytes) => format!("{bytes:?}"),
        other => scalar(other),
    };
    let statement = |row: &Vec<Value>| {
        let parameters: Vec<_> = row.iter().map(parameter).collect();
        format!("[{insert:?},{}]", parameters.join(","))
    };
    let statements: Vec<_> = scene.rows.iter().map(statement).collect();
    scene
        .desk
        .write("body.json", format!("[{}]", statements.join(",")));
    let post = "curl -sS --fail-with-body \"$F/db/execute?transaction\" --json @body.json";
    let written = scene.run(post);
    assert!(!written.contains("error"), "{written}");
    scene.check_table("http");

    // JSON does not distinguish 3.0 from 3.
    let typed = ["i", "r", "t", "b", "a"].map(|column| format!("typeof({column}), {column}"));
    let answer = scene.run(&format!(
        "curl -sSfG \"$F/db/query?blob_array\" --data-urlencode 'q=SELECT {} FROM source'",
        typed.join(", ")
    ));
    let answer: HttpAnswer<'_> = serde_json::from_str(&answer).unwrap();
    let row = |row: &Vec<&RawValue>| {
        row.chunks(2)
            .map(|pair| http_value(pair[0], pair[1]))
            .collect()
    };
    let found: Rows = answer.results[0].values.iter().map(row).collect();
    assert_same("HTTP results", &found, &scene.rows);
}

#[derive(serde::Deserialize)]
struct HttpAnswer<'a> {
    #[serde(borrow)]
    results: Vec<HttpResult<'a>>,
}

#[derive(serde::Deserialize)]
struct HttpResult<'a> {
    #[serde(borrow)]
    values: Vec<Vec<&'a RawValue>>,
}

fn http_value(kind: &RawValue, json: &RawValue) -> Value {
    let text = serde_json::from_str::<String>(json.get());
    match kind.get().trim_matches('"') {
        "integer" => Value::Integer(json.get().parse().unwrap()),
        "real" => Value::Real(json.get().parse().unwrap()),
        "text" => Value::Text(text.unwrap()),
        // As in rqlite, a BLOB of valid UTF-8 in an untyped column is a string.
        "blob" => Value::Blob(text.map_or_else(
            |_| serde_json::from_str(json.get()).unwrap(),
            String::into_bytes,
        )),
        _ => Value::Null,
    }
}
