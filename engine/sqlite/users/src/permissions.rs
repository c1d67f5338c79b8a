//! The permissions that a user can have.

use std::ops::{BitOr, BitOrAssign};

/// A set of permissions, in one database or in all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions(u8);

impl Permissions {
    /// No permission.
    pub const NONE: Self = Self(0);
    /// To read rows.
    pub const READ: Self = Self(1);
    /// To insert, update and delete rows.
    pub const WRITE: Self = Self(1 << 1);
    /// To change tables, indexes, views and triggers.
    pub const SCHEMA: Self = Self(1 << 2);
    /// To create a database.
    pub const CREATE: Self = Self(1 << 3);
    /// To copy whole databases.
    pub const BACKUP: Self = Self(1 << 4);
    /// To change the members and their roles, and to drop and restore databases.
    pub const OPERATE: Self = Self(1 << 5);
    /// To manage users and their permissions.
    pub const USERS: Self = Self(1 << 6);
    /// To see a database's schema. It is never granted: any other permission there implies it.
    pub const SEE_SCHEMA: Self = Self(1 << 7);
    /// All permissions that can be granted.
    pub const ALL: Self = Self(0x7f);
    /// The permissions that apply to the whole cluster, and not to a single database.
    pub const OF_CLUSTER: Self = Self(Self::BACKUP.0 | Self::OPERATE.0 | Self::USERS.0);

    const WORDS: [(&str, Self); 7] = [
        ("read", Self::READ),
        ("write", Self::WRITE),
        ("schema", Self::SCHEMA),
        ("create", Self::CREATE),
        ("backup", Self::BACKUP),
        ("operate", Self::OPERATE),
        ("users", Self::USERS),
    ];

    /// The permission with this name.
    pub fn of_word(word: &str) -> Option<Self> {
        let known = Self::WORDS.iter().find(|(known, _)| *known == word)?;
        Some(known.1)
    }

    /// The names of the permissions in the set.
    pub fn words(self) -> impl Iterator<Item = &'static str> {
        let words = Self::WORDS.into_iter();
        let own = words.filter(move |(_, permission)| self.overlaps(*permission));
        own.map(|(word, _)| word)
    }

    /// Whether the set contains all of `needed`.
    pub fn has(self, needed: Self) -> bool {
        self.0 & needed.0 == needed.0
    }

    /// Whether the set contains any of `others`.
    pub fn overlaps(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    /// The set without `others`.
    #[must_use]
    pub fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }
}

impl BitOr for Permissions {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Permissions {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}
