//! The node's own savepoints within a client's transaction.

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

/// Precedes a change of `schema_version`, which makes the connection reconnect its virtual tables.
/// What a full-text index has buffered must be written by then, and a savepoint does that.
pub(super) fn flush_virtual_tables(connection: &SessionConnection) -> Result<(), Error> {
    let (internal, counts) = (connection.internal(), connection.counts());
    let opened = internal.run("SAVEPOINT ringlite_flush");
    let flushed = opened.and_then(|()| internal.run("RELEASE ringlite_flush"));
    connection.set_counts(counts);
    flushed
}
