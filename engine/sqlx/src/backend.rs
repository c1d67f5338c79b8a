//! A session of Ringlite, with the node that it needs.

use std::sync::Arc;

use ringlite_api::Database;
use ringlite_session::ExclusiveSession;
use sqlx_core::Error;

use crate::error::database_error;
use crate::nodes::{self, SharedNode};
use crate::url::Location;

pub(crate) struct Backend {
    pub(crate) session: ExclusiveSession,
    /// Only if a URL has started it.
    node: Option<Arc<SharedNode>>,
}

impl Backend {
    /// Opens the database, and creates it if it does not exist.
    pub(crate) async fn connect(location: &Location) -> Result<Self, Error> {
        match location.clone() {
            Location::Embedded {
                directory,
                settings,
                database,
            } => {
                let shared = blocking::unblock(move || nodes::start(&directory, &settings)).await?;
                let database = shared.node.database_async(&database).await;
                Ok(Self::embedded(
                    &database.map_err(database_error)?,
                    Some(shared),
                ))
            }
            Location::Remote(target) => {
                let transport = target
                    .transport()
                    .map_err(|error| Error::Tls(error.into()))?;
                let session =
                    ExclusiveSession::connect(target.addresses, transport, &target.database);
                let session = session.await.map_err(database_error)?;
                Ok(Self {
                    session,
                    node: None,
                })
            }
        }
    }

    pub(crate) fn embedded(database: &Database, node: Option<Arc<SharedNode>>) -> Self {
        let session = ExclusiveSession::embedded(database.session());
        Self { session, node }
    }

    /// A new session with this one's PRAGMAs.
    pub(crate) fn fork(&self) -> Self {
        let (session, node) = (self.session.fork(), self.node.clone());
        Self { session, node }
    }
}
