//! Applies replicated commits to the WAL, and advances the committed view.

use std::borrow::Cow;
use std::time::Duration;

use crate::database::Database;
use crate::error::VfsError;
use crate::header::CommitPoint;
use crate::large::Staged;
use crate::lock;
use crate::page::{Page, PageNumber};
use crate::patch::Patch;
use crate::schema_version::Cookie;
use crate::sync::atomic::Ordering;

/// How long an apply waits for a connection that holds WRITE. On a follower, a connection holds it
/// only briefly, to reread a header that is being changed.
const WRITE_LOCK_TIMEOUT: Duration = Duration::from_millis(50);

impl Database {
    /// Appends one committed set of pages. SQLite sees it like the commit of another connection:
    /// open read transactions keep their snapshot, and later ones see it. It is visible on return.
    ///
    /// `pages` must be sorted by page number, with none above `page_count`. They are shared, not
    /// copied. An empty set represents a commit that changes only the size, or nothing. Uncaptured
    /// commits then count as captured, and all commits up to this one as final. Fails with
    /// [`VfsError::WriteLockHeld`] if an SQL transaction is writing, and with
    /// [`VfsError::InvalidPages`] without any effect.
    pub fn apply(
        &self,
        pages: &[(PageNumber, Page)],
        page_count: u32,
    ) -> Result<CommitPoint, VfsError> {
        self.apply_staged(None, pages, page_count)
    }

    /// Like [`Database::apply`], for a commit whose `staged` pages were received ahead of it. If
    /// both have a page, the image in `pages` takes precedence.
    pub fn apply_staged(
        &self,
        staged: Option<Staged>,
        pages: &[(PageNumber, Page)],
        page_count: u32,
    ) -> Result<CommitPoint, VfsError> {
        self.apply_patched(staged, pages, &[], page_count)
    }

    /// Like [`Database::apply_staged`], for a commit that also has `patches` for other pages,
    /// sorted by page number. This reads no base. A page is rebuilt and verified when it is needed.
    pub fn apply_patched(
        &self,
        staged: Option<Staged>,
        pages: &[(PageNumber, Page)],
        patches: &[(PageNumber, Patch)],
        page_count: u32,
    ) -> Result<CommitPoint, VfsError> {
        let page_bytes = self.page_size().as_usize();
        self.check_pages(pages, page_count, |page| page.len() == page_bytes)?;
        self.check_pages(patches, page_count, |patch| patch.fits(page_bytes))?;
        let inner = &*self.inner;
        let _maintenance = lock(&inner.maintenance);
        inner.require_present()?;
        let epoch = inner.epoch();
        self.inner.note_awake();
        let write = epoch.live.locks.take_write_for_vfs(WRITE_LOCK_TIMEOUT);
        let write = write.ok_or_else(|| VfsError::WriteLockHeld {
            name: inner.name.clone(),
        })?;
        let live = epoch.live.index.live_header();
        let staged_frames = staged.as_ref().map_or(0, Staged::frames);
        let pages = if !pages.is_empty() || !patches.is_empty() || staged_frames > 0 {
            Cow::Borrowed(pages)
        } else if live.page_count() == page_count {
            return Ok(lock(&inner.history).commit_point());
        } else {
            // A commit that changes only the size still needs a frame, so that it has a new
            // position.
            let page = inner.page_one(&epoch, live.max_frame())?;
            Cow::Owned(vec![(PageNumber(1), page)])
        };
        let max_frame = u32::try_from(staged_frames + pages.len() + patches.len())
            .ok()
            .and_then(|count| live.max_frame().checked_add(count))
            .ok_or_else(|| self.invalid_pages(0, "exceeds the capacity of the WAL"))?;
        if let Some(cookie) = new_cookie(staged_frames > 0, &pages, patches) {
            epoch.schema.announce(cookie, epoch.position(max_frame));
            epoch.schema.commit(cookie);
        }
        let (spill, ahead) = staged.map_or((None, Vec::new()), |at| (at.spill, at.in_memory));
        let all = ahead.iter().chain(&*pages);
        let appended = epoch
            .frames
            .replace_after(live.max_frame() as usize, spill, all);
        let appended = appended.and_then(|()| epoch.frames.commit_patches(patches));
        appended.map_err(|fault| inner.ended(fault))?;
        let header = live.next_commit(max_frame, page_count);
        epoch.live.index.publish(&header);
        epoch.show_committed(&header);
        let mut history = lock(&inner.history);
        history.committed = header;
        history.forget_uncaptured();
        inner.changed.store(false, Ordering::Release);
        let commit_point = history.commit_point();
        drop(history);
        drop(write);
        Ok(commit_point)
    }

    /// Declares the commit `to` final, and makes it and all earlier ones visible to read-only
    /// connections. It must not be rolled back afterwards. Open read transactions keep their
    /// snapshot. Does nothing if the commit is already visible.
    ///
    /// Fails with [`VfsError::UnknownCommitPoint`] if `to` was rolled back.
    pub fn show_committed(&self, to: &CommitPoint) -> Result<(), VfsError> {
        let inner = &*self.inner;
        let _maintenance = lock(&inner.maintenance);
        let header = {
            let history = lock(&inner.history);
            if history.is_before_restart(to) {
                return inner.require_present();
            }
            inner.require(&history, to)?.header
        };
        inner.epoch().show_committed(&header);
        Ok(())
    }

    fn check_pages<T>(
        &self,
        pages: &[(PageNumber, T)],
        page_count: u32,
        has_page_size: impl Fn(&T) -> bool,
    ) -> Result<(), VfsError> {
        if page_count == 0 {
            return Err(self.invalid_pages(1, "is missing: a database has at least one page"));
        }
        let mut previous = 0;
        for (number, page) in pages {
            let reason = if number.0 <= previous {
                "is out of order, or a duplicate"
            } else if number.0 > page_count {
                "is beyond the end of the database"
            } else if !has_page_size(page) {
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
}

/// The schema cookie after a commit, unless that leaves it alone.
fn new_cookie(
    has_staged: bool,
    pages: &[(PageNumber, Page)],
    patches: &[(PageNumber, Patch)],
) -> Option<Cookie> {
    match (pages.first(), patches.first()) {
        (Some((PageNumber(1), page)), _) => Some(Cookie::of_page_one(page)),
        _ if has_staged => Some(Cookie::UNKNOWN),
        (_, Some((PageNumber(1), patch))) => Cookie::of_patch(patch),
        _ => None,
    }
}
