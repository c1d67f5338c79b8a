//! Reads the users from their replicated database.

use std::collections::HashMap;

use ringlite_replica::rows::{RowBatch, Value};

use super::Rights;

/// The database that holds them. Only users with the right `users` can open it.
pub const USERS_DATABASE: &str = "ringlite.users";

/// Whoever shows no name, or one that no user has, is this user, if there is one.
pub const ANYBODY: &str = "anybody";

/// Whether there are users.
pub const HAS_TABLES: &str =
    "SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name IN ('users', 'grants')";

/// All users with their rights, a row for each right.
pub(crate) const READ_ALL: &str = "\
SELECT users.id, users.name, users.password, grants.database, grants.right
FROM users LEFT JOIN grants ON grants.user = users.name ORDER BY users.name, database";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// No other user gets it, also when this one is gone.
    pub id: i64,
    /// As Argon2 has it; `None` for a user who is known by a certificate alone.
    pub password: Option<String>,
    /// In all databases, and of the cluster.
    pub everywhere: Rights,
    /// In single databases, besides.
    pub databases: HashMap<String, Rights>,
}

impl User {
    pub(super) fn rights(&self, database: Option<&str>) -> Rights {
        let of_database = database.and_then(|name| self.databases.get(name));
        let rights = self.everywhere | of_database.copied().unwrap_or_default();
        match database {
            // Who may write there has every right.
            Some(USERS_DATABASE) if !rights.has(Rights::USERS) => Rights::NONE,
            // Without its tables everybody could do everything.
            Some(USERS_DATABASE) => Rights::ALL.without(Rights::OPERATE | Rights::SCHEMA),
            _ => rights,
        }
    }
}

/// All users, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table(HashMap<String, User>);

impl Table {
    /// From the rows of [`READ_ALL`]. What a later version may have there is left out.
    pub(crate) fn from_rows(batch: &RowBatch) -> Self {
        let mut users: HashMap<String, User> = HashMap::new();
        for row in &batch.rows {
            let [
                Value::Integer(id),
                Value::Text(name),
                password,
                database,
                right,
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
            if let (Value::Text(database), Value::Text(right)) = (database, right)
                && let Some(right) = Rights::of_word(right)
            {
                match database.is_empty() {
                    true => user.everywhere |= right,
                    false => *user.databases.entry(database.clone()).or_default() |= right,
                }
            }
        }
        Self(users)
    }

    pub fn get(&self, name: &str) -> Option<&User> {
        self.0.get(name)
    }
}
