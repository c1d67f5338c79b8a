//! `ringlite demo --stay`: a cluster under light load whose leader is killed at intervals.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use ringlite_node::local_cluster::LocalCluster;
use ringlite_os::lock;
use ringlite_wire::{Client, ClientError, ClientOptions};

use super::{DATABASE, DemoError, START_TIMEOUT};

/// It serves the console, so it is never killed. Elections favour the other two.
const CONSOLE_NODE: usize = 3;
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
const HEALTHY_TIME: Duration = Duration::from_secs(20);
const DOWN_TIME: Duration = Duration::from_secs(8);

/// The trigger and the retention bound the size of the database.
const SCHEMA: &str = "
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, name TEXT NOT NULL, balance INTEGER NOT NULL);
    CREATE TABLE transfers (
        id INTEGER PRIMARY KEY,
        time TEXT NOT NULL DEFAULT (datetime('subsec')),
        payer INTEGER NOT NULL REFERENCES accounts,
        payee INTEGER NOT NULL REFERENCES accounts,
        amount INTEGER NOT NULL
    );
    CREATE TRIGGER settle AFTER INSERT ON transfers BEGIN
        UPDATE accounts SET balance = balance - new.amount WHERE id = new.payer;
        UPDATE accounts SET balance = balance + new.amount WHERE id = new.payee;
        DELETE FROM transfers WHERE id <= new.id - 100000;
    END;
    WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 100)
        INSERT INTO accounts SELECT id, 'Account ' || id, 10000 FROM n";
const CAPTURE: &str = "PRAGMA capture_changes = '*'; PRAGMA change_retention = '16MiB'";
const TRANSFER: &str = "INSERT INTO transfers (payer, payee, amount) \
    VALUES (1 + abs(random() % 100), 1 + abs(random() % 100), 1 + abs(random() % 50))";

/// Runs until the process is interrupted, or something fails.
pub(super) fn run(cluster: &Mutex<LocalCluster>) -> Result<(), DemoError> {
    let addresses = lock(cluster).addresses();
    let options = ClientOptions {
        find_leader_timeout: START_TIMEOUT,
        ..ClientOptions::default()
    };
    let mut client = Client::connect(&addresses, options)?;
    client.open(DATABASE)?;
    client.execute(SCHEMA, &[])?;
    if let Err(error) = client.execute(CAPTURE, &[]) {
        eprintln!("The demo has no change stream: {error}");
    }
    println!(
        "Open the console at http://{}/",
        addresses[CONSOLE_NODE - 1]
    );
    println!(
        "Three nodes run under load, and their leader is killed at intervals. Ctrl-C ends them."
    );
    let writer = thread::spawn(move || write(&mut client));
    while !writer.is_finished() {
        thread::sleep(HEALTHY_TIME);
        kill_leader(cluster, &addresses)?;
    }
    let written = writer.join();
    Ok(written.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
}

/// The console's user may change the schema, so a failed statement does not end the load.
fn write(client: &mut Client) -> Result<(), ClientError> {
    loop {
        match client.execute(TRANSFER, &[]) {
            Err(error)
                if error.is_not_leader()
                    || error.is_outcome_unknown()
                    || error.is_connection_lost() =>
            {
                client.reconnect()?;
            }
            _ => thread::sleep(WRITE_INTERVAL),
        }
    }
}

fn kill_leader(cluster: &Mutex<LocalCluster>, addresses: &[String]) -> Result<(), DemoError> {
    let mut client = Client::connect(addresses, ClientOptions::default())?;
    if client.address() == addresses[CONSOLE_NODE - 1] {
        client.transfer_leadership(0)?;
        thread::sleep(Duration::from_secs(2));
        client.reconnect()?;
    }
    let leader = lock(cluster).id_at(client.address());
    let Some(leader) = leader.filter(|leader| *leader != CONSOLE_NODE) else {
        return Ok(());
    };
    lock(cluster).kill(leader);
    println!("Killed node {leader}, the leader.");
    thread::sleep(DOWN_TIME);
    let restarted = lock(cluster).start_node(leader);
    restarted.map_err(|source| DemoError::Start { source })?;
    println!("Restarted node {leader}.");
    Ok(())
}
