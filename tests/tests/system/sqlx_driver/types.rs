//! Values are stored as sqlx's SQLite driver stores them, and read as `Row::get` reads them.

use std::fmt::Debug;

use ringlite_sqlx::{Ringlite, RinglitePool};
use serde::Deserialize;
use serde_json::json;
use sqlx::types::chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use sqlx::types::time::{Date, OffsetDateTime, PrimitiveDateTime, Time};
use sqlx::types::{Json, Uuid};
use sqlx::{AssertSqlSafe, Decode, Encode, Type};

use super::{in_both_modes, single};

trait Column: for<'r> Decode<'r, Ringlite> + Type<Ringlite> + Send + Unpin {}
impl<T: for<'r> Decode<'r, Ringlite> + Type<Ringlite> + Send + Unpin> Column for T {}

async fn read<T: Column>(pool: &RinglitePool, expression: &str) -> sqlx::Result<T> {
    let sql = AssertSqlSafe(format!("SELECT {expression}"));
    sqlx::query_scalar(sql).fetch_one(pool).await
}

/// Reads `literal`, and checks that the value is stored as that literal again.
async fn round_trip<T>(pool: &RinglitePool, literal: &str) -> T
where
    T: Column + for<'q> Encode<'q, Ringlite> + Debug,
{
    let value: T = read(pool, literal).await.unwrap();
    let stored = sqlx::query_scalar::<_, String>("SELECT quote(?)").bind(&value);
    assert_eq!(stored.fetch_one(pool).await.unwrap(), literal, "{value:?}");
    value
}

#[test]
fn values_have_the_forms_of_the_sqlite_driver() {
    in_both_modes(async |url| {
        let pool = &single(url).await;
        assert!(round_trip::<bool>(pool, "1").await);
        assert_eq!(
            round_trip::<i64>(pool, "-9223372036854775808").await,
            i64::MIN
        );
        assert_eq!(
            round_trip::<Option<Vec<u8>>>(pool, "X''").await,
            Some(Vec::new())
        );
        assert_eq!(round_trip::<Option<String>>(pool, "NULL").await, None);
        assert_eq!(round_trip::<Json<Vec<u8>>>(pool, "'[1,2]'").await.0, [1, 2]);
        let uuid = round_trip::<Uuid>(pool, "X'000000000000000000000000000000FF'");
        assert_eq!(uuid.await, Uuid::from_u128(255));
        round_trip::<DateTime<FixedOffset>>(pool, "'1969-12-31T23:59:58.250-03:30'").await;
        round_trip::<NaiveDateTime>(pool, "'2030-01-31 14:05:06.007'").await;
        round_trip::<NaiveDate>(pool, "'2030-01-31'").await;
        round_trip::<NaiveTime>(pool, "'14:05:06'").await;
        round_trip::<OffsetDateTime>(pool, "'2030-01-31T14:05:06.5+01:00'").await;
        round_trip::<PrimitiveDateTime>(pool, "'2030-01-31 14:05:06.0'").await;
        round_trip::<Date>(pool, "'2030-01-31'").await;
        round_trip::<Time>(pool, "'14:05:06.25'").await;
        for function in ["datetime", "unixepoch", "julianday"] {
            let time =
                read::<DateTime<Utc>>(pool, &format!("{function}('1970-01-02 12:00')")).await;
            assert_eq!(time.unwrap().timestamp(), 129_600, "{function}");
        }
        assert!(read::<u8>(pool, "256").await.is_err());
        assert!(read::<String>(pool, "1").await.is_err());
        assert!(read::<NaiveDateTime>(pool, "'soon'").await.is_err());
    });
}

#[test]
fn the_time_crate_drops_no_offset() {
    in_both_modes(async |url| {
        let pool = &single(url).await;
        for (offset, is_read) in [("", true), ("Z", true), ("+00:00", true), ("-05:00", false)] {
            let time = format!("'23:05:06{offset}'");
            let both = format!("'2030-01-31 ' || {time}");
            let found = [
                read::<PrimitiveDateTime>(pool, &both).await.is_ok(),
                read::<Date>(pool, &both).await.is_ok(),
                read::<Time>(pool, &both).await.is_ok(),
                read::<Time>(pool, &time).await.is_ok(),
            ];
            assert_eq!(found, [is_read; 4], "{offset}");
        }
    });
}

#[derive(Debug, PartialEq, Deserialize)]
struct Times {
    utc: DateTime<Utc>,
    naive: Option<NaiveDateTime>,
    unix: DateTime<Utc>,
    offset: OffsetDateTime,
    local: PrimitiveDateTime,
    day: Date,
    hour: Time,
}

/// This is the Rust API's `query_as`, which has no features for these crates.
#[test]
fn query_as_reads_times_also_in_a_flattened_struct() {
    #[derive(Deserialize)]
    struct Outer {
        details: serde_json::Value,
        #[serde(flatten)]
        times: Times,
    }
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = ringlite::Node::builder(directory.path()).start().unwrap();
    let database = node.database("app").unwrap();
    let sql = "SELECT at AS utc, at AS naive, unixepoch(at) AS unix, at || '+02:00' AS offset, \
               at AS local, date(at) AS day, time(at) AS hour, json_array(1) AS details \
               FROM (SELECT '1970-01-02 12:00:00' AS at)";
    let utc = DateTime::from_timestamp(129_600, 0).unwrap();
    let at = OffsetDateTime::from_unix_timestamp(129_600).unwrap();
    let expected = Times {
        utc,
        naive: Some(utc.naive_utc()),
        unix: utc,
        offset: at - std::time::Duration::from_hours(2),
        local: PrimitiveDateTime::new(at.date(), at.time()),
        day: at.date(),
        hour: at.time(),
    };
    assert_eq!(database.query_as::<Times>(sql, ()).unwrap()[0], expected);
    let outer = database.query_as::<Outer>(sql, ()).unwrap().remove(0);
    assert_eq!((outer.times, outer.details), (expected, json!([1])));
    let now: Vec<NaiveDateTime> = database.query_as("SELECT CURRENT_TIMESTAMP", ()).unwrap();
    assert!(now[0] > utc.naive_utc());
}
