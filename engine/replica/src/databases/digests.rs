//! Digest requests, which may wait for a log index to be applied.

use ringlite_raft::LogIndex;

use crate::error::BusyReason;
use crate::request::RequestId;
use crate::{Effect, Error, Replica};

/// Digests that may wait at once for an index to be applied.
pub const DIGESTS_WAITING_MAX: usize = 64;

/// Who waits for a digest.
#[derive(Debug)]
pub(super) struct WaitingDigest {
    request: RequestId,
    database: String,
    index_min: LogIndex,
    deadline: u64,
}

impl Replica {
    /// Somebody wants a digest of a database, not before `index_min` is applied.
    pub(crate) fn ask_digest(&mut self, request: RequestId, database: String, index_min: LogIndex) {
        if self.databases.digests.len() >= DIGESTS_WAITING_MAX {
            self.refuse(request, Error::busy(BusyReason::DigestsPending));
            return;
        }
        self.databases.digests.push(WaitingDigest {
            request,
            database,
            index_min,
            deadline: self.now + self.config.write_wait_ticks,
        });
        self.answer_digests();
    }

    /// Has those taken whose index is applied.
    pub(crate) fn answer_digests(&mut self) {
        let applied = self.applied;
        let (ready, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.databases.digests)
            .into_iter()
            .partition(|digest| {
                digest.index_min <= applied && self.check_whole(&digest.database).is_ok()
            });
        self.databases.digests = waiting;
        for digest in ready {
            let request = digest.request;
            match self.database(&digest.database) {
                Some(found) => self.effects.push_back(Effect::Digest {
                    request,
                    database: found.id,
                    at: found.commit_point,
                    applied,
                }),
                None => {
                    let name = digest.database;
                    let reason = format!("there is no database named {name:?} on this node");
                    let error = Error::misuse(rusqlite::ffi::SQLITE_NOTFOUND, reason);
                    self.refuse(request, error);
                }
            }
        }
    }

    /// Refuses those that have waited for too long.
    pub(crate) fn expire_digests(&mut self) {
        let now = self.now;
        let waiting = &mut self.databases.digests;
        let late = waiting.extract_if(.., |digest| digest.deadline <= now);
        for digest in late.collect::<Vec<_>>() {
            self.refuse(digest.request, Error::busy(BusyReason::IndexNotApplied));
        }
    }
}
