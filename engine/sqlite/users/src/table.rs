//! Reads the users from their replicated database.

use std::collections::HashMap;

pub use ringlite_types::USERS_DATABASE;
use ringlite_types::{RowBatch, Value};

use super::Permissions;

/// The user, if it exists, whose permissions apply to clients that are anonymous or have an unknown
/// name.
pub const ANYBODY: &str = "anybody";

/// The query for whether the users' tables exist.
pub const HAS_TABLES: &str =
    "SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name IN ('users', 'grants')";

/// The query for all users, with a row for each of their permissions.
pub const READ_ALL: &str = "\
SELECT users.id, users.name, users.password, grants.database, grants.right
FROM users LEFT JOIN grants ON grants.user = users.name ORDER BY users.name, database";

/// A user with its permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct User {
    /// It is never reused, even after this user is removed.
    pub(crate) id: i64,
    /// The Argon2 hash. `None` for a user who authenticates only with a certificate.
    pub(crate) password: Option<String>,
    /// The permissions in all databases, and for the cluster.
    pub(crate) everywhere: Permissions,
    /// Additional permissions in single databases.
    pub(crate) databases: HashMap<String, Permissions>,
}

impl User {
    pub(super) fn permissions(&self, database: Option<&str>) -> Permissions {
        let of_database = database.and_then(|name| self.databases.get(name));
        let permissions = self.everywhere | of_database.copied().unwrap_or_default();
        match database {
            // A user who may write there can grant itself every permission.
            Some(USERS_DATABASE) if !permissions.has(Permissions::USERS) => Permissions::NONE,
            // Dropping its tables would give every client full access.
            Some(USERS_DATABASE) => {
                Permissions::ALL.without(Permissions::OPERATE | Permissions::SCHEMA)
            }
            _ => permissions,
        }
    }
}

/// All users, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table(HashMap<String, User>);

impl Table {
    /// Reads the rows of [`READ_ALL`]. Values that only a later version knows are ignored.
    pub fn from_rows(batch: &RowBatch) -> Self {
        let mut users: HashMap<String, User> = HashMap::new();
        for row in &batch.rows {
            let [
                Value::Integer(id),
                Value::Text(name),
                password,
                database,
                permission,
            ] = &row[..]
            else {
                continue;
            };
            let user = users.entry(name.clone()).or_default();
            user.id = *id;
            user.password = match password {
                Value::Text(password) => Some(password.clone()),
                _ => None,
            };
            if let (Value::Text(database), Value::Text(permission)) = (database, permission)
                && let Some(permission) = Permissions::of_word(permission)
            {
                if database.is_empty() {
                    user.everywhere |= permission;
                } else {
                    *user.databases.entry(database.clone()).or_default() |= permission;
                }
            }
        }
        Self(users)
    }

    /// The user with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&User> {
        self.0.get(name)
    }
}
