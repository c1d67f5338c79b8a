//! A consumer rebuilds a database from its stream, while random SQL runs and leaders are killed.
//!
//! `KILLS`, `MEGABYTES` (of one transaction) and `SEED` vary the run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use data_encoding::BASE64;
use ringlite::{Client, ClientError, ClientOptions};
use rusqlite::types::Value as SqlValue;
use rusqlite::{Connection, params_from_iter};

use super::*;

/// Turns `{"base64": ...}` back into a BLOB.
fn sql_value(value: &Value) -> SqlValue {
    match value {
        Value::Null => SqlValue::Null,
        Value::String(text) => text.clone().into(),
        Value::Number(number) if number.is_f64() => number.as_f64().into(),
        Value::Number(number) => number.as_i64().into(),
        blob => BASE64
            .decode(blob["base64"].as_str().unwrap().as_bytes())
            .unwrap()
            .into(),
    }
}

fn fields(row: &Value) -> Vec<(String, SqlValue)> {
    let fields = row.as_object().into_iter().flatten();
    fields
        .map(|(name, value)| (format!("\"{name}\""), sql_value(value)))
        .collect()
}

/// Each change has to match exactly one row with exactly its old values, so neither a gap nor a
/// duplicate goes unnoticed.
fn apply(copy: &Connection, change: &Value) {
    if let Some(sql) = change["sql"].as_str() {
        return copy
            .execute_batch(sql)
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
    let (mut new, old) = (
        fields(&change["new"]),
        [fields(&change["key"]), fields(&change["old"])].concat(),
    );
    if !new.is_empty() && !change["key"]["rowid"].is_null() {
        new.push(("rowid".into(), sql_value(&change["rowid"])));
    }
    let list = |row: &[(String, SqlValue)], pattern: &str, separator| {
        Vec::from_iter(row.iter().map(|(name, _)| pattern.replace('$', name))).join(separator)
    };
    let (table, matches) = (&change["table"], list(&old, "$ IS ?", " AND "));
    let (sql, bound) = match change["op"].as_str().unwrap() {
        "insert" => (
            format!(
                "INSERT INTO {table} ({}) VALUES ({})",
                list(&new, "$", ","),
                list(&new, "?", ",")
            ),
            new,
        ),
        "update" => (
            format!(
                "UPDATE {table} SET {} WHERE {matches}",
                list(&new, "$ = ?", ",")
            ),
            [new, old].concat(),
        ),
        _ => (format!("DELETE FROM {table} WHERE {matches}"), old),
    };
    let changed = copy.execute(&sql, params_from_iter(bound.iter().map(|(_, value)| value)));
    assert_eq!(changed, Ok(1), "{:.2000}", change.to_string());
}

/// Follows the stream up to the table `done`, and moves to the next node whenever `round` rises.
/// Returns how often it has seen each operation.
fn consume(addresses: &[String], copy: &Connection, round: &AtomicUsize) -> BTreeMap<String, u64> {
    let (mut cursor, mut ids, mut counts) = (None::<String>, BTreeSet::new(), BTreeMap::new());
    for address in addresses.iter().cycle() {
        let header = cursor.iter().map(|id| format!("Last-Event-ID: {id}\r\n"));
        let events = Events::request(address, "/db/changes?from=copy", &String::from_iter(header));
        let Some(mut events) = events.filter(|events| events.status != 503) else {
            thread::sleep(Duration::from_millis(10));
            continue;
        };
        assert!(events.status == 200, "{}", events.text());
        if cursor.is_none() && !copy.is_autocommit() {
            copy.execute_batch("ROLLBACK").unwrap();
        }
        let began_in = round.load(Ordering::Relaxed);
        for event in events.filter(|event| event.kind != "ready") {
            assert!(event.kind.is_empty(), "{event:?}");
            assert!(
                event.id.iter().all(|id| ids.insert(id.clone())),
                "{:?} came twice",
                event.id
            );
            if copy.is_autocommit() {
                copy.execute_batch("BEGIN").unwrap();
            }
            for change in event.data["changes"].as_array().unwrap() {
                apply(copy, change);
                *counts
                    .entry(change["op"].as_str().unwrap().to_owned())
                    .or_default() += 1;
            }
            if event.data["last"] == true {
                copy.execute_batch("COMMIT").unwrap();
            }
            if event.data["changes"][0]["table"] == "done" {
                return counts;
            }
            cursor = event.id;
            if round.load(Ordering::Relaxed) != began_in {
                break;
            }
        }
    }
    unreachable!()
}

fn write_until(addresses: &[String], seed: u64, is_done: &AtomicBool) {
    let mut random = fastrand::Rng::with_seed(seed);
    while !is_done.load(Ordering::Relaxed) {
        drop(
            Client::connect(addresses, ClientOptions::default()).and_then(|mut client| {
                client.open("main.db")?;
                while !is_done.load(Ordering::Relaxed) {
                    match client.execute(&random_sql::statement(&mut random), &[]) {
                        Err(error) if error.is_not_leader() || error.is_connection_lost() => break,
                        _ => thread::sleep(Duration::from_micros(200)),
                    }
                }
                Ok::<_, ClientError>(())
            }),
        );
    }
}

/// The schema and the rows of the captured tables.
fn content(file: &Connection) -> Vec<String> {
    let rows = |sql: &str| {
        let mut statement = file.prepare(sql).unwrap();
        let columns = statement.column_count();
        let rows = statement.query_map([], |row| (0..columns).map(|it| row.get(it)).collect());
        rows.unwrap()
            .collect::<Result<Vec<Vec<SqlValue>>, _>>()
            .unwrap()
    };
    let objects = "SELECT name, type, sql FROM sqlite_schema WHERE type IN ('table', 'index') \
                   AND name NOT LIKE 'search%' AND name <> '_ringlite_changes' ORDER BY name";
    let mut lines = Vec::new();
    for object in rows(objects) {
        lines.push(format!("{object:?}"));
        if let [SqlValue::Text(name), SqlValue::Text(kind), _] = &object[..]
            && kind == "table"
        {
            for row in rows(&format!("SELECT * FROM {name} NOT INDEXED")) {
                lines.push(format!(
                    "{name}: {:.200} {:x}",
                    format!("{row:?}"),
                    checksum(&row)
                ));
            }
        }
    }
    lines
}

fn checksum(row: &[SqlValue]) -> u32 {
    row.iter().fold(0, |sum, value| match value {
        SqlValue::Text(text) => sum ^ crc32fast::hash(text.as_bytes()),
        other => sum.rotate_left(1) ^ crc32fast::hash(format!("{other:?}").as_bytes()),
    })
}

#[test]
fn a_copy_that_is_built_from_the_stream_equals_the_database() {
    let (directory, mut nodes) = start(3, &["--election-timeout", "500ms"]);
    write(
        &nodes,
        &format!("{}; PRAGMA capture_changes = '*'", random_sql::SCHEMA),
    );
    let (addresses, seed) = (nodes.addresses(), process::size("SEED", 41) as u64);
    let (round, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let large = format!(
        "REPLACE INTO large WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {}) \
         SELECT i, hex(randomblob(5000)) FROM n",
        process::size("MEGABYTES", 4) * 100
    );
    let (addresses, round, is_done) = (&addresses, &round, &is_done);
    let copy = Connection::open(directory.path().join("copy")).unwrap();
    copy.execute_batch(
        "PRAGMA foreign_keys = OFF; PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY",
    )
    .unwrap();
    let (copy, counts) = thread::scope(|scope| {
        let writers =
            [0, 1].map(|it| scope.spawn(move || write_until(addresses, seed * 2 + it, is_done)));
        thread::sleep(Duration::from_millis(300));
        let consumer = scope.spawn(move || (consume(addresses, &copy, round), copy));
        for kill in 0..process::size("KILLS", 4) {
            thread::sleep(Duration::from_millis(700));
            if kill == 1 {
                wait_until("the large transaction", || try_write(&nodes, &large));
            }
            let leader = nodes.at(nodes.leader().address());
            nodes.kill(leader);
            round.fetch_add(1, Ordering::Relaxed);
            drop(nodes.leader());
            nodes.restart(leader);
        }
        is_done.store(true, Ordering::Relaxed);
        writers
            .into_iter()
            .for_each(|writer| writer.join().unwrap());
        wait_until("the last write", || {
            try_write(&nodes, "CREATE TABLE IF NOT EXISTS done (a)")
        });
        let (counts, copy) = consumer.join().unwrap();
        (copy, counts)
    });
    println!("{counts:?}");
    assert_eq!(counts.len(), 4, "{counts:?}");
    let file = directory.path().join("original");
    let mut backup = Command::new(PROGRAM);
    backup
        .args(["backup", &addresses.join(","), "main.db"])
        .arg(&file);
    process::run(&mut backup, b"", TIMEOUT).succeeded();
    let (original, copy) = (content(&Connection::open(file).unwrap()), content(&copy));
    assert_eq!(original.iter().zip(&copy).find(|(a, b)| a != b), None);
    assert_eq!(original.len(), copy.len());
}

fn try_write(nodes: &Nodes, sql: &str) -> Result<(), String> {
    let mut client = nodes.leader();
    let written = client
        .open("main.db")
        .and_then(|()| client.execute(sql, &[]));
    written.map(drop).map_err(|error| error.to_string())
}
