//! A program written against the sqlx driver of release 41da8851. It must compile and pass,
//! unchanged, in every later version: if it does not, fix the driver and not this program.

use std::borrow::Cow;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Arc;

use ringlite_sqlx::{
    Ringlite, RingliteArguments, RingliteColumn, RingliteConnectOptions, RingliteConnection,
    RingliteError, RingliteExecutor, RinglitePool, RinglitePoolOptions, RingliteQueryResult,
    RingliteRow, RingliteStatement, RingliteTransaction, RingliteTransactionManager,
    RingliteTypeInfo, RingliteValue, RingliteValueRef,
};
use sqlx::error::{DatabaseError, ErrorKind};
use sqlx::migrate::{Migrate, MigrateDatabase};
use sqlx::testing::TestSupport;
use sqlx::types::chrono::{DateTime, FixedOffset, Local, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use sqlx::types::time::{Date, OffsetDateTime, PrimitiveDateTime, Time};
use sqlx::types::uuid::fmt::{Hyphenated, Simple};
use sqlx::types::{Json, JsonValue, Text, Uuid};
use sqlx::{ConnectOptions, Database, Decode, Encode, Row as _, Type, TypeInfo as _};

const fn has_its_types<T>()
where
    T: Database<Connection = RingliteConnection, TransactionManager = RingliteTransactionManager>,
    T: Database<Row = RingliteRow, Column = RingliteColumn, QueryResult = RingliteQueryResult>,
    T: Database<Value = RingliteValue, ValueRef<'static> = RingliteValueRef<'static>>,
    T: Database<Arguments = RingliteArguments, Statement = RingliteStatement>,
    T: Database<TypeInfo = RingliteTypeInfo> + sqlx::database::HasStatementCache,
    T: MigrateDatabase + TestSupport,
{
}
const fn connection<T: sqlx::Connection<Options = RingliteConnectOptions> + Migrate + Debug>() {}
const fn options<T: ConnectOptions + From<ringlite::Database> + FromStr<Err = sqlx::Error>>() {}
const fn executor<T: RingliteExecutor<'static>>() {}
const fn shared<T: Debug + Send + Sync + 'static>() {}
const fn cloned<T: Clone + Debug + Send + Sync + 'static>() {}
const fn compared<T: Clone + Debug + PartialEq + Send + Sync>() {}
const fn defaulted<T: Default>() {}
const fn summed<T: Copy + Default + Eq + Extend<T>>() {}
const fn named<T: Copy + Display + Eq + Hash>() {}
const fn database_error<T: DatabaseError>() {}

const _: () = {
    has_its_types::<Ringlite>();
    connection::<RingliteConnection>();
    options::<RingliteConnectOptions>();
    executor::<&RinglitePool>();
    executor::<&mut RingliteConnection>();
    shared::<Ringlite>();
    shared::<RingliteRow>();
    shared::<RingliteTransactionManager>();
    cloned::<RingliteArguments>();
    cloned::<RingliteColumn>();
    cloned::<RingliteStatement>();
    compared::<RingliteValue>();
    compared::<RingliteValueRef<'_>>();
    defaulted::<RingliteArguments>();
    summed::<RingliteQueryResult>();
    named::<RingliteTypeInfo>();
    database_error::<RingliteError>();
};

const fn decoded<T: Type<Ringlite> + Decode<'static, Ringlite>>() {}
const fn encoded<T: Type<Ringlite> + Encode<'static, Ringlite>>() {}

macro_rules! convert_both_ways {
    ($($rust:ty),*) => {
        const _: () = {
            $(decoded::<$rust>(); encoded::<$rust>();)*
        };
    };
}

const _: () = decoded::<u64>();
convert_both_ways!(bool, i8, i16, i32, i64, u8, u16, u32, f32, f64, Option<i64>);
convert_both_ways!(&str, String, Box<str>, Cow<'_, str>, Arc<str>, Rc<str>);
convert_both_ways!(
    &[u8],
    Vec<u8>,
    Box<[u8]>,
    Cow<'_, [u8]>,
    Arc<[u8]>,
    Rc<[u8]>,
    [u8; 4]
);
convert_both_ways!(
    Text<i64>,
    Json<Vec<i64>>,
    JsonValue,
    Uuid,
    Hyphenated,
    Simple
);
convert_both_ways!(DateTime<Utc>, DateTime<Local>, DateTime<FixedOffset>);
convert_both_ways!(NaiveDate, NaiveDateTime, NaiveTime);
convert_both_ways!(Date, OffsetDateTime, PrimitiveDateTime, Time);

#[test]
fn each_type_keeps_its_name() {
    for (info, name) in [
        (RingliteTypeInfo::Null, "NULL"),
        (RingliteTypeInfo::Integer, "INTEGER"),
        (RingliteTypeInfo::Real, "REAL"),
        (RingliteTypeInfo::Text, "TEXT"),
        (RingliteTypeInfo::Blob, "BLOB"),
        (RingliteTypeInfo::Boolean, "BOOLEAN"),
        (RingliteTypeInfo::Date, "DATE"),
        (RingliteTypeInfo::Time, "TIME"),
        (RingliteTypeInfo::DateTime, "DATETIME"),
    ] {
        assert_eq!(info.name(), name);
    }
}

async fn insert(executor: impl RingliteExecutor<'_>, x: i64) -> sqlx::Result<RingliteQueryResult> {
    let query = sqlx::query("INSERT INTO t VALUES (?)").bind(x);
    query.execute(executor).await
}

async fn use_database(options: RingliteConnectOptions) -> sqlx::Result<()> {
    let options: RingliteConnectOptions = options.pragma("cache_size", 100).foreign_keys(false);
    let pool = RinglitePoolOptions::new().connect_with(options.clone());
    let pool: RinglitePool = pool.await?;
    let schema = "CREATE TABLE t (x UNIQUE)";
    sqlx::query(schema).execute(&pool).await?;
    let mut transaction: RingliteTransaction<'static> = pool.begin().await?;
    let result = insert(&mut *transaction, 7).await?;
    assert_eq!(
        (result.rows_affected(), result.last_insert_rowid()),
        (1_u64, 1_i64)
    );
    transaction.commit().await?;

    let error = insert(&pool, 7).await.unwrap_err();
    let error: &RingliteError = RingliteError::of(&error).unwrap();
    let inner: &ringlite::Error = error.inner();
    assert_eq!(
        (error.kind(), inner.code()),
        (ErrorKind::UniqueViolation, 2067)
    );
    assert!(error.code().as_deref() == Some("2067") && !error.is_retryable());

    let mut reader: RingliteConnection = options.read_only(true).connect().await?;
    insert(&mut reader, 8).await.unwrap_err();
    let query = sqlx::query("SELECT x, foreign_keys FROM t, pragma_foreign_keys");
    let row: RingliteRow = query.fetch_one(&mut reader).await?;
    assert_eq!((row.get("x"), row.get(1)), (7_i64, false));
    Ok(())
}

#[test]
fn each_kind_of_options_connects() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = ringlite::Node::builder(directory.path().join("own")).listen("127.0.0.1:0");
    let node = node.start().unwrap();
    let remote = format!("ringlite://{}/remote", node.listens_at().unwrap());
    let embedded = format!(
        "ringlite:///app?directory={}/url",
        directory.path().display()
    );
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
    for options in [
        node.database("own").unwrap().into(),
        remote.parse().unwrap(),
        embedded.parse().unwrap(),
    ] {
        let task = runtime.spawn(use_database(options));
        runtime.block_on(task).unwrap().unwrap();
    }
}
