//! Databases on nodes of this process. `embedded/unavailable.rs` replaces this module in a build
//! without the server.

mod nodes;
mod temporary;

use std::path::Path;
use std::sync::Arc;

use ringlite_embedded::Database;
use ringlite_router::NodeSession;
use ringlite_session::ExclusiveSession;
use sqlx_core::Error;

use self::temporary::TemporaryDatabase;
use crate::error::database_error;

/// A session, and what has to outlive it.
pub(crate) type Hosted = (Box<dyn ExclusiveSession>, Arc<dyn Send + Sync>);

/// Opens a database on the node of a directory, which it starts if necessary. This blocks.
pub(crate) fn open(
    directory: &Path,
    settings: &[(String, String)],
    database: &str,
    creates: bool,
) -> Result<Hosted, Error> {
    let shared = nodes::start(directory, settings)?;
    let (_, router) = shared.node.internals();
    let session = if creates {
        router.connect(database)
    } else {
        router.session(database)
    };
    Ok((fork(&session.map_err(database_error)?), shared))
}

/// Opens a temporary database. This blocks.
pub(crate) fn open_temporary(name: Option<String>) -> Result<Hosted, Error> {
    let temporary = TemporaryDatabase::open(name)?;
    Ok((session_of(&temporary.database), temporary))
}

/// A new session with the databases and PRAGMAs of a handle.
pub(crate) fn session_of(database: &Database) -> Box<dyn ExclusiveSession> {
    fork(database.session())
}

/// As over the network, a plain `BEGIN` does not fail because of later writers.
fn fork(session: &NodeSession) -> Box<dyn ExclusiveSession> {
    Box::new(session.fork_with(|options| options.repeats_reads = true))
}

#[cfg(feature = "migrate")]
pub(crate) fn database_names(
    directory: &Path,
    settings: &[(String, String)],
) -> Result<Vec<String>, Error> {
    let entries = nodes::start(directory, settings)?.node.databases();
    Ok(entries
        .map_err(database_error)?
        .into_iter()
        .map(|it| it.name)
        .collect())
}

#[cfg(feature = "migrate")]
pub(crate) fn drop_database(
    directory: &Path,
    settings: &[(String, String)],
    database: &str,
) -> Result<(), Error> {
    let shared = nodes::start(directory, settings)?;
    shared.node.drop_database(database).map_err(database_error)
}

/// Starts the node of a directory. It runs for as long as the result is kept.
#[cfg(feature = "migrate")]
pub(crate) fn start(
    directory: &Path,
    settings: &[(String, String)],
) -> Result<Arc<dyn Send + Sync>, Error> {
    Ok(nodes::start(directory, settings)?)
}
