//! The sqlx driver, on an embedded node and over the network.

mod differential;
mod failover;
mod migration_runs;
mod options;
mod rebuilds;
mod transactions;
mod types;

use std::pin::pin;

use futures_lite::StreamExt as _;
use ringlite_sqlx::{Ringlite, RingliteConnectOptions, RinglitePool, RinglitePoolOptions};
use ringlite_tests::nodes::Nodes;
use sqlx::error::ErrorKind;
use sqlx::migrate::{MigrateDatabase as _, MigrateError, Migrator};
use sqlx::{Column as _, Executor as _, Row as _, SqlSafeStr as _, Statement as _};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
                       SELECT i, count FROM n, (SELECT count(*) AS count FROM t)";
static MIGRATOR: Migrator = sqlx::migrate!("tests/system/sqlx_driver/migrations");

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(future)
}

/// Runs a test with the URL of an embedded node, and with that of a server.
fn in_both_modes(test: impl AsyncFn(&str) + Copy) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let embedded = directory.path().join("embedded");
    for url in [
        format!("ringlite:///app?directory={}", embedded.display()),
        format!("ringlite://{}/app", nodes.nodes[0].address),
    ] {
        println!("{url}");
        block_on(test(&url));
    }
}

/// A pool of one connection, whose database has the table `t`.
async fn single(url: &str) -> RinglitePool {
    let pool = RinglitePoolOptions::new().max_connections(1).connect(url);
    let pool = pool.await.unwrap();
    let schema = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, n UNIQUE CHECK (n >= 0))";
    pool.execute(schema).await.unwrap();
    pool
}

async fn numbers(pool: &RinglitePool) -> Vec<i64> {
    let query = sqlx::query_scalar("SELECT n FROM t ORDER BY n");
    query.fetch_all(pool).await.unwrap()
}

#[test]
fn statements_report_their_rows_and_changes() {
    #[derive(Debug, PartialEq, sqlx::FromRow)]
    struct Row {
        id: i64,
        n: Option<u8>,
    }
    in_both_modes(async |url| {
        let (pool, other) = (single(url).await, single(url).await);
        let script = "INSERT INTO t (n) VALUES (?); SELECT 1; INSERT INTO t (n) VALUES (?), (NULL)";
        let done = sqlx::query(script)
            .bind(5)
            .bind(6)
            .execute(&pool)
            .await
            .unwrap();
        assert_eq!((done.rows_affected(), done.last_insert_rowid()), (3, 3));
        let returning = "INSERT INTO t (n) VALUES ($2), ($1) RETURNING id, n";
        let first = sqlx::query_as(returning).bind(8).bind(7).fetch_one(&pool);
        assert_eq!(Row { id: 4, n: Some(7) }, first.await.unwrap());
        assert_eq!(
            numbers(&other).await,
            [0, 5, 6, 7, 8],
            "the unread row is committed too"
        );
        let done = sqlx::query(returning)
            .bind(10)
            .bind(9)
            .execute(&pool)
            .await
            .unwrap();
        assert_eq!((done.rows_affected(), done.last_insert_rowid()), (2, 7));

        let all = "SELECT * FROM t WHERE id = ?";
        let statement = pool.prepare(all.into_sql_str()).await.unwrap();
        assert_eq!(statement.column(1).name(), "n");
        other
            .execute("ALTER TABLE t ADD later DEFAULT 'x'")
            .await
            .unwrap();
        let row = statement.query().bind(1).fetch_one(&pool).await.unwrap();
        assert_eq!(row.get::<&str, _>("later"), "x");
        assert!(
            pool.prepare("SELECT * FROM none".into_sql_str())
                .await
                .is_err()
        );
    });
}

#[test]
fn errors_have_their_kinds() {
    in_both_modes(async |url| {
        let pool = single(url).await;
        let schema = "INSERT INTO t VALUES (1, 1); \
            CREATE TABLE c (t NOT NULL REFERENCES t DEFERRABLE INITIALLY DEFERRED)";
        pool.execute(schema).await.unwrap();
        for (sql, kind, code) in [
            (
                "INSERT INTO t VALUES (1, 2)",
                ErrorKind::UniqueViolation,
                "1555",
            ),
            (
                "INSERT INTO t VALUES (2, -1)",
                ErrorKind::CheckViolation,
                "275",
            ),
            (
                "INSERT INTO c VALUES (NULL)",
                ErrorKind::NotNullViolation,
                "1299",
            ),
            (
                "INSERT INTO c VALUES (9) RETURNING t",
                ErrorKind::ForeignKeyViolation,
                "787",
            ),
            ("SELEC 1", ErrorKind::Other, "1"),
        ] {
            let error = pool.fetch_one(sql).await.unwrap_err();
            let error = error.as_database_error().unwrap();
            assert_eq!(
                (error.kind(), &*error.code().unwrap()),
                (kind, code),
                "{sql}"
            );
        }
        let options: RingliteConnectOptions = url.parse().unwrap();
        let reader = RinglitePool::connect_with(options.read_only(true))
            .await
            .unwrap();
        let error = reader.execute("DELETE FROM t").await.unwrap_err();
        assert!(error.to_string().contains("readonly"), "{error}");
    });
}

#[test]
fn a_stream_has_any_length_and_releases_its_snapshot_when_dropped() {
    in_both_modes(async |url| {
        let (pool, other) = (single(url).await, single(url).await);
        {
            let mut rows = pin!(sqlx::query_as::<_, (i64, i64)>(NUMBERS).fetch(&pool));
            for expected in 1..=50_000 {
                assert_eq!(rows.try_next().await.unwrap(), Some((expected, 0)));
                if expected == 1 {
                    other.execute("INSERT INTO t (n) VALUES (1)").await.unwrap();
                }
            }
        }
        let first: (i64, i64) = sqlx::query_as(NUMBERS).fetch_one(&pool).await.unwrap();
        assert_eq!(first, (1, 1));
        pool.execute("INSERT INTO t (n) VALUES (2)").await.unwrap();
        assert_eq!(numbers(&other).await, [1, 2]);
    });
}

#[test]
fn a_timeout_cancels_a_read() {
    in_both_modes(async |url| {
        let pool = single(url).await;
        let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) \
                       SELECT count(*) FROM n";
        let after = std::time::Duration::from_millis;
        assert!(
            tokio::time::timeout(after(50), pool.fetch_one(endless))
                .await
                .is_err()
        );
        // The statement timeout is 30 s.
        let next = tokio::time::timeout(after(20_000), numbers(&pool)).await;
        assert_eq!(next.unwrap(), [0_i64; 0]);
    });
}

#[test]
fn services_that_start_together_apply_each_migration_once() {
    in_both_modes(async |url| {
        let migrate = |url: String| async move {
            let pool = RinglitePool::connect(&url).await.unwrap();
            MIGRATOR.run(&pool).await.unwrap();
            pool
        };
        let services = Vec::from_iter((0..8).map(|_| tokio::spawn(migrate(url.to_owned()))));
        for service in services {
            let pool = service.await.unwrap();
            let steps = sqlx::query_scalar::<_, String>("SELECT step FROM applied");
            assert_eq!(
                steps.fetch_all(&pool).await.unwrap(),
                ["tables", "rebuild", "last"]
            );
            let children = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM child");
            assert_eq!(children.fetch_one(&pool).await.unwrap(), 1);
        }
    });
}

#[test]
fn databases_are_created_and_dropped_by_url() {
    in_both_modes(async |url| {
        assert!(!Ringlite::database_exists(url).await.unwrap());
        Ringlite::create_database(url).await.unwrap();
        assert!(Ringlite::database_exists(url).await.unwrap());
        Ringlite::drop_database(url).await.unwrap();
        assert!(!Ringlite::database_exists(url).await.unwrap());
    });
}

#[test]
fn a_failed_migration_leaves_no_claim_and_no_transaction() {
    in_both_modes(async |url| {
        let (pool, other) = (single(url).await, single(url).await);
        // The second migration wants to create it.
        pool.execute("CREATE TABLE new_parent (n)").await.unwrap();
        let error = MIGRATOR.run(&pool).await.unwrap_err();
        assert!(
            matches!(error, MigrateError::ExecuteMigration(_, 2)),
            "{error}"
        );
        other.execute("DROP TABLE new_parent").await.unwrap();
        MIGRATOR.run(&other).await.unwrap();
    });
}
