//! Applies replicated commits to the WAL, and advances the committed view.

use std::borrow::Cow;
use std::time::Duration;

use crate::database::Database;
use crate::epoch::Epoch;
use crate::error::VfsError;
use crate::header::CommitPoint;
use crate::large::Staged;
use crate::lock;
use crate::page::{Page, PageNumber};
use crate::sync::atomic::Ordering;

/// How long an apply waits for a connection that holds WRITE. On a follower none does, except for
/// the moment in which one reads a header that is being changed.
const WRITE_PATIENCE: Duration = Duration::from_millis(50);

impl Database {
    /// Appends one committed set of pages, as SQLite would see the commit of another connection:
    /// readers that have begun keep their snapshot, later ones see it. On return it is visible.
    ///
    /// `pages` are sorted by page number and at most `page_count`; they are shared, not copied. An
    /// empty set is for a commit that changes only the size, or nothing. What was not captured yet
    /// counts as captured, and everything up to this commit as committed for good. Fails with
    /// [`VfsError::WriteLockHeld`] if a transaction of SQL is writing, and with
    /// [`VfsError::InvalidPages`] without any effect.
    pub fn apply(
        &self,
        pages: &[(PageNumber, Page)],
        page_count: u32,
    ) -> Result<CommitPoint, VfsError> {
        self.apply_staged(None, pages, page_count)
    }

    /// As [`Database::apply`], of a commit of which `staged` has come ahead. Where both have a
    /// page, `pages` counts.
    pub fn apply_staged(
        &self,
        staged: Option<Staged>,
        pages: &[(PageNumber, Page)],
        page_count: u32,
    ) -> Result<CommitPoint, VfsError> {
        self.check_pages(pages, page_count)?;
        let inner = &*self.inner;
        let _act = lock(&inner.acts);
        inner.require_present()?;
        let epoch = inner.epoch();
        let write = epoch.live.locks.take_write_for_vfs(WRITE_PATIENCE);
        let write = write.ok_or_else(|| VfsError::WriteLockHeld {
            name: inner.name.clone(),
        })?;
        let live = epoch.live.index.live_header();
        let staged_frames = staged.as_ref().map_or(0, Staged::frames);
        let pages = if !pages.is_empty() || staged_frames > 0 {
            Cow::Borrowed(pages)
        } else if live.page_count() == page_count {
            return Ok(lock(&inner.history).commit_point());
        } else {
            // Even a commit of the size alone has a frame, because its position has to be new.
            Cow::Owned(vec![(
                PageNumber(1),
                self.live_page_one(&epoch, live.max_frame())?,
            )])
        };
        let max_frame = u32::try_from(staged_frames + pages.len())
            .ok()
            .and_then(|count| live.max_frame().checked_add(count))
            .ok_or_else(|| self.invalid_pages(0, "exceeds the capacity of the WAL"))?;
        let numbers = staged.iter().flat_map(Staged::numbers);
        let numbers = numbers.chain(pages.iter().map(|(number, _)| *number));
        epoch.live.index.append(live.max_frame() + 1, numbers);
        let (spill, ahead) = staged.map_or((None, Vec::new()), |at| (at.spill, at.in_memory));
        let all = ahead.iter().chain(&*pages);
        let appended = epoch
            .frames
            .replace_behind(live.max_frame() as usize, spill, all);
        appended.map_err(|fault| inner.ended(fault))?;
        let header = live.next_commit(max_frame, page_count);
        epoch.live.index.publish(&header);
        epoch.show_committed(&header);
        let mut history = lock(&inner.history);
        history.committed = header;
        history.captured = header;
        history.sent_up_to = None;
        history.notes.clear();
        inner.changed.store(false, Ordering::Release);
        let commit_point = history.commit_point();
        drop(history);
        drop(write);
        Ok(commit_point)
    }

    /// Lets read-only connections see everything up to the commit `to`, which is committed for
    /// good: no roll-back may go behind it from now on. Those that have begun keep their snapshot,
    /// later ones see it. No effect if they see it already.
    ///
    /// Fails with [`VfsError::UnknownCommitPoint`] if `to` was rolled back.
    pub fn show_committed(&self, to: &CommitPoint) -> Result<(), VfsError> {
        let inner = &*self.inner;
        let _act = lock(&inner.acts);
        let header = {
            let history = lock(&inner.history);
            if history.is_before_restart(to.position) {
                return inner.require_present();
            }
            inner.require(&history, to)?.header
        };
        inner.epoch().show_committed(&header);
        Ok(())
    }

    fn check_pages(&self, pages: &[(PageNumber, Page)], page_count: u32) -> Result<(), VfsError> {
        if page_count == 0 {
            return Err(self.invalid_pages(1, "is missing: a database has at least one page"));
        }
        let mut previous = 0;
        for (number, page) in pages {
            let reason = if number.0 <= previous {
                "is out of order, or a duplicate"
            } else if number.0 > page_count {
                "is beyond the end of the database"
            } else if page.len() != self.page_size().as_usize() {
                "does not have the database's page size"
            } else {
                previous = number.0;
                continue;
            };
            return Err(self.invalid_pages(number.0, reason));
        }
        Ok(())
    }

    fn invalid_pages(&self, page: u32, reason: &'static str) -> VfsError {
        VfsError::InvalidPages {
            name: self.inner.name.clone(),
            page,
            reason,
        }
    }

    /// The newest image of page 1. The caller holds WRITE.
    fn live_page_one(&self, epoch: &Epoch, max_frame: u32) -> Result<Page, VfsError> {
        if let Some(page) = self.inner.page_one_in(epoch, max_frame)? {
            return Ok(page);
        }
        let mut bytes = vec![0; self.page_size().as_usize()];
        self.inner.read_file_page(PageNumber(1), &mut bytes)?;
        Ok(Page::from(&bytes[..]))
    }
}
