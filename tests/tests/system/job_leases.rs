//! The SQL of `docs/guides/job-leases.md` fences a worker whose lease was taken over.

use ringlite::{Client, ClientError, Value};
use ringlite_tests::nodes::{Nodes, wait_until};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const GUIDE: &str = include_str!("../../../docs/guides/job-leases.md");
const NOT_HELD: &str = "the lease is not held";
/// The duration of a lease that outlasts the test.
const LONG_SECONDS: u32 = 3600;

/// The guide's SQL under a heading, with values in place of its parameters. A worker writes its
/// token as the customer, which shows whose rows have committed.
fn sql(heading: &str, token: i64, seconds: u32) -> String {
    let (_, section) = GUIDE.split_once(&format!("\n## {heading}\n")).unwrap();
    let (_, block) = section.split_once("```sql\n").unwrap();
    let (text, _) = block.split_once("\n```").unwrap();
    text.replace(":job", "'billing'")
        .replace(":token", &token.to_string())
        .replace(":customer", &token.to_string())
        .replace(":seconds", &seconds.to_string())
}

fn connect(nodes: &Nodes) -> Client {
    wait_until("a leader", || {
        let mut client = nodes.leader();
        client.open("app").map_err(|error| error.to_string())?;
        Ok(client)
    })
}

fn create_tables(client: &mut Client) {
    client.execute(&sql("Create the table", 0, 0), &[]).unwrap();
    let invoices = "CREATE TABLE invoice (customer)";
    client.execute(invoices, &[]).unwrap();
}

fn integers(client: &mut Client, query: &str) -> Vec<i64> {
    let rows = client.query(query, &[]).unwrap().rows;
    let integer = |value: Value| match value {
        Value::Integer(number) => number,
        other => panic!("{other:?} is not an integer"),
    };
    rows.into_iter().flatten().map(integer).collect()
}

fn acquire(client: &mut Client, seconds: u32) -> Option<i64> {
    integers(client, &sql("Acquire the lease", 0, seconds)).pop()
}

fn write(client: &mut Client, token: i64, seconds: u32) -> Result<(), ClientError> {
    let transaction = sql("Write under the lease", token, seconds);
    client.execute(&transaction, &[]).map(drop)
}

fn release(client: &mut Client, token: i64) -> Result<(), ClientError> {
    let statement = sql("Release the lease", token, 0);
    client.execute(&statement, &[]).map(drop)
}

#[test]
fn a_worker_whose_lease_was_taken_over_commits_nothing() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let mut old = connect(&nodes);
    create_tables(&mut old);
    assert_eq!(acquire(&mut old, 0), Some(1));
    // A write extends the lease, which then survives a failover.
    write(&mut old, 1, LONG_SECONDS).unwrap();
    let leader = nodes.at(old.address());
    nodes.kill(leader);
    let (mut old, mut new) = (connect(&nodes), connect(&nodes));
    assert_eq!(acquire(&mut new, LONG_SECONDS), None);

    write(&mut old, 1, 1).unwrap();
    let token = wait_until("the expiry", || {
        acquire(&mut new, LONG_SECONDS).ok_or_else(String::new)
    });
    assert_eq!(token, 2);
    let error = write(&mut old, 1, LONG_SECONDS).unwrap_err();
    assert!(error.to_string().contains(NOT_HELD), "{error}");
    release(&mut old, 1).unwrap();
    // Ignoring the error does not help: the check and the COMMIT both fail.
    let transaction = sql("Write under the lease", 1, LONG_SECONDS);
    let succeeds = |statement: &str| old.execute(statement, &[]).is_ok();
    let results: Vec<bool> = transaction.lines().map(succeeds).collect();
    assert_eq!(results, [true, true, false, false]);
    assert_eq!(acquire(&mut old, LONG_SECONDS), None);

    write(&mut new, 2, LONG_SECONDS).unwrap();
    assert_eq!(integers(&mut new, "SELECT * FROM invoice"), [1, 1, 2]);
    release(&mut new, 2).unwrap();
    // A late renewal does not revive a lease that was released.
    write(&mut new, 2, LONG_SECONDS).unwrap_err();
    assert_eq!(acquire(&mut old, LONG_SECONDS), Some(4));
}

#[test]
fn a_wrong_or_missing_parameter_commits_nothing() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let mut client = connect(&nodes);
    create_tables(&mut client);
    assert_eq!(acquire(&mut client, LONG_SECONDS), Some(1));
    let transaction = sql("Write under the lease", 1, LONG_SECONDS);
    for wrong in [
        "'billing', NULL",
        "'billing', ''",
        "'billing', 2",
        "'bill', 1",
        "NULL, 1",
    ] {
        let transaction = transaction.replace("'billing', 1", wrong);
        let succeeds = |statement: &str| client.execute(statement, &[]).is_ok();
        let results: Vec<bool> = transaction.lines().map(succeeds).collect();
        assert_eq!(results, [true, true, false, false], "{wrong}");
    }
    write(&mut client, 1, LONG_SECONDS).unwrap();
    assert_eq!(integers(&mut client, "SELECT count(*) FROM invoice"), [1]);
}

#[test]
fn a_worker_that_stalls_between_its_check_and_its_commit_commits_nothing() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let arguments = ["--idle-transaction-timeout=200ms", "--busy-timeout=60s"];
    let nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
    let (mut old, mut new) = (connect(&nodes), connect(&nodes));
    create_tables(&mut old);
    assert_eq!(acquire(&mut old, 0), Some(1));
    let transaction = sql("Write under the lease", 1, LONG_SECONDS);
    let uncommitted = transaction.strip_suffix("\nCOMMIT;").unwrap();
    old.execute(uncommitted, &[]).unwrap();

    // This waits for the write lock, until the node rolls the idle transaction back.
    assert_eq!(acquire(&mut new, LONG_SECONDS), Some(2));
    old.execute("COMMIT", &[]).unwrap_err();
    assert_eq!(integers(&mut new, "SELECT count(*) FROM invoice"), [0]);
}
