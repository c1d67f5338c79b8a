//! Creates and drops whole databases, for `MigrateDatabase` and `#[sqlx::test]`.

use std::sync::{Arc, OnceLock};

use ringlite_session::Target;
use ringlite_wire::{Client, ClientError};
use sqlx_core::Error;
use sqlx_core::connection::ConnectOptions as _;
use sqlx_core::migrate::MigrateDatabase;
use sqlx_core::testing::{FixtureSnapshot, TestArgs, TestContext, TestSupport};

use crate::error::database_error;
use crate::url::{self, Location, Mode, Parsed};
use crate::{Ringlite, RingliteConnectOptions, RingliteConnection, RinglitePoolOptions, embedded};

const TEST_PREFIX: &str = "sqlx_test_";
/// As in the SQLite driver.
const TEST_CONNECTIONS_MAX: u32 = 1000;

/// `None` for a temporary database.
fn parse(url: &str) -> Result<Option<Location>, Error> {
    match url::parse(url).map_err(|what| Error::Configuration(what.into()))? {
        Parsed::Stored(location, _) => Ok(Some(location)),
        Parsed::Temporary(_) => Ok(None),
    }
}

fn on_leader<T>(
    target: &Target,
    call: impl FnOnce(&mut Client) -> Result<T, ClientError>,
) -> Result<T, Error> {
    let mut client = target.connect().map_err(database_error)?;
    call(&mut client).map_err(|error| database_error(client.typed_error(error)))
}

async fn database_names(location: Location) -> Result<Vec<String>, Error> {
    let names = blocking::unblock(move || match &location {
        Location::Embedded {
            directory,
            settings,
            ..
        } => embedded::database_names(directory, settings),
        Location::Remote(target) => {
            let entries = on_leader(target, Client::databases)?;
            Ok(entries.into_iter().map(|it| it.name).collect())
        }
    });
    names.await
}

async fn exists(location: Location) -> Result<bool, Error> {
    let name = location.database().to_owned();
    Ok(database_names(location).await?.contains(&name))
}

async fn drop_database(location: Location) -> Result<(), Error> {
    let dropped = blocking::unblock(move || match &location {
        Location::Embedded {
            directory,
            settings,
            database,
        } => embedded::drop_database(directory, settings, database),
        Location::Remote(target) => on_leader(target, |it| it.drop_database(&target.database)),
    });
    dropped.await
}

impl MigrateDatabase for Ringlite {
    async fn create_database(url: &str) -> Result<(), Error> {
        let options = url
            .parse::<RingliteConnectOptions>()?
            .create_if_missing(true);
        options.connect().await.map(drop)
    }

    async fn database_exists(url: &str) -> Result<bool, Error> {
        match parse(url)? {
            Some(location) => exists(location).await,
            None => Ok(true),
        }
    }

    async fn drop_database(url: &str) -> Result<(), Error> {
        match parse(url)? {
            Some(location) => drop_database(location).await,
            None => Ok(()),
        }
    }
}

/// The database `name` in the cluster of `DATABASE_URL`. An embedded node runs until the process
/// ends. `None` if that variable names no cluster, as when it has the file for the checked macros.
fn test_location(name: &str) -> Result<Option<Location>, Error> {
    static NODE: OnceLock<Arc<dyn Send + Sync>> = OnceLock::new();
    let url = std::env::var("DATABASE_URL")
        .ok()
        .filter(|url| url.contains("ringlite:"));
    let Some(mut location) = url.map_or(Ok(None), |url| parse(&url))? else {
        return Ok(None);
    };
    location.set_database(name.trim_start_matches('_'));
    if let Location::Embedded {
        directory,
        settings,
        ..
    } = &location
    {
        drop(NODE.set(embedded::start(directory, settings)?));
    }
    Ok(Some(location))
}

impl TestSupport for Ringlite {
    async fn test_context(arguments: &TestArgs) -> Result<TestContext<Self>, Error> {
        let db_name = Self::db_name(arguments).trim_start_matches('_').to_owned();
        let mut connect_opts: RingliteConnectOptions = "sqlite::memory:".parse()?;
        if let Some(location) = test_location(&db_name)? {
            // A test that fails leaves its database for inspection.
            if exists(location.clone()).await? {
                drop_database(location.clone()).await?;
            }
            connect_opts = connect_opts.with_url(Parsed::Stored(location, Mode::Create));
        }
        Ok(TestContext {
            pool_opts: RinglitePoolOptions::new().max_connections(TEST_CONNECTIONS_MAX),
            connect_opts,
            db_name,
        })
    }

    async fn cleanup_test(name: &str) -> Result<(), Error> {
        match test_location(name)? {
            Some(location) => drop_database(location).await,
            None => Ok(()),
        }
    }

    async fn cleanup_test_dbs() -> Result<Option<usize>, Error> {
        let Some(location) = test_location("")? else {
            return Ok(None);
        };
        let mut names = database_names(location).await?;
        names.retain(|name| name.starts_with(TEST_PREFIX));
        for name in &names {
            Self::cleanup_test(name).await?;
        }
        Ok(Some(names.len()))
    }

    async fn snapshot(_: &mut RingliteConnection) -> Result<FixtureSnapshot<Self>, Error> {
        Err(Error::InvalidArgument(
            "snapshots of fixtures are not supported".to_owned(),
        ))
    }
}
