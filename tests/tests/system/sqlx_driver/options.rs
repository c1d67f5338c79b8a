//! The options of the SQLite driver, temporary databases, and `ping`.

use std::time::{Duration, Instant};

use ringlite_sqlx::{RingliteConnectOptions, RinglitePool, RinglitePoolOptions, SqliteAutoVacuum};
use ringlite_tests::nodes::Nodes;
use sqlx::{ConnectOptions as _, Connection as _, Executor as _, Row as _};

use super::{PROGRAM, block_on, in_both_modes, numbers, single};

#[test]
fn options_take_effect() {
    in_both_modes(async |url| {
        let options = RingliteConnectOptions::new().filename(url);
        let error = options
            .clone()
            .create_if_missing(false)
            .connect()
            .await
            .unwrap_err();
        assert!(error.to_string().contains("app"), "{error}");
        assert_eq!(error.as_database_error().unwrap().code().unwrap(), "14");
        options.clone().read_only(true).connect().await.unwrap_err();
        let mut first = options
            .pragma("page_size", 32768)
            .pragma("main.journal_mode", "TRUNCATE")
            .auto_vacuum(SqliteAutoVacuum::Full)
            .connect()
            .await
            .unwrap();
        first
            .execute("CREATE TABLE t (n); BEGIN IMMEDIATE")
            .await
            .unwrap();
        assert_eq!(
            first
                .fetch_one("PRAGMA auto_vacuum")
                .await
                .unwrap()
                .get::<i64, _>(0),
            1
        );

        let options: RingliteConnectOptions = format!("sqlite:{url}?mode=rw").parse().unwrap();
        let second = options
            .clone()
            .busy_timeout(Duration::from_secs(6))
            .connect()
            .await;
        let started = Instant::now();
        let waiter = std::thread::spawn(|| {
            block_on(async { second.unwrap().execute("DELETE FROM t").await.unwrap_err() })
        });
        // An idle transaction would be rolled back.
        while !waiter.is_finished() {
            first.execute("DELETE FROM t").await.unwrap();
            std::thread::sleep(Duration::from_millis(100));
        }
        waiter.join().unwrap();
        assert!(
            started.elapsed() > Duration::from_millis(5_500),
            "the default is 5 s"
        );

        let error = options.filename("app.db").connect().await.unwrap_err();
        assert!(error.to_string().contains("ringlite restore"), "{error}");
    });
}

#[test]
fn no_pragma_makes_a_read_only_connection_writable() {
    block_on(async {
        let options = RingliteConnectOptions::new().read_only(true);
        let mut connection = options.connect().await.unwrap();
        for pragma in [
            "PRAGMA query_only = OFF",
            "EXPLAIN PRAGMA query_only = OFF",
            "pragma main.\"query_only\"(0)",
        ] {
            connection.execute(pragma).await.unwrap();
            let error = connection.execute("CREATE TABLE t (n)").await.unwrap_err();
            assert!(error.to_string().contains("readonly"), "{error}");
        }
    });
}

#[test]
fn two_paths_to_a_directory_share_its_node() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let url = |path| {
        format!(
            "ringlite://?directory={}/{path}",
            directory.path().display()
        )
    };
    block_on(async {
        let first = single(&url("data")).await;
        first.execute("INSERT INTO t (n) VALUES (1)").await.unwrap();
        assert_eq!(numbers(&single(&url("data/../data")).await).await, [1]);
    });
}

#[test]
fn each_parsed_url_has_one_temporary_database() {
    block_on(async {
        let pool = RinglitePool::connect("sqlite::memory:").await.unwrap();
        let mut held = pool.acquire().await.unwrap();
        held.execute("CREATE TABLE t AS SELECT 1 AS n")
            .await
            .unwrap();
        assert_eq!(numbers(&pool).await, [1]);
        assert!(numbers(&single("sqlite::memory:").await).await.is_empty());

        let named = "sqlite:file:shared?mode=memory&cache=shared";
        let connect = || ringlite_sqlx::RingliteConnection::connect(named);
        for _ in 0..2 {
            let mut first = connect().await.unwrap();
            first.execute("CREATE TABLE t (n)").await.unwrap();
            connect()
                .await
                .unwrap()
                .execute("DELETE FROM t")
                .await
                .unwrap();
        }
    });
}

#[test]
fn temporary_databases_are_shared_as_in_sqlite() {
    let creates = async |options: RingliteConnectOptions| {
        let pool = RinglitePool::connect_with(options).await.unwrap();
        (pool.execute("CREATE TABLE t (n)").await.is_ok(), pool)
    };
    block_on(async {
        let private = RingliteConnectOptions::new().in_memory(true);
        let both = [creates(private.clone()).await, creates(private).await];
        assert!(both[0].0 && both[1].0);
        let no_uri = || creates("sqlite://test.db?mode=memory".parse().unwrap());
        let both = [no_uri().await, no_uri().await];
        assert!(both[0].0 && both[1].0);

        let (_, pool) = creates("sqlite::memory:".parse().unwrap()).await;
        let options = pool.connect_options();
        for same in [
            RingliteConnectOptions::clone(&options),
            options.to_url_lossy().as_str().parse().unwrap(),
            RingliteConnectOptions::new().filename(options.get_filename()),
        ] {
            assert!(!creates(same).await.0);
        }

        let named: RingliteConnectOptions = "sqlite:file:closed?mode=memory".parse().unwrap();
        for _ in 0..2 {
            let mut connection = named.connect().await.unwrap();
            connection.execute("CREATE TABLE t (n)").await.unwrap();
            connection.close().await.unwrap();
        }
    });
}

#[test]
fn a_pool_replaces_a_connection_that_has_lost_its_session() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let url = format!("ringlite://{}/app", nodes.nodes[0].address);
    block_on(async {
        let options = RinglitePoolOptions::new().after_connect(|connection, _| {
            let create = connection.execute("CREATE TEMP TABLE t AS SELECT 1 AS n");
            Box::pin(async { create.await.map(drop) })
        });
        let pool = options.connect(&url).await.unwrap();
        let mut held = pool.acquire().await.unwrap();
        assert_eq!(numbers(&pool).await, [1]);
        held.ping().await.unwrap();
        nodes.kill(0);
        nodes.restart(0);
        held.execute("SELECT 1").await.unwrap_err();
        held.ping().await.unwrap_err();
        assert_eq!(numbers(&pool).await, [1]);
    });
}

#[test]
fn connections_that_each_restart_their_node_do_not_grow_its_log() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let url = format!("ringlite:///app?directory={}", directory.path().display());
    let options: RingliteConnectOptions = url.parse().unwrap();
    block_on(async {
        for start in 0..20 {
            let mut connection = options.connect().await.unwrap();
            let sql = if start == 0 {
                "CREATE TABLE t (n)"
            } else {
                "SELECT * FROM t"
            };
            connection.execute(sql).await.unwrap();
            connection.close().await.unwrap();
        }
    });
    let segments = std::fs::read_dir(directory.path().join("shard-0/log"))
        .unwrap()
        .count();
    assert!(segments <= 12, "{segments}");
}
