//! Data that a released version has stored (`tests/testdata`) opens completely and accepts writes.

mod backup;
mod changes;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ringlite::{Client, ClientError, ClientOptions, TlsFiles, Value};
use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::{certificates, process};
use rusqlite::Connection;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const LIMIT: Duration = Duration::from_secs(60);
/// Dumps omit the table of idempotency keys.
const SCHEMA: &str = "SELECT type, name, tbl_name, sql FROM sqlite_schema
    WHERE tbl_name != 'sqlite_ringlite_keys' ORDER BY type, name";
/// Changes of each database that they are followed by.
const CHANGES: [&str; 2] = [
    "CREATE TABLE later (a PRIMARY KEY, b); INSERT INTO later VALUES ('é', x'00'), (1, NULL)",
    "UPDATE later SET b = (SELECT count(*) FROM sqlite_schema WHERE name NOT LIKE 'sqlite%');
     INSERT INTO later VALUES (2, 0.5)",
];

/// What each database has to hold, by its name, in plain SQLite.
type Expected = BTreeMap<String, Connection>;

#[test]
fn of_a_node_that_was_stopped() {
    open_those_of_all_versions("stopped.tar.gz");
}

#[test]
fn of_a_node_that_was_killed() {
    open_those_of_all_versions("killed.tar.gz");
}

#[test]
fn of_two_shards_that_were_stopped() {
    open_those_of_all_versions("two-shards-stopped.tar.gz");
}

#[test]
fn of_two_shards_that_were_killed() {
    open_those_of_all_versions("two-shards-killed.tar.gz");
}

/// `make.sh` has sent this request. From format level 11 on, its key is in the database.
#[test]
fn an_idempotency_key_still_holds() {
    for archive in ["stopped.tar.gz", "killed.tar.gz"] {
        let directory = unpacked(&testdata().join("c6e6e167").join(archive));
        let mut node = LoneNode::spawn(&[PROGRAM, "serve"], &directory.path().join("data"), 0);
        node.wait_until_it_serves().unwrap();
        let mut client = open(&node, "main.db");
        client.execute("UPDATE person SET height = 2", &[]).unwrap();
        let url = format!("http://{}/db/execute?database=main.db", node.address());
        for (key, height) in [("main.db", 2.0), ("another", 1.8)] {
            let mut curl = Command::new("curl");
            curl.args(["--silent", "--fail", "--noproxy", "*", &url])
                .args(["--header", &format!("Idempotency-Key: {key}")])
                .args(["--data", r#"["UPDATE person SET height = 1.8"]"#]);
            let response = process::run(&mut curl, b"", LIMIT).succeeded();
            assert!(response.contains(r#""rows_affected":3"#), "{response}");
            let found = client.query("SELECT DISTINCT height FROM person", &[]);
            assert_eq!(found.unwrap().rows, [[Value::Real(height)]], "{key}");
        }
    }
}

/// One user and the large transaction are only in the log. `make.sh` has what was written.
#[test]
fn with_users_and_a_large_transaction() {
    for directory in each_with("users-killed.tar.gz") {
        check_users(directory.path());
    }
}

fn check_users(keys: &Path) {
    let clients = ["--client=root", "--client=writer", "--client=stranger"];
    certificates::make(
        PROGRAM,
        keys,
        &[&["--host=127.0.0.1"], &clients[..]].concat(),
    );
    let node = ringlite::Node::builder(keys.join("data")).listen("127.0.0.1:0");
    let own = TlsFiles::trusting(keys.join("ca.pem"));
    let own = own.with_certificate(keys.join("127.0.0.1.pem"), keys.join("127.0.0.1.key"));
    let node = node.tls(own).start().unwrap();
    let addresses = [node.listens_at().unwrap().to_string()];
    let open = |files: TlsFiles| -> Result<Client, ClientError> {
        let mut client = Client::connect_with_tls(&addresses, ClientOptions::default(), &files)?;
        client.open("main.db")?;
        Ok(client)
    };
    let reader =
        |password| TlsFiles::trusting(keys.join("ca.pem")).with_password("reader", password);

    let mut client = open(reader("correct horse")).unwrap();
    let count = "SELECT count(*) FROM written WHERE text = printf('%d %.3500c', number, 'x')";
    let found = client.query(count, &[]).unwrap().rows;
    assert_eq!(found, [[Value::Integer(6000)]]);
    let delete = "DELETE FROM written WHERE number = 1";
    client.execute(delete, &[]).unwrap_err();
    assert!(open(reader("wrong")).is_err());
    assert!(open(certificates::client(keys, "stranger")).is_err());

    let mut client = open(certificates::client(keys, "writer")).unwrap();
    assert_eq!(client.execute(delete, &[]).unwrap().changes, 1);
    client.execute("DROP TABLE written", &[]).unwrap_err();
    let mut client = open(certificates::client(keys, "root")).unwrap();
    let verdict = client.query("PRAGMA integrity_check", &[]).unwrap().rows;
    assert_eq!(verdict, [[Value::Text("ok".to_owned())]]);
    client.execute("DROP TABLE written", &[]).unwrap();
    node.stop().unwrap();
}

fn testdata() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata")
}

fn versions() -> Vec<PathBuf> {
    let paths = fs::read_dir(testdata())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let versions: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(!versions.is_empty());
    versions
}

/// Unpacks an archive that only later versions have.
fn each_with(archive: &str) -> Vec<TempDir> {
    let paths = versions().into_iter().map(|version| version.join(archive));
    let found = Vec::from_iter(paths.filter(|it| it.exists()).map(|it| unpacked(&it)));
    assert!(!found.is_empty(), "no version has {archive}");
    found
}

fn open_those_of_all_versions(archive: &str) {
    for version in versions() {
        open_and_go_on(&version.join(archive));
    }
}

/// Today's node finds what was written, and goes on with it. It is killed after the first change,
/// so that it starts from a log once more, and stopped after the second one.
fn open_and_go_on(archive: &Path) {
    let directory = unpacked(archive);
    let data = directory.path().join("data");
    let expected = expected_in(&directory.path().join("expected"));
    let mut node = serve(&data, &expected);
    change(&node, &expected, CHANGES[0]);
    drop(node);
    node = serve(&data, &expected);
    change(&node, &expected, CHANGES[1]);
    let finished = node.stop();
    assert_eq!(finished.code, Some(0), "{finished:?}");
    serve(&data, &expected);
}

fn unpacked(archive: &Path) -> TempDir {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--gzip", "--xattrs", "--file"])
        .arg(archive)
        .arg("--directory")
        .arg(directory.path());
    process::run(&mut tar, b"", LIMIT).succeeded();
    directory
}

fn expected_in(dumps: &Path) -> Expected {
    let dumps = fs::read_dir(dumps)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let expected: Expected = dumps
        .map(|path| {
            let connection = Connection::open_in_memory().unwrap();
            let dump = fs::read_to_string(&path).unwrap();
            connection.execute_batch(&dump).unwrap();
            let name = path.file_stem().unwrap().to_str().unwrap();
            (name.to_owned(), connection)
        })
        .collect();
    assert!(!expected.is_empty());
    expected
}

/// Starts a node, which has to have what is expected and nothing else.
fn serve(data: &Path, expected: &Expected) -> LoneNode {
    serve_with(&[], data, expected)
}

fn serve_with(options: &[&str], data: &Path, expected: &Expected) -> LoneNode {
    let mut node = LoneNode::spawn(&[&[PROGRAM, "serve"], options].concat(), data, 0);
    let mut client = node
        .wait_until_it_serves()
        .unwrap_or_else(|finished| panic!("it does not open the data: {finished:?}"));
    for (name, connection) in expected {
        assert_same(&mut open(&node, name), connection, name);
    }
    let databases = client.databases().unwrap().into_iter();
    let names: Vec<String> = databases.map(|database| database.name).collect();
    assert!(names.iter().eq(expected.keys()), "{names:?}");
    node
}

/// A client of a database, whose shard may come to serve after the first one.
fn open(node: &LoneNode, database: &str) -> Client {
    let address = node.client().unwrap().address().to_owned();
    let mut client = Client::connect(&[address], ClientOptions::default()).unwrap();
    client.open(database).unwrap();
    client
}

fn change(node: &LoneNode, expected: &Expected, sql: &str) {
    for (name, connection) in expected {
        open(node, name).execute(sql, &[]).unwrap();
        connection.execute_batch(sql).unwrap();
    }
}

/// Compares the schema and every row of every table, and has the indexes checked against these.
fn assert_same(client: &mut Client, expected: &Connection, name: &str) {
    let schema = rows(expected, SCHEMA);
    assert_eq!(client.query(SCHEMA, &[]).unwrap().rows, schema, "{name}");
    for entry in schema {
        if let [Value::Text(kind), Value::Text(table), ..] = entry.as_slice()
            && kind == "table"
        {
            let all = format!("SELECT rowid, * FROM \"{table}\" ORDER BY rowid");
            let found = client.query(&all, &[]).unwrap().rows;
            assert!(found == rows(expected, &all), "{table} of {name} differs");
        }
    }
    let verdict = client.query("PRAGMA integrity_check", &[]).unwrap().rows;
    assert_eq!(verdict, [[Value::Text("ok".to_owned())]], "{name}");
}

fn rows(connection: &Connection, sql: &str) -> Vec<Vec<Value>> {
    let mut statement = connection.prepare(sql).unwrap();
    let columns = statement.column_count();
    let rows = statement.query_map([], |row| {
        (0..columns).map(|column| row.get(column)).collect()
    });
    rows.unwrap().collect::<Result<_, _>>().unwrap()
}

/// Every file of a directory, by its path.
fn files_in(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(directory)
        .unwrap()
        .map(|at| at.unwrap().path())
    {
        match fs::read(&path) {
            Ok(bytes) => drop(files.insert(path, bytes)),
            Err(_) => files.extend(files_in(&path)),
        }
    }
    files
}

/// Gives a file of the second shard the version 9 at these offsets (`docs/FORMAT.md`).
fn make_newer(data: &Path, file: &str, offsets: &[usize]) {
    let path = data.join("shard-1").join(file);
    let mut bytes = fs::read(&path).unwrap();
    offsets.iter().for_each(|offset| bytes[*offset] = 9);
    fs::write(path, bytes).unwrap();
}

#[test]
fn what_a_newer_version_has_written_is_refused_and_left_as_it_is() {
    type Change = fn(&Path);
    let changes: [(&str, Change); 3] = [
        ("hard-state has format 9", |data| {
            make_newer(data, "hard-state", &[8, 4096 + 8]);
        }),
        ("manifest.a has format 9", |data| {
            make_newer(data, "manifest.a", &[8]);
            make_newer(data, "manifest.b", &[8]);
        }),
        ("has format version 9", |data| {
            let segments = files_in(&data.join("shard-1/log")).into_iter();
            let mut segments = segments.filter(|(_, bytes)| bytes.starts_with(b"RLRECORD"));
            let (path, mut bytes) = segments.next_back().unwrap();
            bytes[8] = 9;
            let crc = crc32fast::hash(&bytes[..140]);
            bytes[140..144].copy_from_slice(&crc.to_le_bytes());
            fs::write(path, bytes).unwrap();
        }),
    ];
    let archive = "ee7340a/two-shards-killed.tar.gz";
    for (words, change) in changes {
        let directory = unpacked(&testdata().join(archive));
        let data = directory.path().join("data");
        change(&data);
        let before = files_in(&data.join("shard-1"));
        for command in [
            &["recover", "--yes"][..],
            &["serve", "--listen", "127.0.0.1:0"],
        ] {
            let mut program = Command::new(PROGRAM);
            let finished = process::run(program.args(command).arg(&data), b"", LIMIT);
            let refusal = finished.refusal();
            let names_remedy = refusal.contains("start the newer version");
            assert!(refusal.contains(words) && names_remedy, "{refusal}");
            assert!(files_in(&data.join("shard-1")) == before, "{command:?}");
        }
    }
}
