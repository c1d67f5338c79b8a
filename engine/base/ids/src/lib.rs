//! The numbers that the consensus core and its clients share: terms, log indexes, node ids, roles
//! and format levels. It has no dependencies, so `ringlite-raft` needs no SQLite and clients need
//! no Raft. Other crates get them from `ringlite-raft` or `ringlite-types`.
//!
//! It also has the switch of the mutation tests, whose hooks are in every layer.

#![forbid(unsafe_code)]

/// Whether a deliberate bug is enabled. Always false, except in builds for mutation tests.
#[cfg(not(feature = "mutations"))]
#[doc(hidden)]
#[macro_export]
macro_rules! mutation {
    ($name:ident) => {
        false
    };
}
#[cfg(feature = "mutations")]
#[doc(hidden)]
#[macro_export]
macro_rules! mutation {
    ($name:ident) => {
        $crate::mutation::is_on(stringify!($name))
    };
}

mod format_level;
mod member_role;
#[cfg(feature = "mutations")]
#[doc(hidden)]
pub mod mutation;
mod numbers;

pub use format_level::FormatLevel;
pub use member_role::MemberRole;
pub use numbers::{EntryId, LogIndex, NodeId, Term};
