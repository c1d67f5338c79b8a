//! Keeps change capture on when `ringlite restore` replaces a database.

use std::error::Error;
use std::io::Write as _;
use std::path::Path;

use ringlite_node::changes::configuration::Configuration;
use ringlite_node::changes::{TABLE, restore};
use ringlite_node::client::{ClientError, SourceFile};
use ringlite_replica::rows::Value;
use tempfile::{NamedTempFile, TempPath};

use super::Nodes;
use super::output::report;

const CHUNK_BYTES: usize = 1 << 20;

/// The file to restore instead of `file`, if that would turn capture off. It is a temporary copy
/// with the database's capture settings.
pub(super) fn substitute(
    nodes: &Nodes,
    database: &str,
    file: &mut SourceFile,
) -> Option<(SourceFile, TempPath)> {
    let mut copy = || -> Result<_, Box<dyn Error>> {
        if restore::has_stream(file.connection())? {
            return Ok(None);
        }
        let Some(configuration) = configuration(nodes, database)? else {
            return Ok(None);
        };
        let path = temporary_copy(file)?;
        restore::add_stream(&path, &configuration)?;
        Ok(Some((SourceFile::open(Path::new(&path), false)?, path)))
    };
    copy().unwrap_or_else(|error| {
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

fn temporary_copy(file: &mut SourceFile) -> Result<TempPath, Box<dyn Error>> {
    let (mut copy, mut offset) = (NamedTempFile::new()?, 0);
    while let Some(chunk) = file.read_chunk(offset, CHUNK_BYTES)? {
        copy.write_all(&chunk)?;
        offset += chunk.len() as u64;
    }
    file.check_is_unchanged()?;
    Ok(copy.into_temp_path())
}
