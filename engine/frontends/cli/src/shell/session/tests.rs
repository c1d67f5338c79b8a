//! The shell's statements on a node, through a proxy that can break its connections.

use std::io::Read;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use ringlite_embedded::Node;
use ringlite_node::local_cluster::free_addresses;
use ringlite_os::transport::Transport;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_router::SourceFile;
use ringlite_wire::ClientOptions;
use tempfile::TempDir;

use super::*;
use crate::shell::parameters::evaluated;

const DATABASE: &str = "main.db";
const INSERT: &str = "INSERT INTO t VALUES (1)";
const SELECT: &str = "SELECT a FROM t";
const COUNTING: &str = "WITH RECURSIVE n (a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM n)";

fn open(address: String) -> Session {
    let cluster = Cluster::new(vec![address], Transport::default(), DATABASE);
    let mut session = Session::new(cluster, Format::Csv);
    session.open(true).unwrap();
    session
}

/// A node, and a shell on it.
fn on_node(directory: &Path) -> (Node, Session) {
    let address = free_addresses(1).unwrap().remove(0);
    let node = Node::builder(directory).listen(&address).start().unwrap();
    (node, open(address))
}

/// A node with a table `t`, which clients reach through a proxy.
struct Proxied {
    loses_response: Arc<AtomicBool>,
    /// Of all responses.
    received_bytes: Arc<AtomicUsize>,
    _node: Node,
    _directory: TempDir,
}

impl Proxied {
    fn start() -> (Self, Session) {
        let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let public = proxy.local_addr().unwrap().to_string();
        let address = free_addresses(1).unwrap().remove(0);
        let builder = Node::builder(directory.path()).listen(&address);
        let node = builder.advertise_address(&public).start().unwrap();
        let loses_response = Arc::<AtomicBool>::default();
        let received_bytes = Arc::<AtomicUsize>::default();
        let (loses, received) = (Arc::clone(&loses_response), Arc::clone(&received_bytes));
        thread::spawn(move || {
            for (number, client) in proxy.incoming().enumerate() {
                let (client, server) = (client.unwrap(), TcpStream::connect(&address).unwrap());
                let requests = (client.try_clone().unwrap(), server.try_clone().unwrap());
                thread::spawn(move || pass(&requests.0, &requests.1, &false.into(), &0.into()));
                // The first connection is the shell's link. Later ones may only probe the leader.
                let loses = if number == 0 {
                    Arc::clone(&loses)
                } else {
                    Arc::default()
                };
                let received = Arc::clone(&received);
                thread::spawn(move || pass(&server, &client, &loses, &received));
            }
        });
        let mut session = open(public);
        session.execute("CREATE TABLE t (a)").unwrap();
        let this = Self {
            loses_response,
            received_bytes,
            _node: node,
            _directory: directory,
        };
        (this, session)
    }

    /// The first link breaks when the node has sent its next response.
    fn lose_next_response(&self) {
        self.loses_response.store(true, Ordering::Relaxed);
    }

    fn has_lost_response(&self) -> bool {
        !self.loses_response.load(Ordering::Relaxed)
    }
}

fn pass(mut from: &TcpStream, mut to: &TcpStream, breaks: &AtomicBool, passed: &AtomicUsize) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        if breaks.swap(false, Ordering::Relaxed) || to.write_all(&buffer[..read]).is_err() {
            break;
        }
        passed.fetch_add(read, Ordering::Relaxed);
    }
    drop(to.shutdown(Shutdown::Both));
}

fn count(session: &mut Session) -> Value {
    session.rows("SELECT count(*) FROM t").unwrap().rows[0][0].clone()
}

#[test]
fn a_write_whose_response_is_lost_takes_effect_once() {
    for statements in [
        &[INSERT][..],
        &["INSERT INTO t VALUES (1) RETURNING a"],
        &["BEGIN", INSERT, "COMMIT"],
    ] {
        let (proxied, mut session) = Proxied::start();
        let (last, earlier) = statements.split_last().unwrap();
        earlier.iter().for_each(|sql| session.execute(sql).unwrap());
        proxied.lose_next_response();
        let printed = session.run(last, &[], &mut Vec::new()).unwrap();
        assert!(proxied.has_lost_response());
        assert_eq!(printed.row_count, u64::from(last.contains("RETURNING")));
        assert_eq!(count(&mut session), Value::Integer(1), "{last}");
    }
}

#[test]
fn a_read_is_run_again_with_the_rowid_of_its_session() {
    let (proxied, mut session) = Proxied::start();
    session.execute("INSERT INTO t (rowid) VALUES (7)").unwrap();
    proxied.lose_next_response();
    let rowid = evaluated(&mut session, "last_insert_rowid()").unwrap();
    assert!(proxied.has_lost_response());
    assert_eq!(rowid, Value::Integer(7));
}

#[test]
fn rows_are_not_printed_twice() {
    let (proxied, mut session) = Proxied::start();
    let mut last = 0;
    let result = session.query_each(&format!("{COUNTING} SELECT a FROM n"), &[], |batch| {
        proxied.lose_next_response();
        assert_eq!(batch.rows[0], [Value::Integer(last + 1)]);
        last += batch.rows.len() as i64;
        Ok(())
    });
    assert!(
        matches!(result, Err(StatementError::Incomplete(_))),
        "{result:?}"
    );
}

#[test]
fn a_result_is_fetched_while_its_output_waits() {
    let (proxied, mut session) = Proxied::start();
    let (mut count, sql) = (
        0,
        format!("{COUNTING} SELECT zeroblob(100) FROM n LIMIT 20000"),
    );
    let taken = session.query_each(&sql, &[], |batch| {
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        while proxied.received_bytes.load(Ordering::Relaxed) < 2_000_000 {
            assert!(
                std::time::Instant::now() < deadline,
                "the rest is not fetched"
            );
            thread::sleep(Duration::from_millis(5));
        }
        count += batch.rows.len();
        Ok(())
    });
    assert_eq!(taken.map(|()| count).unwrap(), 20_000);
}

#[test]
fn a_transaction_ends_with_its_link() {
    for statement in [INSERT, SELECT] {
        let (proxied, mut session) = Proxied::start();
        session.execute("BEGIN").unwrap();
        session.execute(INSERT).unwrap();
        proxied.lose_next_response();
        let result = session.execute(statement);
        assert!(
            matches!(result, Err(StatementError::RolledBack(_))),
            "{result:?}"
        );
        session.execute(INSERT).unwrap();
        assert!(!session.in_transaction());
        assert_eq!(count(&mut session), Value::Integer(1));
    }
}

#[test]
fn the_loss_of_a_transaction_between_two_batches_is_reported() {
    let (proxied, mut session) = Proxied::start();
    session.execute("BEGIN").unwrap();
    let result = session.query_each(&format!("{COUNTING} SELECT a FROM n"), &[], |_| {
        proxied.lose_next_response();
        Ok(())
    });
    assert!(
        matches!(result, Err(StatementError::RolledBack(_))),
        "{result:?}"
    );
}

/// Presses Ctrl-C while an endless statement runs.
fn assert_is_stopped(session: &mut Session, sql: &str, after: Duration) {
    let (stop, interrupter) = (session.stop.clone(), Arc::clone(&session.interrupter));
    let has_ended = AtomicBool::new(false);
    let told = thread::scope(|threads| {
        threads.spawn(|| {
            // One that comes before the statement is not meant for it.
            while !has_ended.load(Ordering::Relaxed) {
                thread::sleep(after);
                stop.set(false);
                stop.begin_request();
                stop.set(true);
                interrupter.interrupt();
            }
        });
        let result = session.execute(&format!("{COUNTING} {sql}"));
        has_ended.store(true, Ordering::Relaxed);
        result.unwrap_err()
    });
    assert!(told.to_string().contains("interrupted"), "{told}");
    stop.set(false);
}

#[test]
fn a_statement_can_be_stopped_and_the_session_goes_on() {
    let (_node, mut session) = Proxied::start();
    for begin in [SELECT, "BEGIN"] {
        session.execute(begin).unwrap();
        for endless in ["SELECT max(a) FROM n", "SELECT a FROM n"] {
            assert_is_stopped(&mut session, endless, Duration::from_millis(100));
        }
        assert_eq!(session.in_transaction(), begin == "BEGIN");
        session.execute(INSERT).unwrap();
    }
    session.execute("COMMIT").unwrap();
    assert_eq!(count(&mut session), Value::Integer(2));
}

/// Its silence lasts for several probes of the leader.
#[test]
fn a_long_statement_is_waited_for_while_the_server_is_there() {
    let (_node, mut session) = Proxied::start();
    session.execute("BEGIN").unwrap();
    assert_is_stopped(&mut session, "SELECT max(a) FROM n", Duration::from_secs(2));
    assert!(session.in_transaction());
}

#[test]
fn a_read_below_linearizable_can_be_interrupted() {
    let (_node, writer) = Proxied::start();
    let reader = WeakReader {
        client: Client::connect(&[writer.address()], ClientOptions::default()).unwrap(),
        level: ReadLevel::Leader,
        database: DATABASE.to_owned(),
    };
    let mut session = Session::reading(reader, Format::Csv);
    assert_is_stopped(
        &mut session,
        "SELECT max(a) FROM n",
        Duration::from_millis(100),
    );
    assert_eq!(count(&mut session), Value::Integer(0));
}

#[test]
fn ctrl_c_prevents_the_next_step_of_an_operation_but_not_its_cleanup() {
    let (_node, mut session) = Proxied::start();
    session.stop.set(true);
    let result = session.write_until_stopped(INSERT, Vec::new());
    assert!(matches!(result, Err(StatementError::Stopped)), "{result:?}");
    let slow = format!("{COUNTING} SELECT a FROM n LIMIT 1 OFFSET 2000000");
    session.execute(&slow).unwrap();
    assert_eq!(count(&mut session), Value::Integer(0));
}

#[test]
fn after_an_error_the_server_knows_whether_the_transaction_goes_on() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let (_node, mut session) = on_node(directory.path());
    let mut run = |sql| {
        let result = session.execute(sql);
        (result, session.in_transaction())
    };
    assert!(run("CREATE TABLE t (a UNIQUE)").0.is_ok());
    assert!(matches!(run("BEGIN"), (Ok(_), true)));
    assert!(run(INSERT).0.is_ok());
    for sql in [INSERT, "SELECT * FROM \"was rolled back\""] {
        let (result, is_open) = run(sql);
        assert!(matches!(result, Err(StatementError::Failed(_))));
        assert!(is_open, "{result:?}");
    }
    let (result, is_open) = run("INSERT OR ROLLBACK INTO t VALUES (1)");
    assert!(matches!(result, Err(StatementError::RolledBack(_))));
    assert!(!is_open, "{result:?}");
    assert!(!result.unwrap_err().to_string().contains("again"));
    assert!(matches!(run(INSERT), (Ok(_), false)));
}

#[test]
fn a_shell_goes_on_after_a_restore_and_brings_back_no_database_that_was_dropped() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let (_node, mut session) = on_node(&directory.path().join("node"));
    session.execute("CREATE TABLE t (a)").unwrap();
    let mut other = Client::connect_to(&session.address()).unwrap();
    let copy = directory.path().join("copy");
    other.backup(DATABASE, false, &copy, |_, _| ()).unwrap();
    for begin in [SELECT, "BEGIN"] {
        session.execute(begin).unwrap();
        let mut file = SourceFile::open(&copy, false).unwrap();
        let sent = other.send_restore(DATABASE, &mut file, true, |_, _| ());
        sent.and_then(|()| other.finish_restore()).unwrap();
        let told = session.execute(SELECT).unwrap_err();
        assert!(told.to_string().contains("was replaced"), "{told}");
        assert!(!session.in_transaction());
        session.execute(SELECT).unwrap();
    }
    other.drop_database(DATABASE).unwrap();
    for words in [
        "was dropped",
        "there is no database",
        "there is no database",
    ] {
        let told = session.execute(SELECT).unwrap_err();
        assert!(told.to_string().contains(words), "{told}");
    }
    assert!(other.databases().unwrap().is_empty());
}
