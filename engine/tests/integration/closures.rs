//! The methods of `Database` itself, and closures with their own errors and several databases.

use futures_lite::future::block_on;
use ringlite::{Client, ClientOptions, Error, ReadLevel, Statements};

use crate::embedded_cluster::Cluster;

#[derive(Debug, PartialEq)]
enum ShopError {
    SoldOut,
    /// It does not keep the cause.
    Database,
}

impl From<Error> for ShopError {
    fn from(_: Error) -> Self {
        Self::Database
    }
}

#[test]
fn a_database_takes_the_parameters_and_methods_of_a_transaction() {
    let cluster = Cluster::start();
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("app").unwrap();
        database
            .execute_batch("DELETE FROM t; DELETE FROM t")
            .unwrap();
        database
            .execute("INSERT INTO t VALUES (?), (?)", (1, "two"))
            .unwrap();
        database
            .execute("INSERT INTO t VALUES (:x)", &[(":x", &3.5)])
            .unwrap();
        assert!(
            database
                .execute("INSERT INTO t VALUES (?)", (1, 2))
                .is_err()
        );
        let types = "SELECT typeof(x) FROM t WHERE rowid > ?";
        let found: Vec<String> = database.query_as(types, [1]).unwrap();
        assert_eq!(found, ["text", "real"]);
        let first = database.query_row_async(types, (0,), |row| row.get::<String>(0));
        assert_eq!(block_on(first), Ok(Some("integer".to_owned())));
        assert_eq!(database.query_row(types, [3], |_| Ok(())), Ok(None));
    }
}

#[test]
fn a_closure_returns_its_own_error_and_is_rolled_back() {
    let cluster = Cluster::start();
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("app").unwrap();
        let sell = |tx: &ringlite::Tx<'_>| -> Result<(), ShopError> {
            tx.execute("INSERT INTO t VALUES (1)", ())?;
            Err(ShopError::SoldOut)
        };
        assert_eq!(database.try_write(sell), Err(ShopError::SoldOut));
        let written = block_on(database.try_write_async(sell));
        assert_eq!(written, Err(ShopError::SoldOut));
        for level in [ReadLevel::Linearizable, ReadLevel::LOCAL] {
            assert_eq!(database.try_read(level, sell), Err(ShopError::Database));
            let read = database.try_read(level, |_| Err::<(), _>(ShopError::SoldOut));
            assert_eq!(read, Err(ShopError::SoldOut));
        }
        assert_eq!(database.query_as("SELECT count(*) FROM t", ()), Ok(vec![0]));
    }
}

#[test]
fn an_option_that_a_closure_has_rolled_back_does_not_reach_the_next_one() {
    let cluster = Cluster::start();
    let database = cluster.leader().database("app").unwrap();
    let schema = "CREATE VIRTUAL TABLE f USING fts5 (body); INSERT INTO f VALUES ('apple')";
    database.execute_batch(schema).unwrap();
    let query = "SELECT body FROM f('apple') ORDER BY rank";
    let take_turns = || {
        for _ in 0..20 {
            let failed = database.write(|tx| {
                tx.execute("INSERT INTO f (f, rank) VALUES ('rank', 'missing()')", ())?;
                tx.query_as::<String>(query, ())
            });
            assert!(failed.unwrap_err().to_string().contains("missing"));
            let found: Result<Vec<String>, Error> = database.write(|tx| tx.query_as(query, ()));
            assert_eq!(found.unwrap(), ["apple"]);
        }
    };
    // A connection only passes to a closure that already waits.
    std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(take_turns))));
}

#[test]
fn a_closure_runs_again_after_a_leader_change_whatever_its_error_type() {
    let cluster = Cluster::start();
    let follower = cluster.followers()[0];
    let address = cluster.leader().listens_at().unwrap().to_string();
    let (database, mut runs) = (follower.database("app").unwrap(), 0);
    let written = database.try_write(|tx| -> Result<(), ShopError> {
        runs += 1;
        tx.execute("INSERT INTO t VALUES (?)", [runs])?;
        if runs == 1 {
            let addresses = std::slice::from_ref(&address);
            let mut leader = Client::connect(addresses, ClientOptions::default()).unwrap();
            leader.transfer_leadership(0).unwrap();
        }
        Ok(tx.execute_batch("UPDATE t SET x = x * 10")?)
    });
    assert_eq!(written, Ok(()));
    assert_eq!(database.query_as("SELECT x FROM t", ()), Ok(vec![20]));
}

#[test]
fn a_closure_spans_attached_databases_atomically() {
    let cluster = Cluster::start();
    let other = cluster.leader().database("other").unwrap();
    other.execute("CREATE TABLE u (x UNIQUE)", ()).unwrap();
    for (x, node) in (1..).zip([cluster.leader(), cluster.followers()[0]]) {
        let both = node.database("app").unwrap().with_attached(&["other"]);
        let insert = || {
            both.write(|tx| {
                tx.execute("INSERT INTO t VALUES (?)", [x])?;
                tx.execute("INSERT INTO other.u VALUES (?)", [x])
            })
        };
        insert().unwrap();
        assert!(insert().unwrap_err().is_unique_violation());
        let counts = "SELECT (SELECT count(*) FROM t), count(*) FROM other.u";
        assert_eq!(both.query_as(counts, ()), Ok(vec![(x, x)]));
        let read = both.read(ReadLevel::LOCAL, |tx| tx.query_as(counts, ()));
        assert_eq!(read, Ok(vec![(x, x)]));
        assert!(both.with_attached(&["missing"]).write(|_| Ok(())).is_err());
    }
}
