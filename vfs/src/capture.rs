//! Extracts the page images of committed transactions, for replication.

use crate::activity::Activity;
use crate::commit_note::CommitNote;
use crate::content_digest::ContentDigest;
use crate::database::{Database, DatabaseInner};
use crate::epoch::Epoch;
use crate::header::CommitPoint;
use crate::lock;
use crate::page::{Page, PageNumber};
use crate::patch::Patch;
use crate::sync::atomic::Ordering;

/// What a capture knows of a page's previous state.
#[derive(Clone, Debug)]
pub struct Base {
    /// The verified image before the commits.
    pub image: Page,
    /// The patch from that image to the captured one, unless the page is likely to change again
    /// before one is needed.
    pub patch: Option<Patch>,
}

/// The changes that were committed since the last capture.
#[derive(Clone, Debug)]
pub struct Capture {
    /// The last image of each changed page, sorted by page number. It omits pages above
    /// `page_count`, which a transaction may have written before it shrank the database.
    pub pages: Vec<(PageNumber, Page)>,
    /// The bases of some of these pages, sorted by page number. Empty unless
    /// [`Vfs::capture_bases`](crate::Vfs::capture_bases) has asked for them.
    pub bases: Vec<(PageNumber, Base)>,
    /// The size of the database after the last of these commits, in pages.
    pub page_count: u32,
    /// The last of these commits.
    pub commit_point: CommitPoint,
    /// Whether the first of these commits was [sent ahead](crate::Verdict::Sent). Its pages are
    /// omitted.
    pub follows_sent: bool,
    /// The notes of these commits, oldest first.
    pub notes: Vec<CommitNote>,
    /// How these commits change the content digest, including any pages that were sent ahead.
    pub digest_change: ContentDigest,
}

impl DatabaseInner {
    /// Records a commit, if there was one, when SQLite releases WRITE. The caller still holds the
    /// slot, so the live header is consistent and the next writer has not begun.
    pub(crate) fn note_write_released(&self, epoch: &Epoch, activity: &Activity) {
        let (sent_up_to, digest_change) =
            (activity.sent_up_to.take(), activity.digest_change.take());
        let (header, cookie) = (epoch.live.index.live_header(), activity.cookie.take());
        if let Some((first, last)) = activity.written_frames.take() {
            // In this order, so that a reader finds each frame in one of the two indexes.
            epoch.frames.end_at(header.max_frame());
            epoch.live.index.clear(first..=last);
            activity.visible_frames.set(header.max_frame());
        }
        let mut history = lock(&self.history);
        if epoch.is_dead() {
            // A rollback has already discarded this commit.
            return;
        }
        if history.committed != header {
            history.committed = header;
            if let Some(cookie) = cookie {
                epoch.schema.commit(cookie);
            }
            let note = activity.companion.get().and_then(|it| it.note_commit());
            (history.notes).extend(note.map(|note| (header.max_frame(), note)));
            (history.digest_changes).push((header.max_frame(), digest_change));
            history.sent_up_to = sent_up_to.or(history.sent_up_to);
            self.changed.store(true, Ordering::Release);
        }
    }
}

impl Database {
    /// Takes all changes that were committed since the last capture, apply or rollback, as one set
    /// of pages; `None` if there are none. Call it after each statement: without changes it costs
    /// one atomic load. A commit can be captured once its [`CommitNote`] has content and SQLite has
    /// released the write lock, which happens before the committing statement returns.
    pub fn take_capture(&self) -> Option<Capture> {
        let inner = &*self.inner;
        if !inner.changed.load(Ordering::Acquire) {
            return None;
        }
        // Held until the end, so that no rollback removes the frames meanwhile.
        let mut history = lock(&inner.history);
        if history
            .notes
            .iter()
            .any(|(_, note)| note.content().is_none())
        {
            return None;
        }
        inner.changed.store(false, Ordering::Release);
        if history.captured == history.committed {
            return None;
        }
        let commit_point = history.commit_point();
        let epoch = inner.epoch();
        let sent_up_to = history.sent_up_to.take();
        let first = sent_up_to.unwrap_or(history.captured.max_frame()) + 1;
        let newest = epoch.frames.newest(first, commit_point.position.frame);
        let loaded = newest.ok().and_then(|mut newest| {
            newest.retain(|entry| entry.number.0 <= commit_point.page_count());
            let pages = inner.load(&epoch, epoch.frames.images(&newest).ok()?);
            Some((newest, pages.ok()?))
        });
        // The epoch is alive, and frames at or below a committed one are never dropped. Continuing
        // without them would silently lose a commit.
        let (newest, pages) = loaded.expect("frames that were not sent ahead are in memory");
        let bases = match sent_up_to {
            Some(_) => Vec::new(),
            None => inner.patch_captured(&epoch, &history.captured, &newest, &pages),
        };
        history.captured = history.committed;
        Some(Capture {
            pages,
            bases,
            page_count: commit_point.page_count(),
            commit_point,
            follows_sent: sent_up_to.is_some(),
            notes: history.notes.drain(..).map(|(_, note)| note).collect(),
            digest_change: history.digest_changes.drain(..).map(|(_, it)| it).sum(),
        })
    }
}
