//! The columns that a statement uses. They distinguish its names in double quotes from strings.

use std::collections::BTreeSet;

use rusqlite::hooks::{AuthAction, AuthContext};

/// A set of names, as hashes that ignore case.
#[derive(Debug, Default)]
pub(crate) struct ColumnNames(BTreeSet<u64>);

impl ColumnNames {
    pub(super) fn note(&mut self, context: &AuthContext<'_>) {
        if let AuthAction::Read { column_name, .. } | AuthAction::Update { column_name, .. } =
            context.action
        {
            self.0.insert(hash(column_name));
        }
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.contains(&hash(name))
    }

    /// A hash of the whole set.
    pub(crate) fn digest(&self) -> u64 {
        self.0.iter().fold(0, |all, name| all ^ name)
    }
}

/// FNV-1a.
fn hash(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3)
    })
}
