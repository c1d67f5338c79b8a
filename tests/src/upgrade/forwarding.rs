//! Load on the front ends that forward to the leader: rqlite's API and Hrana at each node, and an
//! embedded standby of the newer version.
//!
//! Requests may fail while a node restarts. Afterwards every writer must succeed again, each
//! acknowledged row must exist, and no row may exist twice.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringlite::{Database, Node, Statements as _, Value as SqlValue};
use serde_json::{Value, json};
use ureq::Agent;

use crate::nodes::{Nodes, wait_until};
use crate::scene;

/// The default database of the HTTP APIs.
const DATABASE: &str = "main.db";
const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS forwarded (writer, number);
                      CREATE INDEX IF NOT EXISTS by_writer ON forwarded (writer, number)";
const PAUSE: Duration = Duration::from_millis(100);
/// How many rows in succession show that a writer is served. They include both forms of a write.
const STREAK: usize = 4;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The writers, which run until [`Forwarding::finish`].
pub(super) struct Forwarding {
    writers: Vec<Writer>,
    threads: Vec<JoinHandle<()>>,
    embedded: Option<Node>,
    stop: Arc<AtomicBool>,
}

struct Writer {
    name: String,
    ledger: Arc<Mutex<Ledger>>,
}

#[derive(Default)]
struct Ledger {
    acknowledged: Vec<i64>,
    /// Acknowledged rows that the following read did not find exactly once.
    misread: Vec<i64>,
    /// Successes since the last failure.
    streak: usize,
    last_error: String,
}

enum FrontEnd {
    Rqlite(Http),
    Hrana(Http),
    Embedded(Database),
}

#[derive(Clone)]
struct Http {
    agent: Agent,
    address: String,
}

impl Forwarding {
    /// Starts the load on `nodes`, which run the older version. The embedded node keeps its data in
    /// `data`, and gets the pairs of options and values in `arguments`.
    pub(super) fn start(nodes: &Nodes, data: &Path, arguments: &[String]) -> Self {
        let addresses = nodes.addresses();
        scene::persist(&addresses, DATABASE, |client| client.execute(SCHEMA, &[]));
        let embedded = embed(data, &addresses, arguments);
        let database = wait_until("a database at the embedded node", || {
            let database = embedded.database(DATABASE);
            database.map_err(|error| error.to_string())
        });
        let mut load = Self {
            writers: Vec::new(),
            threads: Vec::new(),
            embedded: Some(embedded),
            stop: Arc::default(),
        };
        load.spawn("the embedded node".into(), FrontEnd::Embedded(database));
        for (number, address) in addresses.into_iter().enumerate() {
            let http = Http::new(address);
            load.spawn(
                format!("rqlite at node {number}"),
                FrontEnd::Rqlite(http.clone()),
            );
            load.spawn(format!("Hrana at node {number}"), FrontEnd::Hrana(http));
        }
        load.wait();
        load
    }

    fn spawn(&mut self, name: String, front_end: FrontEnd) {
        let (id, ledger) = (self.writers.len(), Arc::<Mutex<Ledger>>::default());
        self.writers.push(Writer {
            name,
            ledger: Arc::clone(&ledger),
        });
        let stop = Arc::clone(&self.stop);
        self.threads.push(thread::spawn(move || {
            for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let result = write_and_read(&front_end, (id, number), &ledger);
                let mut ledger = ledger.lock().unwrap();
                match result {
                    Ok(()) => ledger.streak += 1,
                    Err(error) => (ledger.streak, ledger.last_error) = (0, error.to_string()),
                }
                drop(ledger);
                thread::sleep(PAUSE);
            }
        }));
    }

    /// Waits until every front end has served more rows.
    pub(super) fn wait(&self) {
        for writer in &self.writers {
            writer.ledger.lock().unwrap().streak = 0;
        }
        for writer in &self.writers {
            wait_until(&format!("served by {}", writer.name), || {
                let ledger = writer.ledger.lock().unwrap();
                (ledger.streak >= STREAK)
                    .then_some(())
                    .ok_or_else(|| ledger.last_error.clone())
            });
        }
    }

    /// Stops the load, removes the embedded node from the cluster, and checks the rows.
    pub(super) fn finish(&mut self, nodes: &Nodes) {
        self.wait();
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("a writer does not panic");
        }
        let embedded = self.embedded.take().expect("it finishes once");
        let id = embedded.status().expect("the embedded node runs").id.0;
        embedded.stop().expect("the embedded node stops");
        wait_until("the removal of the embedded node", || {
            let removed = nodes.leader().remove_member(id);
            removed.map_err(|error| error.to_string())
        });
        for (id, writer) in self.writers.iter().enumerate() {
            let sql = format!("SELECT number FROM forwarded WHERE writer = {id}");
            let rows = scene::persist(&nodes.addresses(), DATABASE, |it| it.query(&sql, &[])).rows;
            let (name, mut found) = (&writer.name, BTreeSet::new());
            for row in rows {
                let [SqlValue::Integer(number)] = row[..] else {
                    panic!("{name} has stored {row:?}");
                };
                assert!(found.insert(number), "{name} has stored {number} twice");
            }
            let ledger = writer.ledger.lock().unwrap();
            let lost = ledger.acknowledged.iter().find(|it| !found.contains(it));
            assert_eq!(lost, None, "{name} has lost a row");
            assert_eq!(ledger.misread, [0; 0], "{name} has not read its writes");
        }
    }
}

impl Drop for Forwarding {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn embed(data: &Path, addresses: &[String], arguments: &[String]) -> Node {
    let address = ringlite_node::local_cluster::free_addresses(1).expect("there are ports");
    let mut builder = Node::builder(data).listen(&address[0]);
    for pair in arguments.chunks(2) {
        let set = builder.set(pair[0].trim_start_matches('-'), &pair[1]);
        builder = set.expect("a valid setting");
    }
    let started = builder.join(addresses.to_vec()).start();
    started.expect("the embedded node starts")
}

/// Inserts a row, every other time in an explicit transaction, and reads it back.
fn write_and_read(
    front_end: &FrontEnd,
    (writer, number): (usize, i64),
    ledger: &Mutex<Ledger>,
) -> Result<()> {
    let insert = format!("INSERT INTO forwarded VALUES ({writer}, {number})");
    front_end.insert(&insert, number % 2 == 1)?;
    ledger.lock().unwrap().acknowledged.push(number);
    let count =
        format!("SELECT count(*) FROM forwarded WHERE (writer, number) = ({writer}, {number})");
    if front_end.count(&count)? != 1 {
        ledger.lock().unwrap().misread.push(number);
    }
    Ok(())
}

impl FrontEnd {
    fn insert(&self, sql: &str, in_transaction: bool) -> Result<()> {
        match (self, in_transaction) {
            (Self::Rqlite(http), false) => drop(http.rqlite("/db/execute", sql)?),
            (Self::Rqlite(http), true) => drop(http.rqlite("/db/execute?transaction", sql)?),
            (Self::Hrana(http), false) => drop(http.hrana(&[sql])?),
            (Self::Hrana(http), true) => drop(http.hrana(&["BEGIN IMMEDIATE", sql, "COMMIT"])?),
            (Self::Embedded(database), false) => drop(database.execute(sql, ())?),
            (Self::Embedded(database), true) => drop(database.write(|tx| tx.execute(sql, ()))?),
        }
        Ok(())
    }

    /// Runs a linearizable query that returns one integer.
    fn count(&self, sql: &str) -> Result<i64> {
        let value = match self {
            Self::Rqlite(http) => {
                http.rqlite("/db/query?level=strong", sql)?["values"][0][0].take()
            }
            Self::Hrana(http) => http.hrana(&[sql])?["rows"][0][0]["value"].take(),
            Self::Embedded(database) => {
                json!(database.query_row(sql, (), |row| row.get::<i64>(0))?)
            }
        };
        // Hrana encodes integers as strings.
        Ok(value.to_string().trim_matches('"').parse()?)
    }
}

impl Http {
    fn new(address: String) -> Self {
        let configuration = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .timeout_global(Some(Duration::from_secs(20)));
        let agent = configuration.build().into();
        Self { agent, address }
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        let request = self.agent.post(format!("http://{}{path}", self.address));
        let request = request.content_type("application/json");
        let mut response = request.send(body.to_string())?;
        let text = response.body_mut().read_to_string()?;
        if response.status().is_success() {
            Ok(serde_json::from_str(&text)?)
        } else {
            Err(format!("{}: {text}", response.status()).into())
        }
    }

    /// Runs a statement with rqlite's API, and returns its result.
    fn rqlite(&self, path: &str, sql: &str) -> Result<Value> {
        let response = self.post(path, &json!([sql]))?;
        let result = &response["results"][0];
        if result.is_object() && result.get("error").is_none() {
            Ok(result.clone())
        } else {
            Err(response.to_string().into())
        }
    }

    /// Runs statements on one Hrana stream, each in its own request, and returns the last result.
    fn hrana(&self, statements: &[&str]) -> Result<Value> {
        let mut response = Value::Null;
        for (count, sql) in (1..).zip(statements) {
            let mut requests = vec![json!({"type": "execute", "stmt": {"sql": sql}})];
            requests.extend((count == statements.len()).then(|| json!({"type": "close"})));
            let body = json!({"baton": response["baton"], "requests": requests});
            response = self.post("/v2/pipeline", &body)?;
            if response["results"][0]["type"] != "ok" {
                // An abandoned stream could keep the write lock until it expires.
                let close = json!({"baton": response["baton"], "requests": [{"type": "close"}]});
                drop(self.post("/v2/pipeline", &close));
                return Err(response.to_string().into());
            }
        }
        Ok(response["results"][0]["response"]["result"].take())
    }
}
