//! Writers that know what must be in the database afterwards.
//!
//! Each row is written at most once under a number of its own. A row is *acknowledged*, or its
//! outcome is *unknown* (the connection broke, or the node said so), or it was refused, in which
//! case it is written again under the same number. Afterwards every acknowledged row must be
//! there, and no row that is neither acknowledged nor unknown.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringlite::{Client, ClientError, ClientOptions, TlsFiles, Value};

use crate::progress::Progress;
use crate::scene;

/// The database that the oracle writes to.
pub const DATABASE: &str = "oracle";
const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS entries (writer INTEGER, number INTEGER, \
                            note TEXT, PRIMARY KEY (writer, number))";
/// Writers go on until each of them has so many rows, so that a slow machine has a load, too; but
/// no longer than this.
const ROWS_MIN: usize = 25;
const LOAD_TIME_MAX: Duration = Duration::from_secs(60);

/// A row: its writer, and its number among the writer's rows.
pub type RowKey = (i64, i64);

/// What is known of the rows that were sent.
#[derive(Debug, Default)]
pub struct Oracle {
    acknowledged: BTreeSet<RowKey>,
    unknown: BTreeSet<RowKey>,
    writers: i64,
    /// When rows were acknowledged; in order, once the writers have ended.
    acknowledged_at: Vec<Instant>,
    /// What writers were told that they should not be told.
    errors: Vec<String>,
    /// How many requests have failed, for whatever reason.
    failures: usize,
    /// What writers connect with.
    tls: Option<TlsFiles>,
    progress: Progress,
}

impl Oracle {
    /// An oracle for a new table in the cluster at `addresses`.
    ///
    /// # Panics
    /// If the table cannot be created.
    pub fn new(addresses: &[String]) -> Self {
        scene::persist(addresses, DATABASE, |client| {
            client.execute(CREATE_TABLE, &[])
        });
        Self::default()
    }

    /// [`Oracle::new`] in a cluster with TLS, of which a leader serves.
    ///
    /// # Panics
    /// If the table cannot be created.
    pub fn new_with(addresses: &[String], files: TlsFiles) -> Self {
        let client = Client::connect_with_tls(addresses, ClientOptions::default(), &files);
        let created = client.and_then(|mut client| {
            client.open(DATABASE)?;
            client.execute(CREATE_TABLE, &[])
        });
        created.expect("the table is created");
        let tls = Some(files);
        Self {
            tls,
            ..Self::default()
        }
    }

    /// The commits of its writers.
    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// From now on writers encrypt their connections.
    pub fn protect(&mut self, files: TlsFiles) {
        self.tls = Some(files);
    }

    /// How many requests have failed, for whatever reason.
    pub fn failures(&self) -> usize {
        self.failures
    }

    /// Lets `count` writers write, with `pause` between two rows of one, until `meanwhile` ends.
    pub fn write_while<T>(
        &mut self,
        addresses: &[String],
        count: i64,
        pause: Duration,
        meanwhile: impl FnOnce() -> T,
    ) -> T {
        let stop = AtomicBool::new(false);
        let loaded = AtomicUsize::new(0);
        let first = self.writers;
        self.writers += count;
        let (written, result) = thread::scope(|scope| {
            let shared = (&stop, &loaded, &self.progress);
            let nodes = (addresses, self.tls.as_ref());
            let writers: Vec<_> = (first..first + count)
                .map(|writer| scope.spawn(move || write(nodes, writer, pause, shared)))
                .collect();
            let stop_anyway = StopOnDrop(&stop);
            let result = meanwhile();
            let deadline = Instant::now() + LOAD_TIME_MAX;
            let are_busy = || writers.iter().all(|writer| !writer.is_finished());
            while loaded.load(Ordering::Relaxed) < writers.len()
                && are_busy()
                && Instant::now() < deadline
            {
                thread::sleep(Duration::from_millis(1));
            }
            drop(stop_anyway);
            let written: Vec<Self> = writers
                .into_iter()
                .map(|writer| writer.join().expect("a writer does not panic"))
                .collect();
            (written, result)
        });
        for one in written {
            self.acknowledged.extend(one.acknowledged);
            self.unknown.extend(one.unknown);
            self.acknowledged_at.extend(one.acknowledged_at);
            self.errors.extend(one.errors);
            self.failures += one.failures;
        }
        self.acknowledged_at.sort_unstable();
        result
    }

    /// How many rows were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// How many rows have an unknown outcome.
    pub fn unknown(&self) -> usize {
        self.unknown.len()
    }

    /// The longest time without an acknowledgement that ends between `from` and `to`.
    ///
    /// # Panics
    /// If there was none from `from` on.
    pub fn longest_pause(&self, from: Instant, to: Instant) -> Duration {
        let mut before = from;
        let mut longest = None;
        for &at in &self.acknowledged_at {
            if at > from && before < to {
                longest = longest.max(Some(at - before));
                before = at;
            }
        }
        longest.expect("something was acknowledged")
    }

    /// Checks what `found` says against what is known.
    ///
    /// # Panics
    /// If an acknowledged row is missing, a row is there that nobody sent, or a writer was told
    /// something else than that the node does not lead or the outcome is unknown.
    pub fn check(&self, found: &BTreeSet<RowKey>) {
        assert!(
            self.errors.is_empty(),
            "unexpected errors: {:?}",
            self.errors
        );
        let lost: Vec<_> = self.acknowledged.difference(found).collect();
        assert!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        let phantom: Vec<_> = found
            .difference(&self.acknowledged)
            .filter(|row| !self.unknown.contains(row))
            .collect();
        assert!(phantom.is_empty(), "rows that nobody sent: {phantom:?}");
    }
}

/// Stops the writers also when a check panics meanwhile.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The rows that a node has.
///
/// # Errors
/// If they cannot be read.
pub fn rows_of(client: &mut Client) -> Result<BTreeSet<RowKey>, ClientError> {
    let mut found = BTreeSet::new();
    client.query_each("SELECT writer, number FROM entries", &[], |batch| {
        for row in &batch.rows {
            let [Value::Integer(writer), Value::Integer(number)] = row[..] else {
                panic!("a row of another shape: {row:?}");
            };
            found.insert((writer, number));
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// Writes until `stop`; counts in `loaded` that it has enough rows.
fn write(
    nodes: Reached<'_>,
    writer: i64,
    pause: Duration,
    (stop, loaded, progress): (&AtomicBool, &AtomicUsize, &Progress),
) -> Oracle {
    let mut own = Oracle::default();
    let mut number = 0;
    let mut client = None;
    while !stop.load(Ordering::Relaxed) {
        let Some(connected) = &mut client else {
            client = connect(nodes);
            continue;
        };
        let row = [
            Value::Integer(writer),
            Value::Integer(number),
            Value::Text("x".repeat(100)),
        ];
        let inserted = connected.execute("INSERT INTO entries VALUES (?, ?, ?)", &row);
        own.failures += usize::from(inserted.is_err());
        match inserted {
            Ok(executed) => {
                assert_eq!(executed.changes, 1);
                own.acknowledged_at.push(Instant::now());
                own.acknowledged.insert((writer, number));
                progress.advance();
                if own.acknowledged.len() == ROWS_MIN {
                    loaded.fetch_add(1, Ordering::Relaxed);
                }
                number += 1;
                thread::sleep(pause);
            }
            Err(error) if error.is_not_leader() => client = None,
            Err(error) if error.is_outcome_unknown() || error.is_connection_lost() => {
                own.unknown.insert((writer, number));
                number += 1;
                client = None;
            }
            Err(error) => {
                own.errors.push(error.to_string());
                return own;
            }
        }
    }
    own
}

/// Where nodes are, and how they are reached.
type Reached<'a> = (&'a [String], Option<&'a TlsFiles>);

/// A client of the leader, if there is one soon.
fn connect((addresses, tls): Reached<'_>) -> Option<Client> {
    let options = ClientOptions {
        find_leader_timeout: Duration::from_millis(300),
        connect_timeout: Duration::from_millis(300),
        request_timeout: Duration::from_secs(10),
    };
    let client = match tls {
        Some(files) => Client::connect_with_tls(addresses, options, files),
        None => Client::connect(addresses, options),
    };
    let mut client = client.ok()?;
    client.open(DATABASE).ok()?;
    Some(client)
}
