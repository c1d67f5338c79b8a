//! The schema of the users database, and password hashing for new users.

use argon2::Argon2;
use argon2::password_hash::PasswordHasher as _;

use super::passwords::{PasswordError, check_length};

/// Creates the tables when the first user is added. From then on the cluster serves only its users.
pub const CREATE_TABLES: &str = "\
CREATE TABLE IF NOT EXISTS users (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  name TEXT NOT NULL UNIQUE CHECK (octet_length(name) BETWEEN 1 AND 256),
  password TEXT
) STRICT;
CREATE TABLE IF NOT EXISTS grants (
  user TEXT NOT NULL REFERENCES users (name),
  database TEXT NOT NULL,
  right TEXT NOT NULL,
  PRIMARY KEY (user, database, right)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS rights_end_with_their_user AFTER DELETE ON users BEGIN
  DELETE FROM grants WHERE user = old.name;
END;
CREATE TRIGGER IF NOT EXISTS somebody_manages_users AFTER DELETE ON grants
WHEN old.right = 'users' AND NOT EXISTS (SELECT * FROM grants WHERE right = 'users') BEGIN
  SELECT RAISE(ABORT, 'nobody could manage users any more: grant the right \"users\" first');
END;
";

/// Why a password cannot be hashed.
#[derive(Debug, thiserror::Error)]
pub enum HashError {
    /// The password is invalid.
    #[error(transparent)]
    Password(#[from] PasswordError),
    /// Argon2 has failed.
    #[error("the password cannot be processed: {0}")]
    Argon2(argon2::password_hash::Error),
}

/// The hash that is stored for a password.
pub fn hash_password(password: &str) -> Result<String, HashError> {
    check_length(password)?;
    let hash = Argon2::default().hash_password(password.as_bytes());
    Ok(hash.map_err(HashError::Argon2)?.to_string())
}
