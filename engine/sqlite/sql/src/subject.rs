//! The setting or table that a statement acts on, where the session keeps track of it.

use ringlite_types::pragmas::Setting;
use rusqlite::hooks::{AuthAction, AuthContext};

use super::pragmas;

/// A table in one of the databases of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TableName {
    pub(super) schema: String,
    pub(super) name: String,
}

/// The object that a statement acts on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Setting(Setting),
    /// Any other PRAGMA that assigns a value.
    OtherPragma,
    DropTable(TableName),
    AlterTable,
}

impl Subject {
    /// The subject of an action that SQLite reports to the authorizer.
    pub(super) fn of(context: &AuthContext<'_>) -> Option<Self> {
        Some(match context.action {
            AuthAction::Pragma {
                pragma_name,
                pragma_value: Some(value),
            } if !pragmas::takes_argument(pragma_name) && !is_command(pragma_name) => {
                let setting = Setting::parse(context.database_name, pragma_name, value);
                setting.map_or(Self::OtherPragma, Self::Setting)
            }
            AuthAction::DropTable { table_name } | AuthAction::DropTempTable { table_name } => {
                Self::DropTable(TableName {
                    schema: context.database_name?.to_owned(),
                    name: table_name.to_owned(),
                })
            }
            AuthAction::AlterTable { .. } => Self::AlterTable,
            _ => return None,
        })
    }
}

/// Whether a PRAGMA with a value does work, to which the settings apply.
fn is_command(name: &str) -> bool {
    name.eq_ignore_ascii_case("optimize") || name.eq_ignore_ascii_case("incremental_vacuum")
}
