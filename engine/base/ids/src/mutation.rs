//! Deliberate bugs that can be enabled one at a time, to check that the tests detect them. They
//! exist only with the feature `mutations`; `tests/src/sim_mutations.rs` lists them.

use std::sync::OnceLock;

static ON: OnceLock<String> = OnceLock::new();

/// Enables a bug for the rest of the process.
pub fn switch_on(name: &str) {
    ON.get_or_init(|| name.to_owned());
}

/// Whether this bug is enabled.
pub fn is_on(name: &str) -> bool {
    ON.get().is_some_and(|on| on == name)
}
