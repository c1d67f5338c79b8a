//! sqlx's macros and `Any`, under SQLite's names. The queries are described in `.sqlx`.

use sqlx::{Row as _, SqlitePool};

#[derive(Debug, PartialEq, sqlx::Type)]
#[sqlx(rename_all = "lowercase")]
enum Service {
    Shop,
}

#[derive(Debug, PartialEq, sqlx::FromRow)]
struct Visit {
    service: Service,
    number: i64,
}

#[sqlx::test]
async fn checked_queries_run_on_ringlite(pool: SqlitePool) -> sqlx::Result<()> {
    sqlx::query("SELECT ringlite_declared_types('')")
        .execute(&pool)
        .await?;
    let (service, number) = (Service::Shop, 7);
    sqlx::query!("INSERT INTO visits VALUES (?, ?)", service, number)
        .execute(&pool)
        .await?;
    let all = sqlx::query_as!(
        Visit,
        r#"SELECT service AS "service: _", number FROM visits"#,
    );
    assert_eq!(all.fetch_all(&pool).await?, [Visit { service, number }]);
    assert_eq!(
        sqlx::query_file_scalar!("tests/total.sql")
            .fetch_one(&pool)
            .await?,
        0
    );
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn a_failed_conversion_keeps_its_error(pool: SqlitePool) {
    #[derive(Debug, PartialEq, sqlx::FromRow)]
    struct Byte {
        #[sqlx(try_from = "i64")]
        value: u8,
    }
    match sqlx::query_as::<_, Byte>("SELECT 256 AS value")
        .fetch_one(&pool)
        .await
    {
        Err(sqlx::Error::ColumnDecode { source, .. }) => {
            assert!(source.is::<std::num::TryFromIntError>());
        }
        other => panic!("{other:?}"),
    }
}

#[sqlx::test]
async fn any_pool_uses_ringlite_for_urls_of_sqlite() -> sqlx::Result<()> {
    sqlx::any::install_default_drivers();
    let error = sqlx::AnyPool::connect("sqlite://shop.db?mode=rwc")
        .await
        .unwrap_err();
    assert!(error.to_string().contains("ringlite restore"), "{error}");
    let options = sqlx::any::AnyPoolOptions::new().max_connections(1);
    let pool = options.connect("sqlite::memory:").await?;
    sqlx::migrate!().run(&pool).await?;
    let query = sqlx::query("SELECT total + ? AS sum FROM counter").bind(2);
    assert_eq!(query.fetch_one(&pool).await?.get::<i64, _>("sum"), 2);
    Ok(())
}

#[test]
fn generic_programs_find_the_name_of_sqlite() {
    assert_eq!(<sqlx::Sqlite as sqlx::Database>::NAME, "SQLite");
}
