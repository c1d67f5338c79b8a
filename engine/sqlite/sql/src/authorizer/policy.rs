//! The actions that no session may perform, whichever user it runs for.

use std::ffi::c_int;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringlite_syntax::literal::quoted;
use ringlite_types::ShardPlace;
use ringlite_vfs::PageSize;
use rusqlite::ffi;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use super::{Call, Denial};
use crate::pragmas::{self, PragmaVerdict};

const RESERVED: &str = "only the node may change _ringlite_changes and _ringlite_transaction: see \
    PRAGMA capture_changes. To load a database that has them, send its file instead of a dump";

/// The table with a database's idempotency keys. SQLite keeps users from taking this name, and from
/// dropping or altering the table. Its rows have the results of other users' requests.
pub(crate) const KEY_TABLE: &str = "sqlite_ringlite_keys";
const KEYS_RESERVED: &str = "only the node may use sqlite_ringlite_keys, which has the idempotency \
    keys: skip tables whose names begin with sqlite_";

/// The restrictions of a session that follow from the node's configuration and the database.
#[derive(Clone, Debug)]
pub(crate) struct Policy {
    /// The page size of the main database.
    pub(crate) page_bytes: u32,
    /// The directory into which `VACUUM INTO` may write. `None` forbids the statement.
    pub(crate) vacuum_directory: Option<Arc<Path>>,
    /// The shard whose other databases may be attached. `None` for a read-only connection, which
    /// may attach none.
    pub(crate) attaches_in: Option<ShardPlace>,
}

impl Policy {
    pub(super) fn decide(
        &self,
        call: Call,
        is_vacuum: bool,
        context: &AuthContext<'_>,
    ) -> Result<Authorization, Denial> {
        let because = |reason: String| Err(Denial::Because(reason));
        match context.action {
            _ if call == Call::Internal => Ok(Authorization::Allow),
            _ if touches_reserved(call, context) => because(RESERVED.into()),
            _ if uses_key_table(context) && !is_vacuum => because(KEYS_RESERVED.into()),
            AuthAction::Attach { filename } => match call {
                Call::Prepare | Call::Internal | Call::Attach => {
                    let attachable = self.check_attachable(filename);
                    attachable.map_or_else(because, |()| Ok(Authorization::Allow))
                }
                // VACUUM attaches its target while it runs; it is a nameless temporary database
                // unless INTO names one.
                _ if filename.is_empty() => Ok(Authorization::Allow),
                Call::VacuumInto => Ok(Authorization::Allow),
                Call::Step { .. } => Err(match self.vacuum_target(filename) {
                    Ok(path) => Denial::VacuumInto(path),
                    Err(reason) => Denial::Because(reason),
                }),
            },
            // If the name is not a literal, SQLite omits it, and rusqlite reports an unknown
            // action.
            AuthAction::Unknown {
                code: ffi::SQLITE_ATTACH,
                ..
            } => because(
                "ATTACH is not allowed unless the database name is a literal: parameters and \
                 expressions are not supported"
                    .into(),
            ),
            AuthAction::Detach { .. }
            | AuthAction::Unknown {
                code: ffi::SQLITE_DETACH,
                ..
            } => Ok(Authorization::Allow),
            AuthAction::Unknown { code, .. } => because(unknown(code)),
            AuthAction::Function { function_name }
                if function_name.eq_ignore_ascii_case("load_extension") =>
            {
                because(
                    "load_extension() is not allowed: only the operator can load code into the \
                     node, with --extension"
                        .into(),
                )
            }
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } if self.attaches_in.is_none() && pragmas::sets(pragma_name, pragma_value) => {
                because(format!(
                    "PRAGMA {pragma_name} is not allowed: a read at the level `leader` or `local` \
                     runs on a shared connection"
                ))
            }
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } => match pragmas::verdict(pragma_name, pragma_value, self.page_bytes_of(context)) {
                PragmaVerdict::Allowed => Ok(Authorization::Allow),
                PragmaVerdict::Ignored => Ok(Authorization::Ignore),
                PragmaVerdict::Rejected(reason) => because(reason),
            },
            _ => Ok(Authorization::Allow),
        }
    }

    /// The page size of the database to which a PRAGMA applies. For an attached database it assumes
    /// the largest size, so that its memory is bounded too.
    fn page_bytes_of(&self, context: &AuthContext<'_>) -> u32 {
        match context.database_name {
            None | Some("main" | "temp") => self.page_bytes,
            Some(_) => PageSize::MAX.bytes(),
        }
    }

    /// Checks that a database of this name may be attached, provided that it exists.
    fn check_attachable(&self, name: &str) -> Result<(), String> {
        let Some(place) = self.attaches_in else {
            return Err(
                "ATTACH is not allowed: a read at the level `leader` or `local` covers one database"
                    .into(),
            );
        };
        ringlite_vfs::validate_database_name(name).map_err(|_| {
            format!(
                "ATTACH {name:?} is not allowed: give the name of a database of this cluster; \
                 paths, URIs and in-memory databases are not replicated"
            )
        })?;
        if !place.owns(name) {
            return Err(format!(
                "ATTACH {name:?} is not allowed: it is in another shard than this database, and a \
                 transaction cannot span two; databases whose names agree up to the first dot are \
                 in one shard"
            ));
        }
        Ok(())
    }

    /// The file that `VACUUM INTO` may write for this name, or the reason to reject it.
    fn vacuum_target(&self, name: &str) -> Result<PathBuf, String> {
        let Some(directory) = &self.vacuum_directory else {
            return Err(
                "VACUUM INTO is not allowed: it writes a file on the node's machine; the operator \
                 can allow a directory for it with --vacuum-into DIR"
                    .into(),
            );
        };
        let path = Path::new(name);
        let inside = path.strip_prefix(directory).unwrap_or(path);
        let mut parts = inside.components();
        match (parts.next(), parts.next()) {
            (Some(std::path::Component::Normal(part)), None) if !name.starts_with("file:") => {
                Ok(directory.join(part))
            }
            _ => Err(format!(
                "VACUUM INTO {name:?} is not allowed: give a file name without a directory; it is \
                 written on the leader, in the directory that the operator allows"
            )),
        }
    }
}

fn uses_key_table(context: &AuthContext<'_>) -> bool {
    match context.action {
        AuthAction::Read { table_name, .. }
        | AuthAction::Insert { table_name }
        | AuthAction::Update { table_name, .. }
        | AuthAction::Delete { table_name } => table_name.eq_ignore_ascii_case(KEY_TABLE),
        _ => false,
    }
}

/// Whether an action would change a table that only the node may change, or take its name.
fn touches_reserved(call: Call, context: &AuthContext<'_>) -> bool {
    match context.action {
        // A running VACUUM copies the table.
        AuthAction::CreateTable { table_name } | AuthAction::Insert { table_name } => {
            ringlite_changes::is_reserved(table_name)
                && (call == Call::Prepare || context.accessor.is_some())
        }
        // Only the change table is protected here. A table with the other reserved name can only be
        // a user's, from an older version, and must be removable.
        AuthAction::DropTable { table_name }
        | AuthAction::AlterTable { table_name, .. }
        | AuthAction::Delete { table_name } => {
            table_name.eq_ignore_ascii_case(ringlite_changes::TABLE)
        }
        AuthAction::Update {
            table_name: name, ..
        }
        | AuthAction::CreateTempTable { table_name: name }
        | AuthAction::CreateVtable {
            table_name: name, ..
        }
        | AuthAction::CreateView { view_name: name }
        | AuthAction::CreateTempView { view_name: name }
        | AuthAction::CreateIndex {
            table_name: name, ..
        }
        | AuthAction::CreateTrigger {
            table_name: name, ..
        }
        | AuthAction::CreateTempTrigger {
            table_name: name, ..
        } => ringlite_changes::is_reserved(name),
        _ => false,
    }
}

fn unknown(code: c_int) -> String {
    format!("an action that this node does not know (SQLite's number {code}) is not allowed")
}

/// The statement that writes the whole database of a schema to `path` with the system's own VFS.
pub(crate) fn vacuum_into(schema: &str, path: &Path) -> String {
    let mut uri = String::from("file://");
    for byte in path.as_os_str().as_encoded_bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'/' | b'.' | b'_' | b'-' => {
                uri.push(char::from(*byte));
            }
            other => uri.push_str(&format!("%{other:02X}")),
        }
    }
    format!("VACUUM {} INTO '{uri}?vfs=unix'", quoted(schema))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vacuum_target_is_one_file_in_the_directory() {
        let policy = Policy {
            page_bytes: 4096,
            vacuum_directory: Some(Path::new("/var/backup").into()),
            attaches_in: Some(ShardPlace::LONE),
        };
        for (name, expected) in [
            ("a.db", Some("/var/backup/a.db")),
            ("/var/backup/a.db", Some("/var/backup/a.db")),
            ("/var/backup/../a.db", None),
            ("../a.db", None),
            ("/etc/a.db", None),
            ("b/a.db", None),
            (".", None),
            ("..", None),
            ("/var/backup", None),
            ("file:a.db?vfs=unix", None),
        ] {
            let found = policy.vacuum_target(name).ok();
            assert_eq!(found.as_deref(), expected.map(Path::new), "{name}");
        }
        assert_eq!(
            vacuum_into("a\"b", Path::new("/var/it's 5%.db")),
            "VACUUM \"a\"\"b\" INTO 'file:///var/it%27s%205%25.db?vfs=unix'"
        );
    }
}
