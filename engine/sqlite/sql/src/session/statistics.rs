//! Makes the statistics of an `ANALYZE` reach all connections on all nodes.
//!
//! Other connections load statistics only with the schema. So the transaction that renews them also
//! raises the schema version.

use ringlite_types::Error;

use super::connection::SessionConnection;
use crate::statement::Statement;

/// The rows of `sqlite_stat1`, if they were read and that table exists.
pub(super) type Statistics = Option<Vec<Vec<String>>>;

fn read(connection: &SessionConnection) -> Statistics {
    let all = "SELECT tbl, idx, stat FROM main.sqlite_stat1 ORDER BY 1, 2";
    connection.internal().texts(all).ok()
}

/// Clients send `PRAGMA optimize` often, and it analyzes an empty table each time. So it raises the
/// version only if it has changed these rows. It never runs with attached databases.
pub(super) fn before_optimize(connection: &SessionConnection, statement: &Statement) -> Statistics {
    statement.optimizes().then(|| read(connection))?
}

/// Precedes the first step of a statement.
pub(super) fn before_step(
    connection: &SessionConnection,
    statement: &Statement,
) -> Result<(), Error> {
    let may_analyze = statement.optimizes() || !statement.analyzed().is_empty();
    if !may_analyze || statement.explains() {
        return Ok(());
    }
    // An index that wrote its buffer during the statement would change the session's counts.
    connection.flush_virtual_tables()?;
    connection.begin_implicit(statement)
}

/// Follows a successful first step, in which all analysis takes place.
pub(super) fn after_step(
    connection: &SessionConnection,
    statement: &Statement,
    before: &Statistics,
) -> Result<(), Error> {
    let has_analyzed = !statement.analyzed().is_empty() && !statement.explains();
    // A savepoint is impossible while a DELETE of statistics returns its rows.
    let is_returning = statement.is_write_of_rows() && statement.returns_rows();
    if !has_analyzed || is_returning || before.is_some() && *before == read(connection) {
        return Ok(());
    }
    let mut schemas = statement.analyzed().iter();
    let raise = || schemas.try_for_each(|it| connection.raise_schema_version(it, 1));
    connection.reload_schema_after(raise)?
}
