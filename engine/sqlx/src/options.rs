//! The options of a connection.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use async_lock::OnceCell;
use log::LevelFilter;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ringlite_api::Database;
use ringlite_replica::request::Work;
use sqlx_core::connection::{ConnectOptions, LogSettings};
use sqlx_core::{Error, Url};

use crate::RingliteConnection;
use crate::backend::Backend;
use crate::error::database_error;
use crate::url::Location;

/// How to connect: parse a URL, or convert a `ringlite::Database` of a node that the application
/// has started. The database is created if it does not exist.
///
/// | URL | database |
/// |---|---|
/// | `ringlite://host1,host2:9002/shop` | in a running cluster |
/// | `ringlite://user:password@host/shop?tls_ca=ca.pem` | the same, with TLS and a login |
/// | `ringlite:///shop?directory=data` | on a node in this process |
///
/// The other parameters of an embedded URL are the node's settings, such as `listen` and `join`.
/// The node runs until its last pool, connection and options are dropped.
#[derive(Clone)]
pub struct RingliteConnectOptions {
    source: Source,
    pragmas: Vec<String>,
    log_settings: LogSettings,
    /// Connections are forks of this session, so they share its node or its network connection.
    template: Arc<OnceCell<Backend>>,
}

#[derive(Clone)]
enum Source {
    Url(Location),
    Database(Database),
}

impl RingliteConnectOptions {
    fn new(source: Source) -> Self {
        Self {
            source,
            pragmas: Vec::new(),
            log_settings: LogSettings::default(),
            template: Arc::default(),
        }
    }

    pub(crate) fn at(location: Location) -> Self {
        Self::new(Source::Url(location))
    }

    /// Runs `PRAGMA name = value` on each connection. Both are SQL, and are not quoted.
    #[must_use]
    pub fn pragma(mut self, name: impl fmt::Display, value: impl fmt::Display) -> Self {
        self.pragmas.push(format!("PRAGMA {name} = {value}"));
        self
    }

    /// Whether foreign keys are enforced. The default is the cluster's setting, normally true.
    #[must_use]
    pub fn foreign_keys(self, are_enforced: bool) -> Self {
        self.pragma("foreign_keys", u8::from(are_enforced))
    }

    /// Whether statements that write are rejected.
    #[must_use]
    pub fn read_only(self, is_read_only: bool) -> Self {
        self.pragma("query_only", u8::from(is_read_only))
    }

    async fn open_template(&self) -> Result<Backend, Error> {
        match &self.source {
            Source::Url(location) => Backend::connect(location).await,
            Source::Database(database) => Ok(Backend::embedded(database, None)),
        }
    }
}

impl From<Database> for RingliteConnectOptions {
    fn from(database: Database) -> Self {
        Self::new(Source::Database(database))
    }
}

impl FromStr for RingliteConnectOptions {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self, Error> {
        let location = Location::parse(url).map_err(|what| Error::Configuration(what.into()));
        location.map(Self::at)
    }
}

impl ConnectOptions for RingliteConnectOptions {
    type Connection = RingliteConnection;

    fn from_url(url: &Url) -> Result<Self, Error> {
        url.as_str().parse()
    }

    /// It omits the login, TLS and the node's settings.
    fn to_url_lossy(&self) -> Url {
        let (name, query) = match &self.source {
            Source::Url(location) => (location.database(), location.query()),
            Source::Database(database) => (database.name(), String::new()),
        };
        let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
        Url::parse(&format!("ringlite:///{name}?{query}")).expect("its parts are encoded")
    }

    async fn connect(&self) -> Result<RingliteConnection, Error> {
        let template = self.template.get_or_try_init(|| self.open_template());
        let backend = template.await?.fork();
        for pragma in &self.pragmas {
            let set = backend.session.run(Work::query(pragma, Vec::new()));
            set.await.map_err(database_error)?;
        }
        Ok(RingliteConnection::new(backend, self.log_settings.clone()))
    }

    fn log_statements(mut self, level: LevelFilter) -> Self {
        self.log_settings.log_statements(level);
        self
    }

    fn log_slow_statements(mut self, level: LevelFilter, duration: Duration) -> Self {
        self.log_settings.log_slow_statements(level, duration);
        self
    }
}

impl fmt::Debug for RingliteConnectOptions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RingliteConnectOptions")
            .field("url", &self.to_url_lossy().as_str())
            .field("pragmas", &self.pragmas)
            .finish_non_exhaustive()
    }
}
