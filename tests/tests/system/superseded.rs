//! A sole voter that returns after its standby was recovered must not accept writes.

use ringlite::{Client, ClientError};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::scene::integer;

use crate::http::status_of;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
/// One in each of two shards.
const DATABASES: [&str; 2] = ["app", "orders"];
const INSERT: &str = "INSERT INTO t VALUES (1)";
/// `SQLITE_READONLY`.
const READ_ONLY: u64 = 8;

fn open(address: &str, database: &str) -> Client {
    wait_until("a leader", || {
        let mut client = Client::connect_to(address).map_err(|error| error.to_string())?;
        client.open(database).map_err(|error| error.to_string())?;
        Ok(client)
    })
}

fn assert_fenced(address: &str) {
    for database in DATABASES {
        let mut client = open(address, database);
        let inserted = client.execute(INSERT, &[]).map(drop);
        for result in [inserted, client.drop_database(database)] {
            let Err(ClientError::Failure { code, message }) = result else {
                panic!("{result:?}");
            };
            assert!(
                code == READ_ONLY && message.contains("recover"),
                "{message}"
            );
        }
        assert_eq!(integer(&mut client, "SELECT count(*) FROM t"), 1);
    }
    assert_eq!(status_of(address, "/readyz"), 503);
    let warnings = open(address, DATABASES[0]).node_status().unwrap().warnings;
    assert!(warnings[0].contains("rejects writes"), "{warnings:?}");
}

#[test]
fn it_rejects_writes_until_an_operator_decides() {
    assert_ne!(
        ringlite_types::shard_of(DATABASES[0], 2),
        ringlite_types::shard_of(DATABASES[1], 2)
    );
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &["--shards", "2"]);
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    let [old, recovered] = [0, 1].map(|node| nodes.nodes[node].address.clone());
    for database in DATABASES {
        let create = "CREATE TABLE t AS SELECT 1";
        open(&old, database).execute(create, &[]).unwrap();
        nodes.assert_identical(database);
    }
    nodes.kill(0);
    nodes.stop(1);
    nodes.recover(1);
    nodes.restart(1);
    open(&recovered, DATABASES[0]).execute(INSERT, &[]).unwrap();

    nodes.restart(0);
    let remembered = nodes.nodes[0].data.join("recovered-members");
    for database in DATABASES {
        wait_until("a rejected write", || {
            let begun = open(&old, database).execute("BEGIN IMMEDIATE", &[]);
            let is_fenced = begun.is_err() && remembered.exists();
            is_fenced.then_some(()).ok_or_else(|| format!("{begun:?}"))
        });
    }
    assert_fenced(&old);
    // The old voter's calls do not stop the recovered node.
    open(&recovered, DATABASES[0]).execute(INSERT, &[]).unwrap();
    assert_eq!(status_of(&recovered, "/readyz"), 200);

    nodes.kill(1);
    nodes.kill(0);
    nodes.restart(0);
    assert_fenced(&old);

    nodes.cluster(&["remove", &recovered]).succeeded();
    for database in DATABASES {
        open(&old, database).execute(INSERT, &[]).unwrap();
    }
    assert_eq!(status_of(&old, "/readyz"), 200);
}
