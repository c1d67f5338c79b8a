//! Stored results and open sessions follow the current permissions.

use super::*;

/// Sends statements with an idempotency key. Returns the body, followed by the status.
fn send(guarded: &Guarded, user: &str, statements: &[&str]) -> String {
    let body = serde_json::json!(statements).to_string();
    post_with_key(guarded, user, "/db/request?database=app", &body)
}

fn post_with_key(guarded: &Guarded, user: &str, path: &str, body: &str) -> String {
    let mut command = Command::new("curl");
    command.current_dir(guarded.path());
    command.args(["-s", "--cacert", "ca.pem", "-w", "%{http_code}"]);
    command.args(["--cert", &format!("client-{user}.pem")]);
    command.args(["--key", &format!("client-{user}.key")]);
    command.args(["-H", "Idempotency-Key: job", "-d"]);
    command.arg(body);
    let address = &guarded.nodes.addresses()[0];
    command.arg(format!("https://{address}{path}"));
    process::run(&mut command, b"", Duration::from_secs(60)).succeeded()
}

/// A node whose user `ada` may read and write `app` and `app.other`.
fn with_two_databases(arguments: &[&str]) -> Guarded {
    let guarded = Guarded::start(1, &["ada"], arguments);
    guarded.user(&["add", "ada"]).succeeded();
    for (database, table) in [("app", "pay"), ("app.other", "hidden")] {
        let create =
            format!("CREATE TABLE {table} AS SELECT 98764 AS salary; CREATE TABLE log (a)");
        let mut root = guarded.client_of("root", database).unwrap();
        root.execute(&create, &[]).unwrap();
        let grant = ["grant", "ada", "read,write", "--on", database];
        guarded.user(&grant).succeeded();
    }
    guarded
}

#[test]
fn a_stored_result_needs_the_permissions_of_its_request() {
    const LOG: &str = "INSERT INTO log VALUES (1)";
    const ATTACH: &str = "ATTACH 'app.other' AS o";
    // Each with the database in which it needs `read`.
    const REQUESTS: [(&[&str], &str); 6] = [
        (
            &["UPDATE pay SET salary = salary RETURNING salary", LOG],
            "app",
        ),
        (&["SELECT json_extract('{}', salary) FROM pay", LOG], "app"),
        (
            &[
                "CREATE TEMP TABLE c AS SELECT * FROM pay",
                "SELECT * FROM c",
                LOG,
            ],
            "app",
        ),
        (&[ATTACH, "SELECT * FROM hidden", LOG], "app.other"),
        (&["INSERT INTO log VALUES (1) RETURNING 98764"], ""),
        (&["SELECT 98764", "SELECT * FROM missing", LOG], ""),
    ];
    let guarded = with_two_databases(&[]);
    let first = REQUESTS.map(|(statements, _)| send(&guarded, "ada", statements));
    assert!(first.iter().all(|it| it.contains("98764")), "{first:?}");
    for database in ["app.other", "app"] {
        let revoke = ["revoke", "ada", "read", "--on", database];
        guarded.user(&revoke).succeeded();
        for ((statements, needed), first) in REQUESTS.iter().zip(&first) {
            let again = send(&guarded, "ada", statements);
            if *needed == database {
                assert!(
                    again.ends_with("401") && again.contains("withheld"),
                    "{again}"
                );
            } else if needed.is_empty() {
                assert_eq!(again, *first);
            }
        }
    }
    guarded.user(&["grant", "ada", "read"]).succeeded();
    assert_eq!(REQUESTS.map(|it| send(&guarded, "ada", it.0)), first);
    guarded.user(&["revoke", "ada", "write"]).succeeded();
    assert!(send(&guarded, "ada", REQUESTS[4].0).ends_with("401"));
    let mut root = guarded.client_of("root", "app").unwrap();
    assert_eq!(root.query("SELECT a FROM log", &[]).unwrap().rows.len(), 6);
}

#[test]
fn a_key_lets_no_reader_write() {
    let guarded = with_two_databases(&[]);
    let revoke = ["revoke", "ada", "write", "--on", "app"];
    guarded.user(&revoke).succeeded();
    let temporary = ["CREATE TEMP TABLE z (a)", "DROP TABLE z", "SELECT 98764"];
    assert!(send(&guarded, "ada", &temporary).contains("98764"));
    send(&guarded, "ada", &["INSERT INTO log VALUES (1)"]);
    let mut root = guarded.client_of("root", "app").unwrap();
    let tables = root.query("SELECT name FROM sqlite_schema", &[]).unwrap();
    assert_eq!(tables.rows.len(), 2, "{tables:?}");
}

#[test]
fn a_stored_result_of_a_hrana_pipeline_needs_its_permissions() {
    const PIPELINE: &str = r#"{"requests": [
        {"type": "execute", "stmt": {"sql": "UPDATE pay SET salary = salary + 1 RETURNING salary"}},
        {"type": "close"}]}"#;
    let guarded = with_two_databases(&[]);
    let run = || post_with_key(&guarded, "ada", "/hrana/app/v2/pipeline", PIPELINE);
    for result in [run(), run()] {
        assert!(result.contains("98765"), "{result}");
    }
    let revoke = ["revoke", "ada", "read", "--on", "app"];
    guarded.user(&revoke).succeeded();
    let again = run();
    assert!(
        again.ends_with("401") && again.contains("withheld"),
        "{again}"
    );
}

#[test]
fn a_new_user_does_not_get_the_stored_result_of_a_removed_one() {
    let guarded = with_two_databases(&[]);
    let update = ["UPDATE pay SET salary = salary + 1 RETURNING salary"];
    let first = send(&guarded, "ada", &update);
    assert!(first.contains("98765"), "{first}");
    assert_eq!(send(&guarded, "ada", &update), first);
    guarded.user(&["remove", "ada"]).succeeded();
    guarded.user(&["add", "ada", "--grant", "all"]).succeeded();
    let again = send(&guarded, "ada", &update);
    assert!(again.contains("an earlier user of this name"), "{again}");
}

#[test]
fn the_schema_of_an_attached_database_is_hidden_after_a_revoke() {
    const READS: [&str; 10] = [
        "SELECT sql FROM o.sqlite_schema",
        "SELECT count(*) FROM O.sqlite_master",
        "SELECT 1 FROM (SELECT 'hidden' AS name) JOIN o.sqlite_schema USING (name)",
        "SELECT * FROM pragma_table_info('hidden')",
        "SELECT * FROM pragma_table_list",
        "PRAGMA table_info(hidden)",
        "PRAGMA O.table_xinfo(hidden)",
        "PRAGMA temp.table_info(mirror)",
        "PRAGMA table_list",
        "PRAGMA o.user_version",
    ];
    let guarded = with_two_databases(&[]);
    let mut ada = guarded.client_of("ada", "app").unwrap();
    let attach = "ATTACH 'app.other' AS o; CREATE TEMP VIEW mirror AS SELECT * FROM o.hidden";
    ada.execute(attach, &[]).unwrap();
    let prepared = READS.map(|sql| {
        assert!(!ada.query(sql, &[]).unwrap().rows.is_empty(), "{sql}");
        ada.prepare(sql).unwrap()
    });
    let revoke = ["revoke", "ada", "all", "--on", "app.other"];
    guarded.user(&revoke).succeeded();
    for (sql, prepared) in READS.iter().zip(&prepared) {
        for result in [ada.query(sql, &[]), ada.query_prepared(prepared, &[])] {
            assert!(result.as_ref().is_err_and(is_refused), "{sql}: {result:?}");
        }
    }
    let guess = ada.query("SELECT missing FROM hidden", &[]).unwrap_err();
    assert!(is_refused(&guess), "{guess}");

    // The rest of the session works.
    for sql in ["SELECT * FROM pay", "PRAGMA main.table_info(pay)"] {
        assert_eq!(ada.query(sql, &[]).unwrap().rows.len(), 1);
    }
    let write = "BEGIN; INSERT INTO main.log VALUES (1); COMMIT; DETACH o";
    ada.execute(write, &[]).unwrap();
    ada.query("PRAGMA table_list", &[]).unwrap();
}

#[test]
fn the_transaction_of_a_removed_user_releases_the_write_lock() {
    let guarded = with_two_databases(&[]);
    let mut ada = guarded.client_of("ada", "app").unwrap();
    ada.execute("BEGIN; INSERT INTO log VALUES (1)", &[])
        .unwrap();
    guarded.user(&["remove", "ada"]).succeeded();
    let mut root = guarded.client_of("root", "app").unwrap();
    root.execute("INSERT INTO log VALUES (2)", &[]).unwrap();
    let rows = root.query("SELECT a FROM log", &[]).unwrap().rows;
    assert_eq!(rows, [[Value::Integer(2)]]);
}
