//! Transactions as closures and as values, parameters, and rows as structs.

use std::fmt::Debug;

use futures_lite::future::block_on;
use ringlite::replica::request::Executed;
use ringlite::rusqlite::{ToSql, named_params, params};
use ringlite::{
    Database, Error, Given, InterruptHandle, Node, OpenTransaction, Params, Prepared, ReadLevel,
    Result, Row, Statements, Tx, Value,
};
use serde::Deserialize;

use crate::directory;

const INSERT: &str = "INSERT INTO t VALUES (?, ?)";
const SELECT: &str = "SELECT id, name FROM t WHERE id = ?";

#[derive(Debug, Deserialize, PartialEq)]
struct Person {
    id: i64,
    #[serde(deserialize_with = "ringlite::from_sql")]
    name: String,
}

fn ada() -> Person {
    let name = "Ada".to_owned();
    Person { id: 1, name }
}

fn name(row: &Row<'_>) -> Result<String> {
    row.get("name")
}

fn with_table(test: impl FnOnce(&Database)) {
    let data = directory();
    let node = Node::builder(data.path()).start().unwrap();
    let database = node.database("app").unwrap();
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT NOT NULL)";
    database.execute(create, ()).unwrap();
    test(&database);
    node.stop().unwrap();
}

/// Calls every method of the trait and of a prepared statement, and leaves the table empty.
fn use_statements<S: Statements + Debug>(tx: &S) -> Result<()> {
    let executed: Executed = tx.execute(INSERT, (1, "Ada"))?;
    assert_eq!(executed.changes, 1);
    let mut seen = Vec::new();
    tx.query_each(SELECT, [1], |row| {
        row.to::<Person>().map(|it| seen.push(it))
    })?;
    assert_eq!(seen, [ada()]);
    assert_eq!(tx.query_row(SELECT, [2], name)?, None);
    assert_eq!(tx.query_map(SELECT, [1], name)?, ["Ada"]);
    assert_eq!(tx.query_as::<Person>(SELECT, [1])?, [ada()]);

    let select: Prepared<'_, S> = tx.prepare(SELECT)?;
    assert_eq!(select.query_row([1], name)?, Some("Ada".to_owned()));
    assert_eq!(select.query_map([1], name)?, ["Ada"]);
    assert_eq!(select.query_as::<(i64, String)>([1])?, [(1, "Ada".into())]);
    assert_eq!(tx.prepare(INSERT)?.execute((2, "Bob"))?.changes, 1);
    tx.execute_batch("DELETE FROM t WHERE id = 1; DELETE FROM t WHERE id = 2")
}

#[test]
fn closures_are_transactions() {
    with_table(|database| {
        database.write(|tx: &Tx<'_>| use_statements(tx)).unwrap();
        let written = database.write_async(|tx| tx.execute(INSERT, (1, "Ada")));
        assert_eq!(block_on(written).unwrap().last_insert_rowid, 1);
        let read = database.read(ReadLevel::Linearizable, |tx| {
            tx.query_map(SELECT, [1], name)
        });
        assert_eq!(read.unwrap(), ["Ada"]);
        let read = database.read_async(ReadLevel::Leader, |tx| tx.query_map(SELECT, [1], name));
        assert_eq!(block_on(read).unwrap(), ["Ada"]);

        let error: Error = database
            .write(|tx| tx.execute(INSERT, (1, "Bob")))
            .unwrap_err();
        assert!(error.is_unique_violation() && error.is_constraint_violation());
        assert!(!error.is_retryable() && !error.is_interrupt());
        assert!(!database.in_transaction());
    });
}

#[test]
fn open_transactions_span_calls() {
    with_table(|database| {
        let tx: OpenTransaction = database.begin().unwrap();
        let _: InterruptHandle = tx.interrupt_handle();
        use_statements(&tx).unwrap();
        tx.commit().unwrap();
        database.begin().unwrap().rollback().unwrap();

        // Multi-threaded runtimes need futures that are `Send`.
        fn run(future: impl Future<Output = Result<()>> + Send) {
            block_on(future).unwrap();
        }
        run(async {
            let tx = database.begin_async().await?;
            tx.execute_async(INSERT, (1, "Ada")).await?;
            tx.commit_async().await?;
            let tx = database.begin_async().await?;
            assert_eq!(tx.query_map_async(SELECT, [1], name).await?, ["Ada"]);
            assert_eq!(tx.query_row_async(SELECT, [2], name).await?, None);
            assert_eq!(tx.query_as_async::<Person>(SELECT, [1]).await?, [ada()]);
            tx.execute_batch_async("DELETE FROM t").await?;
            tx.rollback_async().await
        });
        assert_eq!(database.query(SELECT, [1]).unwrap().len(), 1);
    });
}

#[test]
#[expect(
    clippy::needless_borrows_for_generic_args,
    reason = "each form is an API"
)]
fn parameters_have_the_forms_of_rusqlite() {
    /// A program may implement the trait.
    struct Id(i64);
    impl Params for Id {
        fn into_given(self) -> Result<Given> {
            [self.0].into_given()
        }
    }
    fn given(parameters: impl Params) -> Given {
        parameters.into_given().unwrap()
    }
    let one = given((1,));
    let dynamic: &[&dyn ToSql] = &[&1];
    let values = [Value::Integer(1)];
    for same in [
        given([1]),
        given(&[&1]),
        given(dynamic),
        given(params![1]),
        given(&values[..]),
        given(values.to_vec()),
        given(one.clone()),
        given(Id(1)),
    ] {
        assert_eq!(same, one);
    }
    assert_eq!(given([]), given(()));
    assert_eq!(given(()), Given::default());
    assert_eq!(given(named_params! {":a": 1}), given(&[(":a", &1)]));
    assert_eq!(given(&[(":a", 1)][..]), given(&[(":a", &1)]));
    let sixteen = (0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0);
    assert_eq!(given(sixteen), given([0; 16]));
    assert_ne!(given([0; 32]), one);
}

#[test]
fn a_handle_takes_every_form_of_parameters_and_scripts() {
    with_table(|database| {
        let values: Vec<Value> = ringlite::params![1, "Ada"];
        database.execute(INSERT, values).unwrap();
        let named = named_params! { ":id": 1 }.into_given().unwrap();
        let rows = database.query("SELECT name FROM t WHERE id = :id", named);
        assert_eq!(rows.unwrap().first().unwrap().get(0), Ok("Ada".to_owned()));
        database.execute("DELETE FROM t; VACUUM", ()).unwrap();
        assert!(database.query(SELECT, [1]).unwrap().is_empty());
    });
}
