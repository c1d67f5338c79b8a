//! Makes a group of internal statements atomic within the client's transaction.

use ringlite_replica::Error;
use rusqlite::config::DbConfig;

use super::configuration::Configuration;
use super::connection::SessionConnection;

const LEGACY_ALTER_TABLE: DbConfig = DbConfig::SQLITE_DBCONFIG_LEGACY_ALTER_TABLE;

/// Runs internal statements, and then restores the connection's flags and counts. If one fails, the
/// transaction stays open and unchanged, as it does for SQLite's own deferred constraints.
pub(super) fn atomically(
    connection: &SessionConnection,
    configuration: &mut Configuration,
    run: impl FnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    let counts = connection.counts();
    let is_legacy = connection
        .sqlite()
        .db_config(LEGACY_ALTER_TABLE)
        .unwrap_or(false);
    connection.internal().run("SAVEPOINT ringlite_rebuild")?;
    let finished = run();
    connection.set_flag(LEGACY_ALTER_TABLE, is_legacy)?;
    configuration.apply_foreign_keys(connection)?;
    connection.set_counts(counts);
    if !connection.in_transaction() {
        return finished;
    }
    if finished.is_err()
        && connection
            .internal()
            .run("ROLLBACK TO ringlite_rebuild")
            .is_err()
    {
        // A later COMMIT must not commit half of the actions.
        connection.internal().run("ROLLBACK")?;
        return finished;
    }
    connection
        .internal()
        .run("RELEASE ringlite_rebuild")
        .and(finished)
}
