//! The setting, savepoint or table that a statement acts on, where the session keeps track of it.

use rusqlite::hooks::{AuthAction, AuthContext, TransactionOperation};

use super::pragmas;
use super::settings::Setting;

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
    Savepoint(TransactionOperation, String),
    DropTable(TableName),
    AlterTable(TableName),
}

impl Subject {
    /// The subject of an action that SQLite reports to the authorizer.
    pub(super) fn of(context: &AuthContext<'_>) -> Option<Self> {
        let table = |schema: &str, name: &str| TableName {
            schema: schema.to_owned(),
            name: name.to_owned(),
        };
        Some(match context.action {
            AuthAction::Pragma {
                pragma_name,
                pragma_value: Some(value),
            } if !pragmas::takes_argument(pragma_name) && !is_command(pragma_name) => {
                let setting = Setting::parse(context.database_name, pragma_name, value);
                setting.map_or(Self::OtherPragma, Self::Setting)
            }
            AuthAction::Savepoint {
                operation,
                savepoint_name,
            } => Self::Savepoint(operation, savepoint_name.to_owned()),
            AuthAction::DropTable { table_name } | AuthAction::DropTempTable { table_name } => {
                Self::DropTable(table(context.database_name?, table_name))
            }
            AuthAction::AlterTable {
                database_name,
                table_name,
            } => Self::AlterTable(table(database_name, table_name)),
            _ => return None,
        })
    }
}

/// Whether a PRAGMA with a value does work, to which the settings apply.
fn is_command(name: &str) -> bool {
    name.eq_ignore_ascii_case("optimize") || name.eq_ignore_ascii_case("incremental_vacuum")
}
