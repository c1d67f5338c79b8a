//! The identity of a database within its shard.

use std::fmt;

use crate::LogIndex;

/// A database's identity: the index of the entry that created it in its shard's log. A database
/// that is dropped and recreated under the same name therefore has a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DatabaseId(pub LogIndex);

impl fmt::Display for DatabaseId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.0)
    }
}

/// The database that holds the users. Only users with the permission `users` can open it.
pub const USERS_DATABASE: &str = "ringlite.users";
