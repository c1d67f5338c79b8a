//! A session of Ringlite, with the node that it needs.

use std::sync::Arc;

use ringlite_embedded::Database;
use ringlite_router::ExclusiveSession;
use ringlite_types::SessionOptions;
use ringlite_types::pragmas::Settings;
use rusqlite::ffi;
use sqlx_core::Error;

use crate::error::database_error;
use crate::nodes;
use crate::temporary::TemporaryDatabase;
use crate::url::Location;

pub(crate) struct Backend {
    pub(crate) session: ExclusiveSession,
    /// The node that a URL has started, or the temporary database.
    host: Option<Arc<dyn Send + Sync>>,
}

impl Backend {
    /// Opens the database. A missing one is an error, unless it `creates` it.
    pub(crate) async fn connect(location: Location, creates: bool) -> Result<Self, Error> {
        let backend = match location {
            Location::Embedded {
                directory,
                settings,
                database,
            } => {
                let start = move || {
                    let shared = nodes::start(&directory, &settings)?;
                    let (_, router) = shared.node.internals();
                    let session = match creates {
                        true => router.connect(&database),
                        false => router.session(&database),
                    };
                    let session = ExclusiveSession::embedded(&session.map_err(database_error)?);
                    Ok::<_, Error>(Self {
                        session,
                        host: Some(shared),
                    })
                };
                blocking::unblock(start).await?
            }
            Location::Remote(target) => {
                let transport = target
                    .transport()
                    .map_err(|error| Error::Tls(error.into()))?;
                let (addresses, name) = (target.addresses, &target.database);
                let session = match creates {
                    true => ExclusiveSession::connect(addresses, transport, name).await,
                    false => Ok(ExclusiveSession::remote(addresses, transport, name)),
                };
                let session = session.map_err(database_error)?;
                Self {
                    session,
                    host: None,
                }
            }
        };
        if !creates {
            backend.session.probe().await.map_err(opening_error)?;
        }
        Ok(backend)
    }

    pub(crate) async fn temporary(name: Option<String>) -> Result<Self, Error> {
        let temporary = blocking::unblock(move || TemporaryDatabase::open(name)).await?;
        let session = ExclusiveSession::embedded(temporary.database.session());
        Ok(Self {
            session,
            host: Some(temporary),
        })
    }

    pub(crate) fn embedded(database: &Database) -> Self {
        let session = ExclusiveSession::embedded(database.session());
        Self {
            session,
            host: None,
        }
    }

    /// A new session with these PRAGMAs, and this one's options, which `adjust` may change.
    pub(crate) fn fork(
        &self,
        settings: Settings,
        adjust: impl FnOnce(&mut SessionOptions),
    ) -> Self {
        let session = self.session.fork_with(settings, adjust);
        // An operation outlives its caller, who then has not seen its error.
        session.fail_after_loss();
        Self {
            session,
            host: self.host.clone(),
        }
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
