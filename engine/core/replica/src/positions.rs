//! A WAL position for each of several databases.

use ringlite_types::DatabaseId;
use ringlite_vfs::WalPosition;

/// A WAL position for each of a few databases, usually one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions(Vec<(DatabaseId, WalPosition)>);

impl Positions {
    /// Whether it has no positions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Raises the position of a database to at least `position`.
    pub fn raise(&mut self, database: DatabaseId, position: WalPosition) {
        match self.0.iter_mut().find(|(known, _)| *known == database) {
            Some((_, known)) => *known = position.max(*known),
            None => self.0.push((database, position)),
        }
    }

    /// Raises the positions to at least those of `others`.
    pub(crate) fn raise_all(&mut self, others: &Positions) {
        for (database, position) in others.iter() {
            self.raise(database, position);
        }
    }

    /// The position in one database.
    pub fn get(&self, database: DatabaseId) -> Option<WalPosition> {
        let found = self.iter().find(|(known, _)| *known == database);
        found.map(|(_, position)| position)
    }

    /// All positions.
    pub fn iter(&self) -> impl Iterator<Item = (DatabaseId, WalPosition)> {
        self.0.iter().copied()
    }
}
