//! Compares the driver with sqlx's own driver for SQLite.

use std::fmt::Debug;

use ringlite_sqlx::{Ringlite, RingliteConnection, RingliteRow};
use sqlx::types::Json;
use sqlx::types::chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime};
use sqlx::types::time::{Date, OffsetDateTime, PrimitiveDateTime, Time};
use sqlx::{
    AssertSqlSafe, Column as _, Connection as _, Decode, Executor as _, Row, SqlSafeStr as _,
    Statement, Type, ValueRef as _,
};
use sqlx_sqlite::{Sqlite, SqliteConnection, SqliteRow};

use super::{block_on, in_both_modes};

/// Each text takes one alternative of each part.
const PARTS: [&str; 5] = [
    "|2024-01-05|1969-12-31|9999-12-31|0000-01-01|-0001-01-01|+2024-01-05|+12345-01-05\
     |2024-1-5| 2024-01-05",
    "| |T|t|  | T|_",
    "|23:59|00:00|9:5",
    "|:59|:60|:07.5|:07.123456789987|.25",
    "|Z|z|+02:00| +02:00|-00:30|+0200|+02|-23:59|02| UTC|\u{2212}02:00",
];

async fn connect(url: &str) -> (RingliteConnection, SqliteConnection) {
    let theirs = SqliteConnection::connect(":memory:").await.unwrap();
    (RingliteConnection::connect(url).await.unwrap(), theirs)
}

/// Ringlite also reads some forms that the other driver rejects, but NULL is not one of them.
fn compare<T>(ours: &[RingliteRow], theirs: &[SqliteRow])
where
    T: Debug + Type<Ringlite> + Type<Sqlite>,
    T: for<'r> Decode<'r, Ringlite> + for<'r> Decode<'r, Sqlite>,
{
    let (mut compared, name) = (0, std::any::type_name::<T>());
    for (our, their) in ours.iter().zip(theirs) {
        let found = our.try_get::<T, _>(0);
        if let expected @ Ok(_) = their.try_get::<T, _>(0) {
            assert_eq!(
                format!("{found:?}"),
                format!("{expected:?}"),
                "{our:?} as {name}"
            );
            compared += 1;
        } else if their.try_get_raw(0).unwrap().is_null() {
            assert!(found.is_err(), "NULL as {name}");
        }
    }
    assert!(compared >= 5, "{name}");
}

#[test]
fn times_are_read_in_every_form() {
    let texts = PARTS.iter().fold(vec![String::new()], |starts, part| {
        let extend = |start| part.split('|').map(move |end| format!("{start}{end}"));
        starts.iter().flat_map(extend).collect()
    });
    let mut values = Vec::from_iter(texts.into_iter().map(serde_json::Value::from));
    let mut random = fastrand::Rng::with_seed(1);
    values.extend((0..500).map(|_| (random.i64(..) >> random.u8(..64)).into()));
    values.extend((0..500).map(|_| (random.f64() * 6e6).into()));
    let sql = format!(
        "CREATE TABLE t (unix_time INTEGER); INSERT INTO t VALUES (NULL); SELECT * FROM t;
         SELECT value FROM json_each('{}')",
        serde_json::json!(values)
    );
    let (ours, theirs) = block_on(async {
        let (mut ours, mut theirs) = connect(":memory:").await;
        let theirs = theirs.fetch_all(AssertSqlSafe(&*sql)).await.unwrap();
        (ours.fetch_all(AssertSqlSafe(&*sql)).await.unwrap(), theirs)
    });
    assert_eq!(ours.len(), theirs.len());
    compare::<DateTime<FixedOffset>>(&ours, &theirs);
    compare::<NaiveDateTime>(&ours, &theirs);
    compare::<NaiveDate>(&ours, &theirs);
    compare::<NaiveTime>(&ours, &theirs);
    compare::<OffsetDateTime>(&ours, &theirs);
    compare::<PrimitiveDateTime>(&ours, &theirs);
    compare::<Date>(&ours, &theirs);
    compare::<Time>(&ours, &theirs);
}

/// `query!` decodes in this way, whatever the storage class of a value is.
#[test]
fn unchecked_conversions_have_the_same_results() {
    let sql = "VALUES (NULL), (5), (-2.5), (1e20), (''), ('7'), (' +7 '), ('7.9'), ('1e3'), \
               ('12 kg'), ('TRUE'), ('inf'), ('NaN'), ('1e999'), ('99999999999999999999'), \
               (x'3132'), (x'ff')";
    let (mut ours, mut theirs) = block_on(connect(":memory:"));
    macro_rules! compare {
        ($($rust:ty),*) => {$(
            let our_rows = block_on(ours.fetch_all(sql)).unwrap();
            for (our, their) in our_rows.iter().zip(block_on(theirs.fetch_all(sql)).unwrap()) {
                let expected = their.try_get_unchecked::<$rust, _>(0).ok();
                let found = our.try_get_unchecked::<$rust, _>(0).ok();
                assert_eq!(found, expected, "{our:?} as {}", stringify!($rust));
            }
        )*};
    }
    compare!(bool, u8, i64, f64, String, Vec<u8>, [u8; 1], Json<f64>);
}

/// The names of a row's columns, their types, and the types of its values.
fn types<R: Row>(row: sqlx::Result<Option<R>>) -> Option<Vec<String>>
where
    usize: sqlx::ColumnIndex<R>,
{
    let row = row.unwrap()?;
    let columns = row.columns().iter().map(|column| {
        let value = row.try_get_raw(column.ordinal()).unwrap();
        format!(
            "{}: {}, {}",
            column.name(),
            column.type_info(),
            value.type_info()
        )
    });
    Some(columns.collect())
}

#[test]
fn first_rows_have_the_same_names_and_types() {
    in_both_modes(async |url| {
        let (mut ours, mut theirs) = connect(url).await;
        for sql in [
            "CREATE TABLE t (a, b bigint, c VARCHAR(9), d DOUBLE, e BLOB, f BOOL, g DATE, h TIME, \
             i TIMESTAMP, j DECIMAL(9, 2), k FLOATING POINT, \"l\x1fm\" INT4)",
            "INSERT INTO t DEFAULT VALUES RETURNING *",
            "SELECT *, rowid, 1 + 1, 'x' AS x FROM t",
            "UPDATE t SET a = 1, b = 'x', g = 2.5, j = 3; SELECT * FROM (SELECT * FROM t)",
            "PRAGMA table_info(t)",
            // The second row is an error, or is never found.
            "SELECT json(column1) FROM (VALUES ('1'), ('{'))",
            "SELECT json(column1) FROM (VALUES (NULL), ('{'))",
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT 2 FROM n) \
             SELECT '' FROM n WHERE i = 1",
        ] {
            let expected = types(theirs.fetch_optional(sql).await);
            assert_eq!(types(ours.fetch_optional(sql).await), expected, "{sql}");
        }
        let expected: String = theirs
            .fetch_one("SELECT 1e20")
            .await
            .unwrap()
            .get_unchecked(0);
        let found: String = ours
            .fetch_one("SELECT 1e20")
            .await
            .unwrap()
            .get_unchecked(0);
        assert_eq!(found, expected);
    });
}

/// The names of a statement's columns, or the error.
fn names<S: Statement>(statement: sqlx::Result<S>) -> Result<Vec<String>, String> {
    let statement = statement.map_err(|error| error.to_string())?;
    let columns = statement.columns().iter();
    Ok(columns.map(|column| column.name().to_owned()).collect())
}

#[test]
fn prepared_statements_have_the_same_names_and_errors() {
    in_both_modes(async |url| {
        let (mut ours, mut theirs) = connect(url).await;
        let schema = "CREATE TABLE t (id, n)";
        ours.execute(schema).await.unwrap();
        theirs.execute(schema).await.unwrap();
        for sql in [
            "SELECT * FROM t, t AS b, t AS c, t AS d, t AS e, t AS f, t AS g",
            "SELECT id, n AS ID, 1 AS \"id:7\" FROM t; -- a comment",
            "SELCT 1",
            "CREATE INDEX i ON t (missing)",
            "CREATE TABLE t (id)",
            "DROP TABLE t",
            "CREATE TEMPORARY TABLE t (other)",
            "ALTER TABLE t ADD later",
            "BEGIN IMMEDIATE",
            "SAVEPOINT a",
            "COMMIT",
            "VACUUM",
            // None of them has run.
            "SELECT * FROM t",
        ] {
            let expected = names(theirs.prepare(sql.into_sql_str()).await);
            let found = names(ours.prepare(sql.into_sql_str()).await);
            assert_eq!(found, expected, "{sql}");
        }
        ours.execute("BEGIN; COMMIT").await.unwrap();
        let explain = "EXPLAIN SELECT 1".into_sql_str();
        ours.prepare(explain).await.unwrap();
    });
}
