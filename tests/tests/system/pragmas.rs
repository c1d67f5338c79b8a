//! The PRAGMAs of a session hold wherever its statements run, and nowhere else.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use ringlite::{Client, Database, Node, NodeBuilder, ReadLevel, Result, Statements, Value};
use ringlite_node::local_cluster::free_addresses;
use ringlite_tests::nodes::wait_until;
use serde_json::json;
use tempfile::TempDir;

const SCHEMA: &str = "CREATE TABLE p (id INTEGER PRIMARY KEY);
    CREATE TABLE c (p REFERENCES p ON DELETE CASCADE); CREATE TABLE checked (a CHECK (a > 0))";
const ORPHAN: &str = "INSERT INTO c VALUES (9)";
const LIKE: &str = "SELECT 'a' LIKE 'A'";

/// Nodes in this process, with the database `app`.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) addresses: Vec<String>,
    _directory: TempDir,
}

impl Cluster {
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, |builder| builder)
    }

    fn start_with(count: usize, configure: fn(NodeBuilder) -> NodeBuilder) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let addresses = free_addresses(count).unwrap();
        let members: Vec<_> = (1..).zip(addresses.clone()).collect();
        let start = |(id, address): &(u64, String)| {
            let builder = configure(Node::builder(directory.path().join(id.to_string())));
            let builder = builder.id(*id).listen(address).cluster(members.clone());
            let [heartbeat, election] = [50, 1_500].map(std::time::Duration::from_millis);
            builder.timeouts(heartbeat, election).start().unwrap()
        };
        let cluster = Self {
            nodes: members.iter().map(start).collect(),
            addresses,
            _directory: directory,
        };
        cluster.handle(0).execute(SCHEMA, ()).unwrap();
        cluster
    }

    pub(crate) fn handle(&self, place: usize) -> Database {
        self.nodes[place].database("app").unwrap()
    }

    /// Makes a node the leader, and waits until all nodes know it.
    pub(crate) fn elect(&self, place: usize) {
        let id = place as u64 + 1;
        wait_until("the leader has changed", || {
            let leader = |node: &Node| Some(node.status()?.leader?.id.0);
            if self.nodes.iter().all(|node| leader(node) == Some(id)) {
                return Ok(());
            }
            let client = Client::connect(&self.addresses, Default::default());
            let asked = client.and_then(|mut client| client.transfer_leadership(id));
            Err(format!("{asked:?}"))
        });
    }

    /// One shell must succeed with `before`, which fills `table`, and under node 1 with `after`.
    pub(crate) fn change_leader_under_shell(&self, before: &str, table: &str, after: &str) {
        let mut shell = Command::new(env!("CARGO_BIN_EXE_ringlite-under-test"));
        shell.args(["shell", &self.addresses.join(","), "--db", "app"]);
        let mut shell = shell.stdin(Stdio::piped()).spawn().unwrap();
        let mut input = shell.stdin.take().unwrap();
        writeln!(input, "{before}").unwrap();
        let (database, all) = (self.handle(0), format!("SELECT * FROM {table}"));
        wait_until("the shell has written", || {
            let rows = database.query(&all, ()).unwrap();
            rows.first().map(drop).ok_or_else(String::new)
        });
        self.elect(1);
        writeln!(input, "{after}").unwrap();
        drop(input);
        assert!(shell.wait().unwrap().success());
    }

    fn client(&self, name: &str) -> std::result::Result<Client, ringlite::ClientError> {
        let mut client = Client::connect_to(&self.addresses[0])?;
        client.open(name).map(|()| client)
    }

    /// The body of the response to an HTTP request with these statements.
    fn post(&self, parameters: &str, statements: &[&str]) -> String {
        let body = json!(statements).to_string();
        let (address, length) = (&self.addresses[0], body.len());
        let mut stream = TcpStream::connect(address).unwrap();
        let request = format!(
            "POST /db/request?database=app&{parameters} HTTP/1.0\r\nHost: {address}\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }
}

/// Whether a statement succeeds, which must be the same for each way to write.
fn succeeds(database: &Database, sql: &str) -> bool {
    let begin = || {
        let transaction = database.begin()?;
        transaction.execute_batch(sql)?;
        transaction.commit()
    };
    let outcomes: [Result<()>; 4] = [
        database.execute(sql, ()).map(drop),
        database.write(|tx| tx.execute_batch(sql)),
        begin(),
        (database.execute(&format!("BEGIN; {sql}; COMMIT"), ())).map(drop),
    ];
    let expected = outcomes[0].as_ref().err().map(ringlite::Error::code);
    for outcome in &outcomes {
        let found = outcome.as_ref().err().map(ringlite::Error::code);
        assert_eq!(found, expected, "{sql}: {outcomes:?}");
    }
    expected.is_none()
}

/// The result of a query, which must be the same for each way to read.
fn number(database: &Database, sql: &str) -> i64 {
    let expected = database.query(sql, ()).unwrap().into_values();
    for level in [ReadLevel::Linearizable, ReadLevel::Leader, ReadLevel::LOCAL] {
        let rows = database.query_with(level, sql, ()).unwrap();
        assert_eq!(rows.into_values(), expected, "{level:?}");
        let first = |tx: &ringlite::Tx<'_>| tx.query_row(sql, (), |row| row.get(0));
        let read = database.read(level, first).unwrap().unwrap();
        assert_eq!(expected, [[Value::Integer(read)]], "{level:?}");
    }
    match expected[0][..] {
        [Value::Integer(number)] => number,
        _ => panic!("{expected:?}"),
    }
}

#[test]
fn settings_hold_in_transactions_and_survive_changes_of_leaders() {
    let cluster = Cluster::start(3);
    cluster.elect(0);
    let (changed, plain) = (cluster.handle(0), cluster.handle(0));
    let pragmas = "PRAGMA foreign_keys = OFF; PRAGMA case_sensitive_like = ON;
                   PRAGMA ignore_check_constraints = 1";
    changed.execute(pragmas, ()).unwrap();
    // Neither of these leaves a transaction open, so no later call may fail.
    let trigger = "CREATE TRIGGER t AFTER INSERT ON p BEGIN SELECT 1; END";
    changed.execute(trigger, ()).unwrap();
    // Here, forwarded, forwarded to another node, and here again.
    for leader in [0, 1, 2, 0] {
        cluster.elect(leader);
        for (database, is_changed) in [(&changed, true), (&plain, false)] {
            assert_eq!(succeeds(database, ORPHAN), is_changed, "{leader}");
            let negative = "INSERT INTO checked VALUES (-1)";
            assert_eq!(succeeds(database, negative), is_changed, "{leader}");
            assert_eq!(number(database, LIKE), i64::from(!is_changed));
            assert_eq!(
                number(database, "PRAGMA foreign_keys"),
                i64::from(!is_changed)
            );
        }
    }
    assert!(succeeds(&changed.new_session(), ORPHAN));
}

#[test]
fn the_shell_keeps_its_settings_at_the_next_leader() {
    let cluster = Cluster::start(3);
    cluster.elect(0);
    let before = format!("PRAGMA foreign_keys = OFF;\n{ORPHAN};");
    cluster.change_leader_under_shell(&before, "c", &format!("{ORPHAN};"));
}

#[test]
fn a_session_can_override_the_default_of_the_cluster() {
    let cluster = Cluster::start_with(1, |builder| builder.foreign_keys(false));
    let (plain, changed) = (cluster.handle(0), cluster.handle(0));
    wait_until("the default applies", || {
        plain.execute(ORPHAN, ()).map_err(|error| error.to_string())
    });
    changed.execute("PRAGMA foreign_keys = ON", ()).unwrap();
    for (database, is_on) in [(&changed, true), (&plain, false)] {
        assert_eq!(succeeds(database, ORPHAN), !is_on);
        assert_eq!(number(database, "PRAGMA foreign_keys"), i64::from(is_on));
    }
}

#[test]
fn a_failed_script_keeps_the_settings_that_it_has_reached() {
    let cluster = Cluster::start(1);
    let database = cluster.handle(0);
    let script = "PRAGMA foreign_keys = OFF; BEGIN; DELETE FROM missing; COMMIT;
                  PRAGMA foreign_keys = ON; PRAGMA query_only = ON";
    database.execute(script, ()).unwrap_err();
    assert!(succeeds(&database, ORPHAN));
    database.execute("PRAGMA query_only = ON", ()).unwrap();
    assert!(!succeeds(&database, "DELETE FROM c"));
    assert!(succeeds(&cluster.handle(0), "DELETE FROM c"));
}

#[test]
fn foreign_keys_can_be_switched_within_a_transaction() {
    let cluster = Cluster::start(1);
    let database = cluster.handle(0);
    let off = format!("PRAGMA foreign_keys = OFF; {ORPHAN}");
    database.write(|tx| tx.execute_batch(&off)).unwrap();
    // A PRAGMA within `write` ends with it.
    assert!(!succeeds(&database, ORPHAN));
    // It would be lost, which is an error.
    let alone = "PRAGMA foreign_keys = OFF";
    database.write(|tx| tx.execute_batch(alone)).unwrap_err();
    let transaction = database.begin().unwrap();
    transaction.execute_batch(alone).unwrap();
    transaction.commit().unwrap_err();
    let mut client = cluster.client("app").unwrap();
    client.execute(&format!("BEGIN; {off}"), &[]).unwrap();
    client.execute("PRAGMA foreign_keys = ON", &[]).unwrap();
    client.execute(ORPHAN, &[]).unwrap_err();
    client.execute("COMMIT", &[]).unwrap();
}

#[test]
fn deferred_foreign_keys_hold_for_the_next_transaction() {
    let cluster = Cluster::start(1);
    let database = cluster.handle(0);
    let child_first = "INSERT INTO c VALUES (1); INSERT INTO p VALUES (1); DELETE FROM p";
    database
        .execute("PRAGMA defer_foreign_keys = ON", ())
        .unwrap();
    database.write(|tx| tx.execute_batch(child_first)).unwrap();
    database
        .write(|tx| tx.execute_batch(child_first))
        .unwrap_err();
    database
        .execute("PRAGMA defer_foreign_keys = ON", ())
        .unwrap();
    database
        .begin()
        .unwrap()
        .execute_batch(child_first)
        .unwrap();
}

#[test]
fn an_encoding_takes_effect_or_is_an_error() {
    let cluster = Cluster::start(1);
    let utf16 = "PRAGMA encoding = 'UTF-16le'";
    let error = cluster.handle(0).execute(utf16, ()).unwrap_err();
    assert!(error.to_string().contains("is UTF-8"), "{error}");
    let empty = cluster.nodes[0].database("empty").unwrap();
    empty.execute(utf16, ()).unwrap();
    empty.write(|tx| tx.execute_batch(SCHEMA)).unwrap();
    let other = cluster.nodes[0].database("empty").unwrap();
    let encoding = other.query("PRAGMA encoding", ()).unwrap().into_values();
    assert_eq!(encoding, [[Value::Text("UTF-16le".into())]]);
}

#[test]
fn sql_with_a_nul_is_rejected() {
    let cluster = Cluster::start(1);
    assert!(!succeeds(&cluster.handle(0), "DELETE FROM p\0 WHERE 0"));
}

#[test]
fn the_name_of_a_database_may_carry_settings() {
    let cluster = Cluster::start(1);
    for (parameters, sql, expected) in [
        ("_busy_timeout=5000&cache=shared", ORPHAN, false),
        ("_foreign_keys=off", ORPHAN, true),
        ("_journal_mode=WAL&_fk=0", ORPHAN, true),
        ("_pragma=foreign_keys%280%29", ORPHAN, true),
        ("_pragma=foreign_keys(1)", ORPHAN, false),
        ("mode=ro", "DELETE FROM c", false),
        ("mode=rwc", "DELETE FROM c", true),
    ] {
        let mut client = cluster.client(&format!("file:app?{parameters}")).unwrap();
        assert_eq!(client.execute(sql, &[]).is_ok(), expected, "{parameters}");
    }
    let mistyped = cluster.client("app?_fk=onn").unwrap_err();
    assert!(mistyped.to_string().contains("_fk=onn"), "{mistyped}");
    let rebuild = "INSERT INTO p VALUES (1); INSERT INTO c VALUES (1);
                   BEGIN; DROP TABLE p; CREATE TABLE p (id INTEGER PRIMARY KEY); COMMIT";
    for (name, left) in [("app", 1), ("app?_foreign_keys=1", 0)] {
        cluster.client(name).unwrap().execute(rebuild, &[]).unwrap();
        assert_eq!(number(&cluster.handle(0), "SELECT count(*) FROM c"), left);
    }
}

#[test]
fn a_setting_over_http_applies_to_its_request_or_is_an_error() {
    let cluster = Cluster::start(1);
    ringlite::http::serve(&cluster.nodes[0]).unwrap();
    let (off, on) = ("PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys = ON");
    for parameters in ["", "transaction"] {
        for statements in [
            &[off, ORPHAN][..],
            &[off, ORPHAN, on],
            &[on, "PRAGMA busy_timeout = 5"],
            &["PRAGMA analysis_limit = 400"],
            &["PRAGMA secure_delete = 1", "PRAGMA incremental_vacuum(10)"],
        ] {
            let response = cluster.post(parameters, statements);
            assert!(!response.contains("error"), "{statements:?}: {response}");
        }
        for statements in [
            &[off][..],
            &["SELECT 1", "PRAGMA recursive_triggers = 1"],
            &[off, "PRAGMA synchronous = OFF"],
        ] {
            let response = cluster.post(parameters, statements);
            assert!(
                response.contains("same request"),
                "{statements:?}: {response}"
            );
        }
        assert!(cluster.post(parameters, &[ORPHAN]).contains("FOREIGN KEY"));
    }
}
