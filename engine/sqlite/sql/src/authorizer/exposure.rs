//! The restrictions on application code that uses a session's `rusqlite::Connection`.

use ringlite_changes::configuration::Command;
use ringlite_types::pragmas::Setting;
use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext};
use rusqlite::{Connection, ffi};

use crate::pragmas::switches_auto_vacuum_on;

/// The state of a connection that application code is using.
pub(crate) struct Exposure {
    foreign_keys: bool,
    /// Whether the session would run a DROP with foreign keys off.
    keeps_children: bool,
    /// Whether changes are captured. The session has to see each change of the schema then.
    captures: bool,
    /// The table whose DROP is being compiled.
    dropping: Option<String>,
}

impl Exposure {
    pub(crate) fn new(connection: &Connection, keeps_children: bool, captures: bool) -> Self {
        let foreign_keys = connection.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY);
        Self {
            foreign_keys: foreign_keys.unwrap_or(true),
            keeps_children,
            captures,
            dropping: None,
        }
    }

    /// Returns the reason if an action is not allowed.
    pub(super) fn check(&mut self, context: &AuthContext<'_>) -> Result<(), String> {
        let through_tx = |what: &str| {
            Err(format!(
                "{what} is not allowed on the borrowed connection: run it with `Tx::execute`"
            ))
        };
        match context.action {
            AuthAction::Transaction { .. } => Err(
                "the transaction ends when its closure returns: use a SAVEPOINT within it".into(),
            ),
            AuthAction::Attach { .. }
            | AuthAction::Detach { .. }
            | AuthAction::Unknown {
                code: ffi::SQLITE_ATTACH | ffi::SQLITE_DETACH,
                ..
            } => Err("the borrowed connection has one database, and cannot attach others".into()),
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } if self.would_ignore(pragma_name, pragma_value) => {
                through_tx(&format!("this PRAGMA {pragma_name}"))
            }
            AuthAction::CreateTable { .. }
            | AuthAction::AlterTable { .. }
            | AuthAction::DropTable { .. }
            | AuthAction::CreateIndex { .. }
            | AuthAction::DropIndex { .. }
                if self.captures =>
            {
                through_tx("changing tables or indexes while changes are captured")
            }
            AuthAction::DropTable { table_name } if self.keeps_children => {
                self.dropping = Some(table_name.to_owned());
                Ok(())
            }
            // SQLite compiles the foreign key actions before it changes the schema table.
            AuthAction::Delete { table_name } | AuthAction::Update { table_name, .. } => {
                let is_other = |parent: &mut String| parent != table_name;
                let is_statistics = table_name.starts_with("sqlite_stat");
                match self
                    .dropping
                    .take_if(|parent| !is_statistics && is_other(parent))
                {
                    Some(_) if !table_name.starts_with("sqlite_") => {
                        through_tx("a DROP TABLE that would change the rows of child tables")
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Whether a PRAGMA takes effect only through the session.
    fn would_ignore(&self, name: &str, value: Option<&str>) -> bool {
        let is = |known: &str| name.eq_ignore_ascii_case(known);
        let setting = value.and_then(|value| Setting::parse(None, name, value));
        is("foreign_keys") && setting.is_some_and(|it| !it.is_initial(self.foreign_keys))
            || is("delete_database")
            || is("adopt_virtual_table")
            || Command::is_pragma(name)
            || switches_auto_vacuum_on(name, value)
    }
}
