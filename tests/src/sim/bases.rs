//! The base images of page deltas, which may be missing, stale, corrupt or slow to read.

use std::collections::BTreeMap;

use ringlite::internals::sql::Sql;
use ringlite_replica::deltas::{BasePage, Bases, Reader};
use ringlite_types::DatabaseId;
use ringlite_vfs::{Page, PageNumber, Reach};

use super::random::Random;
use super::tally::{Kind, Tally};

/// Longer than a follower waits for bases.
const HUNG_READ_UNITS: u64 = 120;

/// How one node's reads of bases go wrong.
pub(crate) struct BaseFaults {
    random: Random,
    /// The chance of each kind of fault for each page.
    per_mille: u64,
    /// Every base is corrupt, so this node can only follow with whole pages.
    is_hopeless: bool,
    /// The image that was read last of each page, for a stale answer.
    earlier: BTreeMap<(DatabaseId, PageNumber), Page>,
}

impl BaseFaults {
    pub(super) fn new(mut random: Random) -> Self {
        Self {
            per_mille: random.one_of(&[0, 0, 10, 100]),
            is_hopeless: random.per_mille(30),
            earlier: BTreeMap::new(),
            random,
        }
    }

    /// Reads bases. Also returns how long that takes, unless they are there at once.
    pub(super) fn read(
        &mut self,
        sql: &Sql,
        bases: Bases,
        tally: &mut Tally,
    ) -> (Bases, Option<u64>) {
        // What the real page cache holds must not decide the course of a run.
        let mut bases = sql.base_reader(bases, Reach::Disk)();
        for page in &mut bases.pages {
            self.disturb(page, tally);
        }
        let delay = matches!(bases.reader, Reader::ColdFollower { .. }).then(|| {
            tally.count(Kind::BaseCold);
            bases.is_link_faster = self.random.per_mille(300);
            self.random.one_of(&[1, 1, 1, 1, 2, 2, 5, HUNG_READ_UNITS])
        });
        (bases, delay)
    }

    fn disturb(&mut self, page: &mut BasePage, tally: &mut Tally) {
        let Some(image) = page.image.clone() else {
            return;
        };
        let key = (page.database, page.number);
        let earlier = self.earlier.insert(key, image.clone());
        if self.is_hopeless || self.random.per_mille(self.per_mille) {
            tally.count(Kind::BaseCorrupt);
            let mut bytes = image.to_vec();
            let at = self.random.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << self.random.below(8);
            page.image = Some(Page::from(&bytes[..]));
        } else if self.random.per_mille(self.per_mille) {
            tally.count(Kind::BaseMissing);
            page.image = None;
        } else if self.random.per_mille(self.per_mille) && earlier.is_some() {
            tally.add(Kind::BaseStale, u64::from(earlier != page.image));
            page.image = earlier;
        }
    }
}
