//! Makes a group of internal statements atomic within the client's transaction.

use ringlite_types::Error;

use super::configuration::Configuration;
use super::connection::SessionConnection;

/// Runs internal statements, and then restores the connection's flags and counts. If one fails, the
/// transaction stays open and unchanged, as it does for SQLite's own deferred constraints.
pub(super) fn atomically(
    connection: &SessionConnection,
    configuration: &mut Configuration,
    run: impl FnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    let counts = connection.counts();
    connection.internal().run("SAVEPOINT ringlite_internal")?;
    let finished = run();
    configuration.apply_foreign_keys(connection, false)?;
    connection.set_counts(counts);
    if !connection.in_transaction() {
        return finished;
    }
    if finished.is_err()
        && connection
            .internal()
            .run("ROLLBACK TO ringlite_internal")
            .is_err()
    {
        // A later COMMIT must not commit half of the actions.
        connection.internal().run("ROLLBACK")?;
        return finished;
    }
    connection
        .internal()
        .run("RELEASE ringlite_internal")
        .and(finished)
}
