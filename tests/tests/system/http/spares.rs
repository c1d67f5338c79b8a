//! A spare has no log, and serves what other nodes serve.

use ringlite_tests::nodes::{Nodes, wait_until};
use serde_json::json;

use super::{PROGRAM, ask, ask_with, values};

#[test]
fn a_spare_knows_the_format_level_and_the_members() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(
        PROGRAM,
        directory.path(),
        &["--voters", "1", "--standbys", "0"],
    );
    nodes.join();
    nodes.wait_for_roles([1, 0, 1]);
    nodes.join();
    nodes.wait_for_roles([1, 0, 2]);
    let spare = &nodes.addresses()[1];
    let post = |path, body: &str| ask_with(spare, "POST", path, "Idempotency-Key: a\r\n", body);
    let pipeline = |sql| {
        let requests = json!([{"type": "execute", "stmt": {"sql": sql}}, {"type": "close"}]);
        let answer = post("/v2/pipeline", &json!({"requests": requests}).to_string());
        let is_ok = answer.status == 200 && !answer.text().contains("error");
        is_ok.then_some(()).ok_or_else(|| answer.text().to_owned())
    };
    wait_until("the first write", || pipeline("CREATE TABLE t (a)"));
    pipeline("CREATE TABLE t (a)").unwrap();
    pipeline("PRAGMA foreign_keys = OFF").unwrap();
    for _ in 0..2 {
        let queued = post("/db/execute?queue&wait", r#"["INSERT INTO t VALUES (1)"]"#);
        assert_eq!(queued.status, 200, "{queued:?}");
    }
    assert_eq!(values(spare, "SELECT count(*) FROM t"), json!([[1]]));
    assert_eq!(ask(spare, "GET", "/db/watch", "").status, 503);
    let copy = ask(spare, "GET", "/db/backup?noleader", "");
    assert!(copy.text().contains("is a spare"), "{copy:?}");
    let listed = ringlite::Client::connect_to(spare).unwrap().databases();
    assert!(listed.unwrap_err().to_string().contains("is a spare"));
    let members = ask(spare, "GET", "/nodes?nonvoters&ver=2", "").json();
    assert_eq!(members["nodes"].as_array().unwrap().len(), 3, "{members}");
}
