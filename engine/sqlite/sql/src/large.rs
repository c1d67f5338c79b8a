//! Large transactions: local ones that wait before their commit, and replicated ones whose pages
//! are staged.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use ringlite_entries::payload::DatabaseChange;
use ringlite_replica::{Input, Offer};
use ringlite_types::DatabaseId;
use ringlite_vfs::{PageBuffer, Staged, Verdict, VfsError};

use super::watch::Waiting;
use super::{Paused, Sql};

/// A shard's large transactions.
#[derive(Default)]
pub(super) struct Large {
    /// The newest offer in each database. It expires when its run stops waiting.
    offers: BTreeMap<DatabaseId, Weak<Waiting>>,
    offers_made: u64,
    /// The runs that wait for a verdict, and need no thread meanwhile.
    pub(super) parked: Vec<Paused>,
    staged: BTreeMap<DatabaseId, PageBuffer>,
}

impl Sql {
    /// The commits that runs on other threads have made since the last capture, followed by the
    /// large transactions that have started to wait before their commits.
    pub fn take_events(&mut self) -> impl Iterator<Item = Input> + use<> {
        // Offers are taken first, so that the captures include every commit that precedes one.
        let mut offers = Vec::new();
        for (session, run) in self.off_loop.iter().filter(|(_, run)| run.writes) {
            let Some(waiting) = run.stopper.watch.large_commit.take_offer() else {
                continue;
            };
            let database = DatabaseId(ringlite_types::LogIndex(waiting.large.database().label()));
            self.large.offers.insert(database, Arc::downgrade(&waiting));
            self.large.offers_made += 1;
            offers.push(Input::Offered(Offer {
                session: *session,
                database,
                serial: self.large.offers_made,
                frames: waiting.large.frames(),
                page_count: waiting.large.page_count(),
            }));
        }
        // The commits on a borrowed connection get one reply, after its return. Until then they
        // accumulate, so that they share one entry.
        let captures = self.captures_of(|run| run.borrowed.is_none() || !offers.is_empty());
        std::iter::once(Input::Captured { captures }).chain(offers)
    }

    /// A function that reads frames of an offer, for a thread that may wait for the disk.
    pub fn read_frames(
        &self,
        offer: Offer,
        frames: Range<usize>,
    ) -> impl FnOnce() -> Input + Send + use<> {
        let waiting = self.waiting_in(offer.database);
        move || {
            let pages = match waiting {
                Some(waiting) => waiting.large.read(frames).map_err(|error| {
                    format!("the transaction was rolled back, as the leader {error}")
                }),
                None => Err("the transaction was aborted".into()),
            };
            Input::FramesRead { offer, pages }
        }
    }

    fn waiting_in(&self, database: DatabaseId) -> Option<Arc<Waiting>> {
        self.large.offers.get(&database)?.upgrade()
    }

    /// The runs that have waited before a large commit, and can now continue on a worker.
    pub fn take_judged(&mut self) -> Vec<Paused> {
        let is_ready = |paused: &mut Paused| !paused.stopper.watch.awaits_verdict();
        self.large.parked.extract_if(.., is_ready).collect()
    }

    pub(super) fn judge(&mut self, database: DatabaseId, verdict: Verdict) {
        let Some(waiting) = self.waiting_in(database) else {
            return;
        };
        if verdict == Verdict::Sent && !mutation!(SentPagesNotKept) {
            let staged = PageBuffer::of(waiting.large.staged());
            self.large.staged.insert(database, staged);
        }
        drop(waiting.verdict.set(verdict));
    }

    pub(super) fn stage(&mut self, change: DatabaseChange) {
        let Some(database) = self.databases.get(&change.database) else {
            return;
        };
        let staged = self.large.staged.remove(&change.database);
        let staged = staged.unwrap_or_else(|| PageBuffer::of(database.stage()));
        self.large
            .staged
            .insert(change.database, staged.with(change.pages));
    }

    /// Whether other threads are writing chunks of a large transaction or a restore.
    pub fn are_writers_busy(&self) -> bool {
        self.large.staged.values().any(PageBuffer::has_queued) || self.has_queued_chunks()
    }

    /// Takes the staged pages of a database, in order to apply them.
    pub(super) fn take_staged(&mut self, database: DatabaseId) -> Result<Option<Staged>, VfsError> {
        let staged = self.large.staged.remove(&database);
        staged.map(PageBuffer::finish).transpose()
    }

    pub(super) fn discard_staged(&mut self, database: DatabaseId) {
        self.large.staged.remove(&database);
    }
}
