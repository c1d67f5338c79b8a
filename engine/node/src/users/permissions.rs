//! The permissions that a user can have.

use std::ops::{BitOr, BitOrAssign};

/// A set of rights, in one database or in all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(u8);

impl Rights {
    pub const NONE: Self = Self(0);
    pub const READ: Self = Self(1);
    pub const WRITE: Self = Self(1 << 1);
    /// To change tables, indexes, views and triggers.
    pub const SCHEMA: Self = Self(1 << 2);
    /// To make a database.
    pub const CREATE: Self = Self(1 << 3);
    /// To copy databases whole.
    pub const BACKUP: Self = Self(1 << 4);
    /// To change the members and their roles, and to drop and restore databases.
    pub const OPERATE: Self = Self(1 << 5);
    /// To say who may do what.
    pub(crate) const USERS: Self = Self(1 << 6);
    /// To see a database's schema. It is never granted: any other right there implies it.
    pub(crate) const SEE_SCHEMA: Self = Self(1 << 7);
    pub const ALL: Self = Self(0x7f);
    /// Those that are of the whole cluster, and of no single database.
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

    /// The right that is called `word`.
    pub fn of_word(word: &str) -> Option<Self> {
        let known = Self::WORDS.iter().find(|(known, _)| *known == word)?;
        Some(known.1)
    }

    /// What the rights are called.
    pub fn words(self) -> impl Iterator<Item = &'static str> {
        let words = Self::WORDS.into_iter();
        let own = words.filter(move |(_, right)| self.overlaps(*right));
        own.map(|(word, _)| word)
    }

    /// Whether all of `needed` are among them.
    pub fn has(self, needed: Self) -> bool {
        self.0 & needed.0 == needed.0
    }

    /// Whether any of `others` is among them.
    pub fn overlaps(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    #[must_use]
    pub fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }
}

impl BitOr for Rights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Rights {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}
