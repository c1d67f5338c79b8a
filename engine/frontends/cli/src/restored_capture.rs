//! Keeps change capture on when `ringlite restore` replaces a database.

use ringlite_changes::TABLE;
use ringlite_changes::configuration::Configuration;
use ringlite_router::SourceFile;
use ringlite_types::Value;
use ringlite_wire::ClientError;
use tempfile::TempPath;

use super::Nodes;
use super::output::report;

/// The file to restore instead of `file`, if that would turn capture off.
pub(super) fn substitute(
    nodes: &Nodes,
    database: &str,
    file: &mut SourceFile,
) -> Option<(SourceFile, TempPath)> {
    let copy = file.copy_with_capture(|| configuration(nodes, database));
    copy.unwrap_or_else(|error| {
        report(format_args!(
            "change capture will be off in {database}, because its settings cannot be kept \
             ({error}): if you use it, run PRAGMA capture_changes after the restore"
        ));
        None
    })
}

fn configuration(nodes: &Nodes, database: &str) -> Result<Option<Configuration>, ClientError> {
    let mut client = nodes.leader()?;
    // Without the `read` permission, only a database that has the table causes a warning.
    let find = format!("SELECT 1 FROM sqlite_schema WHERE name = '{TABLE}'");
    if !client.open_existing(database)? || client.query(&find, &[])?.rows.is_empty() {
        return Ok(None);
    }
    let rows = client.query(&format!("SELECT data FROM {TABLE} WHERE id = 0"), &[])?;
    Ok(match &rows.rows.concat()[..] {
        [Value::Text(json)] => serde_json::from_str(json).ok(),
        _ => None,
    })
}
