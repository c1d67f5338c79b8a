//! The options of a connection.

mod hints;

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use async_lock::OnceCell;
use log::LevelFilter;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
#[cfg(feature = "embedded")]
use ringlite_embedded::Database;
use ringlite_types::Work;
use sqlx_core::connection::{ConnectOptions, LogSettings};
use sqlx_core::{Error, Url};
use sqlx_sqlite::{SqliteAutoVacuum, SqliteLockingMode};

use crate::RingliteConnection;
use crate::backend::Backend;
use crate::error::database_error;
use crate::url::{self, Location, Mode, Parsed, Temporary};

/// How to connect: parse a URL, or convert a `ringlite::Database` of a node that the application
/// has started. The database is created if it does not exist.
///
/// | URL | database |
/// |---|---|
/// | `ringlite://host1,host2:9002/shop` | in a running cluster |
/// | `ringlite://user:password@host/shop?tls_ca=ca.pem` | the same, with TLS and a login |
/// | `ringlite:///shop?directory=data` | on a node in this process |
/// | `sqlite::memory:` | a temporary one, which the clones of these options share |
///
/// The other parameters of an embedded URL are the node's settings, such as `listen` and `join`.
/// The node runs until its last pool, connection and options are dropped.
#[derive(Clone)]
pub struct RingliteConnectOptions {
    source: Source,
    filename: PathBuf,
    is_in_memory: bool,
    shares_cache: bool,
    creates: bool,
    is_read_only: Option<bool>,
    is_immutable: bool,
    busy_timeout: Option<Duration>,
    pragmas: Vec<String>,
    pub(crate) closing_pragmas: Vec<String>,
    pub(crate) plans_max: usize,
    pub(crate) log_settings: LogSettings,
    template: Template,
}

/// Connections are forks of this session, so they share its node or its network connection.
#[derive(Default)]
struct Template {
    backend: Arc<OnceCell<Backend>>,
    /// Whether a clone of the options shares it too.
    is_shared: bool,
}

impl Clone for Template {
    fn clone(&self) -> Self {
        let backend = self.is_shared.then(|| Arc::clone(&self.backend));
        Self {
            backend: backend.unwrap_or_default(),
            is_shared: self.is_shared,
        }
    }
}

#[derive(Clone)]
enum Source {
    Url(Location),
    #[cfg(feature = "embedded")]
    Database(Database),
    Temporary(Temporary),
    /// The error of a file name.
    Invalid(String),
}

impl Default for RingliteConnectOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl RingliteConnectOptions {
    /// The options of a new temporary database.
    pub fn new() -> Self {
        Self {
            source: Source::Temporary(Temporary::Private),
            filename: ":memory:".into(),
            is_in_memory: false,
            shares_cache: false,
            creates: true,
            is_read_only: None,
            is_immutable: false,
            busy_timeout: None,
            pragmas: Vec::new(),
            closing_pragmas: Vec::new(),
            plans_max: 100,
            log_settings: LogSettings::default(),
            template: Template::default(),
        }
    }

    pub(crate) fn with_url(mut self, url: Parsed) -> Self {
        self.source = match url {
            Parsed::Temporary(temporary) => {
                self.filename = temporary.name().unwrap_or(":memory:").into();
                Source::Temporary(temporary)
            }
            Parsed::Stored(location, mode) => {
                self.filename = location.database().into();
                self.creates &= mode == Mode::Create;
                self.is_read_only = (mode == Mode::ReadOnly)
                    .then_some(true)
                    .or(self.is_read_only);
                Source::Url(location)
            }
        };
        self.with_new_template()
    }

    /// It must follow each change of the database.
    fn with_new_template(mut self) -> Self {
        self.template = Template {
            backend: Arc::default(),
            is_shared: self.temporary() != Some(Temporary::Private),
        };
        self
    }

    fn temporary(&self) -> Option<Temporary> {
        let name = self.filename.to_string_lossy();
        match &self.source {
            Source::Temporary(temporary) => Some(temporary.clone()),
            _ if self.is_in_memory && self.shares_cache && name.starts_with("file:") => {
                Some(Temporary::Named(name.into_owned()))
            }
            _ => self.is_in_memory.then_some(Temporary::Private),
        }
    }

    /// Chooses the database by a URL, or `:memory:`. With the path of a file, connecting fails.
    #[must_use]
    pub fn filename(mut self, url: impl AsRef<Path>) -> Self {
        let text = url.as_ref().to_string_lossy();
        match url::parse(&text) {
            _ if text == ":memory:" => self.source = Source::Temporary(Temporary::Private),
            Ok(parsed) => self = self.with_url(parsed),
            Err(what) => self.source = Source::Invalid(what),
        }
        self.filename = url.as_ref().to_owned();
        self.with_new_template()
    }

    /// The argument of [`filename`](Self::filename), or else the name of the database.
    pub fn get_filename(&self) -> &Path {
        &self.filename
    }

    /// Whether to use a temporary database in place of the one that is named.
    #[must_use]
    pub fn in_memory(self, is_in_memory: bool) -> Self {
        self.change_sharing(|options| options.is_in_memory = is_in_memory)
    }

    /// Whether [`in_memory`](Self::in_memory) options with the same `file:` name share a database.
    #[must_use]
    pub fn shared_cache(self, shares_cache: bool) -> Self {
        self.change_sharing(|options| options.shares_cache = shares_cache)
    }

    fn change_sharing(mut self, change: impl FnOnce(&mut Self)) -> Self {
        let before = self.temporary();
        change(&mut self);
        if self.temporary() == before {
            self
        } else {
            self.with_new_template()
        }
    }

    /// Whether a missing database is created, unless the options are read-only. Unlike in the
    /// SQLite driver, the default is true.
    #[must_use]
    pub fn create_if_missing(self, creates: bool) -> Self {
        Self { creates, ..self }
    }

    /// How long a statement waits for the write lock, up to about 11 minutes. The default is the
    /// leader's setting, normally 5 s.
    #[must_use]
    pub fn busy_timeout(mut self, timeout: Duration) -> Self {
        self.busy_timeout = Some(timeout);
        self
    }

    /// How many parsed queries a connection keeps. The default is 100.
    #[must_use]
    pub fn statement_cache_capacity(self, plans_max: usize) -> Self {
        Self { plans_max, ..self }
    }

    /// Runs `PRAGMA name = value` on each connection. Both are SQL, and are not quoted. The
    /// names `busy_timeout`, `journal_mode`, `page_size` and `synchronous` stand for those methods.
    #[must_use]
    pub fn pragma(mut self, name: impl fmt::Display, value: impl fmt::Display) -> Self {
        let (name, value) = (name.to_string().to_ascii_lowercase(), value.to_string());
        match (name.strip_prefix("main.").unwrap_or(&name), value.parse()) {
            ("busy_timeout", Ok(ms)) => self.busy_timeout = Some(Duration::from_millis(ms)),
            ("journal_mode" | "page_size" | "synchronous", _) => {}
            _ => self.pragmas.push(format!("PRAGMA {name} = {value}")),
        }
        self
    }

    /// Whether foreign keys are enforced. The default is the cluster's setting, normally true.
    #[must_use]
    pub fn foreign_keys(self, are_enforced: bool) -> Self {
        self.pragma("foreign_keys", u8::from(are_enforced))
    }

    /// Whether statements that write are rejected.
    #[must_use]
    pub fn read_only(mut self, is_read_only: bool) -> Self {
        self.is_read_only = Some(is_read_only);
        self
    }

    /// If true, the same as [`read_only`](Self::read_only).
    #[must_use]
    pub fn immutable(self, is_immutable: bool) -> Self {
        Self {
            is_immutable,
            ..self
        }
    }

    /// Sets `PRAGMA auto_vacuum`.
    #[must_use]
    pub fn auto_vacuum(self, mode: SqliteAutoVacuum) -> Self {
        self.pragma("auto_vacuum", format_args!("{mode:?}"))
    }

    /// Sets `PRAGMA locking_mode`. With `Exclusive`, connecting fails.
    #[must_use]
    pub fn locking_mode(self, mode: SqliteLockingMode) -> Self {
        self.pragma("locking_mode", format_args!("{mode:?}"))
    }

    /// Sets `PRAGMA analysis_limit`.
    #[must_use]
    pub fn analysis_limit(self, rows: impl Into<Option<u32>>) -> Self {
        self.pragma("analysis_limit", rows.into().unwrap_or(0))
    }

    /// Whether `close` runs `PRAGMA optimize`, and with which `analysis_limit`.
    #[must_use]
    pub fn optimize_on_close(mut self, optimizes: bool, rows: impl Into<Option<u32>>) -> Self {
        let limit = rows
            .into()
            .map(|rows| format!("PRAGMA analysis_limit = {rows}"));
        let pragmas = limit.into_iter().chain(["PRAGMA optimize".to_owned()]);
        self.closing_pragmas = pragmas.filter(|_| optimizes).collect();
        self
    }

    pub(crate) fn query_only(&self) -> Option<bool> {
        self.is_immutable.then_some(true).or(self.is_read_only)
    }

    async fn open_template(&self) -> Result<Backend, Error> {
        let creates = self.creates && self.query_only() != Some(true);
        match &self.source {
            Source::Url(location) if !self.is_in_memory => {
                Backend::connect(location.clone(), creates).await
            }
            #[cfg(feature = "embedded")]
            Source::Database(database) if !self.is_in_memory => {
                Ok(Backend::new(crate::embedded::session_of(database)))
            }
            Source::Invalid(what) if !self.is_in_memory => {
                Err(Error::Configuration(what.as_str().into()))
            }
            _ => {
                let temporary = self.temporary().unwrap_or(Temporary::Private);
                Backend::temporary(temporary.name().map(str::to_owned)).await
            }
        }
    }
}

#[cfg(feature = "embedded")]
impl From<Database> for RingliteConnectOptions {
    fn from(database: Database) -> Self {
        Self {
            filename: database.name().into(),
            source: Source::Database(database),
            ..Self::new()
        }
        .with_new_template()
    }
}

impl FromStr for RingliteConnectOptions {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self, Error> {
        let parsed = url::parse(url).map_err(|what| Error::Configuration(what.into()))?;
        Ok(Self::new().with_url(parsed))
    }
}

impl ConnectOptions for RingliteConnectOptions {
    type Connection = RingliteConnection;

    fn from_url(url: &Url) -> Result<Self, Error> {
        url.as_str().parse()
    }

    /// It omits the login, TLS and the node's settings.
    fn to_url_lossy(&self) -> Url {
        if let Some(temporary) = self.temporary() {
            let name = temporary.name().unwrap_or(":memory:");
            let url = Url::parse(&format!("sqlite:{name}?mode=memory"));
            return url.unwrap_or_else(|_| Url::parse("sqlite::memory:").expect("it is a URL"));
        }
        let (name, query) = match &self.source {
            Source::Url(location) => (location.database(), location.query()),
            #[cfg(feature = "embedded")]
            Source::Database(database) => (database.name(), String::new()),
            _ => ("", String::new()),
        };
        let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
        let mode = if self.query_only() == Some(true) {
            "&mode=ro"
        } else {
            ""
        };
        Url::parse(&format!("ringlite:///{name}?{query}{mode}")).expect("its parts are encoded")
    }

    async fn connect(&self) -> Result<RingliteConnection, Error> {
        // The options must not keep a named temporary database.
        let own = OnceCell::new();
        let template = match self.temporary() {
            Some(Temporary::Named(_)) => &own,
            _ => &*self.template.backend,
        };
        let template = template.get_or_try_init(|| self.open_template()).await?;
        let backend = template.fork(template.session.calls().settings(), |options| {
            options.declares_types = true;
            if let Some(timeout) = self.busy_timeout {
                options.set_busy_timeout_ms(timeout.as_millis());
            }
        });
        // It comes last, because other PRAGMAs may write.
        let query_only = self
            .query_only()
            .map(|is_on| format!("PRAGMA query_only = {is_on}"));
        for pragma in self.pragmas.iter().chain(&query_only) {
            let set = backend.session.call(Work::query(pragma, Vec::new()));
            set.await.map_err(database_error)?;
        }
        Ok(RingliteConnection::new(backend, self))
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
