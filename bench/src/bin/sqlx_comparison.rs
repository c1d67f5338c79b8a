//! Compares the sqlx driver on one embedded node with sqlx's SQLite driver, in alternating runs.
//!
//! `cargo run --release -p ringlite-bench --features sqlx --bin sqlx-comparison [DIRECTORY]`

use std::error::Error;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use ringlite_sqlx::RinglitePoolOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions, SqliteSynchronous};

const CONNECTIONS: u32 = 64;
const REPETITIONS: usize = 5;
const RUN_TIME: Duration = Duration::from_secs(2);
const ROWS: i64 = 100_000;
const SCHEMA: &str = "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT, price INTEGER);
    CREATE INDEX item_price ON item (price);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000)
    INSERT INTO item SELECT i, printf('item %060d', i), i * 7919 % 100003 FROM n";

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Clone, Copy, Debug)]
enum Load {
    Reads,
    Inserts,
}

/// Runs one load on a pool of either driver. It returns the rate and the p99 in milliseconds.
macro_rules! measure {
    ($pool:expr, $load:expr, $tasks:expr) => {{
        let started = Instant::now();
        let tasks = Vec::from_iter((0..$tasks).map(|_| {
            let (pool, load) = ($pool.clone(), $load);
            tokio::spawn(async move {
                let mut latencies = Histogram::<u64>::new(3)?;
                while started.elapsed() < RUN_TIME {
                    let (sent, number) = (Instant::now(), fastrand::i64(1..=ROWS));
                    if let Load::Reads = load {
                        let read = sqlx::query_as("SELECT name, price FROM item WHERE id = ?");
                        let _: (String, i64) = read.bind(number).fetch_one(&pool).await?;
                    } else {
                        let insert = sqlx::query("INSERT INTO item (name, price) VALUES (?, ?)");
                        insert
                            .bind("a new item")
                            .bind(number)
                            .execute(&pool)
                            .await?;
                    }
                    latencies.record(sent.elapsed().as_micros() as u64)?;
                }
                Ok::<_, Failure>(latencies)
            })
        }));
        let mut all = Histogram::<u64>::new(3)?;
        for task in tasks {
            all.add(task.await??)?;
        }
        let rate = all.len() as f64 / started.elapsed().as_secs_f64();
        (rate, all.value_at_quantile(0.99) as f64 / 1e3)
    }};
}

async fn compare(directory: &std::path::Path) -> Result<(), Failure> {
    let url = format!("ringlite://?directory={}", directory.join("node").display());
    let ringlite = RinglitePoolOptions::new().max_connections(CONNECTIONS);
    let ringlite = ringlite.connect(&url).await?;
    let options = SqliteConnectOptions::new()
        .filename(directory.join("sqlite.db"))
        .create_if_missing(true)
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(SqliteSynchronous::Full)
        .busy_timeout(Duration::from_secs(60));
    let sqlite = SqlitePoolOptions::new().max_connections(CONNECTIONS);
    let sqlite = sqlite.connect_with(options).await?;
    sqlx::raw_sql(SCHEMA).execute(&ringlite).await?;
    sqlx::raw_sql(SCHEMA).execute(&sqlite).await?;
    for (load, tasks) in [
        (Load::Reads, 1),
        (Load::Reads, CONNECTIONS),
        (Load::Inserts, CONNECTIONS),
    ] {
        let mut runs = Vec::new();
        for _ in 0..REPETITIONS {
            runs.push((
                measure!(ringlite, load, tasks),
                measure!(sqlite, load, tasks),
            ));
        }
        let ratio = |(ours, theirs): &((f64, f64), (f64, f64))| ours.0 / theirs.0;
        runs.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
        let [lowest, median, highest] =
            [0, REPETITIONS / 2, REPETITIONS - 1].map(|at| ratio(&runs[at]));
        let ((rate, p99), (sqlite_rate, sqlite_p99)) = runs[REPETITIONS / 2];
        println!(
            "{load:?}, {tasks} task(s): {median:.2} times ({lowest:.2} to {highest:.2}); \
             {rate:.0}/s with a p99 of {p99:.2} ms, \
             SQLite {sqlite_rate:.0}/s and {sqlite_p99:.2} ms"
        );
    }
    Ok(())
}

fn main() -> Result<(), Failure> {
    let parent = std::env::args().nth(1).unwrap_or_else(|| ".".to_owned());
    let directory = tempfile::tempdir_in(parent)?;
    tokio::runtime::Runtime::new()?.block_on(compare(directory.path()))
}
