//! Verifies passwords against their Argon2 hashes.

use argon2::password_hash::{PasswordVerifier as _, phc::PasswordHash};
use argon2::{Argon2, Params};
use ringlite_sql::memory::PasswordMemory;
use ringlite_users::as_typed;

/// Limits on Argon2's parameters. They bound the cost of a check, whichever hash is stored in the
/// users table.
const MEMORY_KIB_MAX: u32 = 64 << 10;
const ROUNDS_MAX: u32 = 8;
const LANES_MAX: u32 = 4;

/// The possible interpretations of a password. One from a file can have extra bytes, and earlier
/// versions stored those as part of the password.
pub(super) fn interpretations(password: &str) -> impl Iterator<Item = &str> {
    let typed = Some(as_typed(password)).filter(|typed| *typed != password);
    std::iter::once(password).chain(typed)
}

/// Whether a password matches a hash.
pub(super) fn verify(hash: &str, password: &str) -> bool {
    let Ok(hash) = PasswordHash::new(hash) else {
        return false;
    };
    let params = Params::try_from(&hash).ok().filter(|params| {
        params.m_cost() <= MEMORY_KIB_MAX
            && params.t_cost() <= ROUNDS_MAX
            && params.p_cost() <= LANES_MAX
    });
    params.is_some_and(|params| {
        let _memory = PasswordMemory::reserve(params.m_cost() as usize * 1024);
        (Argon2::default().verify_password(password.as_bytes(), &hash)).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlite_users::hash_password;

    #[test]
    fn a_hash_with_excessive_parameters_is_rejected() {
        let hash = hash_password("x").unwrap();
        assert!(verify(&hash, "x"));
        let greedy = hash.replace("m=19456", "m=4194304");
        assert_ne!(greedy, hash);
        assert!(!verify(&greedy, "x"));
        assert!(!verify("x", "x"));
    }
}
