//! A session of Ringlite, with the node that it needs.

use std::sync::Arc;

use ringlite_session::machine::AfterLoss;
use ringlite_session::{ClientSession, ExclusiveSession};
use ringlite_types::pragmas::Settings;
use ringlite_types::{SessionOptions, Work};
use rusqlite::ffi;
use sqlx_core::Error;

use crate::embedded::{self, Hosted};
use crate::error::database_error;
use crate::url::Location;

pub(crate) struct Backend {
    pub(crate) session: Box<dyn ExclusiveSession>,
    /// The node that a URL has started, or the temporary database.
    host: Option<Arc<dyn Send + Sync>>,
}

impl Backend {
    pub(crate) fn new(session: Box<dyn ExclusiveSession>) -> Self {
        Self {
            session,
            host: None,
        }
    }

    fn hosted((session, host): Hosted) -> Self {
        let host = Some(host);
        Self { session, host }
    }

    /// Opens the database. A missing one is an error, unless it `creates` it.
    pub(crate) async fn connect(location: Location, creates: bool) -> Result<Self, Error> {
        let backend = match location {
            Location::Embedded {
                directory,
                settings,
                database,
            } => {
                let open = move || embedded::open(&directory, &settings, &database, creates);
                Self::hosted(blocking::unblock(open).await?)
            }
            Location::Remote(target) => {
                let cluster = target.cluster().map_err(|error| Error::Tls(error.into()))?;
                let session = ClientSession::new(cluster);
                if creates {
                    session.open(true).await.map_err(database_error)?;
                }
                Self::new(Box::new(session))
            }
        };
        if !creates {
            backend.probe().await.map_err(opening_error)?;
        }
        Ok(backend)
    }

    pub(crate) async fn temporary(name: Option<String>) -> Result<Self, Error> {
        let opened = blocking::unblock(move || embedded::open_temporary(name));
        opened.await.map(Self::hosted)
    }

    /// Makes a round trip to the leader.
    pub(crate) async fn probe(&self) -> ringlite_types::Result<()> {
        self.session
            .call(Work::query("SELECT 1", Vec::new()))
            .await
            .map(drop)
    }

    /// A new session with these PRAGMAs, and this one's options, which `adjust` may change.
    pub(crate) fn fork(
        &self,
        settings: Settings,
        adjust: impl FnOnce(&mut SessionOptions),
    ) -> Self {
        let mut options = self.session.scope().options;
        adjust(&mut options);
        let session = self.session.fork_boxed(options, settings);
        // An operation outlives its caller, who then has not seen its error.
        (session.calls()).with(|machine| machine.set_after_loss(AfterLoss::Fail));
        let host = self.host.clone();
        Self { session, host }
    }
}

/// SQLite reports a missing database as `SQLITE_CANTOPEN`.
fn opening_error(error: ringlite_types::Error) -> Error {
    database_error(match error.code() {
        ffi::SQLITE_NOTFOUND => {
            ringlite_types::Error::misuse(ffi::SQLITE_CANTOPEN, error.to_string())
        }
        _ => error,
    })
}
