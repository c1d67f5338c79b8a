//! Converts the files of dqlite's own library to a data directory of Ringlite.

use std::fs::{self, File};
use std::path::Path;

use ringlite_dqlite_files::Contents;
use ringlite_embedded::NodeBuilder;
use ringlite_log::member_list;
use ringlite_node::startup::{BackupSettings, Management, NodeSettings};
use ringlite_types::NodeId;

use crate::{Error, ListedMember, Result};

/// Creates the data directory `target`, whose node then compares logs with the other members. A
/// private node without a socket restores the databases.
pub(crate) fn convert(contents: Contents, settings: &NodeSettings, target: &Path) -> Result<()> {
    if target.exists() {
        fs::remove_dir_all(target).map_err(Error::io("remove", target))?;
    }
    let private = NodeSettings {
        data: target.to_owned(),
        management: Management::Application { bootstraps: true },
        backup: BackupSettings::default(),
        ..settings.clone()
    };
    let node = NodeBuilder::from_settings(private).start()?;
    let path = target.join("imported.db");
    for (name, database) in contents.databases {
        if let Err(error) = ringlite_vfs::validate_database_name(&name) {
            // dqlite creates a database for each name that a client opens, even a mistyped one.
            if !database.has_schema() {
                warn!("skipping an empty database of dqlite: {error}");
                continue;
            }
            return Err(Error::new(format!(
                "cannot import a database of dqlite: {error}; with dqlite's own library, move its \
                 tables to a database with another name"
            )));
        }
        let written = File::create(&path).and_then(|file| database.write_to(&file));
        written.map_err(Error::io("write", &path))?;
        let restored = node.internals().1.restore(&name, &path, false);
        restored.map_err(|error| {
            Error::new(format!("cannot import dqlite's database {name:?}: {error}"))
        })?;
        fs::remove_file(&path).map_err(Error::io("remove", &path))?;
    }
    node.stop()?;
    let members = contents.members.into_iter().map(|member| ListedMember {
        id: member.id,
        address: member.address,
        role: member.role,
    });
    let id = NodeId(settings.id.unwrap_or_default());
    Ok(member_list::record_import(
        target,
        id,
        members.collect(),
        contents.last,
    )?)
}
