//! Creates and drops whole databases, for `MigrateDatabase` and `#[sqlx::test]`.

use std::sync::OnceLock;

use ringlite_client::{Client, ClientError};
use ringlite_session::Target;
use sqlx_core::Error;
use sqlx_core::connection::ConnectOptions as _;
use sqlx_core::migrate::MigrateDatabase;
use sqlx_core::testing::{FixtureSnapshot, TestArgs, TestContext, TestSupport};

use crate::error::database_error;
use crate::url::Location;
use crate::{Ringlite, RingliteConnectOptions, RingliteConnection, RinglitePoolOptions, nodes};

const TEST_PREFIX: &str = "sqlx_test_";

fn parse(url: &str) -> Result<Location, Error> {
    Location::parse(url).map_err(|what| Error::Configuration(what.into()))
}

fn on_leader<T>(
    target: &Target,
    call: impl FnOnce(&mut Client) -> Result<T, ClientError>,
) -> Result<T, Error> {
    let mut client = target.connect().map_err(database_error)?;
    call(&mut client).map_err(|error| database_error(client.typed_error(error)))
}

async fn database_names(location: Location) -> Result<Vec<String>, Error> {
    let entries = blocking::unblock(move || match &location {
        Location::Embedded {
            directory,
            settings,
            ..
        } => (nodes::start(directory, settings)?.node.databases()).map_err(database_error),
        Location::Remote(target) => on_leader(target, Client::databases),
    });
    Ok(entries.await?.into_iter().map(|it| it.name).collect())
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
        } => (nodes::start(directory, settings)?
            .node
            .drop_database(database))
        .map_err(database_error),
        Location::Remote(target) => on_leader(target, |it| it.drop_database(&target.database)),
    });
    dropped.await
}

impl MigrateDatabase for Ringlite {
    async fn create_database(url: &str) -> Result<(), Error> {
        RingliteConnectOptions::at(parse(url)?)
            .connect()
            .await
            .map(drop)
    }

    async fn database_exists(url: &str) -> Result<bool, Error> {
        exists(parse(url)?).await
    }

    async fn drop_database(url: &str) -> Result<(), Error> {
        drop_database(parse(url)?).await
    }
}

/// The database `name` in the cluster of `DATABASE_URL`. An embedded node runs until the process
/// ends.
fn test_location(name: &str) -> Result<Location, Error> {
    static NODE: OnceLock<std::sync::Arc<nodes::SharedNode>> = OnceLock::new();
    let missing = "set DATABASE_URL, such as to ringlite://?directory=target/test-data";
    let url = std::env::var("DATABASE_URL").map_err(|_| Error::Configuration(missing.into()))?;
    let mut location = parse(&url)?;
    location.set_database(name);
    if let Location::Embedded {
        directory,
        settings,
        ..
    } = &location
    {
        drop(NODE.set(nodes::start(directory, settings)?));
    }
    Ok(location)
}

impl TestSupport for Ringlite {
    async fn test_context(arguments: &TestArgs) -> Result<TestContext<Self>, Error> {
        let db_name = Self::db_name(arguments).trim_start_matches('_').to_owned();
        let location = test_location(&db_name)?;
        // A test that fails leaves its database for inspection.
        if exists(location.clone()).await? {
            drop_database(location.clone()).await?;
        }
        Ok(TestContext {
            pool_opts: RinglitePoolOptions::new(),
            connect_opts: RingliteConnectOptions::at(location),
            db_name,
        })
    }

    async fn cleanup_test(name: &str) -> Result<(), Error> {
        drop_database(test_location(name)?).await
    }

    async fn cleanup_test_dbs() -> Result<Option<usize>, Error> {
        let mut names = database_names(test_location("")?).await?;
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
