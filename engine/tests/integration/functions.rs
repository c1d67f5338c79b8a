//! SQL functions and collations: those of an application, and the built-in ones.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringlite::rusqlite::types::ValueRef;
use ringlite::{
    Aggregate, Client, Database, Function, FunctionResult, Node, ReadLevel, Statements, Value,
};
use tempfile::TempDir;

use crate::embedded_cluster::Cluster;

fn start(functions: impl IntoIterator<Item = Function>) -> (Database, Node, TempDir) {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let builder = Node::builder(data.path()).listen("127.0.0.1:0");
    let builder = functions
        .into_iter()
        .fold(builder, ringlite::NodeBuilder::function);
    let node = builder.start().unwrap();
    (node.database("app").unwrap(), node, data)
}

fn texts(database: &Database, sql: &str) -> Vec<String> {
    database.query_as(sql, ()).unwrap()
}

fn double() -> Function {
    Function::scalar("double", 1, |arguments| {
        Ok((2 * arguments[0].as_i64()?).into())
    })
}

/// Joins texts, and calls a hook at each step and at its end.
struct Joined<Hook>(String, Hook);

impl<Hook: Fn() + Send + 'static> Aggregate for Joined<Hook> {
    fn step(&mut self, arguments: &[ValueRef<'_>]) -> FunctionResult<()> {
        self.1();
        self.0.push_str(arguments[0].as_str()?);
        Ok(())
    }

    fn finish(self: Box<Self>) -> FunctionResult {
        self.1();
        Ok(self.0.into())
    }
}

#[test]
fn they_work_in_every_session_and_never_on_the_event_loop() {
    let threads = Arc::new(Mutex::new(BTreeSet::new()));
    let note = {
        let threads = Arc::clone(&threads);
        move || {
            let name = std::thread::current().name().unwrap_or_default().to_owned();
            threads.lock().unwrap().insert(name);
        }
    };
    let (in_scalar, in_collation) = (note.clone(), note.clone());
    let (database, node, _data) = start([
        Function::scalar("shout", 1, move |arguments| {
            in_scalar();
            Ok(arguments[0].as_str()?.to_uppercase().into())
        })
        .deterministic(),
        Function::collation("backwards", move |left, right| {
            in_collation();
            right.cmp(left)
        }),
        Function::aggregate("joined", 1, move || Joined(String::new(), note.clone())),
    ]);
    let schema = "CREATE TABLE t (a TEXT COLLATE backwards UNIQUE, b AS (shout(a)) STORED);
                  CREATE INDEX i ON t (shout(a)); INSERT INTO t VALUES ('ä'), ('b')";
    database.execute(schema, ()).unwrap();
    let mut client = Client::connect_to(&node.listens_at().unwrap().to_string()).unwrap();
    client.open("app").unwrap();
    // The planner calls functions and collations when it has statistics.
    client
        .execute("INSERT INTO t VALUES ('c'); ANALYZE", &[])
        .unwrap();
    for sql in [
        "INSERT INTO t VALUES ('d')",
        "DELETE FROM t WHERE a = 'd' AND shout(a) = shout('d')",
        "BEGIN; INSERT INTO t VALUES ('e'); ROLLBACK",
    ] {
        client.execute(sql, &[]).unwrap();
    }
    database
        .write(|tx| tx.execute("INSERT INTO t VALUES ('a')", ()))
        .unwrap();
    let all = "SELECT joined(b) FROM (SELECT b FROM t ORDER BY a)";
    let expected = [[Value::Text("ÄCBA".into())]];
    assert_eq!(client.query(all, &[]).unwrap().rows, expected);
    for level in [ReadLevel::Linearizable, ReadLevel::LOCAL] {
        assert_eq!(
            database.query_with(level, all, ()).unwrap().into_values(),
            expected
        );
    }
    assert_eq!(texts(&database, "SELECT joined(a) FROM t WHERE 0"), [""]);
    assert_eq!(texts(&database, "PRAGMA integrity_check"), ["ok"]);
    let threads = threads.lock().unwrap();
    assert!(!threads.contains("ringlite-s0"), "{threads:?}");
    assert!(threads.iter().any(|name| name.starts_with("ringlite-sql")));
}

#[test]
fn a_function_that_blocks_delays_no_commit_in_another_database() {
    let ((entered, has_entered), (release, released)) = (flume::bounded(1), flume::bounded(1));
    let (database, node, _data) = start([Function::scalar("block", 0, move |_| {
        entered.send(())?;
        released.recv()?;
        Ok(Value::Null)
    })]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            database
                .execute("CREATE TABLE t AS SELECT block()", ())
                .unwrap()
        });
        has_entered.recv().unwrap();
        let other = node.database("other").unwrap();
        other.execute("CREATE TABLE t (a)", ()).unwrap();
        release.send(()).unwrap();
    });
}

#[test]
fn an_error_or_a_panic_fails_only_its_statement() {
    let (database, _node, _data) =
        start([double(), Function::scalar("boom", 0, |_| panic!("boom"))]);
    database.execute("CREATE TABLE t (a)", ()).unwrap();
    for value in ["double('x')", "boom()"] {
        let insert = format!("INSERT INTO t VALUES (1), ({value})");
        assert!(database.execute(&insert, ()).is_err());
    }
    let index = database.execute("CREATE INDEX i ON t (double(a))", ());
    assert!(index.unwrap_err().to_string().contains("non-deterministic"));
    assert_eq!(
        database.query_as("SELECT double(count(*)) FROM t", ()),
        Ok(vec![0])
    );
}

#[test]
fn a_collation_that_fails_leaves_no_index_out_of_order() {
    let picky = Function::fallible_collation("picky", |left, right| match [left, right] {
        both if both.contains(&"bad") => Err("bad text".into()),
        _ => Ok(left.cmp(right)),
    });
    let (database, _node, _data) = start([picky]);
    let schema = "CREATE TABLE t (a TEXT COLLATE picky); CREATE INDEX i ON t (a);
                  INSERT INTO t VALUES ('x'), ('y')";
    database.execute(schema, ()).unwrap();
    let bad = "INSERT INTO t VALUES ('bad')";
    let ignores = database.write(|tx| {
        tx.execute("INSERT INTO t VALUES ('z')", ())?;
        Ok(tx.execute(bad, ()).unwrap_err())
    });
    assert!(ignores.is_err());
    for error in [
        database.execute(bad, ()).unwrap_err(),
        database
            .execute(&format!("BEGIN; {bad}; COMMIT"), ())
            .unwrap_err(),
        database
            .write(|tx| tx.with_connection(|it| it.execute(bad, [])))
            .unwrap_err(),
        database
            .query("SELECT * FROM t WHERE a < 'bad'", ())
            .unwrap_err(),
    ] {
        assert!(error.to_string().contains("bad text"), "{error}");
    }
    assert_eq!(texts(&database, "SELECT a FROM t ORDER BY a"), ["x", "y"]);
    assert_eq!(texts(&database, "PRAGMA integrity_check"), ["ok"]);
}

#[test]
fn a_read_that_calls_one_is_not_validated_without_it() {
    let lower = Function::scalar("lower", 1, |arguments| {
        Ok(arguments[0].as_str()?.to_lowercase().into())
    });
    let (database, node, _data) = start([lower]);
    database.execute("CREATE TABLE t (a)", ()).unwrap();
    let mut client = Client::connect_to(&node.listens_at().unwrap().to_string()).unwrap();
    client.open("app").unwrap();
    client.execute("BEGIN", &[]).unwrap();
    client
        .query("SELECT count(*) FROM t WHERE lower(a) = 'é'", &[])
        .unwrap();
    database.execute("INSERT INTO t VALUES ('É')", ()).unwrap();
    let conflict = client
        .execute("INSERT INTO t VALUES ('é')", &[])
        .unwrap_err();
    assert!(
        matches!(conflict, ringlite::ClientError::Failure { code: 517, .. }),
        "{conflict}"
    );
}

#[test]
fn an_invalid_definition_is_rejected_at_the_start() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for (function, remedy) in [
        (
            Function::scalar("a\0b", 0, |_| Ok(Value::Null)),
            "without NUL",
        ),
        (Function::scalar("f", -2, |_| Ok(Value::Null)), "0 to 127"),
        (Function::collation("NOCASE", str::cmp), "another name"),
    ] {
        let error = Node::builder(data.path())
            .function(function)
            .start()
            .unwrap_err();
        assert!(error.to_string().contains(remedy), "{error}");
    }
}

#[test]
fn nodes_with_different_functions_form_a_cluster_and_warn() {
    let cluster = Cluster::start_each(|id, builder| match id {
        3 => builder,
        _ => builder.function(double()),
    });
    let first = cluster.nodes[0].as_ref().unwrap().listens_at().unwrap();
    let mut client = Client::connect_to(&first.to_string()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let warnings = loop {
        let status = client.status().unwrap();
        if let Some(warnings) = status["warnings"].as_array() {
            break warnings.clone();
        }
        assert!(Instant::now() < deadline, "{status}");
        std::thread::sleep(Duration::from_millis(50));
    };
    assert_eq!(warnings.len(), 1);
    assert!(
        warnings[0]
            .as_str()
            .unwrap()
            .starts_with("node 3 lacks double/1")
    );
}

#[test]
fn built_in_functions_need_no_registration_and_yield_to_the_application() {
    let (database, _node, _data) = start([Function::scalar("reverse", 1, |_| {
        Ok("own".to_owned().into())
    })]);
    let schema = "CREATE TABLE t (day DATE, n INT); INSERT INTO t VALUES ('2026-03-04', 1)";
    database.execute(schema, ()).unwrap();
    for (expression, expected) in [
        ("django_date_extract('month', day)", "3"),
        ("day REGEXP '^\\d{4}-'", "1"),
        ("var_pop(n)", "0.0"),
        ("length(uuidv4() || uuidv7())", "64"),
        ("reverse('ab')", "own"),
        (
            "ringlite_declared_types('SELECT *, 1 FROM t')",
            r#"["DATE","INT",null]"#,
        ),
        (
            "ringlite_declared_types('PRAGMA case_sensitive_like = 1')",
            "[]",
        ),
        ("'a' LIKE 'A'", "1"),
    ] {
        let select = format!("SELECT CAST({expression} AS TEXT) FROM t");
        assert_eq!(texts(&database, &select), [expected], "{expression}");
    }
    let huge = database
        .query("SELECT repeat('x', 1 << 40)", ())
        .unwrap_err();
    assert_eq!(huge.code(), ringlite::rusqlite::ffi::SQLITE_TOOBIG);
}
