//! Requests for base images, which the runtime fills in.

use ringlite_raft::{EntryId, NodeId};
use ringlite_types::DatabaseId;
use ringlite_vfs::{CommitPoint, Page, PageNumber, Patch, Reach};

/// The bases for the delta of one entry.
#[derive(Clone, Debug)]
pub struct Bases {
    pub(crate) entry: EntryId,
    /// The role of the node that needs them.
    pub reader: Reader,
    /// By database and page number.
    pub pages: Vec<BasePage>,
    /// Set by the runtime after a disk read: whole pages would have arrived sooner.
    pub is_link_faster: bool,
}

/// One page of a database as of a commit.
#[derive(Clone, Debug)]
pub struct BasePage {
    /// The database.
    pub database: DatabaseId,
    /// The page.
    pub number: PageNumber,
    /// The commit; `None` if the database's creation is not applied yet.
    pub at: Option<CommitPoint>,
    /// Its image, once it has been found.
    pub image: Option<Page>,
    /// The changes of logged entries after that commit, which the base includes.
    pub(crate) unapplied: Option<Patch>,
}

/// The role of the node that needs bases. It decides where the runtime looks, and when it responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A leader, to encode. The bases are returned before the next effect.
    Leader,
    /// A follower, to expand. The bases are returned before the next effect.
    Follower,
    /// A follower whose bases are not all cached. They are returned after a disk read.
    ColdFollower {
        /// The sender of the delta.
        leader: NodeId,
        /// The length of the entry with whole pages.
        whole_bytes: usize,
    },
}

impl Reader {
    /// How much effort a base is worth.
    pub fn reach(self) -> Reach {
        match self {
            Self::Leader => Reach::RecentlyRead,
            Self::Follower => Reach::Cached,
            Self::ColdFollower { .. } => Reach::Disk,
        }
    }
}

impl Bases {
    pub(crate) fn new(entry: EntryId, reader: Reader, mut pages: Vec<BasePage>) -> Self {
        pages.sort_unstable_by_key(|page| (page.database, page.number));
        Self {
            entry,
            reader,
            pages,
            is_link_faster: false,
        }
    }

    pub(crate) fn image(&self, database: DatabaseId, number: PageNumber) -> Option<&Page> {
        let key = |page: &BasePage| (page.database, page.number);
        let place = self.pages.binary_search_by_key(&(database, number), key);
        self.pages[place.ok()?].image.as_ref()
    }

    /// Brings the images from their commits to the end of the log.
    pub(crate) fn add_unapplied(&mut self) {
        for page in &mut self.pages {
            if let Some(patch) = page.unapplied.take() {
                page.image = page.image.as_ref().and_then(|image| patch.apply(image));
            }
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.pages.iter().all(|page| page.image.is_some())
    }
}
