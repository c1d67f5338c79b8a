//! A receiver keeps a copy of the database through migrations, restores, limits and outages.
//!
//! `SEED` and `STATEMENTS` vary the random SQL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use super::*;

/// Each row as JSON, by table.
type Tables = BTreeMap<String, Vec<String>>;

struct State {
    /// The status for a body of this size. With 0, the request gets no response.
    status: fn(usize) -> u16,
    cursors: BTreeSet<String>,
    commits: Vec<Value>,
}

struct Receiver(Arc<Mutex<State>>, String);

impl Receiver {
    fn start(status: fn(usize) -> u16) -> Self {
        let (address, posts) = receiver();
        let state = Arc::new(Mutex::new(State {
            status,
            cursors: BTreeSet::new(),
            commits: Vec::new(),
        }));
        let (shared, mut unanswered) = (Arc::clone(&state), Vec::new());
        thread::spawn(move || {
            for (_, body, stream) in posts {
                let state = &mut *shared.lock().unwrap();
                let status = (state.status)(body.to_string().len());
                let commits = body["payload"].as_array().unwrap().iter();
                for commit in commits.filter(|_| status == 204) {
                    if state.cursors.insert(commit["cursor"].to_string()) {
                        state.commits.push(commit.clone());
                    }
                }
                match status {
                    0 => unanswered.push(stream),
                    status => write_status(stream, status),
                }
            }
        });
        Self(state, format!("http://{address}/?token=secret"))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn events(&self) -> Vec<Value> {
        let commits = self.state().commits.clone();
        Vec::from_iter(
            commits
                .iter()
                .flat_map(|it| it["events"].as_array().unwrap().clone()),
        )
    }

    /// Each `before` has to match a row exactly, so a gap or a duplicate is noticed.
    fn copy(&self) -> Tables {
        let mut tables = Tables::new();
        for event in self.events() {
            let rows = tables.entry(event["table"].as_str().unwrap().into());
            let (rows, images) = (
                rows.or_default(),
                ["before", "after"].map(|it| event.get(it)),
            );
            match (event["op"].as_str().unwrap(), images) {
                ("INSERT", [None, Some(_)]) | ("UPDATE", [Some(_), Some(_)]) => {}
                ("DELETE", [Some(_), None]) => {}
                _ => assert!(event["error"].is_string(), "{event}"),
            }
            if let Some(before) = images[0].map(canonical) {
                let at = rows.iter().position(|row| *row == before);
                rows.swap_remove(at.unwrap_or_else(|| panic!("{:.999}", event.to_string())));
            }
            rows.extend(images[1].map(canonical));
        }
        normalised(tables)
    }

    fn wait_until_like(&self, nodes: &Nodes) {
        let database = tables_of(nodes);
        wait_until("the receiver's copy is like the database", || {
            let copy = self.copy();
            let rows = |it: &Tables| BTreeSet::from_iter(it.values().flatten().cloned());
            let difference = format!("{:?}", &rows(&copy) ^ &rows(&database));
            (copy == database).then_some(()).ok_or(difference)
        });
    }
}

fn canonical(row: &Value) -> String {
    // A query writes a large whole REAL without an exponent, as rqlite does.
    let normal = |value: &Value| value.as_f64().map_or(value.clone(), Value::from);
    let columns = row.as_object().unwrap().iter();
    json!(BTreeMap::from_iter(
        columns.map(|(name, value)| (name, normal(value)))
    ))
    .to_string()
}

fn normalised(mut tables: Tables) -> Tables {
    tables.retain(|_, rows| !rows.is_empty());
    tables.values_mut().for_each(|rows| rows.sort());
    tables
}

fn tables_of(nodes: &Nodes) -> Tables {
    let address = nodes.leader().address().to_owned();
    let rows = |sql: &str| {
        let result = &results(&address, "/db/query?associative", &json!([sql]))[0];
        assert_eq!(result.get("error"), None);
        result["rows"].as_array().cloned().unwrap_or_default()
    };
    // The plus sign keeps the declared types from converting the values.
    let selects = rows(
        "SELECT t.name, format('SELECT %s FROM \"%w\"',
             group_concat(format('+%s AS %s', c.name, c.name)), t.name) AS sql
         FROM pragma_table_list t, pragma_table_info(t.name) c
         WHERE t.type = 'table' AND t.name NOT GLOB 'sqlite_*' AND t.name NOT GLOB '_ringlite*'
         GROUP BY t.name",
    );
    let table = |it: &Value| {
        let rows = rows(it["sql"].as_str().unwrap());
        (
            it["name"].as_str().unwrap().to_owned(),
            rows.iter().map(canonical).collect(),
        )
    };
    normalised(selects.iter().map(table).collect())
}

/// Waits until `ringlite cluster status` shows something, and returns its JSON.
fn wait_for_status(nodes: &Nodes, what: &str, shows: impl Fn(&Value, &str) -> bool) -> Value {
    wait_until(what, || {
        let output = nodes.cluster(&["status", "--json"]).succeeded();
        let status: Value = serde_json::from_str(&output).unwrap();
        if shows(&status["webhook"], &status["warnings"].to_string()) {
            Ok(status)
        } else {
            Err(output)
        }
    })
}

fn wait_until_healthy(nodes: &Nodes) {
    let status = wait_for_status(nodes, "the webhook is healthy", |webhook, warnings| {
        webhook["delivers"] == true && webhook["lag_batches"] == 0 && warnings == "null"
    });
    assert_eq!(status["webhook"]["lost_changes"], 0, "{status}");
}

fn kill_leader(nodes: &mut Nodes) -> usize {
    let number = nodes.at(nodes.leader().address());
    nodes.kill(number);
    number
}

fn insert(count: usize, value: &str) -> String {
    format!(
        "INSERT INTO t (a) WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})
         SELECT {value} FROM n"
    )
}

#[test]
fn the_copy_follows_random_sql_and_schema_changes_over_a_failover() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let (receiver, mut random) = (Receiver::start(|_| 204), fastrand::Rng::new());
    random.seed(number("SEED", 41));
    let (_directory, mut nodes) = start(3, &["--webhook", &receiver.1]);
    let schema = super::super::random_sql::SCHEMA;
    write(&nodes, &format!("{schema}; PRAGMA capture_changes = '*'"));
    wait_for_stored_position(&nodes, 0);
    for is_last in [false, true] {
        let mut client = nodes.leader();
        client.open("main.db").unwrap();
        for _ in 0..number("STATEMENTS", 300) {
            drop(client.execute(&super::super::random_sql::statement(&mut random), &[]));
        }
        drop(client.execute("ROLLBACK", &[]));
        if !is_last {
            kill_leader(&mut nodes);
        }
    }
    receiver.wait_until_like(&nodes);
}

#[test]
fn the_copy_follows_each_step_of_a_migration_also_after_the_mirror_is_corrupt() {
    let receiver = Receiver::start(|_| 204);
    let (directory, mut nodes) = start(1, &["--webhook", &receiver.1]);
    write(
        &nodes,
        &format!(
            "{CAPTURED_TABLE}; {}",
            insert(5, "hex(zeroblob(150000 + i))")
        ),
    );
    receiver.wait_until_like(&nodes);
    wait_for_stored_position(&nodes, 5);
    nodes.stop(0);
    let mirror = directory.path().join("node-0/webhook");
    drop(std::fs::remove_file(mirror.join("mirror.db-wal")));
    std::fs::write(mirror.join("mirror.db"), [7; 9000]).unwrap();
    nodes.restart(0);
    write(&nodes, "DELETE FROM t WHERE id = 1");
    receiver.wait_until_like(&nodes);
    for sql in [
        "BEGIN; CREATE TABLE new (id INTEGER PRIMARY KEY, a NOT NULL);
         INSERT INTO new SELECT id, length(a) FROM t WHERE id > 2;
         DROP TABLE t; ALTER TABLE new RENAME TO t; COMMIT",
        "PRAGMA capture_changes = '*'; ALTER TABLE t ADD b TEXT DEFAULT -7 REFERENCES t",
        "ALTER TABLE t ADD c; ALTER TABLE t ADD d AS (1); ALTER TABLE t RENAME A TO e",
        "ALTER TABLE t RENAME TO \"a \"\"b\"; ALTER TABLE \"a \"\"b\" DROP e",
        "DROP TABLE \"a \"\"b\"",
    ] {
        write(&nodes, &format!("PRAGMA foreign_keys = OFF; {sql}"));
        receiver.wait_until_like(&nodes);
    }
    // The rebuild has deleted more than 1 MiB of rows, so it was sent in parts.
    assert!(receiver.state().cursors.iter().any(|it| it.contains('.')));
    wait_until_healthy(&nodes);
}

#[test]
fn the_copy_follows_a_restore_back_and_forth() {
    let receiver = Receiver::start(|_| 503);
    let (directory, nodes) = start(1, &["--webhook", &receiver.1]);
    let run = |command: &[&str], file: &str| {
        let mut ringlite = Command::new(PROGRAM);
        ringlite
            .args(command)
            .args([&nodes.addresses()[0], "main.db"]);
        process::run(ringlite.arg(directory.path().join(file)), b"", TIMEOUT).succeeded();
    };
    write(&nodes, &format!("{CAPTURED_TABLE}; {}", insert(4, "i")));
    // This file has the position 0, although its rows are delivered before the restore.
    wait_for_stored_position(&nodes, 0);
    run(&["backup"], "old");
    receiver.state().status = |_| 204;
    let changes = "DELETE FROM t WHERE id = 1; UPDATE t SET a = 'b' WHERE id = 2;
        PRAGMA capture_changes = '*'; CREATE TABLE u (a); INSERT INTO u VALUES (1), (1)";
    write(&nodes, changes);
    run(&["backup"], "new");
    for file in ["old", "new", "old"] {
        receiver.wait_until_like(&nodes);
        run(&["restore", "--replace"], file);
        write(&nodes, "UPDATE t SET a = random() WHERE id = 3");
    }
    receiver.wait_until_like(&nodes);
    let unchanged = receiver
        .events()
        .into_iter()
        .filter(|it| it["after"]["id"] == 4);
    assert_eq!(unchanged.count(), 1);
    wait_until_healthy(&nodes);
}

#[test]
fn status_413_splits_requests_and_a_row_that_never_fits_is_reported_over_a_failover() {
    let receiver = Receiver::start(|_| 413);
    let (_directory, mut nodes) = start(3, &["--webhook", &receiver.1]);
    let small = format!("{};", insert(2, "hex(zeroblob(500))")).repeat(9);
    let large = insert(40, "hex(zeroblob(200))");
    write(&nodes, &format!("{CAPTURED_TABLE}; {small} {large}"));
    wait_for_status(&nodes, "all requests fail", |webhook, _| {
        webhook["error"].to_string().contains("413")
    });
    receiver.state().status = |bytes| if bytes > 5000 { 413 } else { 204 };
    receiver.wait_until_like(&nodes);
    wait_until_healthy(&nodes);
    let commits = receiver.state().commits.clone();
    assert_eq!(commits[commits.len() - 41]["events"][1]["after"]["id"], 18);
    let is_part = |it: &&Value| it["cursor"].to_string().contains('.');
    assert_eq!(
        commits[commits.len() - 40..]
            .iter()
            .take_while(is_part)
            .count(),
        39
    );

    write(
        &nodes,
        "INSERT INTO t VALUES (100, zeroblob(5000)), (101, 1)",
    );
    wait_for_stored_position(&nodes, 11);
    kill_leader(&mut nodes);
    let status = wait_for_status(&nodes, "the next leader knows the loss", |it, warnings| {
        it["delivers"] == true && it["lost_changes"] == 1 && warnings.contains("too large")
    });
    assert!(!status.to_string().contains("secret"));
    let [.., omitted, next] = &receiver.events()[..] else {
        panic!("there are events");
    };
    assert_eq!(
        (&omitted["key"], omitted.get("after")),
        (&json!({"id": 100}), None)
    );
    assert_eq!(next["after"]["id"], 101);
}

#[test]
fn an_outage_shows_in_the_status_and_the_copy_recovers_from_expired_changes() {
    let receiver = Receiver::start(|_| 0);
    let arguments = ["--webhook", &receiver.1, "--webhook-timeout", "200ms"];
    let (_directory, mut nodes) = start(1, &arguments);
    write(
        &nodes,
        &format!("{CAPTURED_TABLE}; PRAGMA change_retention = '150kB'"),
    );
    write(&nodes, &insert(3, "i"));
    wait_for_status(&nodes, "the request times out", |webhook, _| {
        webhook["error"].to_string().contains("--webhook-timeout") && webhook["lag_batches"] == 1
    });
    write(
        &nodes,
        "DELETE FROM t WHERE id = 1; UPDATE t SET a = 'expired' WHERE id = 2",
    );
    write(
        &nodes,
        &format!("{};", insert(1, "randomblob(70000)")).repeat(5),
    );
    write(&nodes, "UPDATE t SET a = 'retained' WHERE id = 2");
    wait_for_status(&nodes, "there are warnings", |_, warnings| {
        warnings.contains("is failing") && warnings.contains("is losing changes")
    });
    let metrics = || {
        let response = Events::request(&nodes.addresses()[0], "/metrics", "");
        response.unwrap().text()
    };
    for line in [
        "\nringlite_webhook_failing 1\n",
        "\nringlite_webhook_lag_batches 9\n",
    ] {
        assert!(metrics().contains(line), "{line}");
    }
    assert!(!metrics().contains("\nringlite_webhook_lag_seconds 0\n"));

    receiver.state().status = |_| 204;
    receiver.wait_until_like(&nodes);
    let last = receiver.events().pop().unwrap();
    assert_eq!(
        [&last["before"]["a"], &last["after"]["a"]],
        ["expired", "retained"]
    );
    wait_for_stored_position(&nodes, 9);
    assert!(
        metrics().contains("\nringlite_webhook_lost_changes_total 4\n"),
        "{}",
        metrics()
    );
    nodes.kill(0);
    nodes.restart(0);
    nodes.leader();
    wait_for_status(
        &nodes,
        "the loss outlasts a restart",
        |webhook, warnings| {
            webhook["lost_changes"] == 4 && warnings.contains("has lost changes: changes expired")
        },
    );
}
