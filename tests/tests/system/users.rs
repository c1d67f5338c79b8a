//! Users and their rights: who may do what, by every way into a node.

mod files;
mod hrana;
mod passwords;
mod revocation;
mod spares;

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ringlite::Client;
use ringlite::{ClientError, ClientOptions, ReadLevel, TlsFiles, Value};
use ringlite_tests::certificates;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process::{self, Finished};
use rustix::process::Signal;
use tempfile::TempDir;
use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const HOST: &str = "127.0.0.1";
/// SQLite's code for what is not allowed.
const NOT_AUTHORIZED: u64 = 23;
const BRIEFLY: ClientOptions = ClientOptions {
    find_leader_timeout: Duration::from_secs(20),
    connect_timeout: Duration::from_secs(10),
    request_timeout: Duration::from_secs(20),
};

/// A cluster with the user `root`, whose certificates lie beside it.
struct Guarded {
    directory: TempDir,
    nodes: Nodes,
}

impl Guarded {
    /// With so many nodes, and with certificates for these clients.
    fn start(count: usize, clients: &[&str], arguments: &[&str]) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let who = clients.iter().chain(&["root"]);
        let who = who.flat_map(|name| ["--client", name]);
        let who: Vec<_> = ["--host", HOST].into_iter().chain(who).collect();
        certificates::make(PROGRAM, directory.path(), &who);
        let own = certificates::options(directory.path(), HOST);
        let own = own.iter().map(String::as_str);
        let arguments: Vec<_> = own.chain(arguments.iter().copied()).collect();
        let mut nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
        for _ in 1..count {
            nodes.join();
        }
        nodes.wait_for_roles([count, 0, 0]);
        let guarded = Self { directory, nodes };
        guarded.user(&["add", "root"]).succeeded();
        guarded
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Runs a command of `ringlite` as somebody with a certificate.
    fn run_as(&self, name: &str, arguments: &[&str], input: &str) -> Finished {
        let mut command = Command::new(PROGRAM);
        let own = certificates::options(self.path(), &format!("client-{name}"));
        let command = command.args(arguments).args(own);
        process::run(command, input.as_bytes(), Duration::from_secs(60))
    }

    /// `ringlite user COMMAND ADDRESSES ...`, as `root`.
    fn user(&self, arguments: &[&str]) -> Finished {
        let addresses = self.nodes.addresses().join(",");
        let (command, rest) = arguments.split_first().unwrap();
        let arguments = [&["user", command, &addresses][..], rest].concat();
        self.run_as("root", &arguments, "")
    }

    fn client(&self, name: &str) -> Result<Client, ClientError> {
        let files = certificates::client(self.path(), name);
        Client::connect_with_tls(&self.nodes.addresses(), BRIEFLY, &files)
    }

    fn client_of(&self, name: &str, database: &str) -> Result<Client, ClientError> {
        let mut client = self.client(name)?;
        client.open(database)?;
        Ok(client)
    }
}

fn is_refused(error: &ClientError) -> bool {
    match error {
        ClientError::Failure { code, .. } => *code == NOT_AUTHORIZED,
        error => matches!(error, ClientError::Refused { .. }),
    }
}

/// SQL in the database `app`, and the rights that it needs there.
const STATEMENTS: [(&str, &str); 26] = [
    ("SELECT 1", ""),
    ("PRAGMA table_info(t)", ""),
    ("PRAGMA foreign_keys = ON", ""),
    ("PRAGMA optimize", ""),
    ("PRAGMA encoding = 'UTF-8'", ""),
    ("SELECT count(*) FROM t", "read"),
    ("SELECT a FROM seen", "read"),
    ("EXPLAIN SELECT a FROM t", "read"),
    ("PRAGMA integrity_check", "read"),
    ("SELECT count(*) FROM boxes", "read"),
    ("SELECT name FROM dbstat", "read"),
    (
        "CREATE TEMP TABLE IF NOT EXISTS copy AS SELECT a FROM t",
        "read",
    ),
    ("INSERT INTO t VALUES (1)", "write"),
    ("DELETE FROM noted", "write"),
    ("BEGIN IMMEDIATE; ROLLBACK", "write"),
    ("INSERT INTO watched VALUES (1)", "read,write"),
    ("INSERT INTO t SELECT a FROM t LIMIT 1", "read,write"),
    ("UPDATE t SET a = a + 1", "read,write"),
    (
        "WITH n AS (SELECT a FROM t) DELETE FROM t WHERE a IN n",
        "read,write",
    ),
    ("CREATE TABLE IF NOT EXISTS made (a)", "schema"),
    (
        "CREATE VIEW IF NOT EXISTS other AS SELECT a FROM t",
        "schema",
    ),
    ("PRAGMA user_version = 7", "schema"),
    ("VACUUM", "read,schema"),
    ("ANALYZE", "read,write,schema"),
    (
        "ATTACH 'app.other' AS o; CREATE TEMP TABLE c AS SELECT a FROM o.hidden",
        "read on app.other",
    ),
    ("CREATE TEMP VIEW v AS SELECT 1; DROP VIEW v", ""),
];

/// Users, and what they may do in `app`.
const USERS: [(&str, &str); 6] = [
    ("reader", "read"),
    ("writer", "write"),
    ("editor", "read,write"),
    ("maker", "schema"),
    ("owner", "read,write,schema"),
    ("copier", "backup"),
];

fn has(rights: &str, needed: &str) -> bool {
    let mut needed = needed.split(',').filter(|right| !right.is_empty());
    needed.all(|right| rights.split(',').any(|own| own == right))
}

/// Each user, with each statement: run as a text and as a prepared statement.
fn check_statements(guarded: &Guarded) {
    for (user, rights) in USERS {
        let mut client = guarded.client_of(user, "app").unwrap();
        for (sql, needed) in STATEMENTS {
            let reads = ["SELECT", "PRAGMA", "EXPLAIN"];
            let gives_rows = reads.iter().any(|word| sql.starts_with(word));
            let expected = has(rights, needed);
            if !sql.contains(';') {
                let prepared = client.prepare(sql);
                let ran = prepared.and_then(|prepared| {
                    if gives_rows {
                        client.query_prepared(&prepared, &[]).map(drop)
                    } else {
                        client.execute_prepared(&prepared, &[]).map(drop)
                    }
                });
                assert_eq!(ran.is_ok(), expected, "{user}, prepared: {sql}: {ran:?}");
            }
            let ran = if gives_rows {
                client.query(sql, &[]).map(drop)
            } else {
                client.execute(sql, &[]).map(drop)
            };
            match &ran {
                Ok(()) => assert!(expected, "{user} may: {sql}"),
                Err(error) => assert!(!expected && is_refused(error), "{user}: {sql}: {error}"),
            }
        }
        for level in [ReadLevel::Leader, ReadLevel::LOCAL] {
            let mut client = guarded.client(user).unwrap();
            let read = client.query_at(level, "app", "SELECT a FROM t");
            assert_eq!(read.is_ok(), has(rights, "read"), "{user} at {level:?}");
        }
    }
}

/// What is asked of the cluster, and not in SQL.
type Call = fn(&mut Client) -> Result<(), ClientError>;

const CALLS: [(&str, &str, Call); 11] = [
    ("leader", "", |client| client.leader().map(drop)),
    ("cluster", "", |client| client.cluster().map(drop)),
    ("status", "", |client| client.status().map(drop)),
    ("databases", "", |client| client.databases().map(drop)),
    ("digest", "read", |client| client.digest("app", 0).map(drop)),
    ("backup", "backup", |client| {
        let copy = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let path = copy.path().join("app");
        client.backup("app", false, &path, |_, _| ()).map(drop)
    }),
    ("create", "create", |client| {
        client.create_database("made", 4096)
    }),
    ("drop", "operate", |client| client.drop_database("made")),
    ("weight", "operate", |client| client.set_weight(1)),
    ("remove", "operate", |client| client.remove_member(77)),
    ("users", "users", |client| client.open("ringlite.users")),
];

/// Each right alone, with each call.
fn check_calls(guarded: &Guarded) {
    let rights = [
        "read", "write", "schema", "create", "backup", "operate", "users",
    ];
    for right in rights {
        let everywhere = ["grant", "changing", right];
        guarded.user(&everywhere).succeeded();
        for (name, needed, call) in CALLS {
            let mut client = guarded.client("changing").unwrap();
            let called = call(&mut client);
            let is_allowed = !called.as_ref().is_err_and(is_refused);
            assert_eq!(
                is_allowed,
                has(right, needed),
                "{right}: {name}: {called:?}"
            );
        }
        guarded.user(&["revoke", "changing", right]).succeeded();
    }
}

#[test]
fn users_do_what_they_may_and_nothing_else() {
    let clients: Vec<_> = USERS.iter().map(|(name, _)| *name).collect();
    let clients = [&clients[..], &["changing", "unknown"]].concat();
    let mut guarded = Guarded::start(3, &clients, &[]);
    let mut root = guarded.client_of("root", "app").unwrap();
    let schema = "CREATE TABLE t (a); CREATE TABLE noted (a); CREATE TABLE watched (a);
                  CREATE VIEW seen AS SELECT a FROM t;
                  CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1);
                  CREATE TRIGGER notes AFTER INSERT ON watched BEGIN
                    INSERT INTO noted SELECT a FROM t;
                  END;";
    root.execute(schema, &[]).unwrap();
    let mut other = guarded.client_of("root", "app.other").unwrap();
    other.execute("CREATE TABLE hidden (a)", &[]).unwrap();
    for (user, rights) in USERS {
        guarded.user(&["add", user]).succeeded();
        let on: &[&str] = match rights {
            "backup" => &[],
            _ => &["--on", "app"],
        };
        guarded
            .user(&[&["grant", user, rights], on].concat())
            .succeeded();
    }
    guarded.user(&["add", "changing"]).succeeded();
    check_statements(&guarded);
    check_calls(&guarded);

    // Under another leader, and on a node that has started again.
    let leader = guarded.nodes.at(guarded.nodes.leader().address());
    guarded.nodes.kill(leader);
    drop(guarded.nodes.leader());
    check_statements(&guarded);
    guarded.nodes.restart(leader);
    let address = guarded.nodes.nodes[leader].address.clone();
    let reader = certificates::client(guarded.path(), "maker");
    wait_until("the node knows the users", || {
        let mut client = Client::connect_to_with_tls(&address, BRIEFLY, &reader)
            .map_err(|error| error.to_string())?;
        match client.query_at(ReadLevel::LOCAL, "app", "SELECT a FROM t") {
            Err(error) if is_refused(&error) => Ok(()),
            Err(error) => Err(error.to_string()),
            Ok(_) => panic!("who may not read has read"),
        }
    });

    // Who is no user hears one sentence.
    let addresses = guarded.nodes.addresses().join(",");
    let refused = guarded.run_as("unknown", &["shell", &addresses], "SELECT 1");
    let reason = "name \"unknown\" is not a user";
    assert!(refused.refusal().contains(reason), "{refused:?}");
    let mut command = Command::new(PROGRAM);
    let command = command.args(["cluster", "status", &address]);
    let command = command.args(certificates::options(guarded.path(), HOST));
    let refused = process::run(command, b"", Duration::from_secs(60));
    let reason = "the certificate is that of a node";
    assert!(refused.refusal().contains(reason), "{refused:?}");
    let nobody = TlsFiles::trusting(guarded.path().join("ca.pem"));
    let refused = Client::connect_with_tls(&guarded.nodes.addresses(), BRIEFLY, &nobody);
    let refused = refused.unwrap_err();
    assert!(is_refused(&refused), "{refused}");
    assert!(
        refused.to_string().contains("authentication required"),
        "{refused}"
    );
}

#[test]
fn users_of_rqlite_are_taken_over_and_log_in_over_http() {
    let guarded = Guarded::start(1, &[], &[]);
    let file = guarded.path().join("auth.json");
    let users = r#"[{"username": "ada", "password": "a:b", "perms": ["query"]},
                    {"username": "root", "password": "x", "perms": ["all"]}]"#;
    std::fs::write(&file, users).unwrap();
    let imported = guarded.user(&["import", file.to_str().unwrap()]);
    let told = imported.succeeded();
    assert!(told.contains("\"root\" already exists"), "{told}");
    guarded.client_of("root", "app").unwrap();
    let address = &guarded.nodes.addresses()[0];
    let ask = |user: &str, path: &str, body: &str| {
        let mut command = Command::new("curl");
        let url = format!("https://{address}{path}");
        let authority = guarded.path().join("ca.pem");
        command.args([
            "-s",
            "--cacert",
            authority.to_str().unwrap(),
            "-w",
            "%{http_code}",
        ]);
        command.args(["--user", user, "-d", body, &url]);
        let asked = process::run(&mut command, b"", Duration::from_secs(60));
        asked.succeeded()
    };
    let read = ask("ada:a:b", "/db/query?database=app", "[\"SELECT 1\"]");
    assert!(read.ends_with("200") && !read.contains("error"), "{read}");
    let written = ask(
        "ada:a:b",
        "/db/execute?database=app",
        "[\"CREATE TABLE t (a)\"]",
    );
    assert!(
        written.contains("not authorized") || written.ends_with("401"),
        "{written}"
    );
    assert!(ask("ada:wrong", "/db/query", "[\"SELECT 1\"]").ends_with("401"));
}

#[test]
fn a_baton_is_useless_to_another_user() {
    let guarded = Guarded::start(3, &[], &[]);
    let file = guarded.path().join("auth.json");
    let users = r#"[{"username": "ada", "password": "ä:b", "perms": ["query"]},
                    {"username": "bob", "password": "c", "perms": ["all"]}]"#;
    std::fs::write(&file, users).unwrap();
    guarded
        .user(&["import", file.to_str().unwrap()])
        .succeeded();
    let url = format!("https://{}/v2/pipeline", guarded.nodes.addresses()[1]);
    let run = |token: &str, baton: &serde_json::Value, sql: &str| {
        let requests = serde_json::json!([{"type": "execute", "stmt": {"sql": sql}}]);
        let body = serde_json::json!({"baton": baton, "requests": requests}).to_string();
        let mut command = Command::new("curl");
        command.arg("--cacert").arg(guarded.path().join("ca.pem"));
        command.args([
            "-s",
            "-w",
            "\n%{http_code}",
            "--oauth2-bearer",
            token,
            "-d",
            &body,
            &url,
        ]);
        process::run(&mut command, b"", Duration::from_secs(60)).succeeded()
    };
    let null = serde_json::Value::Null;
    let begun = wait_until("the follower knows the user", || {
        let response = run("bob:c", &null, "BEGIN IMMEDIATE");
        response
            .strip_suffix("200")
            .map(str::to_owned)
            .ok_or(response)
    });
    let baton = &begun.parse::<serde_json::Value>().unwrap()["baton"];
    let create = "CREATE TABLE t (a)";
    assert!(run("ada:ä:b", baton, create).contains("BATON_INVALID"));
    assert!(run("ada:ä:b", &null, create).contains("SQLITE_AUTH"));
    assert!(run("bob:wrong", baton, create).ends_with("401"));
    assert!(run("c", baton, create).contains("USER:PASSWORD"));
    assert!(run("bob:c", baton, create).contains(r#""type":"ok""#));
}

#[test]
fn a_revoked_right_ends_at_once() {
    let guarded = Guarded::start(1, &["app"], &[]);
    guarded.user(&["add", "app", "--grant", "all"]).succeeded();
    let mut app = guarded.client_of("app", "app").unwrap();
    app.execute("CREATE TABLE t (a); INSERT INTO t VALUES (1)", &[])
        .unwrap();
    let insert = app.prepare("INSERT INTO t VALUES (2)").unwrap();
    app.execute("BEGIN", &[]).unwrap();
    app.execute_prepared(&insert, &[]).unwrap();
    guarded.user(&["revoke", "app", "write"]).succeeded();

    // What it has written in the transaction is not committed, and keeps nobody waiting.
    let mut root = guarded.client_of("root", "app").unwrap();
    let begun = Instant::now();
    root.execute("INSERT INTO t VALUES (3)", &[]).unwrap();
    assert!(
        begun.elapsed() < Duration::from_secs(4),
        "{:?}",
        begun.elapsed()
    );
    let refused = app.execute("COMMIT", &[]).unwrap_err();
    assert!(is_refused(&refused), "{refused}");
    let refused = app.execute_prepared(&insert, &[]).unwrap_err();
    assert!(is_refused(&refused), "{refused}");
    let rows = app.query("SELECT a FROM t", &[]).unwrap().rows;
    assert_eq!(rows, [[Value::Integer(1)], [Value::Integer(3)]]);

    guarded.user(&["remove", "app"]).succeeded();
    let refused = app.query("SELECT a FROM t", &[]).unwrap_err();
    assert!(refused.to_string().contains("is not a user"), "{refused}");
    let last = guarded.user(&["remove", "root"]);
    assert!(
        last.refusal().contains("nobody could manage users"),
        "{last:?}"
    );
}

#[test]
fn a_read_on_a_follower_sees_a_revocation_in_another_shard() {
    let guarded = Guarded::start(3, &["reader"], &["--shards", "2"]);
    guarded.user(&["add", "reader"]).succeeded();
    let mut names = (0..).map(|number| format!("d{number}"));
    let users_shard = ringlite::shard_of("ringlite.users", 2);
    let name = names
        .find(|name| ringlite::shard_of(name, 2) != users_shard)
        .unwrap();
    let mut root = guarded.client_of("root", &name).unwrap();
    root.execute("CREATE TABLE t AS SELECT 'secret'", &[])
        .unwrap();
    let follower = (guarded.nodes.at(root.address()) + 1) % 3;
    let address = &guarded.nodes.nodes[follower].address;
    let read = || {
        let mut command = Command::new("curl");
        command.current_dir(guarded.path());
        command.args(["-s", "--cacert", "ca.pem", "--cert", "client-reader.pem"]);
        command.args(["--key", "client-reader.key", "-d", "[\"SELECT * FROM t\"]"]);
        command.arg(format!("https://{address}/db/query?database={name}"));
        process::run(&mut command, b"", Duration::from_secs(60)).succeeded()
    };
    for _ in 0..3 {
        guarded.user(&["grant", "reader", "read"]).succeeded();
        wait_until("the grant", || {
            read().contains("[[").then_some(()).ok_or_else(read)
        });
        // The request and the revocation reach the follower at the same moment.
        guarded.nodes.signal(follower, Signal::STOP);
        let revoke = ["user", "revoke", root.address(), "reader", "read"];
        guarded.run_as("root", &revoke, "").succeeded();
        let denied = std::thread::scope(|scope| {
            let reading = scope.spawn(read);
            guarded.nodes.signal(follower, Signal::CONT);
            reading.join().unwrap()
        });
        assert!(!denied.contains("[["), "{denied}");
    }
}

/// The client talks to a node that does not lead the shard of its database.
#[test]
fn a_node_vouches_for_those_whom_it_passes_on() {
    let guarded = Guarded::start(3, &["reader"], &["--shards", "2", "--spread"]);
    guarded
        .user(&["add", "reader", "--grant", "read"])
        .succeeded();
    let mut names = (0..).map(|number| format!("d{number}"));
    let name = names.find(|name| ringlite::shard_of(name, 2) == 1).unwrap();
    let mut root = guarded.client_of("root", &name).unwrap();
    root.execute("CREATE TABLE t (a)", &[]).unwrap();
    let first = wait_until("each shard has a leader of its own", || {
        let first = guarded.nodes.leader().address().to_owned();
        let second = guarded.client_of("root", &name).unwrap();
        if second.address() == first {
            Err(first)
        } else {
            Ok(first)
        }
    });
    // As clients of dqlite do.
    let files = certificates::client(guarded.path(), "reader");
    let mut client = Client::connect_to_with_tls(&first, BRIEFLY, &files).unwrap();
    client.open(&name).unwrap();
    client.query("SELECT a FROM t", &[]).unwrap();
    let refused = client.execute("INSERT INTO t VALUES (1)", &[]).unwrap_err();
    assert!(
        refused.to_string().contains("user \"reader\" lacks"),
        "{refused}"
    );

    let token = guarded.user(&["password", "reader", "--token"]).succeeded();
    let files = TlsFiles::trusting(guarded.path().join("ca.pem"));
    let files = files.with_password("reader", token.trim());
    let mut client = wait_until("both nodes have the password", || {
        let log_in = || {
            let mut client = Client::connect_to_with_tls(&first, BRIEFLY, &files)?;
            client.open(&name)?;
            client.query("SELECT a FROM t", &[]).map(|_| client)
        };
        log_in().map_err(|error| error.to_string())
    });
    // The proxying node checks the password, whichever one the other node has tied the session to.
    guarded.user(&["password", "reader", "--token"]).succeeded();
    let denied = client.query("SELECT a FROM t", &[]).unwrap_err();
    assert!(denied.to_string().contains("has changed"), "{denied}");
}

#[test]
fn passwords_open_the_door_and_wrong_ones_are_slowed_down() {
    let mut guarded = Guarded::start(1, &[], &[]);
    let token = guarded.user(&["add", "bob", "--token", "--grant", "read"]);
    let token = token.succeeded();
    let log_in = |guarded: &Guarded, password: &str| {
        let files = TlsFiles::trusting(guarded.path().join("ca.pem"));
        let files = files.with_password("bob", password);
        let client = Client::connect_with_tls(&guarded.nodes.addresses(), BRIEFLY, &files);
        client.map(drop)
    };
    log_in(&guarded, token.trim()).unwrap();
    for _ in 0..3 {
        let refused = log_in(&guarded, "wrong").unwrap_err();
        assert!(
            refused.to_string().contains("wrong user name or password"),
            "{refused}"
        );
    }
    log_in(&guarded, token.trim()).unwrap();
    let words = guarded.nodes.words(0);
    assert!(
        words.contains("user \"bob\" from 127.0.0.1 is refused"),
        "{words}"
    );
    assert!(!words.contains(token.trim()) && !words.contains("wrong\""));

    // Nobody opens the door by chance.
    let mut root = guarded.client_of("root", "ringlite.users").unwrap();
    let refused = root.execute("DROP TABLE grants", &[]).unwrap_err();
    assert!(
        refused.to_string().contains("see `ringlite user`"),
        "{refused}"
    );
    let everywhere = guarded.user(&["grant", "bob", "write", "--on", ""]);
    assert!(
        everywhere.refusal().contains("names no database"),
        "{everywhere:?}"
    );

    // Whoever has lost everything gets back in from the machine.
    let data = guarded.nodes.nodes[0].data.clone();
    guarded.nodes.stop(0);
    let mut command = Command::new(PROGRAM);
    // It works offline, so the operator's client certificate does not matter.
    command.env("RINGLITE_CREDENTIALS", "/unreadable.pem");
    let regain = command.args(["user", "reset-admin"]).arg(data);
    let regained = process::run(
        regain.args(["carol", "--token"]),
        b"",
        Duration::from_secs(60),
    );
    let regained = regained.succeeded();
    let token = regained.lines().next().unwrap();
    guarded.nodes.restart(0);
    let files = TlsFiles::trusting(guarded.path().join("ca.pem")).with_password("carol", token);
    wait_until("carol is back in", || {
        let client = Client::connect_with_tls(&guarded.nodes.addresses(), BRIEFLY, &files);
        client
            .and_then(|mut client| client.open("ringlite.users"))
            .map_err(|error| error.to_string())
    });
}

/// Others of the cluster may have added users since.
#[test]
fn a_node_that_does_not_know_the_users_yet_calls_no_password_wrong() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    certificates::make(PROGRAM, directory.path(), &["--host", HOST]);
    let own = certificates::options(directory.path(), HOST);
    let own: Vec<_> = own.iter().map(String::as_str).collect();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &own);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    for number in 0..3 {
        nodes.stop(number);
    }
    nodes.restart(0);
    let files = TlsFiles::trusting(directory.path().join("ca.pem")).with_password("bob", "any");
    let options = ClientOptions {
        find_leader_timeout: Duration::from_secs(2),
        ..BRIEFLY
    };
    let alone = Client::connect_with_tls(&nodes.addresses()[..1], options, &files);
    let alone = alone.unwrap_err();
    assert!(matches!(alone, ClientError::NoLeader { .. }), "{alone}");
    nodes.restart(1);
    Client::connect_with_tls(&nodes.addresses(), BRIEFLY, &files).unwrap();
}

/// The p99 of a client's reads, which wait for no disk, in turns with and without a flood of wrong
/// passwords.
#[test]
#[ignore = "a measurement, for a quiet machine and a release build"]
fn served_clients_hardly_notice_a_flood_of_wrong_passwords() {
    const TURNS: usize = 20;
    const FLOODING: usize = 64;
    let guarded = Guarded::start(1, &[], &[]);
    let token = ["add", "bob", "--token", "--grant", "read"];
    guarded.user(&token).succeeded();
    let mut client = guarded.client_of("root", "app").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    let floods = AtomicBool::new(false);
    let ends = AtomicBool::new(false);
    let attempts = AtomicUsize::new(0);
    let mut times = [Vec::new(), Vec::new()];
    std::thread::scope(|scope| {
        for _ in 0..FLOODING {
            scope.spawn(|| {
                // Others flood from elsewhere, and take no time of these cores.
                let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
                let own = thread_native_id();
                set_thread_priority_and_policy(own, ThreadPriority::Min, idle).unwrap();
                let files = TlsFiles::trusting(guarded.path().join("ca.pem"));
                let files = files.with_password("bob", "wrong");
                while !ends.load(Ordering::Relaxed) {
                    if floods.load(Ordering::Relaxed) {
                        let addresses = guarded.nodes.addresses();
                        Client::connect_to_with_tls(&addresses[0], BRIEFLY, &files).unwrap_err();
                        attempts.fetch_add(1, Ordering::Relaxed);
                    } else {
                        std::thread::sleep(Duration::from_millis(50));
                    }
                }
            });
        }
        for turn in 0..TURNS {
            floods.store(turn % 2 == 1, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(500));
            let end = Instant::now() + Duration::from_secs(2);
            while Instant::now() < end {
                let begun = Instant::now();
                client.query("SELECT count(*) FROM t", &[]).unwrap();
                times[turn % 2].push(begun.elapsed());
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        ends.store(true, Ordering::Relaxed);
    });
    for (name, times) in ["quiet", "flooded"].iter().zip(&mut times) {
        times.sort_unstable();
        let at = |part: f64| times[(times.len() as f64 * part) as usize];
        println!(
            "{name}: p50 {:?}, p99 {:?} of {}",
            at(0.5),
            at(0.99),
            times.len()
        );
    }
    println!("{attempts:?} wrong passwords");
}

#[test]
fn a_read_replica_joins_a_cluster_with_users() {
    let mut guarded = Guarded::start(1, &[], &[]);
    let mut arguments = certificates::options(guarded.path(), HOST);
    arguments.push("--read-replica".into());
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    guarded.nodes.set_arguments(&arguments);
    guarded.nodes.join();
    guarded.nodes.wait_for_roles([1, 1, 0]);
}

#[test]
fn the_status_of_each_shard_omits_databases_without_a_permission() {
    let guarded = Guarded::start(1, &["eve"], &["--shards", "2"]);
    for database in ["app", "secret"] {
        let mut root = guarded.client_of("root", database).unwrap();
        root.execute("CREATE TABLE t (a)", &[]).unwrap();
    }
    let add = ["add", "eve", "--grant", "read", "--on", "app"];
    guarded.user(&add).succeeded();
    let status = guarded.client("eve").unwrap().node_status().unwrap();
    let shards = status.shards.into_iter();
    assert_eq!(Vec::from_iter(shards.flat_map(|it| it.databases)), ["app"]);
}

#[test]
fn only_operators_see_and_cancel_statements() {
    let guarded = Guarded::start(1, &["eve"], &[]);
    let add = ["add", "eve", "--grant", "read,write,create,schema"];
    guarded.user(&add).succeeded();
    let mut holder = guarded.client_of("eve", "app").unwrap();
    holder.execute("BEGIN IMMEDIATE", &[]).unwrap();
    let [mut root, mut eve] = ["root", "eve"].map(|name| guarded.client(name).unwrap());
    let listed = wait_until("the lock holder", || {
        let running = root.node_status().unwrap().running_statements;
        let listed = running.into_iter().find(|it| it.database == "app");
        listed.ok_or(String::new())
    });
    assert_eq!(listed.user.as_deref(), Some("eve"));

    let status = eve.node_status_with_totals().unwrap();
    assert!(status.running_statements.is_empty() && status.statement_totals.is_empty());
    let denied = eve.stop_statement(listed.id).unwrap_err().to_string();
    assert!(denied.contains("operate"), "{denied}");
    assert!(root.stop_statement(listed.id).unwrap());
}
