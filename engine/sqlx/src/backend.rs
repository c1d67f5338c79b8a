//! A session of Ringlite: on a node of this process, or over the network.

use std::sync::Arc;

use ringlite_api::Database;
use ringlite_replica::request::{Reply, Work};
use ringlite_session::{LinkedClient, Mode, Session};
use sqlx_core::Error;

use crate::error::database_error;
use crate::nodes::{self, SharedNode};
use crate::url::Location;

pub(crate) enum Backend {
    /// With the node, unless the application owns that.
    Embedded(Session, Option<Arc<SharedNode>>),
    Remote(LinkedClient),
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
                let client = LinkedClient::connect(target.addresses, transport, &target.database);
                client.await.map(Self::Remote).map_err(database_error)
            }
        }
    }

    pub(crate) fn embedded(database: &Database, node: Option<Arc<SharedNode>>) -> Self {
        // sqlx begins its transactions with a plain `BEGIN`.
        let session = database.session().fork_with(|it| it.repeats_reads = true);
        Self::Embedded(session, node)
    }

    /// A new session with this one's PRAGMAs.
    pub(crate) fn fork(&self) -> Self {
        match self {
            Self::Embedded(session, node) => {
                Self::Embedded(session.fork_with(|_| ()), node.clone())
            }
            Self::Remote(client) => Self::Remote(client.fork()),
        }
    }

    pub(crate) fn in_transaction(&self) -> bool {
        match self {
            Self::Embedded(session, _) => session.in_transaction(),
            Self::Remote(client) => client.in_transaction(),
        }
    }

    /// The first poll sends the request.
    pub(crate) async fn run(&self, work: Work) -> ringlite_replica::Result<Reply> {
        match self {
            Self::Embedded(session, _) => session.run(work, Mode::Async).await,
            Self::Remote(client) => client.run(&work).await,
        }
    }
}
