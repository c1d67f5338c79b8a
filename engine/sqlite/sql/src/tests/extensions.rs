//! SQL that an extension runs itself. The system tests cover the threads of such sessions.

use std::process::Command;

use ringlite_vfs::Extension;

use super::*;

/// `run_sql(SQL)` executes its argument on the calling connection. The empty table `racing`
/// connects only at every tenth attempt, as if other sessions kept changing the schema.
const SOURCE: &str = r#"
#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT1
static void run_sql(sqlite3_context *context, int count, sqlite3_value **values) {
    /* With a large frame, a recursion reaches the depth limit in fewer levels. */
    volatile char padding[4096];
    padding[0] = 0;
    const char *sql = (const char *)sqlite3_value_text(values[0]);
    int code = sqlite3_exec(sqlite3_context_db_handle(context), sql, 0, 0, 0);
    if (code) sqlite3_result_error_code(context, code);
}
static int connect(sqlite3 *db, void *data, int count, const char *const *arguments,
                   sqlite3_vtab **table, char **message) {
    static _Thread_local int attempts;
    if (++attempts % 10) return SQLITE_SCHEMA;
    *table = sqlite3_malloc(sizeof **table);
    return sqlite3_declare_vtab(db, "CREATE TABLE x (a)");
}
static int disconnect(sqlite3_vtab *table) { sqlite3_free(table); return SQLITE_OK; }
static int best_index(sqlite3_vtab *table, sqlite3_index_info *index) { return SQLITE_OK; }
static sqlite3_module racing = {
    .xConnect = connect, .xDisconnect = disconnect, .xBestIndex = best_index};
int sqlite3_nested_init(sqlite3 *db, char **message, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api)
    sqlite3_create_module(db, "racing", &racing, 0);
    return sqlite3_create_function(db, "run_sql", 1, SQLITE_UTF8, 0, run_sql, 0, 0);
}
"#;

/// Two sessions with the extension, and the table `t`.
fn with_extension() -> (tempfile::TempDir, Sql) {
    let directory = tempfile::tempdir().unwrap();
    let [source, path] = ["nested.c", "nested.so"].map(|name| directory.path().join(name));
    std::fs::write(&source, SOURCE).unwrap();
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-I", env!("SQLITE_SOURCE"), "-o"])
        .args([&path, &source])
        .status();
    assert!(built.unwrap().success());
    let mut options = VfsOptions::new(directory.path(), directory.path());
    options.transaction_memory_bytes = 1 << 20;
    options.whole_bytes_max = 1 << 20;
    let entry_point = None;
    options.extensions.push(Extension { path, entry_point });
    let mut sql = Sql::with_options(options).unwrap();
    sql.set_writable(true);
    let database = id(1);
    sql.create_database(database, "app", PageSize::DEFAULT)
        .unwrap();
    for session in [SESSION, OTHER] {
        let options = SessionOptions::default();
        run_as(&mut sql, session, Work::Connect { database, options });
    }
    write_as(&mut sql, SESSION, "CREATE TABLE t (a)");
    (directory, sql)
}

fn start(sql: &mut Sql, statement: &str) -> Paused {
    let request = RequestId {
        session: SESSION,
        serial: 1,
    };
    let (source, limit) = (text(statement), RowLimit::Whole { bytes_max: 99 });
    match sql.start(
        request,
        Work::Query { source, limit },
        MayWrite::OnEventLoop,
    ) {
        Started::Left { paused, .. } => paused,
        Started::Ran(ran) => panic!("it ran on the event loop: {ran:?}"),
    }
}

fn run_to_end(paused: Paused) -> Returned {
    match paused.resume(Duration::ZERO) {
        Resumed::Returned(returned) => returned,
        _ => panic!("a thread-bound run has paused"),
    }
}

#[test]
fn the_reply_to_a_read_waits_for_its_nested_commit_even_if_another_run_captures_that() {
    let (_directory, mut sql) = with_extension();
    let paused = start(&mut sql, "SELECT run_sql('INSERT INTO t VALUES (1)')");
    let returned = run_to_end(paused);
    let request = RequestId {
        session: OTHER,
        serial: 1,
    };
    let other = sql.run(request, Work::Interrupt, MayWrite::No);
    let committed = other.captures[0].1.commit_point.position;
    let ran = sql.take_back(returned).unwrap();
    assert_eq!(ran.connection_state.snapshots.get(id(1)), Some(committed));
}

#[test]
fn a_large_commit_within_a_read_is_rejected() {
    let (_directory, mut sql) = with_extension();
    let large = "SELECT run_sql('INSERT INTO t SELECT zeroblob(2000000)')";
    let returned = run_to_end(start(&mut sql, large));
    let Outcome::Failed(error) = sql.take_back(returned).unwrap().outcome else {
        panic!("it has committed");
    };
    assert!(error.to_string().contains("BEGIN IMMEDIATE"), "{error}");
}

#[test]
fn a_run_that_is_stopped_before_a_worker_takes_it_fails() {
    let (_directory, mut sql) = with_extension();
    let paused = start(&mut sql, "SELECT count(*) FROM t");
    sql.stop(SESSION, StopReason::Interrupted);
    let outcome = sql.take_back(run_to_end(paused)).unwrap().outcome;
    assert!(matches!(&outcome, Outcome::Failed(error) if error.is_interrupt()));
    let paused = start(&mut sql, "SELECT count(*) FROM t");
    let outcome = sql.take_back(run_to_end(paused)).unwrap().outcome;
    assert!(matches!(outcome, Outcome::Reply(_)), "{outcome:?}");
}

#[test]
fn a_compilation_is_repeated_while_a_virtual_table_finds_the_schema_changed() {
    let (_directory, mut sql) = with_extension();
    let prepare = Work::Prepare {
        sql: "SELECT a FROM racing".into(),
        allow_tail: false,
    };
    let prepared = run_as(&mut sql, SESSION, prepare);
    assert!(matches!(prepared, Outcome::Reply(_)), "{prepared:?}");
}

#[test]
fn sql_that_runs_itself_fails_at_the_depth_limit() {
    let (_directory, mut sql) = with_extension();
    // A busy machine can take longer than the timeout to get that deep.
    sql.set_limits(RunLimits {
        statement_time: Duration::ZERO,
        ..RunLimits::default()
    });
    let endless = "SELECT run_sql(a) FROM t";
    write_as(
        &mut sql,
        SESSION,
        &format!("INSERT INTO t VALUES ('{endless}')"),
    );
    let returned = run_to_end(start(&mut sql, endless));
    let outcome = sql.take_back(returned).unwrap().outcome;
    let is_too_deep = |error: &Error| error.to_string().contains("nested too deeply");
    assert!(
        matches!(&outcome, Outcome::Failed(error) if is_too_deep(error)),
        "{outcome:?}"
    );
    assert_eq!(count(&mut sql, "t"), Value::Integer(1));
}
